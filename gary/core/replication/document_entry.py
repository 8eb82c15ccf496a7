"""Report a group's home, holders and voters in the deployment's document, and take over the group's slots."""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.containers.final_exits import inherit_completion
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.replication.group_homes import (
    has_group,
    recorded_sources,
    take_former_group,
    take_group,
    take_stopped_slots,
    turn_on,
)
from gary.core.deployments.replication.replicated_groups import GroupSpec, can_continue, stored_sources
from gary.core.deployments.volumes.data_moves import as_paused
from gary.core.replication.failover.protocol import without_minimum
from gary.core.replication.failover.records import GroupEntry, LiveStage, Takeover
from gary.core.replication.participant import Participant
from gary.model.identity import NodeId, index_of


def publish(group: Participant, witness: NodeId = "", takeover: Takeover | None = None) -> None:
    """Write the entry of this node's record, unless the document has it. A new minimum alone is not written."""
    here, deployment, state, spec, record = group.here, group.deployment, group.state, group.spec, group.record
    before, draft = state.data.group_entries.get(group.id), deployment.document.draft()
    if group.is_dropped or (before is not None and before.record.rank > record.rank):
        return
    turn, stored = 0 if before is None else before.turn, _stored(group, before)
    if state.effective is not None and group.voter.is_home:
        if spec is not None and can_continue(state, spec, stored):
            turn, stored, stopped = take_group(here, state, draft, spec), set(spec.sources), set(spec.stopped)
            if not has_group(state, here.node, spec):
                _claim_slots(group, spec, before, draft)
        elif before is not None and not before.record.is_ended and before.record.home != here.node:
            turn, stopped = take_former_group(here, state, draft, before, stored), set(group.slots) - set(before.slots)
        else:  # After a removal, this node's home records keep their turn. A lower one here would mean a release.
            turn, stopped = max(turn, turn_on(state, here.node, group.slots)), set(group.slots)
        take_stopped_slots(here, state, draft, group.id, stopped, stored)
        if group.saved.sources is None or stored != set(group.saved.sources):
            group.save(replace(group.saved, sources=tuple(sorted(stored))))
    has_no_others = before is None or before.record.is_ended or before.has_no_others
    if before is not None and before.record.home == record.home:
        takeover = takeover or before.takeover
    entry = GroupEntry(group.id, group.slots, turn, record, witness, tuple(sorted(stored)), has_no_others, takeover)
    if before is None or _essentials(before) != _essentials(entry):
        draft.report_group(entry)
        if group.saved.stage is LiveStage.IMPORTING:
            _pause_slots(group, draft)
    if draft:
        deployment.write(draft, group.now)
        here.advertising.publish_soon()
        here.evaluate(deployment.id)


def _stored(group: Participant, before: GroupEntry | None) -> set[str]:
    """Return the volumes and paths in the store. If they are not recorded, the spec or the home records tell."""
    state, spec = group.state, group.spec
    is_active = before is not None and not before.record.is_ended
    if group.voter.is_home and group.saved.sources is not None:
        is_own = before is not None and before.record.term == group.record.term
        return set(group.saved.sources).union(stored_sources(state, before) if before and is_own else ())
    if before is not None and before.sources is not None and (is_active or not group.voter.is_home):
        return stored_sources(state, before)
    if spec is not None and is_active:
        return set(spec.sources)
    if (recorded := recorded_sources(state, group.slots)) is not None or spec is None:
        return recorded or set()
    # The home is lost, and a copy was promoted. It cannot have data that is on another live node.
    claims = ((source, state.data.locations.find(source, index_of(spec.name))) for source in spec.sources)
    others = set(group.here.cluster.alive) - {group.here.node}
    return {source for source, claim in claims if claim is None or claim.node not in others}


def _claim_slots(group: Participant, spec: GroupSpec, before: GroupEntry | None, draft: Draft) -> None:
    """Promise to run the group's slots, which continue from what they had reached on the former home."""
    here, deployment, state = group.here, group.deployment, group.state
    for slot in filter(state.wants, spec.slots):
        old = next((p for p in state.by_slot.get(slot, ()) if before and p.node == before.record.home), None)
        once_healthy = old is not None and old.once_healthy
        deployment.local_slots.admission.claim(draft, state, deployment.view(), slot, once_healthy=once_healthy)
        if old is not None and old.node != here.node:
            inherit_completion(state, old.node, here.node, slot, draft)


def _pause_slots(group: Participant, draft: Draft) -> None:
    """Announce the stop for the import. In a later change, members would first see a new group with healthy slots."""
    paused = group.deployment.local_slots.paused(group.state)
    for promise in group.state.promises_of(group.here.node):
        if promise.slot in paused and promise.slot in group.slots:
            draft.promise(as_paused(promise, group.here.boot_epoch, paused[promise.slot]))


def _essentials(entry: GroupEntry) -> GroupEntry:
    return replace(entry, record=without_minimum(entry.record))
