"""The data loss checker tracks where each volume was written, and detects a slot that starts without its data."""

from __future__ import annotations

import pytest

from gary.core.deployments.volumes.slot_data import SlotData
from gary.core.io.effects import StartContainer
from gary.model.identity import Slot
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
    """Hosts without agents, on which a test starts the containers of one application directly."""

    def __init__(self) -> None:
        self.cluster = Cluster(4, 1)
        self.commands = CommandLog(self.cluster)
        self.checker = DataLoss(self.cluster, self.commands)

    def start(self, slot: str, host: int, mount: Mount = VOLUME, partition: Partition = Partition.HOLD) -> str:
        """Start a container on the host, and return the checker's new findings as one string."""
        self.cluster.run(1.0)
        before = len(self.checker.findings)
        self.checker.started(self.cluster.hosts[host], self._request(slot, host, mount, partition))
        return "".join(finding.said for finding in self.checker.findings[before:])

    def request_start(self, slot: str, host: int) -> None:
        """Simulate an agent's request to start a container that writes to the volume."""
        request = self._request(slot, host, VOLUME, Partition.HOLD)
        self.checker.performs(self.cluster, self.cluster.hosts[host], StartContainer(1, "docker", request))

    def _request(self, slot: str, host: int, mount: Mount, partition: Partition) -> StartRequest:
        service = Service(slot.partition("/")[0], image="img", mounts=(mount,), partition=partition)
        labels = Labels("id", Slot(slot), "1", "fingerprint", f"node {host}")
        return StartRequest(slot, "shop", labels, service, "1")

    def run_command(self, operation: str, **arguments: object) -> None:
        """Record a successful operator command on the first host."""
        self.cluster.run(1.0)
        now = self.cluster.clock.now
        self.commands.given.append(
            IssuedCommand(operation, str(arguments.get("app", "")), arguments, "n0", now, answered_s=now)
        )


def test_a_database_started_without_its_data_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = cluster_of(4, 1)
    checker = DataLoss(cluster, CommandLog(cluster))
    settled(cluster, app(1, mounts=(VOLUME,), partition=Partition.HOLD))
    (home,) = cluster.running()["web/1"]
    # From here on, no agent knows that the slot has data or must wait for a node that is down.
    monkeypatch.setattr(SlotData, "has_data", lambda state, slot: False)
    monkeypatch.setattr(
        "gary.core.deployments.volumes.volume_locations.VolumeLocations.needed_by", lambda self, slot: ()
    )
    monkeypatch.setattr(
        "gary.core.deployments.scheduling.assignment.reserved_for", lambda state, view, slot: frozenset()
    )
    others = [host for host in cluster.hosts if host.name != home]
    cluster.kill(next(host for host in cluster.hosts if host.name == home))
    assert cluster.run_until(lambda: runs(cluster, 1, others), 60.0)
    (elsewhere,) = set(cluster.running()["web/1"]) - {home}
    (finding,) = checker.findings
    assert finding.said == f"{elsewhere} started web/1 without the data that it wrote to shop_data on {home}"


def test_a_slot_that_restarts_where_it_last_wrote_has_its_data() -> None:
    fake_hosts = Engines()
    assert not fake_hosts.start("db/1", 0)
    assert not fake_hosts.start("db/1", 0)
    assert not fake_hosts.start("db/2", 1), "each replica has its own data"
    assert fake_hosts.start("db/1", 1) == "n1 started db/1 without the data that it wrote to shop_data on n0"
    assert fake_hosts.start("db/1", 0) == "n0 started db/1 without the data that it wrote to shop_data on n1"


def test_a_replaced_host_has_none_of_the_old_data() -> None:
    fake_hosts = Engines()
    assert not fake_hosts.start("db/1", 0)
    fake_hosts.cluster.hosts[0].machine += 1
    assert fake_hosts.start("db/1", 0) == "n0 started db/1 without the data that it wrote to shop_data on n0"


def test_an_operator_command_allows_one_start_without_data() -> None:
    fake_hosts = Engines()
    assert not fake_hosts.start("db/1", 0)
    fake_hosts.run_command("release", app="shop", slot="db/2")
    fake_hosts.run_command("leave")
    assert fake_hosts.start("db/1", 1), "the release was for another slot, and a plain leave abandons no data"
    fake_hosts.run_command("release", app="shop", slot="db/1")
    assert not fake_hosts.start("db/1", 0)
    fake_hosts.run_command("leave", abandon_data=True)
    assert not fake_hosts.start("db/1", 2)
    assert fake_hosts.start("db/1", 3)


def test_a_command_without_an_answer_allows_only_one_start_without_data() -> None:
    fake_hosts = Engines()
    assert not fake_hosts.start("db/1", 0)
    fake_hosts.commands.given.append(IssuedCommand("leave", "", {"abandon_data": True}, "n0", 1.0))
    assert not fake_hosts.start("db/1", 1)
    fake_hosts.run_command("release", app="shop", slot="db/1")
    assert not fake_hosts.start("db/1", 0)
    assert fake_hosts.start("db/1", 2)


