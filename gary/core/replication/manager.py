"""Advance the replicated groups of all deployments on this node, and tell the deployments what their slots may do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import LeaseState, MissingContent, UncopiedResult
from gary.core.deployments.replication.replicated_groups import group_with, is_replicating, replicated_groups
from gary.core.deployments.status.group_health import GroupHealth
from gary.core.messaging.messages import GroupReport
from gary.core.replication.failover.protocol import Voter
from gary.core.replication.failover.records import SavedGroup, decode_saved, encode_saved
from gary.core.replication.node_interface import ReplicatingNode
from gary.core.storage import stored_records
from gary.core.storage.write_queue import After
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.runtime.base import Container
from gary.spec.host_data import is_within
from gary.text.shell_commands import shell_command
from gary.volumes.replication.snapshots import ReplicatedMounts, Store

if TYPE_CHECKING:
    from gary.core.replication.batches import Batches
    from gary.core.replication.group import Group
    from gary.core.replication.unused_images import UnusedImages
    from gary.core.replication.volume_names import VolumeNames


class ReplicationManager:
    """This node's part in replicated groups. ``records``: the table ``deployment`` when the agent started."""

    def __init__(self, here: ReplicatingNode, records: Mapping[str, bytes]) -> None:
        self._node = here
        self._groups: dict[DeploymentId, dict[str, Group]] = {}
        self._saved: dict[DeploymentId, dict[str, SavedGroup]] = {}
        """The state of the groups that have no ``Group``, because this node does not have their deployment."""
        self._changing: Counter[DeploymentId] = Counter()
        """The removed deployments whose stores a command is using. If one returns, its groups wait for that."""
        self._dropped: list[Group] = []
        """Dropped groups whose import may still be running. Their deployment's groups wait for that too."""
        self._batches: Batches | None = None
        self._names: VolumeNames | None = None
        self._images: UnusedImages | None = None
        self._touched: dict[DeploymentId, None] = {}
        self._decided: dict[DeploymentId, object] = {}
        for deployment, group, raw in stored_records.read_groups(records):
            try:
                saved = decode_saved(deployment, group, stored_records.unpack(raw))
            except ValueError:
                here.counters["groups_unreadable"] += 1
                continue
            if saved.voter.node == here.node:
                self._saved.setdefault(deployment, {})[group] = saved
        for deployment in self._saved:
            self._note_names(deployment)
            self.images.note(deployment)

    def groups(self, deployment: DeploymentId) -> Mapping[str, Group]:
        """Return the deployment's groups by ID: those of its spec, and former ones of which this node has a record."""
        here, held = self._node, self._node.deployments.get(deployment)
        known = self._groups.get(deployment, {})
        if any(group.local.is_dropped for group in known.values()):
            self._drop(deployment)
            known = {}
        if held is None or held.state.spec is None:
            return known
        found = self._saved.pop(deployment, {})
        for id, spec in replicated_groups(held.state).items():
            if id not in known and id not in found:
                found[id] = SavedGroup(Store(deployment, held.name, id, spec.name), Voter(here.node))
        for id, entry in held.state.data.group_entries.items():
            # The spec no longer has the group, and the agent's state is older than it. Its data must be exported.
            if id not in known and id not in found and here.node in entry.nodes:
                found[id] = SavedGroup(Store(deployment, held.name, id, entry.slots[0]), Voter(here.node), entry.slots)
        for id, saved in found.items():
            from gary.core.replication.batches import Batches  # An agent without replicated data never loads these.
            from gary.core.replication.group import Group
            from gary.core.replication.participant import Participant

            self._batches = self._batches or Batches(here)
            known = self._groups.setdefault(deployment, known)
            look_soon = partial(self._touched.setdefault, deployment)
            known[id] = Group(Participant(here, held, saved, look_soon, self._batches), self.all_groups)
        return known

    def left_behind(self, deployment: DeploymentId) -> set[str]:
        """Return the IDs of the groups of a removed deployment whose data or copies this node still has."""
        saved = self.removed_groups(deployment).items()
        return {id for id, group in saved if group.has_store and not group.voter.record.is_ended}

    def removed_groups(self, deployment: DeploymentId) -> Mapping[str, SavedGroup]:
        """Return this node's state for the groups of a deployment that it no longer has."""
        self.groups(deployment)
        return self._saved.get(deployment, {})

    def save_removed(self, saved: SavedGroup, written: After) -> None:
        """Store the state of one of the ``removed_groups``."""
        store = saved.store
        self._saved.setdefault(store.deployment, {})[store.group] = saved
        self._note_names(store.deployment)
        self._node.persist([stored_records.put_group(store.deployment, store.group, encode_saved(saved))], written)

    def forget_removed(self, deployment: DeploymentId, spared: Collection[str]) -> None:
        """Delete the state of the ``removed_groups`` whose data all hosts delete. A later deploy begins new ones."""
        if ids := sorted(self.removed_groups(deployment).keys() - set(spared)):
            self._saved[deployment] = {id: each for id, each in self._saved[deployment].items() if id in spared}
            self._note_names(deployment)
            self._node.persist([stored_records.drop_group(deployment, id) for id in ids])

    @contextmanager
    def changing(self, deployment: DeploymentId) -> Iterator[None]:
        """Keep the groups of a removed deployment from using their stores, if it is deployed again during the block."""
        self._changing[deployment] += 1
        try:
            yield
        finally:
            self._changing -= Counter((deployment,))
            self.images.note(deployment)
            self.look_soon(deployment)

    def is_changing(self, deployment: DeploymentId) -> bool:
        """Whether a command, or a group from before the deployment's removal, is using its stores."""
        self._dropped = [group for group in self._dropped if group.local.store.is_busy]
        return deployment in self._changing or any(group.local.deployment.id == deployment for group in self._dropped)

    def converting(self) -> set[DeploymentId]:
        """Return the deployments whose data may be moving into or out of replicated storage."""
        return {*self._changing, *(each.local.deployment.id for each in self.all_groups() if each.local.is_converting)}

    def all_groups(self) -> Iterator[Group]:
        return (group for groups in self._groups.values() for group in groups.values())

    def _drop(self, deployment: DeploymentId) -> None:
        """Keep the state and the data of a deployment that this node no longer has, for its next deploy."""
        self._decided.pop(deployment, None)
        self.images.note(deployment, (group.local.store for group in self._groups[deployment].values()))
        for id, group in self._groups.pop(deployment).items():
            group.home.operations.end("the application was removed")
            group.local.writes.report()
            if group.local.store.may_have_imported:
                self._dropped.append(group)
            if group.candidacy.promotion is not None and group.candidacy.is_promoting:
                group.candidacy.promotion.end("the application was removed")
            self._saved.setdefault(deployment, {})[id] = group.local.saved
            has_stopped = group.local.host.engine_away_since() is None and not self._node.engines.containers(deployment)
            if group.local.saved.is_fenced and has_stopped:
                group.lease.remove_for_good()
        self._note_names(deployment)

    def _note_names(self, deployment: DeploymentId) -> None:
        if self._names is None:
            from gary.core.replication.volume_names import VolumeNames

            self._names = VolumeNames(self._node)
        groups, removed = self._groups.get(deployment, {}), self._saved.get(deployment, {})
        self._names.note(deployment, groups.values(), removed.values())

    @property
    def images(self) -> UnusedImages:
        if self._images is None:
            from gary.core.replication.unused_images import UnusedImages

            self._images = UnusedImages(self._node, self.is_changing)
        return self._images

    def look_soon(self, deployment: DeploymentId) -> None:
        if self.groups(deployment):
            self._touched[deployment] = None

    def consider(self) -> None:
        while self._touched:
            id = next(iter(self._touched))
            del self._touched[id]
            groups, deployment = self.groups(id), self._node.deployments.get(id)
            if self.is_changing(id) or deployment is None or deployment.state.spec is None:
                continue
            for group in groups.values():
                may_export = group.local.spec is not None or self._may_export(id, group)
                group.advance(may_begin=not self._has_former_data(id), may_export=may_export)
            self._note_names(id)
            if (decided := self._decisions(deployment)) != self._decided.get(id):
                self._decided[id] = decided
                self._node.evaluate(id)

    def flush(self) -> None:
        """Send the groups' messages, fence requests, volume names and unmounts. Call it at the end of each input."""
        if self._batches is not None:
            self._batches.flush()
        if self._names is not None:
            self._names.flush()
        if self._images is not None:
            self._images.flush()

    def _decisions(self, deployment: Deployment) -> object:
        state = deployment.state
        waits = [self.lack(deployment.id, state, promise.slot) for promise in state.promises_of(self._node.node)]
        one_offs = deployment.local_slots.one_offs.runs
        leased = [group.lease.addresses for group in self.groups(deployment.id).values()] if one_offs else ()
        return self.reasons_to_stop(deployment.id), self.leases(deployment.id), waits, leased

    def _has_former_data(self, deployment: DeploymentId) -> bool:
        """Whether a group that the spec or the document no longer has may have to move its data to ordinary volumes."""
        groups = self.groups(deployment).values()
        former = (
            group.local
            for group in groups
            if not (
                group.export_conflict if group.local.spec is None else is_replicating(group.local.state, group.local.id)
            )
        )
        return any(local.voter.live is not None or local.durable.voter.live is not None for local in former)

    def _may_export(self, deployment: DeploymentId, group: Group) -> bool:
        """Nested paths may have separate stores. The outer one goes first, or it would set the inner aside."""
        former = (g for g in self.groups(deployment).values() if g.local.spec is None and not g.export_conflict)
        stored = [each.local.sources or () for each in former]

        def depth(own: Sequence[str]) -> int:
            return sum(any(is_within(a, b) for a in own for b in other) for other in stored if other != own)

        return all(depth(group.local.sources or ()) <= depth(other) for other in stored if other)

    def received(self, sender: NodeId, message: GroupReport) -> None:
        here, deployment = self._node, self._node.deployments.get(message.deployment)
        group = self.groups(message.deployment).get(message.group)
        if deployment is None or group is None or sender not in deployment.state.holders:
            here.counters["messages_unexpected"] += 1
            return
        try:
            report, is_repeated = group.decode(sender, message.report)
        except ValueError:
            here.counters["messages_malformed"] += 1
            return
        group.received(sender, report, is_repeated=is_repeated)

    def begin_exit(self, *, may_restart: bool = False) -> None:
        for group in self.all_groups():
            group.begin_exit(may_restart=may_restart)

    def prepare_exit(self, handover_s: float, ready: Callable[[], None]) -> None:
        """Call ``ready`` once the holders have the latest writes, or that has failed. See ``Agent.prepare_exit``."""
        self.begin_exit(may_restart=not handover_s)
        if groups := list(self.all_groups()):
            from gary.core.replication.agent_exit import prepare_exit

            prepare_exit(groups, self._node.clock, handover_s, ready)
        else:
            ready()

    def shut_down(self) -> None:
        for group in self.all_groups():
            group.shut_down()

    @property
    def is_shutting_down(self) -> bool:
        return any(group.is_shutting_down for group in self.all_groups())

    # For ``LocalSlots``

    def reasons_to_stop(self, deployment: DeploymentId) -> dict[Slot, str]:
        groups = self.groups(deployment).values()
        return {slot: reason for group in groups if (reason := group.reason_to_stop()) for slot in group.local.slots}

    def expected_slots(self, deployment: DeploymentId) -> list[Slot]:
        return [slot for group in self.groups(deployment).values() for slot in group.expected_slots]

    def leases(self, deployment: DeploymentId) -> dict[Slot, LeaseState]:
        fenced = (group for group in self.groups(deployment).values() if group.local.saved.is_fenced)
        return {slot: lease for group in fenced for lease in [_lease_state(group)] for slot in group.local.slots}

    def health(self, deployment: DeploymentId) -> list[GroupHealth]:
        if not (groups := self.groups(deployment)):
            return []
        from gary.core.replication.own_health import own_health

        return [own_health(group) for group in groups.values()]

    def is_reclaiming(self, deployment: DeploymentId, slot: Slot) -> bool:
        return any(slot in group.local.slots and group.is_reclaiming for group in self.groups(deployment).values())

    def has_unlisted_copy(self, deployment: DeploymentId) -> bool:
        groups = (group.local for group in self.groups(deployment).values())
        return any(g.spec is not None and g.id not in g.state.data.group_entries and g.store.newest for g in groups)

    def follow_job(self, container: Container) -> UncopiedResult | None:
        results = [group.job_results.follow(container) for group in self.groups(container.labels.deployment).values()]
        return min(filter(None, results), key=lambda r: (r.is_stalled, r.is_slow, r.may_repeat), default=None)

    def lack(
        self, deployment: DeploymentId, state: State, slot: Slot, addresses: frozenset[str] | None = None
    ) -> MissingContent | None:
        if not (groups := self.groups(deployment)):
            return None
        spec, service = group_with(state, slot), state.service(slot)
        group = None if spec is None else groups[spec.id]
        is_former = any(slot in g.local.slots for g in groups.values() if g.local.spec is None and g.local.voter.live)
        may_use_it = is_former or (service is not None and bool(service.mounts))
        if may_use_it and (
            owners := [n for g in groups.values() if g.local.voter.is_home for n in g.home.awaited_owners]
        ):
            # The hint gives the ID, because a host that has lost its state returns under the same name.
            fix = shell_command("run: gary expel {}", min(owners)[:8])
            name = self._node.cluster.display_name(min(owners))
            return MissingContent(f"waiting for {name}, which may have newer data; if it is lost or reinstalled, {fix}")
        if may_use_it and self._has_former_data(deployment) and not (group and group.local.voter.is_home):
            return MissingContent("waiting until data is moved out of replicated storage")
        if any(slot in former.local.slots and former.is_home_outdated for former in groups.values()):
            return MissingContent("another node has taken over its replicated data")
        return None if group is None else group.reason_to_wait(slot, addresses)

    def live_stores(self, deployment: DeploymentId) -> tuple[Store, ...]:
        return tuple(each.local.saved.store for each in self.groups(deployment).values() if each.local.voter.live)

    def mounts(self, deployment: DeploymentId, state: State, slot: Slot) -> ReplicatedMounts | None:
        spec = group_with(state, slot)
        local = None if spec is None else self.groups(deployment)[spec.id].local
        if local is None or local.voter.live is None:
            return None
        return ReplicatedMounts(local.saved.store, local.mounts)


def _lease_state(group: Group) -> LeaseState:
    if not group.local.voter.is_home:
        return LeaseState.LOST
    if (reason := group.home.reason_to_freeze()) and reason == group.reason_to_stop():
        return LeaseState.EXPIRED
    return LeaseState.HELD if group.lease.is_held else LeaseState.MISSING
