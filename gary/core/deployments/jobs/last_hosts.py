"""Decide whether this side of a partition may begin the runs of a scheduled job. No IO.

Both sides give the job's slot a holder. The job's *last host* goes on running it, because it cannot know that it is
replaced. Another holder becomes the last host at once if it reaches that node, or most members. Otherwise it is
probably cut off itself, so it waits for ``WAIT_S``. A job that runs at most once waits without a limit.

The last host records who the members are. A side that is cut off invites further ones, and those must not count.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.run_records import RunRecord, Tenure
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.data_places import is_abandoned
from gary.core.deployments.volumes.home_nodes import reserved_for, uses_data
from gary.model.identity import NodeId, Slot
from gary.spec import Mode, Partition, Service

WAIT_S: Final = 900.0
_PREFIX_LENGTH: Final = 8


@dataclass(frozen=True, slots=True)
class Doubt:
    """The ``unreached`` nodes may be running the job. ``is_limited``: the wait for them ends after ``WAIT_S``."""

    unreached: tuple[NodeId, ...]
    is_limited: bool


def has_last_host(service: Service) -> bool:
    """Whether the rule applies. The slot of any other job has one node: its own, its data's home, or the lease's."""
    return service.mode is Mode.REPLICATED and (service.partition is Partition.HEAL or service.is_at_most_once)


def last_record(state: State, slot: Slot) -> RunRecord | None:
    """Return the record of the slot's last host. In a record without a tenure, the runs count instead."""
    records = (record for record in state.runs_by_slot.get(slot, ()) if record.tenure or record.runs)
    return max(records, key=_order, default=None)


def _order(record: RunRecord) -> tuple[int, int, NodeId]:
    tenure = record.tenure or Tenure()
    return max([tenure.after_number, *(run.number for run in record.runs)]), tenure.turn, record.node


def due_tenure(state: State, node: NodeId, slot: Slot) -> Tenure | None:
    """Return what ``node`` must record to be the last host with the present members; None if it has done so."""
    last, members = last_record(state, slot), tuple(sorted(each[:_PREFIX_LENGTH] for each in state.holders))
    if last is not None and last.node == node and last.tenure is not None and last.tenure.members == members:
        return None
    number, turn, _ = (0, 0, "") if last is None else _order(last)
    return Tenure(number, turn + 1, members)


def doubt(state: State, view: ClusterView, slot: Slot, is_reached: Callable[[NodeId], bool]) -> Doubt | None:
    """Return why the slot's holder must not begin a run, if so. ``is_reached`` says which members are on its side."""
    service, last = state.service(slot), last_record(state, slot)
    if service is None or not has_last_host(service):
        return None
    is_once = service.is_at_most_once
    if is_once and uses_data(state, slot):
        return None  # Only the home of that data can run it.
    if is_once and (rivals := sorted(node for node in reserved_for(state, view, slot) if node not in view.alive)):
        return Doubt(tuple(rivals), is_limited=False)
    if last is not None and not _may_run_apart(state, view, last):
        return None
    known = last.tenure.members if last is not None and last.tenure is not None else None
    members = [node for node in state.holders if known is None or node[:_PREFIX_LENGTH] in known]
    unreached = tuple(node for node in members if not is_reached(node))
    if 2 * len(unreached) < len(members):
        return None
    return Doubt(unreached if last is None else (last.node,), is_limited=not is_once)


def _may_run_apart(state: State, view: ClusterView, last: RunRecord) -> bool:
    """Whether the last host is out of reach, and no operator has said that it is gone."""
    is_given_up = last.node not in state.holders or last.node in view.left or is_abandoned(state, last.node, last.slot)
    return last.node not in view.alive and not is_given_up
