"""What this host can do for a group now: keep copies, store its state, and start or stop the containers."""

from __future__ import annotations

from gary.core.access.trust.hold_texts import ON_HOLD
from gary.core.deployments.scheduling.memory_needs import group_need
from gary.core.deployments.scheduling.suitability import lack_of_needs
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.host.host_policy import ONLY_VOTES
from gary.core.host.memory_room import EXHAUSTED
from gary.core.io.snapshot_requests import OpenStore, PullSnapshot, ScrubSnapshot
from gary.core.replication.failover.records import LiveStage
from gary.core.replication.fitness import port_conflict
from gary.core.replication.group_interface import CheckedGroup
from gary.core.replication.operations import DATA_MISSING
from gary.core.replication.peers import Peers
from gary.core.replication.write_checks import WriteChecks
from gary.model.host_faults import HostFault
from gary.runtime.base import ContainerState
from gary.spec import Service


class HostStatus:
    def __init__(self, group: CheckedGroup, writes: WriteChecks, peers: Peers) -> None:
        self._group = group
        self._writes = writes
        self._peers = peers

    @property
    def state_failure(self) -> str:
        """Why this node cannot store its state, or an empty string."""
        return self._group.here.write_queue.failure or self._error_of(HostFault.STATE_UNWRITABLE)

    def problem(self) -> str:
        """Return why this node cannot keep copies, or an empty string."""
        if self._group.here.advertising.only_votes and self._group.here.node in self._group.record.holders:
            return ONLY_VOTES  # It was a holder before its policy changed.
        store = self._group.store
        write_error = self._writes.error or ("" if store.contents is None else store.contents.write_error)
        scrub_error = store.errors.get(ScrubSnapshot, "") if self._peers.awaited_scrub else ""
        open_error = store.read_only_error or store.errors.get(OpenStore)
        return open_error or write_error or store.errors.get(PullSnapshot) or scrub_error

    def data_failure(self) -> str:
        """Return why the live data cannot be used, or an empty string. Services keep running on a full disk."""
        group, contents = self._group, self._group.store.contents
        if self._writes.error:
            return self._writes.error
        if contents is None:
            return "" if group.store.read_only_error else group.store.errors.get(OpenStore, "")
        if group.saved.stage is LiveStage.READY and not contents.has_live_data:
            return DATA_MISSING
        if group.saved.stage is LiveStage.STARTING and group.store.find(group.saved.start_from) is None:
            return DATA_MISSING
        return "" if contents.is_full else contents.write_error

    def obstacle(self) -> str:
        """Return why this node could not start the services now, or an empty string."""
        here = self._group.here
        if (
            self._group.is_exiting
            or here.advertising.is_shutting_down
            or here.advertising.is_leaving
            or here.is_expelled
            or self._group.is_dropped
        ):
            return "it is shutting down or leaving the cluster"
        if here.is_on_hold and self._group.record.home != here.node:
            return ON_HOLD
        if obstacle := self.container_obstacle() or self._writes.error:
            return obstacle
        if self._group.record.home != here.node and (
            uncopied := data_left_behind(self._group.state, self._group.slots)
        ):
            return uncopied
        if self._group.record.home != here.node and (
            conflict := port_conflict(self._group.state, self._group.slots, here.node)
        ):
            return conflict
        if self._group.record.home != here.node and (
            lack := lack_of_needs(here, self._group.state, self._group.slots, here.node)
        ):
            return lack
        is_newcomer = self._group.state.memory_use and here.node not in (
            self._group.record.home,
            self._group.record.successor,
        )
        if is_newcomer and here.advertising.room().is_exhausted_by(group_need(self._group.state, self._group.slots)):
            return EXHAUSTED
        lacks = (
            here.supply.lack(self._group.deployment.id, s)
            for s in services_of(self._group.state, self._group.slots).values()
        )
        return next((lack.reason for lack in lacks if lack is not None), "")

    def container_obstacle(self) -> str:
        """Return why this node can neither start nor stop containers, or an empty string."""
        return self.failure() or ("its container engine has not answered yet" if self._awaits_engine() else "")

    def failure(self) -> str:
        """Like ``container_obstacle``, but a slow start of the agent does not count."""
        if self.engine_away_since() is not None and not self._awaits_engine():
            return "its container engine is down"
        if self._error_of(HostFault.ENGINE_NOT_RESPONDING):
            return HostFault.ENGINE_NOT_RESPONDING.cause
        return self.state_failure and f"cannot write to disk: {self.state_failure}"

    def _error_of(self, fault: HostFault) -> str:
        conditions = self._group.here.conditions
        return conditions.errors[fault] if conditions.is_failing(fault) else ""

    def is_running(self) -> bool:
        """Whether a container of the group is seen to run, with or without its engine."""
        engines, id = self._group.here.engines, self._group.deployment.id
        running = (each for each in engines.containers(id) if each.state is ContainerState.RUNNING)
        return any(container.labels.slot in self._group.data_slots for container in (*running, *engines.living(id)))

    def engine_away_since(self) -> float | None:
        return self._group.here.engines.away_since(self._runtime())

    def is_engine_down(self, for_s: float) -> bool:
        away_since = self.engine_away_since()
        return away_since is not None and not self._awaits_engine() and self._group.is_due(away_since + for_s)

    def _awaits_engine(self) -> bool:
        return self._group.here.engines.is_awaited(self._runtime())

    def _runtime(self) -> str | None:
        return self._group.here.engines.runtime_for(
            self._group.state.service(self._group.saved.store.name) or Service("")
        )

    def has_stopped(self) -> bool:
        """Whether it is certain that no container on this node uses the group's data."""
        local_slots = self._group.deployment.local_slots
        if self.engine_away_since() is not None or not local_slots.have_stopped(self._group.data_slots):
            return False
        return (local_slots.containers().keys() & local_slots.paused(self._group.state)).isdisjoint(self._group.slots)
