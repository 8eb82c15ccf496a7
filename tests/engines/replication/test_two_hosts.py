"""A journey of two busy databases on two hosts, with a third machine that only votes."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from gary.volumes.replication.snapshots import IMAGE_BYTES_MIN
from tests.engines.bank import FAILOVER, POSTGRESQL, SQLITE, TIMEOUT_S, Bank, bank
from tests.engines.host_faults import gap
from tests.engines.hosts import Cluster
from tests.engines.loop_devices import damage_image
from tests.engines.networked import Inside

pytestmark = pytest.mark.engine

ROW = "an-important-row"


@pytest.fixture(scope="module")
def app(shared_hosts: Cluster) -> Iterator[Bank]:
    with bank(shared_hosts, POSTGRESQL, SQLITE, servers=2) as made:
        voter = shared_hosts.hosts[2]
        voter.agent.start(arguments=["--vote-only", "--docker-host", f"unix://{voter.agent.directory}/no-engine.sock"])
        joined = voter.agent.run("join", "--token-file", "-", stdin=made.servers[0].agent.invite())
        assert joined.exit_code == 0, joined.talk
        volumes = {each: [f"{each.name}:/data", "common:/common", "/tmp:/shared"] for each in made.databases}
        made.deploy(volumes, {**FAILOVER, "replicate": {"every": "2s", "max_data_loss": "15s", "size": "4g"}})
        with made.under_load():
            made.check("start")
            yield made


def test_the_voter_needs_no_engine_and_stores_no_data(app: Bank) -> None:
    app.protected_home()
    voter = app.hosts.hosts[2].agent
    findings = voter.ask("/v1/doctor")["findings"]
    assert not [each for each in findings if each["check"].startswith(("engine", "features", "network"))]
    assert not list(voter.directory.glob("replication/*"))


def test_a_move_replaces_a_damaged_copy_reserves_the_size_and_loses_nothing(app: Bank) -> None:
    home = app.home()
    (target,) = app.others(home)
    Inside(home, SQLITE.slot).run("sh", "-ec", f"(head -c 100000 /dev/urandom; echo {ROW}) > /common/table")
    for _ in range(2):  # The first snapshot may have begun before the write.
        app.wait_for_copies()
    (image,) = target.machine.outside(target.agent.directory).glob("replication/*/image.btrfs")
    assert image.stat().st_size == IMAGE_BYTES_MIN
    damage_image(image, ROW.encode())

    home.agent.gary("move", "bank/sqlite", "--to", target.name)
    assert Inside(target, SQLITE.slot).run("tail", "-c", str(len(ROW) + 1), "/common/table").strip() == ROW
    assert image.stat().st_blocks * 512 > 4 * 2**30
    (group,) = target.agent.ask("/v1/deployments/bank")["replication"]
    assert not group["damaged"]
    app.check("move")


def test_the_databases_are_frozen_while_their_lease_has_expired_and_then_resume(app: Bank) -> None:
    home, runs = app.protected_home(), app.runs()
    (container,) = (each for each in home.running() if each.slot == SQLITE.slot)

    def process() -> tuple[str, int]:
        state = home.engine.ask("GET", f"/containers/{container.id}/json")["State"]
        return state["Status"], state["Pid"]

    def is_suspended() -> bool:
        pending = (home.engine.proc / str(pid) / "status").read_text().partition("ShdPnd:")[2].split()[0]
        return bool(int(pending, 16) >> (signal.SIGSTOP - 1) & 1)

    _, pid = process()
    with gap(*app.servers):
        app.hosts.eventually(lambda: process() == ("paused", pid), TIMEOUT_S, "the container is frozen")
        app.hosts.eventually(is_suspended, TIMEOUT_S, "a thaw by Docker would not let it write to /shared")
    app.check("blackout")
    assert (process(), app.runs()) == (("running", pid), runs)


def test_the_kernel_fences_a_home_without_its_agent_before_the_other_host_takes_over(app: Bank) -> None:
    with app.failing_over("killed agent") as home:
        home.agent.kill()
    assert home.running(), "only the fence keeps the old home from serving"
    home.agent.start()


def test_the_databases_fail_over_to_their_former_home_after_a_power_loss(app: Bank) -> None:
    with app.failing_over("power loss") as home:
        home.power_off_losing_writes()
