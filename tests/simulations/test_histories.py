"""The simulator knows the history of each volume, and sees who starts on less than it had."""

from __future__ import annotations

import pytest

from gary.core.deployments.state import State
from gary.core.effects import StartContainer
from gary.identity import Slot
from gary.runtime.base import Labels, StartRequest
from gary.spec import Mount, MountType, Partition, Service
from simulations.checkers.data_loss import DataLoss
from simulations.cluster import Cluster
from simulations.faults import engines, hosts, operators
from simulations.faults.base import Fault
from simulations.operator_commands import CommandLog, IssuedCommand
from simulations.run import Run
from simulations.scenarios.model import Deployments, Hosts, HostSelector, PlannedFault, Scenario
from tests.simulations.support import app, cluster_of, runs, settled

VOLUME = Mount(MountType.VOLUME, "data", "/data")
READS = Mount(MountType.VOLUME, "data", "/data", read_only=True)


class Engines:
    """Some without agents, on which containers of one application start."""

    def __init__(self) -> None:
        self.cluster = Cluster(4, 1)
        self.orders = CommandLog(self.cluster)
        self.histories = DataLoss(self.cluster, self.orders)

    def start(self, slot: str, host: int, mount: Mount = VOLUME, partition: Partition = Partition.HOLD) -> str:
        """What is found then."""
        self.cluster.run(1.0)
        before = len(self.histories.findings)
        self.histories.started(self.cluster.hosts[host], self._request(slot, host, mount, partition))
        return "".join(finding.said for finding in self.histories.findings[before:])

    def ask(self, slot: str, host: int) -> None:
        """An agent asks for the start of a container that writes."""
        request = self._request(slot, host, VOLUME, Partition.HOLD)
        self.histories.performs(self.cluster, self.cluster.hosts[host], StartContainer(1, "docker", request))

    def _request(self, slot: str, host: int, mount: Mount, partition: Partition) -> StartRequest:
        service = Service(slot.partition("/")[0], image="img", mounts=(mount,), partition=partition)
        labels = Labels("id", Slot(slot), "1", "fingerprint", f"node {host}")
        return StartRequest(slot, "shop", labels, service, "1")

    def say(self, operation: str, **arguments: object) -> None:
        """An operator says so on the first host, and it is done."""
        self.cluster.run(1.0)
        now = self.cluster.clock.now
        self.orders.given.append(
            IssuedCommand(operation, str(arguments.get("app", "")), arguments, "n0", now, answered_s=now)
        )


def test_a_database_that_starts_without_its_data_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = cluster_of(4, 1)
    histories = DataLoss(cluster, CommandLog(cluster))
    settled(cluster, app(1, mounts=(VOLUME,), partition=Partition.HOLD))
    (home,) = cluster.running()["web/1"]
    # From now on no agent knows of any data, nor that a slot has to wait for a node that is away.
    monkeypatch.setattr(State, "has_data", lambda state, slot: False)
    monkeypatch.setattr("gary.core.deployments.assignment.reserved_for", lambda state, view, slot: frozenset())
    others = [host for host in cluster.hosts if host.name != home]
    cluster.kill(next(host for host in cluster.hosts if host.name == home))
    assert cluster.run_until(lambda: runs(cluster, 1, others), 60.0)
    (elsewhere,) = set(cluster.running()["web/1"]) - {home}
    (finding,) = histories.findings
    assert finding.said == f"{elsewhere} started web/1 without the data that it wrote to shop_data on {home}"


def test_who_starts_again_where_it_wrote_last_has_all_that_it_had() -> None:
    world = Engines()
    assert not world.start("db/1", 0)
    assert not world.start("db/1", 0)
    assert not world.start("db/2", 1), "each replica has data of its own"
    assert world.start("db/1", 1) == "n1 started db/1 without the data that it wrote to shop_data on n0"
    assert world.start("db/1", 0) == "n0 started db/1 without the data that it wrote to shop_data on n1"


def test_a_host_that_was_replaced_has_nothing_of_what_was_there() -> None:
    world = Engines()
    assert not world.start("db/1", 0)
    world.cluster.hosts[0].machine += 1
    assert world.start("db/1", 0) == "n0 started db/1 without the data that it wrote to shop_data on n0"


def test_an_operator_may_let_a_slot_go_without_its_data_once() -> None:
    world = Engines()
    assert not world.start("db/1", 0)
    world.say("release", app="shop", slot="db/2")
    world.say("leave")
    assert world.start("db/1", 1), "that was about another slot, and no leave abandons data by itself"
    world.say("release", app="shop", slot="db/1")
    assert not world.start("db/1", 0)
    world.say("leave", abandon_data=True)
    assert not world.start("db/1", 2)
    assert world.start("db/1", 3)


