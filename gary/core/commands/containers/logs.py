"""Handles ``gary logs``: streams container output line by line from all members of the deployment."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.containers import previous_logs
from gary.core.commands.containers.kept_logs import KeptLogReader
from gary.core.commands.containers.log_lines import LogLines
from gary.core.commands.containers.log_selection import LogSelection, resolved_selection, selection_of
from gary.core.commands.containers.one_off_names import nodes_with
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import read_items
from gary.core.commands.preconditions import engine_trouble, wait_for_first_listing
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.io.effects import ReadLogs, StopLogs
from gary.core.messaging.rpc import WINDOW, RemoteResponder, TooManyRequests
from gary.core.messaging.stream_batches import Packer
from gary.core.tasks import Future, TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId, Slot, is_one_off, is_one_off_name
from gary.protocol import operations as ops
from gary.runtime.base import Container, ContainerState
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.containers import LogLine, LogsItem, LogsReply, MissingLogs

POLL_S = 1.0
"""How often to check for new containers when following logs. Their earlier output is read too."""
BATCH_WAIT_S = 0.02
"""How long a line waits for more lines before its batch is sent."""


async def logs(here: CommandedNode, command: Command[LogsItem], deployment: Deployment) -> LogsReply:
    """Send the lines of all nodes. If lines cannot be filtered by time, an ``unavailable`` item takes their place."""
    if command["previous"]:
        return await previous_logs.of_all(here, command, deployment)
    has_window = selection_of(command).window.is_limited
    selection = resolved_selection(here, command, deployment, may_be_gone=has_window)
    session = _LogSession(here, command, deployment.id, selection)
    if is_one_off_name(selection.service) and selection.service not in deployment.state.services:
        await nodes_with(here, deployment, selection.service)
    elif not any(map(selection.includes, slots_with_logs(here, deployment.state))):
        if has_window:
            reply = await session.run(is_everywhere=True, follow=False)
            if session.has_lines:
                return reply
        resolved_selection(here, command, deployment)  # Its error lists the services or replicas.
        status = shell_command("gary status {}", deployment.name)
        advice = "no host has kept lines of that time" if has_window else "for earlier containers, add --since 7d"
        hint = f"see '{status}'; {advice}; for the last lines of those that have failed, add --previous"
        raise CommandError(ErrorCode.NOT_FOUND, "cannot read logs: no matching replica is running", hint)
    return await session.run(is_everywhere=True, follow=command["follow"])


def slots_with_logs(here: CommandedNode, state: State) -> set[Slot]:
    """Return the slots that have a container on a live node, running or stopped."""
    kept = (each for each in state.promises if each.state is not PromiseState.WITHDRAWN or each.old_run)
    return {each.slot for each in kept if each.node in here.cluster.alive}


async def local_logs(here: CommandedNode, command: Command[LogsItem], deployment: Deployment) -> LogsReply:
    """Stream the logs of this node's containers to another member of the deployment."""
    selection = selection_of(command)
    if command["follow"] or selection.window.is_limited:  # The engine may search a long log for a while.
        command.responder.item({})
    return await _LogSession(here, command, deployment.id, selection).run(is_everywhere=False, follow=command["follow"])


