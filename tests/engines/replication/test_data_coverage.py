"""A journey in which each kind of data outlasts the loss of its host, without and with replication."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import pytest

from gary.core.deployments.volumes.anonymous_volumes import SETTLE_S, WATCH_S
from tests.engines.compose_projects import (
    WITHIN_S,
    compose,
    compose_file,
    service,
    shop,
    starts,
    write,
)
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import Inside, anywhere
from tests.engines.requirement import require_btrfs
from tests.engines.streams import User

pytestmark = pytest.mark.engine

NODES = 3
TIMEOUT_S = 180.0
WRITTEN = {"db/1": "/rows/mark", "fetcher/1": "/new/mark", "sorter/1": "/library/films/mark", "offline/1": "/disk/mark"}
READ = (*WRITTEN.items(), ("sorter/1", "/library/new/mark"), ("player/1", "/films/mark"))
EARLIER = ("offline/1", "/disk/earlier"), ("player/1", "/films/earlier")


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


def test_an_image_volume_waits_for_its_host_a_cache_does_not_and_a_copy_is_promoted(hosts, nodes):
    require_btrfs()
    with hosts.own_directories() as project:
        other, _, home = nodes
        home.docker("build", "--tag", "db:latest", "-", stdin=f"FROM {IMAGE}\nVOLUME /anonymous")
        db, cache = service(image="db:latest"), service(volumes=["/anonymous"]) | {"x-gary": {"partition": "heal"}}
        ledger = service(volumes=["data:/named"]) | {"x-gary": {"replicate": True}}
        path = write(home, project, compose_file("forum", db=db, cache=cache, ledger=ledger))
        compose(home, path, "up", "--detach")
        home.agent.gary("deploy", path, "--take-over")

        def is_only_db_held():
            states = {row["slot"]: row["state"] for row in other.agent.ask("/v1/deployments/forum")["slots"]}
            return (states["db/1"], states["cache/1"]) == ("held", "healthy")

        def is_copied():
            (group,) = home.agent.ask("/v1/deployments/forum")["replication"]
            return [copy["age_s"] is not None for copy in group["copies"]] == [True, True]

        hosts.eventually(is_copied, WITHIN_S, "the other hosts have a copy")
        home.power_off()
        hosts.eventually(is_only_db_held, WITHIN_S, "db is held, and the cache runs elsewhere")
        other.agent.gary("promote", "forum/ledger", "--to", other.name, "--force")
        hosts.eventually(lambda: len(starts(other, "ledger/1", "/named")) >= 2, WITHIN_S, "the copy has the data")
        home.boot()
        hosts.eventually(lambda: "db/1" in hosts.running()[home.name], WITHIN_S, "db runs at home")
        hosts.eventually(lambda: len(starts(home, "db/1", "/anonymous")) == 3, WITHIN_S, "db has its data")


def test_image_volumes_nested_paths_a_data_disk_and_a_drop_folder_survive_a_power_loss(
    hosts: Cluster, nodes: list[Host], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_btrfs()
    with hosts.own_directories() as own, hosts.own_directories() as disk:
        live = list(nodes)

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


@pytest.mark.soak
def test_files_from_the_image_are_no_data_until_the_service_changes_them(hosts):
    with hosts.own_directories() as project:
        first, *_ = started = hosts.start_agents(2)
        dockerfile = f"FROM {IMAGE}\nRUN mkdir -p /seed/inner && echo defaults > /seed/inner/file\nVOLUME /seed"
        first.docker("build", "--tag", "seeded:latest", "-", stdin=dockerfile)
        seeded = service(image="seeded:latest")
        first.agent.gary("deploy", write(first, project, shop(idle=seeded, late=seeded)))

        def bound():
            return first.agent.gary("status", "shop").get("bound_by_anonymous_volumes", [])

        assert bound() == ["idle", "late"]
        hosts.eventually(lambda: not bound(), SETTLE_S + WITHIN_S, "both volumes are seen unwritten")
        ((host, container),) = ((h, each) for h in started for each in h.running() if each.slot == "late/1")
        host.docker("exec", container.id, "sh", "-c", "echo row >> /seed/inner/file")
        hosts.eventually(lambda: bound() == ["late"], 3 * WATCH_S, "the written volume is data")
        assert [row["node_name"] for row in first.agent.gary("status", "shop")["data"]] == [host.name]
