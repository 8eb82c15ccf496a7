"""A journey on one host: a slot keeps its volumes and its container as under Compose, and waits for missing data."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import pytest

from tests.engines.applications import application
from tests.engines.compose_projects import (
    WITHIN_S,
    compose_file,
    service,
    starts,
    write,
)
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.releases import PRESENT, released

pytestmark = pytest.mark.engine

NODES = 1
PLACES = ("/outside", "/named", "/anonymous")
RUN = (
    f"for d in {' '.join(PLACES)}; do mkdir -p $$d; cat /run/secrets/word >> $$d/runs; done; echo hello; "
    "trap 'exit 0' TERM; sleep 9999 & wait"
)
HOOK = "echo {} >> /hooks"
SHOP = {
    "name": "shop",
    "services": {
        "db": {
            "image": IMAGE,
            "pull_policy": "never",
            "command": ["sh", "-c", RUN],
            "restart": "no",
            "volumes": ["data:/named", "/anonymous"],
            "networks": ["front", "back"],
            "ports": ["8080:80"],
            "secrets": ["word"],
            "post_start": [{"command": ["sh", "-c", HOOK.format("start")]}],
            "pre_stop": [{"command": ["sh", "-c", HOOK.format("stop")]}],
        }
    },
    "volumes": {"data": {}},
    "networks": {"front": {}, "back": {}},
    "secrets": {"word": {"file": "word"}},
}


def diary(name: str, *, version: int) -> dict[str, Any]:
    """Return a service that logs its version to an anonymous volume at each start."""
    line = "echo $$VERSION >> /diary/days; exec sleep 1000000"
    file = application(1, name=name, command=("sh", "-c", line), environment={"VERSION": str(version)})
    file["volumes"] = {"letters": {}}
    file["services"]["web"]["volumes"] = ["/diary", "letters:/letters"]
    return file


def directory(host: Host, target: str) -> Path:
    """Return the host directory that the host's only container mounts at ``target``."""
    [container] = host.running()
    mounts = host.engine.ask("GET", f"/containers/{container.id}/json")["Mounts"]
    return Path(next(mount["Source"] for mount in mounts if mount["Destination"] == target))


def written(book: Path) -> str:
    return " ".join((book / "days").read_text().split())


def problems(host):
    status = host.agent.ask("/v1/deployments/files")
    found = (*status.get("problems", ()), *status.get("other_problems", ()))
    return sorted((each["code"], each.get("title", "")) for each in found)


def test_a_volume_is_listed_and_can_be_removed_only_when_unused(hosts: Cluster, nodes: list[Host]) -> None:
    [host] = nodes
    hosts.deploy(host, compose_file("notes", db=service(volumes=["data:/named"])))
    (listed,) = host.agent.gary("volumes", "--sizes")["volumes"]
    assert (listed["name"], listed["deployment"], listed["needed_by"]) == ("notes_data", "notes", ["db/1"])
    assert listed["size_bytes"] > 0
    (shown,) = host.agent.ask("/v1/deployments/notes")["data"]
    assert (shown["node_name"], shown["source"], shown["size_bytes"]) == (host.name, "data", listed["size_bytes"])
    assert (
        "notes_data: it has the data of replica notes/db/1" in host.agent.run("volumes", "--remove", "notes_data").talk
    )
    host.agent.gary("remove", "notes")
    hosts.eventually(lambda: not host.engine.containers(running=False), WITHIN_S, "the service is removed")
    host.agent.gary("volumes", "--remove", "notes_data")
    assert host.engine.volumes() == []


def test_a_service_waits_for_its_external_volume_and_reports_it(hosts: Cluster, nodes: list[Host]) -> None:
    [host] = nodes
    file = diary("letters", version=1)
    file["volumes"]["letters"] = {"external": True, "name": "ledger"}
    hosts.deploy(host, file, "--detach", "--allow-pending")

    def reason() -> str:
        (slot,) = host.agent.ask("/v1/deployments/letters")["slots"]
        return str(slot["reason"])

    why = "the external volume 'ledger' is not on this host; create it with its data"
    hosts.eventually(lambda: why in reason(), WITHIN_S, "the status names the missing volume")
    assert host.engine.volumes() == []
    host.engine.ask("POST", "/volumes/create", {"Name": "ledger"})
    hosts.eventually_each_once(["web/1"], WITHIN_S, "the service runs", on=[host])
    assert directory(host, "/letters").parent.name == "ledger"


