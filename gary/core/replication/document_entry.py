"""Report a group's home, holders and voters in the deployment's document, and take over the group's slots."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from gary.core.deployments.containers.final_exits import inherit_completion
from gary.core.deployments.data.data_moves import services_of
from gary.core.deployments.data.home_records import take_home
from gary.core.deployments.data.replicated_groups import GroupSpec, can_continue, is_released, stored_sources, turn_of
from gary.core.deployments.documents.document import Draft
from gary.core.failover.records import GroupEntry, Takeover
from gary.core.replication.participant import Participant
from gary.identity import NodeId, Slot, index_of
from gary.spec import sources


def publish(group: Participant, witness: NodeId = "", takeover: Takeover | None = None) -> None:
    """Write the entry of this node's record, unless the document has it. A new minimum alone is not written."""
    here, deployment, state, spec, record = group.here, group.deployment, group.state, group.spec, group.record
    before, draft = state.group_entries.get(group.id), deployment.document.draft()
    if group.is_dropped or (before is not None and before.record.rank > record.rank):
        return
    turn, stored = 0 if before is None else before.turn, _stored(group, before)
    if state.effective is not None and group.voter.is_home:
        if spec is not None and can_continue(state, spec, stored):
            turn, stored = _take_slots(group, spec, before, draft), set(spec.sources)
            _take_stopped_slots(group, spec.stopped, stored, draft)
        elif before is not None and not before.record.is_ended and before.record.home != here.node:
            homes = [home for slot in before.slots if (home := state.recorded_homes.get(slot))]
            turn = max(map(state.next_turn, before.slots))
            for home in homes:
                take_home(here, state, draft, home.slot, tuple(sorted(stored.intersection(home.sources))), turn)
            _take_stopped_slots(group, set(group.slots).difference(before.slots), stored, draft)
        else:  # After a removal, this node's home records keep their turn. A lower one here would mean a release.
            own = state.data_at(here.node)
            turn = max([turn, *(own[slot].turn for slot in group.slots if slot in own)])
            _take_stopped_slots(group, group.slots, stored, draft)
        if group.saved.sources is None or stored != set(group.saved.sources):
            group.save(replace(group.saved, sources=tuple(sorted(stored))))
    has_no_others = before is None or before.record.is_ended or before.has_no_others
    if before is not None and before.record.home == record.home:
        takeover = takeover or before.takeover
    entry = GroupEntry(group.id, group.slots, turn, record, witness, tuple(sorted(stored)), has_no_others, takeover)
    if before is None or _essentials(before) != _essentials(entry):
        draft.report_group(entry)
    if draft:
        deployment.write(draft, group.now)
        here.advertising.publish_soon()
        here.evaluate(deployment.id)


def _stored(group: Participant, before: GroupEntry | None) -> set[str]:
    """Return the volumes and paths in the store. For one of Gary 0.14, the spec or the home records tell."""
    state, spec = group.state, group.spec
    is_active = before is not None and not before.record.is_ended
    if group.voter.is_home and group.saved.sources is not None:
        is_own = before is not None and before.record.term == group.record.term
        return set(group.saved.sources).union(stored_sources(state, before) if before and is_own else ())
    if before is not None and before.sources is not None and (is_active or not group.voter.is_home):
        return stored_sources(state, before)
    if spec is not None and is_active:
        return set(spec.sources)
    homes = [home for slot in group.slots if (home := state.recorded_homes.get(slot))]
    if homes or spec is None:
        return {source for home in homes for source in home.sources}
    # The home is lost, and a copy was promoted. It cannot have data that is on another live node.
    claims = ((source, state.locations.find(source, index_of(spec.name))) for source in spec.sources)
    others = set(group.here.cluster.alive) - {group.here.node}
    return {source for source, claim in claims if claim is None or claim.node not in others}


def _take_slots(group: Participant, spec: GroupSpec, before: GroupEntry | None, draft: Draft) -> int:
    """Record that the group's slots and data are on this node, unless the document has that. Return the turn."""
    here, deployment, state = group.here, group.deployment, group.state
    turn, services = turn_of(state, spec), services_of(state, spec.writers)
    # The first writer also claims the data of writers that are stopped, because it is in the same store.
    unclaimed = set(spec.sources).difference(spec.joined, *map(sources, services.values()))
    written = {slot: {*sources(each), *(unclaimed if slot == spec.name else ())} for slot, each in services.items()}
    own = [
        home
        for slot in services
        if (home := state.home_by_slot.get(slot)) and (home.node, home.turn) == (here.node, turn)
    ]
    if len(own) == len(services) and not is_released(state, spec):
        for home in own:
            if not written[home.slot].issubset(home.sources):
                draft.settle(replace(home, sources=tuple(sorted(written[home.slot].union(home.sources)))))
        return turn
    for slot in services:
        take_home(here, state, draft, slot, tuple(sorted(written[slot])), turn + 1)
    for slot in filter(state.wants, spec.slots):
        old = next((p for p in state.by_slot.get(slot, ()) if before and p.node == before.record.home), None)
        once_healthy = old is not None and old.once_healthy
        deployment.slot_supervisor.claim(draft, state, deployment.view(), slot, once_healthy=once_healthy)
        if old is not None and old.node != here.node:
            inherit_completion(state, old.node, here.node, slot, draft)
    return turn + 1


def _take_stopped_slots(group: Participant, slots: Iterable[Slot], stored: set[str], draft: Draft) -> None:
    """Take over the home records that a former home of the group still has, because their slots were stopped."""
    here, state = group.here, group.state
    turns = {entry.record.home: entry.turn for entry in state.groups if entry.group == group.id}
    for slot in sorted(slots):
        home = state.recorded_homes.get(slot)
        if home is not None and home.node != here.node and home.turn <= turns.get(home.node, -1):
            take_home(here, state, draft, slot, tuple(sorted(stored.intersection(home.sources))), state.next_turn(slot))


def _essentials(entry: GroupEntry) -> GroupEntry:
    return replace(entry, record=replace(entry.record, version=0, minimum=0))
