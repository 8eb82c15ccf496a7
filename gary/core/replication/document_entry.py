"""Report a group's home, holders and voters in the deployment's document, and take over the group's slots."""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.data_moves import services_of
from gary.core.deployments.final_exits import inherit_completion
from gary.core.deployments.replicated_groups import is_released, turn_of
from gary.core.deployments.state import Home, Move
from gary.core.failover.records import GroupEntry
from gary.core.replication.participant import Participant
from gary.identity import NodeId
from gary.spec import sources


def publish(group: Participant, witness: NodeId = "") -> None:
    """Write the entry of this node's record, unless the document has it. A new minimum alone is not written."""
    here, deployment, state, spec, record = group.here, group.deployment, group.state, group.spec, group.record
    before, draft = state.group_entries.get(group.id), deployment.document.draft()
    if group.is_dropped or (before is not None and before.record.rank > record.rank):
        return
    turn = 0 if before is None else before.turn
    if spec is not None and state.effective is not None and group.voter.is_home:
        homes = [state.home_by_slot.get(slot) for slot in spec.writers]
        turn = turn_of(state, spec)
        if is_released(state, spec) or not all(home and (home.node, home.turn) == (here.node, turn) for home in homes):
            turn, host = turn + 1, group.name(here.node)
            for slot, service in services_of(state, spec.writers).items():
                draft.move(Move(slot, turn, here.node))
                draft.settle(Home(here.node, slot, turn, state.effective.clock, sources(service), host))
            for slot in filter(state.wants, spec.slots):
                old = next((p for p in state.by_slot.get(slot, ()) if before and p.node == before.record.home), None)
                once_healthy = old is not None and old.once_healthy
                deployment.slot_supervisor.claim(draft, state, deployment.view(), slot, once_healthy=once_healthy)
                if old is not None and old.node != here.node:
                    inherit_completion(state, old.node, here.node, slot, draft)
    entry = GroupEntry(group.id, group.slots, turn, record, witness)
    if before is None or _essentials(before) != _essentials(entry):
        draft.report_group(entry)
    if draft:
        deployment.write(draft, group.now)
        here.advertising.publish_soon()
        here.evaluate(deployment.id)


def _essentials(entry: GroupEntry) -> GroupEntry:
    return replace(entry, record=replace(entry.record, version=0, minimum=0))