def test_files_logs_and_volumes_outlast_a_restart_a_stop_a_prune_and_a_reboot(hosts, nodes):
    with hosts.own_directories() as project:
        [host] = nodes
        gary, path = host.agent.gary, write(host, project, SHOP)
        (host.machine.outside(project) / "word").write_text("run\n")

        def read(file):
            (container,) = host.running()
            return host.docker("exec", container.id, "cat", file).split()

        def lines():
            return host.agent.run("logs", "shop").output.count("hello")

        def runs():
            return [len(read(f"{place}/runs")) for place in PLACES], lines()

        def addresses():
            (container,) = host.running()
            networks = host.engine.ask("GET", f"/containers/{container.id}/json")["NetworkSettings"]["Networks"]
            return sorted(each["IPAddress"] for each in networks.values())

        gary("deploy", path)
        first = addresses()
        gary("restart", "shop")
        assert runs() == ([2, 2, 2], 2)

        gary("stop", "shop")
        host.engine.prune_volumes()
        host.docker("network", "prune", "--force")
        host.power_off()
        host.power_on()
        host.agent.start()
        hosts.eventually(lambda: lines() == 2, WITHIN_S, "the stopped service has its logs")
        assert not host.running()
        rival = host.docker("run", "--detach", "--publish", "8080:80", IMAGE, "sleep", "9999").strip()
        gary("start", "shop", "--detach")
        hosts.eventually(lambda: "8080" in str(gary("status", "shop")), WITHIN_S, "the port is taken")
        host.docker("rm", "--force", rival)
        hosts.eventually(lambda: gary("status", "shop")["state"] == "whole", WITHIN_S, "the service starts")
        assert (runs(), addresses()) == (([3, 3, 3], 3), first)
        assert read("/hooks") == ["start", "stop"] * 2 + ["start"]

        gary("restart", "shop", "--recreate")
        assert runs() == ([1, 4, 4], 1)

        gary("stop", "shop")
        gary("remove", "shop")
        hosts.eventually(lambda: not host.engine.containers(running=False), WITHIN_S, "no container is left")


def test_services_wait_for_pruned_and_unmounted_data_until_it_is_back_or_given_up(hosts, nodes):
    with hosts.own_directories() as project, contextlib.ExitStack() as mounted:
        [host] = nodes
        disk, path = project / "disk", project / "mount-point"
        for each in (disk, path):
            host.machine.outside(each).mkdir()
        mounted.enter_context(host.having(disk, path))
        mounts = {"db": "data:/named", "files": f"{path}:/relative", "idle": "/unused", "queue": "/anonymous"}
        file = compose_file("files", **{name: service(volumes=[mount]) for name, mount in mounts.items()})
        host.agent.gary("deploy", write(host, project, file))
        host.agent.gary("stop", "files")
        host.docker("container", "prune", "--force")
        host.docker("volume", "rm", *host.docker("volume", "ls", "--quiet").split())
        mounted.close()

        host.agent.gary("start", "files", "--detach")
        missing = [("data_missing", f"the data of files/{name}/1 is missing") for name in ("db", "files", "queue")]
        hosts.eventually(lambda: problems(host) == missing and hosts.count(), WITHIN_S, "three services wait")
        assert hosts.running()[host.name] == ["idle/1"]
        assert "is missing" in " ".join(host.agent.run("run", "files/db", "--", "true").talk.split())
        assert "files_data" not in host.docker("volume", "ls")
        doctor = host.agent.run("doctor")
        assert doctor.exit_code == 1
        assert "gary accept files/db/1 --empty" in " ".join(doctor.output.split())

        slow_restore = "echo first > /to/starts; sleep 3; echo second >> /to/starts"
        host.docker("run", "--rm", "--volume", "files_data:/to", IMAGE, "sh", "-c", slow_restore)
        mounted.enter_context(host.having(disk, path))
        host.agent.gary("accept", "files/queue/1", "--empty")
        replaced = [("data_replaced", "the data of files/db/1 was replaced")]
        hosts.eventually(lambda: hosts.count() == 4 and problems(host) == replaced, WITHIN_S, "all services run")
        assert starts(host, "db/1", "/named")[:2] == ["first", "second"]
        assert (len(starts(host, "files/1", "/relative")), len(starts(host, "queue/1", "/anonymous"))) == (2, 1)


@pytest.mark.upgrade
@pytest.mark.soak
def test_a_service_deployed_by_the_first_release_keeps_its_volumes_when_this_version_updates_it(hosts: Cluster) -> None:
    [host] = hosts.start_agents(1, release=released("0.1.0"))
    first = diary("shop", version=1)
    del first["services"]["web"]["deploy"]["update_config"]  # It refuses its ``monitor``.
    hosts.deploy(host, first)
    volumes, book = host.engine.volumes(), directory(host, "/diary")
    assert "shop_letters" in volumes

    host.agent.stop()
    host.agent.start(release=PRESENT)
    hosts.deploy(host, diary("shop", version=2))

    assert set(host.engine.volumes()) == {*volumes, f"gary.adopted.{book.parent.name}"}
    assert directory(host, "/diary") == book
    assert written(book) == "1 2"