def test_a_service_that_uses_the_data_of_another_must_run_on_the_same_host() -> None:
    fake_hosts = Engines()
    assert not fake_hosts.start("db/1", 0)
    assert not fake_hosts.start("backup/1", 0, READS)
    assert (
        fake_hosts.start("backup/1", 1, READS)
        == "n1 started backup/1 without the data that db/1 wrote to shop_data on n0"
    )
    fake_hosts.run_command("release", app="shop", slot="db/1")
    assert not fake_hosts.start("backup/1", 2, READS), "the release also covers the reader"
    assert not fake_hosts.start("db/1", 3)
    assert fake_hosts.start("worker/1", 1) == "n1 started worker/1 without the data that db/1 wrote to shop_data on n3"


def test_a_reader_may_start_where_an_operator_has_moved_the_writer() -> None:
    fake_hosts = Engines()
    assert not fake_hosts.start("db/1", 0)
    assert not fake_hosts.start("db/2", 1)
    fake_hosts.run_command("release", app="shop", slot="db/2", to="n2")
    assert not fake_hosts.start("backup/1", 2, READS)
    assert fake_hosts.start("backup/1", 3, READS)


def test_data_that_appears_after_a_start_was_requested_is_not_counted() -> None:
    fake_hosts = Engines()
    fake_hosts.request_start("db/1", 1)
    assert not fake_hosts.start("db/1", 0)
    assert not fake_hosts.start("db/1", 1)
    fake_hosts.request_start("db/2", 1)
    assert not fake_hosts.start("db/2", 0)
    fake_hosts.request_start("db/2", 1)
    assert fake_hosts.start("db/2", 1)


def test_a_restart_on_a_second_data_copy_does_not_make_it_the_home() -> None:
    fake_hosts = Engines()
    fake_hosts.request_start("db/1", 1)
    assert not fake_hosts.start("db/1", 0)
    assert not fake_hosts.start("db/1", 1), "the host could not know of the first copy"
    fake_hosts.request_start("db/1", 1)
    assert not fake_hosts.start("db/1", 1), "the host could know now, but its document does not record the first copy"
    assert not fake_hosts.start("db/1", 0)
    assert fake_hosts.start("db/1", 2) == "n2 started db/1 without the data that it wrote to shop_data on n0"


def test_a_reader_may_start_only_beside_one_of_two_data_copies() -> None:
    fake_hosts = Engines()
    fake_hosts.request_start("db/1", 1)
    assert not fake_hosts.start("db/1", 0)
    assert not fake_hosts.start("db/1", 1), "the host could not know of the first copy"
    assert not fake_hosts.start("backup/1", 1, READS)
    assert fake_hosts.start("backup/1", 2, READS)


def test_a_reader_is_judged_by_the_promises_of_its_host_when_the_start_was_requested() -> None:
    cluster = cluster_of(3, 1)
    checker = DataLoss(cluster, CommandLog(cluster))
    cluster.watch(checker)
    cluster.hosts[1].timing.start_s = cluster.hosts[2].timing.start_s = (30.0, 30.0)
    cluster.deploy(cluster.hosts[0], app(3, mounts=(VOLUME,), partition=Partition.HOLD))
    cluster.run(5.0)
    host = cluster.hosts[1]
    (id,) = host.agent.deployments
    reader = Service("backup", image="img", mounts=(READS,))
    early, late = (StartRequest(n, "shop", Labels(id, "backup/1", "1", "f", host.node), reader, "1") for n in "ab")
    checker.performs(cluster, host, StartContainer(1, "docker", early))
    cluster.kill(host, with_host=False)

    checker.started(host, early)
    assert checker.findings == []
    checker.started(host, late)
    assert "started backup/1 without the data" in checker.findings[0].said


def test_caches_and_host_local_mounts_may_start_anywhere() -> None:
    fake_hosts = Engines()
    for host in range(3):
        assert not fake_hosts.start("cache/1", host, partition=Partition.HEAL)
        assert not fake_hosts.start("agent/1", host, Mount(MountType.BIND, "/run/docker.sock", "/socket"))
        assert not fake_hosts.start("ends/1", host, Mount(MountType.VOLUME, "", "/scratch"))


@pytest.mark.long
def test_both_sides_of_a_partition_may_start_a_new_slot_and_one_of_them_continues() -> None:
    cluster = cluster_of(4, 1)
    checker = DataLoss(cluster, CommandLog(cluster))
    cluster.watch(checker)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(15.0)
    database = app(1, mounts=(VOLUME,), partition=Partition.HOLD)
    for host in (cluster.hosts[0], cluster.hosts[2]):
        assert cluster.deploy(host, database, new_data=True).error is None
    assert cluster.run_until(lambda: len(cluster.running().get("web/1", ())) == 2, 20.0)
    cluster.heal()
    assert cluster.run_until(lambda: runs(cluster, 1), 60.0)
    cluster.answer(cluster.hosts[1], "scale", {"app": "shop", "services": {"web": 0}})
    cluster.run(5.0)
    cluster.answer(cluster.hosts[3], "scale", {"app": "shop", "services": {"web": 1}})
    assert cluster.run_until(lambda: runs(cluster, 1), 30.0)
    assert checker.findings == []


@pytest.mark.long
def test_data_survives_faults_of_hosts_engines_and_versions() -> None:
    """The faults run one after another, because all at once would destroy every copy of the deployment's document."""
    kinds: tuple[Fault, ...] = (
        engines.EngineRestart(),
        engines.CrashLoop(),
        operators.BadVersion("app"),
        operators.ScaleToZero("app"),
        operators.Redeploy("app"),
        operators.Release("app"),
        hosts.HostReplaced(),
    )
    # One member may be a witness, which has no container to crash.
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
