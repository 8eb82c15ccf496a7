"""The vacancy checker excuses only the replacement of a stateless replica whose node cannot write."""

from dataclasses import replace

import pytest

from gary.core.deployments.scheduling import assignment
from gary.core.deployments.scheduling.handover import SlotHandovers
from gary.model.host_faults import HostFault
from gary.spec import Mount, MountType, Partition, Spec
from gary.spec.caches import as_cache
from simulations.checkers.vacancy import UNWRITABLE_S, Takeovers
from tests.simulations.support import app, cluster_of, runs, settled

pytestmark = pytest.mark.long


class Replica:
    """One replica on one of two hosts."""

    def __init__(self, spec: Spec) -> None:
        self.cluster, self._checker = settled(cluster_of(2, 1), spec), Takeovers()
        self.cluster.watch(self._checker)
        self._other, self.host = sorted(self.cluster.hosts, key=lambda host: runs(self.cluster, 1, [host]))

    def refuse_write(self) -> None:
        self.host.storage.failing = "no space left on the disk"
        self.cluster.deploy(self._other, app(0, name="other"))
        self.cluster.run(1.0)

    def is_takeover_reported(self) -> bool:
        assert self.cluster.run_until(lambda: runs(self.cluster, 1, [self._other]), 20.0)
        return bool(self._checker.findings)


def test_a_stateless_replica_may_be_taken_from_a_full_disk() -> None:
    replica = Replica(app(1))
    replica.refuse_write()
    assert not replica.is_takeover_reported()


@pytest.mark.parametrize("source", ["data", ""], ids=["named", "anonymous"])
def test_a_replica_with_a_volume_may_not(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(assignment, "is_movable", lambda state, promise: True)
    spec = app(1, mounts=(Mount(MountType.VOLUME, source, "/data"),), partition=Partition.HEAL)
    replica = Replica(replace(spec, services=tuple(map(as_cache, spec.services))))
    replica.refuse_write()
    assert replica.is_takeover_reported()


@pytest.mark.parametrize("was_full", [False, True])
def test_a_replica_may_not_be_taken_from_a_disk_that_works(was_full: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SlotHandovers, "observe_faults", lambda *arguments: None)  # The node does not offer the slot.
    replica = Replica(app(1))
    if was_full:
        replica.refuse_write()
        replica.host.storage.failing = None
        replica.cluster.run(UNWRITABLE_S)
    replica.cluster.act(replica.host, lambda agent, now: agent.host_checked(HostFault.STATE_UNWRITABLE, "no", "", now))
    assert replica.is_takeover_reported()
