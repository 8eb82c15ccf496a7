"""Tests of what an application can read of other applications on a host, by default and with ``--decline all``."""

from __future__ import annotations

import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.engines.agents import GaryCommandError
from tests.engines.applications import SLEEP
from tests.engines.engines import image_archive, tar_of
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.networked import Inside, anywhere, service
from tests.engines.requirement import require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PLANTED = "planted-value"
CONTAINERD = "/run/docker/exec/containerd/containerd.sock"
SETTLED_WITHIN_S = 60.0
ATTEMPTS = {
    "mount": ("cat /x/gary-secrets-*/*/*", "engine-socket"),
    "containerd": (f"test -S /x && echo {PLANTED}", "engine-socket"),
    "pid": ("cat /proc/[0-9]*/cmdline", "host-namespaces"),
    "external": ("cat /x/value", "foreign-resources"),
    "named": ("cat /x/value", "foreign-resources"),
    "prefix": ("cat /x/value", "foreign-resources"),
    "image": ("cat /value", "foreign-resources"),
}
"""For each service of ``reader``: a command that prints ``PLANTED`` if it has access, and the kind that declines it."""


def test_an_application_from_another_node_reads_nothing_of_others_on_a_host_that_declines_all(hosts: Cluster) -> None:
    outsider, default, strict = hosts.start_agents(3)
    strict.agent.stop()
    strict.agent.start(arguments=("--decline", "all"))
    secret = hosts.write({"name": "secret"})
    secret.write_text(PLANTED)

    def plant(host: Host) -> None:
        layer = tar_of({"value": f"{PLANTED} of {host.name}".encode()})
        host.engine.import_image(image_archive(), f"private:{host.name}", above=[layer])
        hosts.deploy(host, victim(host, str(secret)))

    in_parallel(plant, (default, strict))
    with pytest.raises(GaryCommandError, match=f"cannot run on {strict.name}: the node declines foreign-resources"):
        hosts.deploy(outsider, reader(strict), "--detach", "--allow-pending")
    hosts.deploy(outsider, reader(default), "--detach")
    hosts.deploy(outsider, reader(strict), "--detach", "--new-data", "--allow-pending")

    hosts.eventually(lambda: len(default.running()) == len(ATTEMPTS) + 2, SETTLED_WITHIN_S, "all run by default")
    for name, (command, _) in ATTEMPTS.items():
        assert PLANTED in Inside(default, f"{name}/1").run("sh", "-c", f"{command}; true"), name

    def are_declined() -> bool:
        status = outsider.agent.ask(f"/v1/deployments/{strict.name}")
        reasons = {row["slot"]: str(row) for row in status["missing"]}
        return all(f"declines {kind}" in reasons.get(f"{name}/1", "") for name, (_, kind) in ATTEMPTS.items())

    hosts.eventually_each_once(["db/1", "plain/1"], SETTLED_WITHIN_S, "only harmless services run", on=[strict])
    # This deploy asks the new member's engine for the image.
    hosts.deploy(outsider, reader(strict), "--detach", "--allow-pending")
    hosts.eventually(are_declined, SETTLED_WITHIN_S, "the status gives the reason for each attempt")
    assert sorted(each.slot for each in strict.engine.containers(running=False)) == ["db/1", "plain/1"]
    everything = "cat /proc/[0-9]*/cmdline; grep -rs value /run /data /tmp /etc /dev/shm; true"
    assert PLANTED not in Inside(strict, "plain/1").run("sh", "-c", everything)


def test_a_relative_mount_fails_over_and_is_restored_on_hosts_that_decline_all(hosts: Cluster, tmp_path: Path) -> None:
    require_btrfs()
    with ExitStack() as stack:
        for host in hosts.hosts[:3]:
            (own := tmp_path / host.name).mkdir()
            stack.enter_context(host.having(own, Path("/var/lib")))
        (shared := tmp_path / "backups").mkdir()
        three = hosts.start_agents(3, arguments=("--decline", "all", "--bind-dir", str(shared)))
        db = anywhere(*SLEEP) | {"volumes": ["./data:/data", "/etc/localtime:/etc/localtime:ro"]}
        db["x-gary"] = {"replicate": True, "partition": "failover"}
        backup = {"backup": {"repository": str(shared / "shop"), "secret": "backup"}}
        secrets = {"backup": {"file": "backup.env"}}
        file = hosts.write({"name": "shop", "services": {"db": db}, "secrets": secrets, "x-gary": backup})
        file.with_name("backup.env").write_text("RESTIC_PASSWORD=x\n")
        file.with_name("data").mkdir()
        (file.with_name("data") / "page").write_text("uploaded\n")
        three[0].agent.gary("deploy", str(file))
        three[0].agent.gary("backup", "shop")  # A host that dies while it creates the repository delays the others.

        def run(script: str) -> str:
            return three[0].agent.run("exec", "shop/db", "--", "sh", "-c", script).output

        (home,) = (host for host in three if host.running())
        three.remove(home)
        run("echo written >> /data/page; sync")
        written_at = time.monotonic()

        def is_copied() -> bool:
            (group,) = three[0].agent.gary("status", "shop")["replication"]
            ages = [copy["age_s"] for copy in group["copies"]]
            return len(ages) == 2 and all(age is not None and age < time.monotonic() - written_at - 1 for age in ages)

        hosts.eventually(is_copied, SETTLED_WITHIN_S, "the write is copied")
        home.power_off()
        hosts.eventually(lambda: run("cat /data/page") == "uploaded\nwritten\n", SETTLED_WITHIN_S, "it has failed over")
        three[0].agent.gary("backup", "shop")
        run("rm /data/page")
        three[0].agent.gary("restore", "shop", "--yes")
        assert run("cat /data/page") == "uploaded\nwritten\n"
        hosts.reset()


def victim(host: Host, secret: str) -> dict[str, Any]:
    """Return an application that has the planted value in a secret, a volume, its image and its command line."""
    line = f"cp /run/secrets/key /data/value; sleep 1000000; echo {PLANTED}"
    db = service(host, "sh", "-c", line, image=f"private:{host.name}") | {"volumes": ["data:/data"], "secrets": ["key"]}
    top = {"volumes": {"data": {}}, "secrets": {"key": {"file": secret}}}
    return {"name": f"{host.name}_shop", "services": {"db": db}, **top}


def reader(host: Host) -> dict[str, Any]:
    """Return an application that makes the ``ATTEMPTS`` on ``host``, and has the harmless service ``plain``."""
    keys: dict[str, dict[str, Any]] = {
        "mount": {"volumes": ["/run:/x:ro"]},
        "containerd": {"volumes": [f"{CONTAINERD}:/x"]},
        "pid": {"pid": "host"},
        "external": {"volumes": ["external:/x:ro"]},
        "named": {"volumes": ["named:/x:ro"]},
        "prefix": {"volumes": ["shop_data:/x:ro"]},  # The engine's name for it is that of the victim's volume.
        "image": {"image": f"private:{host.name}"},
        "plain": {"volumes": ["own:/data"]},
    }
    common, theirs = service(host, *SLEEP) | {"pull_policy": "never", "network_mode": "none"}, f"{host.name}_shop_data"
    volumes = {"external": {"external": True, "name": theirs}, "named": {"name": theirs}, "shop_data": {}, "own": {}}
    return {"name": host.name, "services": {name: common | own for name, own in keys.items()}, "volumes": volumes}