class _LogSession:
    """One ``gary logs`` command. With ``follow``, it also reads containers and members that appear later."""

    def __init__(
        self, here: CommandedNode, command: Command, deployment: DeploymentId, selection: LogSelection
    ) -> None:
        self.here, self.responder, self.selection = here, command.responder, selection
        self.has_lines = False
        self._deployment, self._follow = deployment, False
        self._packer = Packer()
        self._tail = selection.tail
        """How many existing lines to read from a new source, or None for all."""
        self._sources: dict[int | NodeId, Future[None]] = {}
        self._runs: dict[str, float | None] = {}
        """The start time of each local container being read, or None if its engine has since gone down."""
        self._members: frozenset[NodeId] = frozenset()
        self._asked = 0
        self._missed: set[NodeId] = set()
        """The members that were reported as not responding, and have sent no line since."""
        if isinstance(self.responder, RemoteResponder):
            self.responder.item(self._packer.take())  # This keeps the request from timing out if the engine is slow.

    async def run(self, *, is_everywhere: bool, follow: bool) -> LogsReply:
        here, self._follow = self.here, follow
        await wait_for_first_listing(here)
        try:
            self._report_engine_trouble()
            if self.selection.window.is_limited and self._tail != 0:
                if is_everywhere and (deployment := here.deployments.get(self._deployment)):
                    self._ask_members(deployment.state)
                await self._read_kept()
            while (deployment := here.deployments.get(self._deployment)) is not None:
                self._read_local()
                if is_everywhere:
                    self._ask_members(deployment.state)
                self._tail = None  # Containers that start later are read from their first line.
                self._forget_ended()
                if not self._follow or here.clock.wall_s() >= self.selection.window.until_s:
                    break
                await here.tasks.sleep(POLL_S)
                self._forget_ended()
            await here.tasks.all_of(self._sources)
        finally:
            for source in self._sources.values():
                source.cancel()
            self._flush()
        return self._packer.take()

    async def _read_kept(self) -> None:
        try:
            await KeptLogReader(self.here, self.responder, self.selection, self.lines_of).read(self._deployment)
        except TaskFailed as error:
            self.put({"node_name": self.here.settings.name, "unavailable": error.message})

    def lines_of(self, slot: Slot) -> LogLines:
        return LogLines(self.put, self.selection, self.here.settings.name, slot)

    def _forget_ended(self) -> None:
        for key in [key for key, source in self._sources.items() if source.is_done]:
            self._sources.pop(key).result()

    def put(self, item: LogLine | MissingLogs | Gap, text_bytes: int = 0) -> None:
        self.has_lines |= "line" in item
        self._packer.add(item, text_bytes)
        if self._packer.is_full:
            self._flush()
        elif len(self._packer.items) == 1:
            self.here.tasks.start(self._flush_later(self._packer.items))

    async def _flush_later(self, batch: object) -> None:
        await self.here.tasks.sleep(BATCH_WAIT_S)
        if self._packer.items is batch:
            self._flush()

    def _flush(self) -> None:
        if self._packer.items:
            self.responder.item(self._packer.take())

    def _read_local(self) -> None:
        """Start streaming the logs of each matching local container that is not being read yet."""
        here, selection, runs, present = (
            self.here,
            self.selection,
            self._runs,
            self.here.engines.containers(self._deployment),
        )
        window = selection.window if selection.window.is_limited or selection.has_timestamps else None
        for gone in runs.keys() - {container.id for container in present}:
            if here.engines.away():
                runs[gone] = None
            else:
                del runs[gone]
        for container in present:
            slot, runtime = container.labels.slot, here.engines.runtime_of(container.id)
            is_read = container.id in runs and runs[container.id] == container.started_at_s
            if is_read or container.state is ContainerState.CREATED or not selection.includes(slot):
                continue
            if is_one_off(slot) and not selection.service:
                continue
            assert runtime is not None
            number, (tail, since_s) = here.next_number(), self._start_position(container)
            runs[container.id] = container.started_at_s
            self._sources[number] = here.log_readers[number] = _ContainerOutput(self, number, slot)
            here.emit([ReadLogs(number, runtime, container.id, self._follow, tail, since_s, window)])

    def _start_position(self, container: Container) -> tuple[int | None, float]:
        """Return the ``tail`` (None for all lines) and ``since`` time (0 for no limit) for a container's logs."""
        if container.id not in self._runs:
            return self._tail, 0.0
        return (0, 0.0) if self._runs[container.id] is None else (None, container.started_at_s)

    def _ask_members(self, state: State) -> None:
        """Request container logs from the other members. A member that was asked before sends only new lines."""
        members = frozenset(node for node, membership in state.members.items() if membership.role is MemberRole.MEMBER)
        for node in sorted(members - self._sources.keys() - {self.here.node}):
            if node in self.here.cluster.alive:
                tail = 0 if node in self._members else self._tail
                self._sources[node] = self.here.tasks.start(self._read_member(node, tail))
            else:
                self._report_missing(node)
        self._members = members

    async def _read_member(self, node: NodeId, tail: int | None) -> None:
        arguments = {**self.selection.arguments(), "deployment": self._deployment, "follow": self._follow, "tail": tail}
        self._asked += 1
        try:
            await read_items(self.here, node, ops.LOCAL_LOGS, arguments, partial(self._put_from, node), self._room)
        except TooManyRequests:
            raise
        except CommandError:
            self._report_missing(node)
        finally:
            self._asked -= 1

    def _room(self) -> int:
        """Return how many items one member may send now, so that none sends faster than the client reads."""
        return 0 if self.responder.is_full else max(1, WINDOW // max(1, self._asked))

    def _put_from(self, node: NodeId, item: LogsItem) -> None:
        """Pass on a log line that another node sent, unless it is malformed."""
        self._missed.discard(node)
        if isinstance(lost := item.get("lost"), int):
            self.put({"lost": lost})
            return
        match item.get("slot"), item.get("node_name"), item.get("unavailable"), item.get("stream"), item.get("line"):
            case str(slot), str(name), str(cause), _, _:
                self.put({"slot": slot, "node_name": name, "unavailable": cause})
            case None, str(name), str(cause), _, _:
                self.put({"node_name": name, "unavailable": cause})
            case str(slot), str(name), None, str(stream), str(text):
                line: LogLine = {"slot": slot, "node_name": name, "stream": stream, "line": text}
                if isinstance(timestamp := item.get("timestamp"), str):
                    line["timestamp"] = timestamp
                self.put(line)

    def _report_missing(self, node: NodeId) -> None:
        """Add a notice to the log of each replica on ``node`` that lines are missing. Do so once per outage.

        With a window, any member may have lines, so the node itself is reported too.
        """
        if node in self._missed:
            return
        name = self.here.cluster.display_name(node)
        if self.selection.window.is_limited:
            self._missed.add(node)
            cause = "the node is not responding" if node in self.here.cluster.alive else "the node is down"
            self.put({"node_name": name, "unavailable": cause})
        for slot in self._slots_on(node):
            self._missed.add(node)
            self._put_notice(slot, name, f"{name} is not responding")

    def _report_engine_trouble(self) -> None:
        here = self.here
        for slot in self._slots_on(here.node):
            if cause := engine_trouble(here, here.deployments[self._deployment].state, slot):
                self._put_notice(slot, here.settings.name, cause)

    def _put_notice(self, slot: Slot, node_name: str, cause: str) -> None:
        lines = LogLines(self.put, self.selection, node_name, slot)
        lines.note_missing(f"{cause}; see 'gary nodes'", int(self.here.clock.wall_s() * 10**9))

    def _slots_on(self, node: NodeId) -> list[Slot]:
        deployment = self.here.deployments.get(self._deployment)
        if deployment is None or deployment.state.is_removed:
            return []
        return [
            slot
            for slot, promises in sorted(deployment.state.active_promises.items())
            if self.selection.includes(slot) and any(promise.node == node for promise in promises)
        ]


class _ContainerOutput(Future[None]):
    """Splits the output of the ``ReadLogs`` effect ``number`` into lines, and finishes when that output ends."""

    def __init__(self, session: _LogSession, number: int, slot: Slot) -> None:
        super().__init__(partial(self._stop_reading, number))
        self._session, self._slot, self._lines = session, slot, session.lines_of(slot)

    @property
    def is_held(self) -> bool:
        return self._session.responder.is_full

    def logged(self, chunk: tuple[str, bytes] | None, at_ns: int) -> None:
        if chunk is None:
            self._lines.end()
            self.set()
        elif self._session.selection.window.is_limited and not at_ns:
            reason = chunk[1].decode(errors="replace").strip().removeprefix("gary: ")
            self._session.put(
                {"slot": self._slot, "node_name": self._session.here.settings.name, "unavailable": reason}
            )
        else:
            self._lines.add(*chunk, at_ns)

    def _stop_reading(self, number: int) -> None:
        del self._session.here.log_readers[number]
        if self.error is not None:
            self._session.here.emit([StopLogs(number)])
