"""Every kind of data fails over on real engines, with only ``replicate`` and ``partition`` at the top of the file."""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import Inside, anywhere
from tests.engines.requirement import require_btrfs
from tests.engines.streams import User

pytestmark = pytest.mark.engine

TIMEOUT_S = 180.0
WRITTEN = {"db/1": "/rows/mark", "fetcher/1": "/new/mark", "sorter/1": "/library/films/mark", "offline/1": "/disk/mark"}
READ = (*WRITTEN.items(), ("sorter/1", "/library/new/mark"), ("player/1", "/films/mark"))
EARLIER = ("offline/1", "/disk/earlier"), ("player/1", "/films/earlier")
LOOK = """
import sys, pathlib
from gary.runtime.writable_layer import changed_directories
print(*changed_directories(pathlib.Path("/proc", sys.argv[1]), 0, ()))
"""


def application(own: Path, disk: Path) -> dict[str, Any]:
    idle = anywhere("sleep", "100000")
    services = {
        "db": idle | {"image": "rows:1", "build": "."},
        "sorter": idle | {"volumes": [f"{own}/library:/library", f"{own}/consume:/in"]},
        "fetcher": idle | {"volumes": [f"{own}/library/new:/new"]},
        "player": idle | {"volumes": [f"{own}/library/films:/films:ro"]},
        "offline": idle | {"volumes": ["disk:/disk"], "network_mode": "none"},
    }
    return {
        "name": "shop",
        "x-gary": {"replicate": {"every": "3s", "max_data_loss": "2m"}, "partition": "failover"},
        "services": services,
        "volumes": {"disk": {"driver_opts": {"type": "none", "o": "bind", "device": str(disk)}}},
    }


def test_image_volumes_nested_paths_a_data_disk_and_a_drop_folder_survive_a_power_loss(
    hosts: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_btrfs()
    with hosts.own_directories() as own, hosts.own_directories() as disk:
        live = list(hosts.start_agents(3))

        def host_of(slot: str) -> Host:
            return next(host for host in live if any(each.slot == slot for each in host.running()))

        def status() -> Any:
            return live[0].agent.ask("/v1/deployments/shop")

        def check() -> None:
            assert {Inside(host_of(slot), slot).run("cat", path).strip() for slot, path in READ + EARLIER} == {"kept"}
            home = host_of("sorter/1")
            home.machine.run(["touch", f"{own}/consume/{home.name}"])
            assert Inside(home, "sorter/1").run("ls", "/in").split() == [home.name]

        def are_copied() -> bool:
            elapsed_s, groups = time.monotonic() - written_at, status()["replication"]
            ages = [copy["age_s"] for group in groups if len(group["voters"]) == 3 for copy in group["copies"]]
            return len(ages) == 2 and all(age is not None and age + 1 < elapsed_s for age in ages)

        monkeypatch.setenv("DOCKER_HOST", live[0].agent.docker_environment["DOCKER_HOST"])
        (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nVOLUME /rows\n")
        (file := tmp_path / "compose.yaml").write_text(json.dumps(application(own, disk)))
        live[2].machine.run(["sh", "-c", f"echo kept > {disk}/earlier"])
        live[2].machine.run(["sh", "-c", f"mkdir -p {own}/library/films && echo kept > {own}/library/films/earlier"])
        User(live[0], tmp_path / "key").output("deploy", file)
        for slot, path in WRITTEN.items():
            Inside(host_of(slot), slot).run("sh", "-c", f"echo kept > {path}")
        written_at = time.monotonic()
        check()
        hosts.eventually(are_copied, TIMEOUT_S, "the group has two recent copies")

        (lost,) = {host_of(slot).name for slot in WRITTEN}
        refused = " ".join(host_of("db/1").agent.run("leave").talk.split())
        assert f"without {lost}, the loss of a host can stop shop/db" in refused
        host_of("db/1").power_off()
        live = [host for host in live if host.name != lost]
        hosts.eventually(lambda: sum(len(host.running()) for host in live) == 5, TIMEOUT_S, "all services run again")
        check()
        monkeypatch.setenv("DOCKER_HOST", live[0].agent.docker_environment["DOCKER_HOST"])
        check_replicate_without_mounts(hosts, live[0], tmp_path)


def check_replicate_without_mounts(hosts: Cluster, host: Host, directory: Path) -> None:
    """Only the image shows whether a replicated service has a volume."""
    idle = anywhere("sleep", "100000") | {"x-gary": {"replicate": True, "partition": "heal"}}
    services = {"rows": idle | {"image": "rows:1", "build": "."}}
    (file := directory / "cache.yaml").write_text(json.dumps({"name": "cache", "services": services | {"bare": idle}}))
    user = User(host, directory / "key")
    assert b"cannot replicate bare: it has no volume" in b" ".join(user.run("deploy", file).stderr.split())
    file.write_text(json.dumps({"name": "cache", "services": services}))
    user.output("deploy", file)

    def is_predicted() -> bool:
        return b"rows/1 fails over" in b" ".join(user.output("status", "cache").split())

    hosts.eventually(is_predicted, TIMEOUT_S, "the status predicts a failover")


def test_the_writes_of_a_replicated_service_outside_its_mounts_are_found(hosts: Cluster) -> None:
    require_btrfs()
    (host,) = hosts.start_agents(1)
    db = anywhere("sleep", "100000") | {"x-gary": {"replicate": True}, "volumes": ["/mounted"]}
    hosts.deploy(host, {"name": "shop", "services": {"db": db}})
    Inside(host, "db/1").run("sh", "-c", "for d in /data /tmp /mounted; do mkdir -p $d; echo row > $d/rows; done")
    pid = host.docker("inspect", "--format", "{{.State.Pid}}", host.running()[0].id).strip()
    assert host.machine.run([sys.executable, "-c", LOOK, pid]).split() == ["/data"]
