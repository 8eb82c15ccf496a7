"""Tests that a replicated volume's usual name leads to its live data on the home, and is an error elsewhere."""

from __future__ import annotations

from typing import Any

import pytest

from tests.engines.by_name import marks
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import Inside
from tests.engines.releases import released
from tests.engines.requirement import docker_compose, require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

TIMEOUT_S = 90.0


def file(**settings: object) -> dict[str, Any]:
    require_btrfs()
    db = {"image": IMAGE, "command": ["sleep", "1000"], "stop_signal": "SIGKILL", "volumes": ["data:/data"]}
    return {"name": "shop", "services": {"db": db | {"x-gary": settings}}, "volumes": {"data": {}}}


def mark(host: Host, word: str) -> None:
    Inside(host, "db/1").run("sh", "-ec", f"echo {word} >> /data/marks; sync /data/marks")


def begin_backup(host: Host) -> None:
    host.docker("run", "--detach", "--name=backup", "--network=none", "-vshop_data:/from:ro", IMAGE, "sleep", "1000")


def runs_backup(host: Host) -> bool:
    return bool(host.docker("ps", "--quiet", "--filter=name=backup"))


def test_the_name_follows_the_home(hosts: Cluster) -> None:
    everyone = hosts.start_agents(3)
    hosts.deploy(everyone[0], file(replicate=True, partition="failover"))
    (first,) = (host for host in everyone if host.running())
    second, third = (host for host in everyone if host is not first)
    mark(first, "first")
    assert marks(first) == "first"

    begin_backup(first)
    first.agent.gary("move", "shop/db", "--to", second.name)
    assert (marks(first), marks(second)) == (None, "first")
    hosts.eventually(lambda: not runs_backup(first), TIMEOUT_S, "the container on the old data is stopped")
    first.docker("rm", "backup")
    first.engine.prune_volumes()
    assert marks(first) is None

    snapshot = max(second.agent.gary("snapshots", "shop/db")["snapshots"], key=lambda row: len(row["hosts"]))
    mark(second, "mistake")
    begin_backup(second)
    second.agent.gary("restore", "shop/db", "--snapshot", snapshot["id"], "--yes")
    assert "mistake" not in (restored := Inside(second, "db/1").run("sh", "-c", "echo $(cat /data/marks)").strip())
    assert (marks(second), runs_backup(second)) == (restored, False)
    assert "stopped the container backup" in str(second.agent.events())

    second.agent.kill()
    assert marks(second) is None
    second.power_off()
    (home,) = hosts.eventually(lambda: [h for h in (first, third) if h.running()], TIMEOUT_S, "a holder takes over")
    mark(home, "last")
    assert str(marks(home)).endswith("last")
    second.power_on()
    assert marks(second) is None
    second.agent.start()
    hosts.always(lambda: marks(second) is None, 3.0, "the name is an error on the former home")

    home.agent.gary("deploy", str(hosts.write(file())))
    hosts.eventually(lambda: home.agent.gary("volumes")["volumes"] and home.running(), TIMEOUT_S, "it is exported")
    mark(home, "ordinary")
    assert str(marks(home)).endswith("last ordinary")
    hosts.eventually(lambda: marks(second) == "", TIMEOUT_S, "the name is free")


def test_an_upgrade_links_the_volume_of_composes_stopped_container(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1, release=released("0.16.0"))
    path = str(hosts.write(file(replicate=True)))
    environment = [f"{name}={value}" for name, value in host.agent.docker_environment.items()]
    host.machine.run(["env", *environment, docker_compose(), f"--file={path}", "up", "--detach"])
    host.docker("exec", "shop-db-1", "sh", "-c", "echo compose > /data/marks")
    host.agent.gary("deploy", path, "--take-over", "--yes")
    assert marks(host) == ""

    before = host.running()
    host.agent.stop()
    host.agent.start()
    hosts.eventually(lambda: marks(host) == "compose", TIMEOUT_S, "the name leads to the live data")
    assert host.running() == before

    host.power_off()
    host.boot()
    hosts.eventually(host.running, TIMEOUT_S, "the service runs again")
    assert marks(host) == "compose"

    host.agent.gary("stop", "shop")
    host.docker("start", "shop-db-1")
    assert "shop-db-1" in host.agent.run("start", "shop", "--timeout", "5").talk
    assert not host.running()
    host.docker("rm", "--force", "shop-db-1")

    host.agent.stop()
    host.agent.start(release=released("0.16.0"))
    hosts.eventually(host.running, TIMEOUT_S, "the older agent starts the service")
    assert (Inside(host, "db/1").run("cat", "/data/marks").strip(), marks(host)) == ("compose", None)
