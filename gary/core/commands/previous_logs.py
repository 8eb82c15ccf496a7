"""Reports the saved output of failed containers: as a summary in ``gary status``, and in ``gary logs --previous``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from gary.core.commands import status_json
from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.streams import AnswerStream, Streams
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.state import PromiseState, Role, State
from gary.core.failure_logs import LINES_MAX, Failure
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot, index_of, service_of, slot_order
from gary.reasons import ReasonCode

LOCAL_PREVIOUS_LOGS = "local_previous_logs"
FAILURES_SINCE = 3
"""The first data format version whose nodes save the output of failed containers."""
REPORTED_MAX = 5
"""The maximum number of failures in one node's status report. The most recent ones are included."""
_ITEM: Json = {**status_json.FAILURE, "node_name": str, "lines": [{"stream": str, "line": str}]}


def unresolved(here: CommandedNode, deployment: Deployment) -> list[Json]:
    """Summarize the container failures on this node that explain why a replica is unhealthy or was rolled back."""
    state = deployment.state
    found = [entry for entry in _saved_failures(here, deployment) if _is_unresolved(state, here.node, *entry)]
    return [_summary(state, *entry) for entry in found[:REPORTED_MAX]]


def _is_unresolved(state: State, node: NodeId, slot: Slot, failure: Failure) -> bool:
    service = service_of(slot)
    if state.effective is None:
        return False
    rollback = state.rolled_back.get(service)
    if rollback is not None and failure.fingerprint == state.fingerprints.get((rollback.origin, service)):
        return True
    promise = state.promise(node, slot)
    if promise is None or promise.state is PromiseState.WITHDRAWN:
        return False
    is_well = promise.state is PromiseState.HEALTHY and state.is_current(promise)
    is_paused = promise.reason_code is ReasonCode.PAUSED
    return not is_well and not is_paused and failure.fingerprint == state.fingerprints.get((state.effective, service))


def _saved_failures(here: CommandedNode, deployment: Deployment) -> Iterator[tuple[Slot, Failure]]:
    """Yield the deployment's saved container failures, skipping those of a removed deployment with the same name."""
    instances = deployment.state.instances
    return (entry for entry in here.failures.of(deployment.id) if entry[1].generation.partition(".")[0] in instances)


def _summary(state: State, slot: Slot, failure: Failure) -> Json:
    generation = next(
        (candidate for candidate in (*state.specs, *state.superseded) if str(candidate) == failure.generation), None
    )
    return {
        "slot": slot,
        **({} if generation is None else {"generation": state.number(generation)}),
        "at": failure.at_s,
        "reason": failure.reason,
        "check_output": failure.check_output,
    }


class PreviousLogs:
    """Handles ``gary logs --previous``.

    The reply has one item per failed container, and an ``unavailable`` item for each member that cannot report.
    """

    def __init__(self, here: CommandedNode, streams: Streams) -> None:
        self._node = here
        self._streams = streams

    def of_all(self, command: Command, deployment: Deployment) -> None:
        here, state = self._node, deployment.state
        if command.has_flag("follow"):
            raise CommandError(
                ErrorCode.BAD_REQUEST,
                "cannot follow previous logs: they no longer change",
                "omit -f when using --previous",
            )
        stream = self._begin(command, deployment)
        arguments = {key: command.arguments.get(key) for key in ("service", "index", "tail")}
        for node in sorted(node for node in state.holders if state.members[node].role is Role.MEMBER):
            miss = partial(self._report_unavailable, stream, node, "the node is not responding")
            if node == here.node:
                continue
            if node not in here.cluster.alive:
                miss()
            elif 0 < here.cluster.reads(node) < FAILURES_SINCE:
                self._report_unavailable(
                    stream,
                    node,
                    "the node runs a Gary older than 0.3.0, which does not save the output of failed containers",
                )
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
        for slot, failure in sorted(_saved_failures(self._node, deployment), key=lambda entry: slot_order(entry[0])):
            if (not service or service_of(slot) == service) and (not index or index_of(slot) == str(index)):
                last = failure.lines[-count:] if count > 0 else ()
                lines = [{"stream": name, "line": line} for name, line in last]
                summary = _summary(deployment.state, slot, failure)
                self._streams.put(stream, {**summary, "node_name": self._node.settings.name, "lines": lines})
        return stream

    def _report_unavailable(self, stream: AnswerStream, node: NodeId, reason: str) -> None:
        self._streams.put(stream, {"node_name": self._node.cluster.display_name(node), "unavailable": reason})


def _item_from(item: Mapping[str, Any]) -> Json | None:
    """Validate a failed container's log that another node sent. Return None if it is malformed."""
    return status_json.validate_report(item, {**_ITEM, "lost": int}) or None
