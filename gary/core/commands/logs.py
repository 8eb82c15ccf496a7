"""Handles ``gary logs``: streams container output line by line from all nodes that run the containers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.log_selection import (
    LOCAL_FILTERED_LOGS,
    LogSelection,
    cannot_filter,
    resolved_selection,
    selection_of,
)
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.streams import AnswerStream, Streams
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import Role, State
from gary.core.effects import ReadLogs, StopLogs
from gary.core.rpc import RemoteResponder, Responder
from gary.core.stream_batches import BATCHES, Packer
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, NodeId, Slot, is_one_off
from gary.runtime.base import Container, ContainerState
from gary.shell_commands import shell_command

LINE_SIZE_BYTES_MAX = 65536
"""Longer log lines are split into several lines."""
POLL_S = 1.0
"""How often to check for new containers when following logs. Their earlier output is read too."""


@dataclass(slots=True)
class _Output:
    """The log output of one container. ``partial`` buffers the unfinished last line of stdout and of stderr.

    ``at_ns`` is the time of the last chunk of each.
    """

    stream: AnswerStream
    slot: Slot
    selection: LogSelection
    partial: dict[str, bytes] = field(default_factory=dict)
    at_ns: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class _LogSession:
    """The state of one ``gary logs`` command. With ``follow``, it also reads containers and members that appear later.

    - ``tail``: how many existing lines to read from a new source, or None for all.
    - ``is_everywhere``: logs are also requested from the other members.
    - ``runs``: the start time of each local container being read, or None if its engine has since gone down.
    - ``members``: the deployment's members at the last check.
    - ``missed``: the members that were reported as not responding, and have sent no line since.
    - ``unable``: the members that cannot filter by time. They are not asked again.
    """

    command: Command
    deployment: DeploymentId
    stream: AnswerStream
    selection: LogSelection
    tail: int | None
    is_everywhere: bool
    runs: dict[str, float | None] = field(default_factory=dict)
    members: frozenset[NodeId] = frozenset()
    missed: set[NodeId] = field(default_factory=set)
    unable: set[NodeId] = field(default_factory=set)


class Logs:
    """Serves container logs to users (``logs``) and to the node that collects them (``local_logs``).

    ``previous`` handles ``--previous``, which shows the output of failed containers. If lines cannot be filtered by
    time, the reply has an ``unavailable`` item in their place.
    """

    def __init__(self, here: CommandedNode, streams: Streams, previous: Callable[[Command, Deployment], None]) -> None:
        self._previous = previous
        self._node = here
        self._streams = streams
        self._outputs: dict[int, _Output] = {}

    def logs(self, command: Command, deployment: Deployment) -> None:
        if command.has_flag("previous"):
            self._previous(command, deployment)
            return
        selection = resolved_selection(self._node, command, deployment)
        kept = (promise for promises in deployment.state.active_promises.values() for promise in promises)
        if not any(promise.node in self._node.cluster.alive and selection.includes(promise.slot) for promise in kept):
            raise CommandError(
                ErrorCode.NOT_FOUND,
                "cannot read logs: no matching replica is running",
                f"see '{shell_command('gary status {}', deployment.name)}'",
            )
        self._begin(command, deployment, selection, is_everywhere=True)

    def local_logs(self, command: Command, deployment: Deployment) -> None:
        """Stream the logs of this node's containers to another member of the deployment."""
        selection = selection_of(command)
        if command.has_flag("follow") or selection.window.is_limited:  # The engine may search a long log for a while.
            command.responder.item({})
        self._begin(command, deployment, selection, is_everywhere=False)

    def _begin(self, command: Command, deployment: Deployment, selection: LogSelection, *, is_everywhere: bool) -> None:
        stream = self._streams.begin(command.responder, sources=1)  # Polling for new containers counts as a source.
        stream.is_paced = True
        responder = command.responder
        # Batches arrive so fast that a reader without flow control would lose most of them.
        if command.has_flag(BATCHES) and isinstance(responder, RemoteResponder) and responder.is_paced:
            stream.packer = Packer()
            # An empty batch keeps the request from timing out if the engine is slow.
            responder.item(stream.packer.take())
        self._poll(_LogSession(command, deployment.id, stream, selection, selection.tail, is_everywhere))

    def _poll(self, reading: _LogSession) -> None:
        """Start reading logs from new containers and members. With ``follow``, repeat while the deployment exists,
        until the end of the window.
        """
        responder = reading.command.responder
        if responder.is_cancelled:
            return
        try:
            is_there = self._add_new_sources(reading)
        except CommandError as error:
            self._streams.flush(reading.stream)
            responder.fail(error)
            self._streams.cancel(responder)
            self.cancel(responder)
            return
        is_over = self._node.clock.wall_s() >= reading.selection.window.until_s
        if is_there and reading.command.has_flag("follow") and not is_over:
            self._node.clock.after(POLL_S, lambda now: self._poll(reading))
        else:
            self._streams.close(reading.stream)

    def _add_new_sources(self, reading: _LogSession) -> bool:
        """Start reading logs from any new containers and members. Return whether the deployment still exists.

        Raises ``CommandError`` if too many requests are open.
        """
        deployment = self._node.deployments.get(reading.deployment)
        if deployment is not None:
            self._read_local(reading)
            if reading.is_everywhere:
                self._ask_members(reading, deployment.state)
            reading.tail = None  # Containers that start later are read from their first line.
        return deployment is not None

    def _read_local(self, reading: _LogSession) -> None:
        """Start streaming the logs of each matching local container that is not being read yet."""
        here, command, runs = self._node, reading.command, reading.runs
        selection, present = reading.selection, here.engines.containers(reading.deployment)
        window = selection.window if selection.window.is_limited or selection.has_timestamps else None
        for gone in runs.keys() - {container.id for container in present}:
            if here.engines.away():
                runs[gone] = None
            else:
                del runs[gone]
        for container in present:
            slot, runtime = container.labels.slot, here.engines.runtime_of(container.id)
            is_read = container.id in runs and runs[container.id] == container.started_at_s
            if is_read or container.state is ContainerState.CREATED or is_one_off(slot) or not selection.includes(slot):
                continue
            assert runtime is not None
            number, (tail, since_s) = here.next_number(), _start_position(reading, container)
            runs[container.id] = container.started_at_s
            reading.stream.open += 1
            self._outputs[number] = _Output(reading.stream, slot, selection)
            here.emit([ReadLogs(number, runtime, container.id, command.has_flag("follow"), tail, since_s, window)])

    def _ask_members(self, reading: _LogSession, state: State) -> None:
        """Request container logs from the other members. A member that was asked before sends only new lines."""
        here = self._node
        members = frozenset(node for node, membership in state.members.items() if membership.role is Role.MEMBER)
        # Forwarding a batch as one frame per line would overflow the transport's queue.
        takes_batches = reading.stream.packer is not None or not isinstance(reading.command.responder, RemoteResponder)
        selection, follow = reading.selection, reading.command.has_flag("follow")
        operation = LOCAL_FILTERED_LOGS if selection.window.is_limited else "local_logs"
        for node in sorted(members - reading.stream.asked.keys() - reading.unable - {here.node}):
            if node not in here.cluster.alive:
                self._report_missing(reading, node)
                continue
            tail = 0 if node in reading.members else reading.tail
            body = {**selection.arguments(), "deployment": reading.deployment, "follow": follow, "tail": tail}
            read, missed = partial(_line_from, reading, node), partial(self._report_failure, reading, node)
            self._streams.feed(reading.stream, node, operation, {**body, BATCHES: takes_batches}, read, missed)
        reading.members = members

    def _report_failure(self, reading: _LogSession, node: NodeId, error: CommandError) -> None:
        reason = cannot_filter(self._node, node, reading.selection, error)
        if not reason:
            self._report_missing(reading, node)
            return
        # A member without a matching replica is asked again, because it may get one.
        for slot in self._slots_on(reading, node):
            reading.unable.add(node)
            place = {"slot": slot, "node_name": self._node.cluster.display_name(node)}
            self._streams.put(reading.stream, {**place, "unavailable": reason})

    def _slots_on(self, reading: _LogSession, node: NodeId) -> list[Slot]:
        deployment = self._node.deployments.get(reading.deployment)
        if deployment is None or deployment.state.is_removed:
            return []
        return [
            slot
            for slot, promises in sorted(deployment.state.active_promises.items())
            if reading.selection.includes(slot) and any(promise.node == node for promise in promises)
        ]

    def _report_missing(self, reading: _LogSession, node: NodeId) -> None:
        """Add a notice to the log of each replica on ``node`` that lines are missing. Do so once per outage."""
        if node in reading.missed:
            return
        name = self._node.cluster.display_name(node)
        notice = f"gary: some log lines are missing: {name} is not responding; see 'gary nodes'"
        now = reading.selection.timestamp(int(self._node.clock.wall_s() * 10**9))
        for slot in self._slots_on(reading, node):
            reading.missed.add(node)
            item = {"slot": slot, "node_name": name, "stream": "stderr", "line": notice, **now}
            self._streams.put(reading.stream, item)

    def is_held(self, number: int) -> bool:
        """Whether reading the log stream ``number`` should pause because the client cannot keep up."""
        return number in self._outputs and self._outputs[number].stream.responder.is_full

    def logged(self, number: int, chunk: tuple[str, bytes] | None, at_ns: int = 0) -> None:
        """Forward the complete lines in a ``chunk`` of container output and buffer the rest. None ends the output."""
        output = self._outputs.get(number)
        if output is None:
            return
        if chunk is not None:
            name, data = chunk
            if output.selection.window.is_limited and not at_ns:
                reason = data.decode(errors="replace").strip().removeprefix("gary: ")
                place = {"slot": output.slot, "node_name": self._node.settings.name}
                self._streams.put(output.stream, {**place, "unavailable": reason})
                return
            output.at_ns[name] = at_ns
            *lines, rest = (output.partial.get(name, b"") + data).split(b"\n")
            while len(rest) > LINE_SIZE_BYTES_MAX:
                lines.append(rest[:LINE_SIZE_BYTES_MAX])
                rest = rest[LINE_SIZE_BYTES_MAX:]
            output.partial[name] = rest
            for line in lines:
                self._line(output, name, line)
            return
        for name, rest in output.partial.items():
            if rest:
                self._line(output, name, rest)
        del self._outputs[number]
        self._streams.close(output.stream)

    def _line(self, output: _Output, name: str, line: bytes) -> None:
        text = line.decode(errors="replace").rstrip("\r")
        item = {"slot": output.slot, "node_name": self._node.settings.name, "stream": name, "line": text}
        self._streams.put(output.stream, item | output.selection.timestamp(output.at_ns[name]))

    def cancel(self, responder: Responder) -> None:
        """Stop reading container logs for a client that has disconnected."""
        for number in [number for number, out in self._outputs.items() if out.stream.responder is responder]:
            del self._outputs[number]
            self._node.emit([StopLogs(number)])


def _start_position(reading: _LogSession, container: Container) -> tuple[int | None, float]:
    """Return the ``tail`` (None for all lines) and ``since`` time (0 for no limit) for reading a container's logs."""
    if container.id not in reading.runs:
        return reading.tail, 0.0
    return (0, 0.0) if reading.runs[container.id] is None else (None, container.started_at_s)


def _line_from(reading: _LogSession, node: NodeId, item: Mapping[str, Any]) -> Json | None:
    """Validate a log line that another node sent. Return None if it is malformed."""
    reading.missed.discard(node)
    if isinstance(item.get("lost"), int):
        return {"lost": item["lost"]}
    content = ("unavailable",) if "unavailable" in item else ("stream", "line", *item.keys() & {"timestamp"})
    line = {key: item.get(key) for key in ("slot", "node_name", *content)}
    return line if all(isinstance(text, str) for text in line.values()) else None