def test_who_uses_what_another_service_writes_belongs_beside_it() -> None:
    world = Engines()
    assert not world.start("db/1", 0)
    assert not world.start("backup/1", 0, READS)
    assert (
        world.start("backup/1", 1, READS) == "n1 started backup/1 without the data that db/1 wrote to shop_data on n0"
    )
    world.say("release", app="shop", slot="db/1")
    assert not world.start("backup/1", 2, READS), "what it read is given up as well"
    assert not world.start("db/1", 3)
    assert world.start("worker/1", 1) == "n1 started worker/1 without the data that db/1 wrote to shop_data on n3"


def test_who_reads_may_begin_where_an_operator_has_moved_the_one_that_writes() -> None:
    world = Engines()
    assert not world.start("db/1", 0)
    assert not world.start("db/2", 1)
    world.say("release", app="shop", slot="db/2", to="n2")
    assert not world.start("backup/1", 2, READS)
    assert world.start("backup/1", 3, READS)


def test_what_is_heard_after_a_start_was_asked_for_comes_too_late() -> None:
    world = Engines()
    world.ask("db/1", 1)
    assert not world.start("db/1", 0)
    assert not world.start("db/1", 1)
    world.ask("db/2", 1)
    assert not world.start("db/2", 0)
    world.ask("db/2", 1)
    assert world.start("db/2", 1)


def test_a_restart_beside_a_second_set_of_data_does_not_make_that_the_home() -> None:
    world = Engines()
    world.ask("db/1", 1)
    assert not world.start("db/1", 0)
    assert not world.start("db/1", 1), "it could not know of the first"
    world.ask("db/1", 1)
    assert not world.start("db/1", 1), "now it could, but its document does not"
    assert not world.start("db/1", 0)
    assert world.start("db/1", 2) == "n2 started db/1 without the data that it wrote to shop_data on n0"


def test_a_cache_and_what_every_host_has_of_its_own_may_start_anywhere() -> None:
    world = Engines()
    for host in range(3):
        assert not world.start("cache/1", host, partition=Partition.HEAL)
        assert not world.start("agent/1", host, Mount(MountType.BIND, "/run/docker.sock", "/socket"))
        assert not world.start("ends/1", host, Mount(MountType.VOLUME, "", "/scratch"))


def test_both_sides_of_a_broken_network_may_start_what_is_new_and_one_of_them_goes_on() -> None:
    cluster = cluster_of(4, 1)
    histories = DataLoss(cluster, CommandLog(cluster))
    cluster.watch(histories)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(15.0)
    database = app(1, mounts=(VOLUME,), partition=Partition.HOLD)
    for host in (cluster.hosts[0], cluster.hosts[2]):
        assert cluster.deploy(host, database).error is None
    assert cluster.run_until(lambda: len(cluster.running().get("web/1", ())) == 2, 20.0)
    cluster.heal()
    assert cluster.run_until(lambda: runs(cluster, 1), 60.0)
    cluster.answer(cluster.hosts[1], "scale", {"app": "shop", "services": {"web": 0}})
    cluster.run(5.0)
    cluster.answer(cluster.hosts[3], "scale", {"app": "shop", "services": {"web": 1}})
    assert cluster.run_until(lambda: runs(cluster, 1), 30.0)
    assert histories.findings == []


def test_whatever_happens_to_hosts_engines_and_versions_data_are_found_again() -> None:
    """All at once would end a deployment's documents; one after the other they do not."""
    kinds: tuple[Fault, ...] = (
        engines.EngineRestart(),
        engines.CrashLoop(),
        operators.BadVersion("app"),
        operators.ScaleToZero("app"),
        operators.Redeploy("app"),
        operators.Release("app"),
        hosts.HostReplaced(),
    )
    # One holder may be a witness, which has no container that could crash.
    affected = [HostSelector(holding="app", count=2 if isinstance(kind, engines.CrashLoop) else 1) for kind in kinds]
    run = Run(
        Scenario(
            for_s=100.0,
            hosts=(Hosts(6),),
            deployments=(Deployments(replicas=2, volume="data"),),
            faults=tuple(PlannedFault(kind, affected[n], 10.0 + 12.0 * n, 6.0) for n, kind in enumerate(kinds)),
        )
    )
    result = run.run_to_completion()
    assert [finding.said for finding in result.findings] == []
    assert len(result.happenings) == len(kinds)
