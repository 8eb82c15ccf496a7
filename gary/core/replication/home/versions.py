"""Keep a snapshot from between two versions of a service, because the old one may not read what the new one writes.

A *version* is the fingerprint of a container's settings. The live data and each snapshot name, for each slot, the
version that has been healthy on that data. The home forgets it, on disk, before another version starts. So on every
node, the last snapshot that names a version has no write of a later one, also if that node has missed some snapshots.

The new container may migrate shared data, so the home also forgets the versions of the services that share it and still
await their update. If the snapshot fails, the update continues, and the one before it takes its place. A version that
returns must be healthy for 10 s before it is named again, so a failed rollback does not count.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from gary.core.deployments.containers.restart_backoff import STEADY_S
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.core.deployments.volumes.data_mounts import share_data
from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.replication.failover.protocol import Position
from gary.core.replication.failover.records import LiveStage
from gary.core.replication.operations import AddHold, SnapshotHold
from gary.core.replication.participant import Participant
from gary.core.replication.store.history import ages_s, is_in_lineage
from gary.model.identity import Slot, service_of
from gary.runtime.base import ContainerState

KEPT_S = 24 * 3600.0
UPDATES_MAX = 3
"""For how long, and for how many updates of each slot, a snapshot stays even if it does not fit ``history``."""
WAIT_S_MAX = 10.0
"""How long a new container waits for a store that is busy with something else."""


def before_updates(group: Participant) -> dict[Position, dict[Slot, str]]:
    """Return this node's snapshots from before an update, the newest first, each with the versions that it ended."""
    found, later = {}, group.saved.versions if group.voter.is_home else None
    for snapshot in reversed(group.store.snapshots):
        if is_in_lineage(group.record, snapshot.position):
            if later is not None and not snapshot.kept_on and (ended := set(snapshot.versions or ()) - set(later)):
                found[snapshot.position] = dict(sorted(ended))
            later = snapshot.versions
    return found


def needed_for_rollbacks(group: Participant) -> set[Position]:
    """Return those of ``before_updates`` that must stay. A slot's last one stays until it has been healthy again."""
    needed, counts = set(), Counter[Slot]()
    for position, ended in before_updates(group).items():
        counts.update(ended.keys())
        healthy = dict(group.saved.versions if group.voter.is_home else group.store.snapshots[-1].versions or ())
        age_s = ages_s([each for each in group.store.snapshots if each.position >= position])[0]
        is_recent = age_s < KEPT_S
        if any(counts[slot] <= (UPDATES_MAX if is_recent else int(slot not in healthy)) for slot in ended):
            needed.add(position)
    return needed


class Versions:
    """Keeps the versions of the live data up to date."""

    def __init__(self, group: Participant) -> None:
        self._group = group
        self._holds: dict[Slot, SnapshotHold] = {}

    def reason_to_wait(self, slot: Slot) -> str:
        """Return why the container of ``slot`` must not start on the data of another version, or an empty string."""
        group = self._group
        promise = group.state.promise(group.here.node, slot)
        named = {version for each, version in (*group.saved.versions, *group.durable.versions) if each == slot}
        if promise is None or named <= {self._version(promise)}:
            return ""
        if wanted_fingerprint(group.state, slot) in named:  # After a restore, its rollback may still wait for others.
            return "waiting for its rollback, because its data is from the earlier version"
        return "taking a snapshot before the update"

    def advance(self, add_hold: AddHold) -> None:
        """Add a hold for each snapshot that is due. The services must be allowed to run."""
        group, versions = self._group, dict(self._group.saved.versions)
        writers = () if group.spec is None or group.saved.stage is not LiveStage.READY else group.spec.writers
        earlier, self._holds = self._holds, {}
        for promise in filter(None, (group.state.promise(group.here.node, slot) for slot in writers)):
            slot, version, wanted = promise.slot, self._version(promise), wanted_fingerprint(group.state, promise.slot)
            if versions.get(slot) != version and self._is_proven(promise):
                versions[slot] = version
            elif versions.get(slot) not in (None, version, wanted) and self._is_about_to_start(slot):
                if (hold := earlier.pop(slot, None)) is None:
                    add_hold(hold := SnapshotHold(began_at=group.now))
                if self._may_continue(slot, hold):
                    versions = {each: v for each, v in versions.items() if not self._is_ended_by(slot, each, v)}
                    hold.end()
                else:
                    self._holds[slot] = hold
        for hold in earlier.values():
            hold.end()
        if versions != dict(group.saved.versions):
            group.save(replace(group.saved, versions=tuple(sorted(versions.items()))))

    def end_holds(self) -> None:
        """Take new snapshots once the services may run again, because the data may be different by then."""
        while self._holds:
            self._holds.popitem()[1].end()

    def _may_continue(self, slot: Slot, hold: SnapshotHold) -> bool:
        """Whether the snapshot exists or has failed. One that is being taken would get the new version's writes."""
        group = self._group
        is_over = hold.position is not None or hold.is_over or group.is_due(hold.began_at + WAIT_S_MAX)
        if not is_over or group.store.running is TakeSnapshot:
            return False
        if hold.position is None:
            group.tell(f"cannot take a snapshot before the update of {slot}: {hold.error or 'its store is busy'}")
        return True

    def _is_ended_by(self, starting: Slot, slot: Slot, version: str) -> bool:
        """Whether ``slot`` cannot rely on the data once ``starting`` runs. A job may migrate it for a later update."""
        state = self._group.state
        return slot == starting or (wanted_fingerprint(state, slot) != version and share_data(state, starting, slot))

    def _is_proven(self, promise: Promise) -> bool:
        """Whether the promised version works with the data. One that returns may fail only when it has read them."""
        group, slot = self._group, promise.slot
        if promise.state is not PromiseState.HEALTHY or not group.state.versions.is_current(promise):
            return False
        if all(ended.get(slot) != self._version(promise) for ended in before_updates(group).values()):
            return True
        restarts = group.deployment.local_slots.restart_states.get(slot)
        if restarts is None or restarts.completed:
            return restarts is not None
        return bool(restarts.running) and group.is_due(restarts.well_since_s + STEADY_S)

    def _is_about_to_start(self, slot: Slot) -> bool:
        deployment = self._group.deployment
        containers = deployment.local_slots.containers().get(slot, ())
        is_running = any(container.state is ContainerState.RUNNING for container in containers)
        return not is_running and self._group.host.engine_away_since() is None and deployment.sync.is_synced_with_all

    def _version(self, promise: Promise) -> str:
        return self._group.state.versions.fingerprints.get((promise.generation, service_of(promise.slot)), "")
