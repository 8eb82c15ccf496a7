"""Decide where the usual names of replicated volumes lead on this host. See ``KeepVolumeNames``."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.deployments.replication.replicated_groups import is_replicating
from gary.core.io.data_requests import DataOwner, GroupNames, KeepVolumeNames, NameEvent
from gary.core.replication.failover.records import LiveStage, SavedGroup
from gary.core.replication.node_interface import ReplicatingNode
from gary.model.identity import DeploymentId
from gary.volumes.base import DataKind, DataMount

if TYPE_CHECKING:
    from gary.core.replication.group import Group


class VolumeNames:
    def __init__(self, here: ReplicatingNode) -> None:
        self._node = here
        self._wanted: dict[DeploymentId, tuple[GroupNames, ...]] = {}
        self._is_due = False

    def note(self, deployment: DeploymentId, groups: Iterable[Group], removed: Iterable[SavedGroup]) -> None:
        """Note the present state of a deployment's groups."""
        wanted = (
            *(_of_group(group) for group in groups if group.local.saved.owned),
            *(_of_removed(saved) for saved in removed if saved.owned),
        )
        if wanted != self._wanted.get(deployment, ()):
            self._wanted[deployment], self._is_due = wanted, True

    def flush(self) -> None:
        if self._is_due:
            self._is_due = False
            request = KeepVolumeNames(tuple(names for wanted in self._wanted.values() for names in wanted))
            self._node.questions.ask(request, self._answered)

    def _answered(self, events: tuple[NameEvent, ...]) -> None:
        for store, message in events:
            self._node.events.tell("volumes", message, deployment=store.application, slot=store.name)
            self._is_due = True


def _kept(saved: SavedGroup) -> GroupNames:
    store, voter = saved.store, saved.voter
    owned = () if voter.record.is_ended else saved.owned or ()
    return GroupNames(store, DataOwner(store.deployment, store.application, voter.node, {}), frozenset(owned))


def _of_group(group: Group) -> GroupNames:
    local, kept = group.local, _kept(group.local.saved)
    if local.spec is None or local.record.is_ended or not is_replicating(local.state, local.id):
        return kept
    is_live = _has_current_data(group)
    if local.voter.is_home and not is_live:
        return kept  # It may be about to import the ordinary volumes.
    volumes = tuple(mount for mount in local.mounts if mount.kind is DataKind.VOLUME)
    return replace(kept, owner=local.owner, volumes=volumes, is_live=is_live)


def _has_current_data(group: Group) -> bool:
    local = group.local
    is_ready = local.saved.stage is local.durable.stage is LiveStage.READY and local.store.has_live_data
    has_lease = not local.saved.is_fenced or group.lease.is_held
    may_be_replaced = not local.deployment.sync.is_synced_with_all or bool(group.home.awaited_owners)
    return local.voter.is_home and is_ready and has_lease and not may_be_replaced


def _of_removed(saved: SavedGroup) -> GroupNames:
    kept, store = _kept(saved), saved.store
    if not saved.has_store:
        return kept
    names = (name for name in sorted(kept.owned) if name.startswith(f"{store.application}_"))
    stored = {name for source in saved.sources or () for name in (source, f"{store.application}_{source}")}
    return replace(kept, volumes=tuple(DataMount(DataKind.VOLUME, n, store.name) for n in names if n in stored))
