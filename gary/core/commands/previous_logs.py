"""What members show of the failures that they keep: briefly in a status, and in full for ``gary logs --previous``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from gary.core.commands import views
from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.commands.streams import AnswerStream, Streams
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.state import PromiseState, Role, State
from gary.core.failure_logs import LINES_MAX, Failure
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot, index_of, service_of, slot_order
from gary.reasons import ReasonCode

LOCAL_PREVIOUS_LOGS = "local_previous_logs"
FAILURES_SINCE = 3
"""Nodes that read this format keep failures."""
REPORTED_MAX = 5
"""A member's report has only its latest failures."""
_ITEM: Json = {**views.FAILURE, "node_name": str, "lines": [{"stream": str, "line": str}]}


def unresolved(here: CommandedNode, deployment: Deployment) -> list[Json]:
    """For this node's report: the failures that explain why a slot is not as the last deploy asked."""
    state = deployment.state
    found = [one for one in _kept(here, deployment) if _is_unresolved(state, here.node, *one)]
    return [_summary(state, *one) for one in found[:REPORTED_MAX]]


def _is_unresolved(state: State, node: NodeId, slot: Slot, failure: Failure) -> bool:
    service = service_of(slot)
    if state.effective is None:
        return False
    rollback = state.gone_back.get(service)
    if rollback is not None and failure.fingerprint == state.fingerprints.get((rollback.origin, service)):
        return True
    promise = state.promise(node, slot)
    if promise is None or promise.state is PromiseState.WITHDRAWN:
        return False
    is_well = promise.state is PromiseState.HEALTHY and state.is_current(promise)
    is_paused = promise.reason_code is ReasonCode.PAUSED
    return not is_well and not is_paused and failure.fingerprint == state.fingerprints.get((state.effective, service))


def _kept(here: CommandedNode, deployment: Deployment) -> Iterator[tuple[Slot, Failure]]:
    """Without those of a removed deployment of the same name."""
    instances = deployment.state.instances
    return (one for one in here.failures.of(deployment.id) if one[1].generation.partition(".")[0] in instances)


def _summary(state: State, slot: Slot, failure: Failure) -> Json:
    generation = next((one for one in (*state.specs, *state.superseded) if str(one) == failure.generation), None)
    return {
        "slot": slot,
        **({} if generation is None else {"generation": state.number(generation)}),
        "at": failure.at_s,
        "reason": failure.reason,
        "check_output": failure.check_output,
    }


class PreviousLogs:
    """An answer has one item for each failure, and one with ``unavailable`` for each member that cannot tell."""

    def __init__(self, here: CommandedNode, streams: Streams) -> None:
        self._node = here
        self._streams = streams

    def of_all(self, command: Command, deployment: Deployment) -> None:
        here, state = self._node, deployment.state
        if command.says("follow"):
            raise CommandError(ErrorCode.BAD_REQUEST, "cannot follow previous output: it is complete", "leave out -f")
        stream = self._begin(command, deployment)
        arguments = {key: command.arguments.get(key) for key in ("service", "index", "tail")}
        for node in sorted(node for node in state.holders if state.members[node].role is Role.MEMBER):
            miss = partial(self._miss, stream, node, "it does not answer")
            if node == here.node:
                continue
            if node not in here.cluster.alive:
                miss()
            elif 0 < here.cluster.reads(node) < FAILURES_SINCE:
                self._miss(stream, node, "its Gary is older than 0.3.0 and keeps no output of failed containers")
            else:
                body = {**arguments, "deployment": deployment.id}
                self._streams.feed(stream, node, LOCAL_PREVIOUS_LOGS, body, _item_from, miss)
        self._streams.close(stream)

    def of_this_node(self, command: Command, deployment: Deployment) -> None:
        self._streams.close(self._begin(command, deployment))

    def _begin(self, command: Command, deployment: Deployment) -> AnswerStream:
        stream = self._streams.begin(command.responder, sources=1)
        service, index, tail = (command.arguments.get(key) for key in ("service", "index", "tail"))
        count = tail if isinstance(tail, int) else LINES_MAX
        for slot, failure in sorted(_kept(self._node, deployment), key=lambda one: slot_order(one[0])):
            if (not service or service_of(slot) == service) and (not index or index_of(slot) == str(index)):
                last = failure.lines[-count:] if count > 0 else ()
                lines = [{"stream": name, "line": line} for name, line in last]
                summary = _summary(deployment.state, slot, failure)
                self._streams.put(stream, {**summary, "node_name": self._node.settings.name, "lines": lines})
        return stream

    def _miss(self, stream: AnswerStream, node: NodeId, reason: str) -> None:
        self._streams.put(stream, {"node_name": self._node.cluster.display_name(node), "unavailable": reason})


def _item_from(said: Mapping[str, Any]) -> Json | None:
    """An item as another member sends it; None if it is malformed."""
    return views.reported(said, {**_ITEM, "lost": int}) or None
