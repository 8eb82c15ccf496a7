"""The output of containers, line by line, from all nodes that run them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from gary.core.batches import BATCHES, Packer
from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.commands.streams import AnswerStream, Streams
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.state import Role, State
from gary.core.effects import ReadLogs, StopLogs
from gary.core.requests import RemoteResponder, Responder
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, NodeId, Slot, index_of, service_of
from gary.runtime.base import Container, ContainerState

LINE_SIZE_BYTES_MAX = 65536
"""A longer line is passed on as several."""
LOOK_AGAIN_S = 1.0
"""How often new containers are looked for. What they have written until then is read as well."""


@dataclass(slots=True)
class _Output:
    """The output of one container. ``partial``: for stdout and stderr, the beginning of a line that has not ended."""

    stream: AnswerStream
    slot: Slot
    partial: dict[str, bytes] = field(default_factory=dict)


@dataclass(slots=True)
class _Reading:
    """What one command reads. With ``follow``, it also reads containers and members that come later.

    ``tail``: how many of the lines that are there already are read of a new source; None: all. ``is_everywhere``: other
    members are asked, too. ``runs``: the containers of this node that are read, and when each was started; None: its
    engine has gone away since. ``members``: those of the deployment when it was last looked at. ``missed``:
    those of which the reader was told that their lines are left out, and from which none has come since.
    """

    command: Command
    deployment: DeploymentId
    stream: AnswerStream
    tail: int | None
    is_everywhere: bool
    runs: dict[str, float | None] = field(default_factory=dict)
    members: frozenset[NodeId] = frozenset()
    missed: set[NodeId] = field(default_factory=set)


class Logs:
    """People ask for ``logs``. The node that they ask gets ``local_logs`` from the others.

    ``previous`` answers instead when the command asks for the output of failed containers.
    """

    def __init__(self, here: CommandedNode, streams: Streams, previous: Callable[[Command, Deployment], None]) -> None:
        self._previous = previous
        self._node = here
        self._streams = streams
        self._outputs: dict[int, _Output] = {}

    def logs(self, command: Command, deployment: Deployment) -> None:
        if command.says("previous"):
            self._previous(command, deployment)
            return
        kept = (promise for promises in deployment.state.standing.values() for promise in promises)
        if not any(
            promise.node in self._node.cluster.alive and _is_asked_for(promise.slot, command) for promise in kept
        ):
            raise CommandError(ErrorCode.NOT_FOUND, "nothing runs there", f"see 'gary status {deployment.name}'")
        self._begin(command, deployment, is_everywhere=True)

    def local_logs(self, command: Command, deployment: Deployment) -> None:
        """The output of this node's own containers, for a fellow member."""
        if command.says("follow"):
            command.responder.item({})
        self._begin(command, deployment, is_everywhere=False)

    def _begin(self, command: Command, deployment: Deployment, *, is_everywhere: bool) -> None:
        tail = command.arguments.get("tail")
        lines = tail if isinstance(tail, int) and not isinstance(tail, bool) else None
        stream = self._streams.begin(command.responder, sources=1)  # The search for new containers is a source, too.
        stream.is_paced = True
        responder = command.responder
        # Batches come so fast that a reader who cannot say stop would lose most of them.
        if command.says(BATCHES) and isinstance(responder, RemoteResponder) and responder.is_paced:
            stream.packer = Packer()
            responder.item(stream.packer.take())  # The engine may take longer for the first line than the asker waits.
        self._look(_Reading(command, deployment.id, stream, lines, is_everywhere))

    def _look(self, reading: _Reading) -> None:
        """Read new containers and members. With ``follow``, look again in a while, until the deployment is removed."""
        responder = reading.command.responder
        if responder.is_cancelled:
            return
        try:
            is_there = self._take_up(reading)
        except CommandError as error:
            self._streams.flush(reading.stream)
            responder.fail(error)
            self._streams.cancel(responder)
            self.cancel(responder)
            return
        if is_there and reading.command.says("follow"):
            self._node.clock.after(LOOK_AGAIN_S, lambda now: self._look(reading))
        else:
            self._streams.close(reading.stream)

    def _take_up(self, reading: _Reading) -> bool:
        """Read what is new. Returns whether the deployment is still there.

        Raises ``CommandError`` if this node has left the deployment, and so does not know its members any more.
        """
        deployment = self._node.deployments.get(reading.deployment)
        if deployment is not None:
            self._read_here(reading)
            if reading.is_everywhere:
                self._ask_members(reading, deployment.state)
            reading.tail = None  # Of containers that come later, every line is read.
        elif reading.is_everywhere and reading.deployment not in self._node.tombstones:
            message = "this node has let go of the deployment, and cannot follow it any longer"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "give the command again: another node will answer")
        return deployment is not None

    def _read_here(self, reading: _Reading) -> None:
        """Let the output of this node's containers flow into the stream."""
        here, command, runs = self._node, reading.command, reading.runs
        present = here.engines.containers(reading.deployment)
        for gone in runs.keys() - {container.id for container in present}:
            if here.engines.away():
                runs[gone] = None
            else:
                del runs[gone]
        for container in present:
            slot, runtime = container.labels.slot, here.engines.runtime_of(container.id)
            is_read = container.id in runs and runs[container.id] == container.started_at_s
            if is_read or container.state is ContainerState.CREATED or not _is_asked_for(slot, command):
                continue
            assert runtime is not None
            number, (tail, since_s) = here.next_number(), _beginning(reading, container)
            runs[container.id] = container.started_at_s
            reading.stream.open += 1
            self._outputs[number] = _Output(reading.stream, slot)
            here.emit([ReadLogs(number, runtime, container.id, command.says("follow"), tail, since_s)])

    def _ask_members(self, reading: _Reading, state: State) -> None:
        """Ask the other members for the output of their containers. One that was asked before does not begin anew."""
        here = self._node
        members = frozenset(node for node, membership in state.members.items() if membership.role is Role.MEMBER)
        # A batch that is passed on as a frame for each line would overflow the transport's queue.
        takes_batches = reading.stream.packer is not None or not isinstance(reading.command.responder, RemoteResponder)
        for node in sorted(members - reading.stream.asked.keys() - {here.node}):
            if node not in here.cluster.alive:
                self._miss(reading, node)
                continue
            tail = 0 if node in reading.members else reading.tail
            body = {**reading.command.arguments, "deployment": reading.deployment, "tail": tail, BATCHES: takes_batches}
            read, missed = partial(_line_from, reading, node), partial(self._miss, reading, node)
            self._streams.feed(reading.stream, node, "local_logs", body, read, missed)
        reading.members = members

    def _miss(self, reading: _Reading, node: NodeId) -> None:
        """Say once, for each slot that ``node`` keeps, that its lines are left out."""
        deployment = self._node.deployments.get(reading.deployment)
        if deployment is None or deployment.state.is_removed or node in reading.missed:
            return
        name = self._node.cluster.display_name(node)
        words = f"gary: lines are left out: {name} does not answer; see 'gary nodes'"
        for slot, promises in sorted(deployment.state.standing.items()):
            if _is_asked_for(slot, reading.command) and any(promise.node == node for promise in promises):
                reading.missed.add(node)
                self._streams.put(reading.stream, {"slot": slot, "node_name": name, "stream": "stderr", "line": words})

    def is_held(self, number: int) -> bool:
        """Whether the reader of that output lags."""
        return number in self._outputs and self._outputs[number].stream.responder.is_full

    def logged(self, number: int, chunk: tuple[str, bytes] | None) -> None:
        """A container has written ``chunk``: whole lines are passed on, the rest waits. None: the output has ended."""
        output = self._outputs.get(number)
        if output is None:
            return
        if chunk is not None:
            name, data = chunk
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
        self._streams.put(output.stream, item)

    def cancel(self, responder: Responder) -> None:
        """Nobody listens any more: stop reading."""
        for number in [number for number, out in self._outputs.items() if out.stream.responder is responder]:
            del self._outputs[number]
            self._node.emit([StopLogs(number)])


def _beginning(reading: _Reading, container: Container) -> tuple[int | None, float]:
    """How many of the old lines are to be read (None: all), and since which start of the container (0: the first)."""
    if container.id not in reading.runs:
        return reading.tail, 0.0
    return (0, 0.0) if reading.runs[container.id] is None else (None, container.started_at_s)


def _is_asked_for(slot: Slot, command: Command) -> bool:
    service, index = command.arguments.get("service"), command.arguments.get("index")
    return (not service or service_of(slot) == service) and (not index or index_of(slot) == str(index))


def _line_from(reading: _Reading, node: NodeId, said: Mapping[str, Any]) -> Json | None:
    """A line as a fellow member sends it; None if it is malformed."""
    reading.missed.discard(node)
    if isinstance(said.get("lost"), int):
        return {"lost": said["lost"]}
    line = {key: said.get(key) for key in ("slot", "node_name", "stream", "line")}
    return line if all(isinstance(text, str) for text in line.values()) else None
