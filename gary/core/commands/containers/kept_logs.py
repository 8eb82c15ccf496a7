"""Reads the logs that this host has kept of removed containers, for ``gary logs --since`` and ``--until``."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.commands.containers.log_lines import LogLines
from gary.core.commands.containers.log_selection import LogSelection
from gary.core.commands.node_interface import CommandedNode
from gary.core.io.past_requests import FindKeptLogs, LogSegment, ReadLogSegment
from gary.core.messaging.rpc import Responder
from gary.core.tasks import TaskFailed
from gary.model.identity import DeploymentId, Slot
from gary.runtime.base import LogChunk
from gary.text.utc_times import utc_minute

FULL_POLL_S = 0.02


class KeptLogReader:
    """One command's reading. ``lines_of`` returns the destination for a container of a slot."""

    def __init__(
        self, here: CommandedNode, responder: Responder, selection: LogSelection, lines_of: Callable[[Slot], LogLines]
    ) -> None:
        self._here, self._responder, self._selection, self._lines_of = here, responder, selection, lines_of

    async def read(self, id: DeploymentId) -> None:
        """Send the selected lines, oldest container first. Raises ``TaskFailed`` if the logs cannot be listed.

        It returns right after a listing that has nothing new. So the engine still has each container that was not sent.
        """
        here, selection = self._here, self._selection
        find = FindKeptLogs(here.past.owners(id), selection.window)
        kept, sent = await here.tasks.io(find), set[str]()
        for slot, until_s in sorted(kept.gaps.items()):
            if selection.includes(slot):
                cause = f"{here.settings.name} could not keep all lines before {utc_minute(until_s + 60)}"
                self._lines_of(slot).note_missing(cause, int(min(until_s, selection.window.until_s) * 10**9))
        while unread := self._by_container(kept.segments, sent | {each.id for each in here.engines.containers(id)}):
            for segments in unread.values():
                await self._send(sorted(segments, key=lambda each: each.number))
            sent.update(unread)
            kept = await here.tasks.io(find)

    def _by_container(self, segments: Sequence[LogSegment], excluded: set[str]) -> dict[str, list[LogSegment]]:
        found: dict[str, list[LogSegment]] = {}
        for segment in segments:
            if segment.container not in excluded and self._selection.includes(segment.slot):
                found.setdefault(segment.container, []).append(segment)
        return found

    async def _send(self, segments: Sequence[LogSegment]) -> None:
        lines = self._lines_of(segments[0].slot)
        first, skipped = await self._start_of_tail(segments)
        for segment in segments[first:]:
            while self._responder.is_full:
                await self._here.tasks.sleep(FULL_POLL_S)
            for chunk in await self._chunks(segment):
                if skipped > 0:
                    skipped -= chunk.data.endswith(b"\n")
                else:
                    lines.add(chunk.stream, chunk.data, chunk.at_ns)
        lines.end()

    async def _start_of_tail(self, segments: Sequence[LogSegment]) -> tuple[int, int]:
        """Return the first segment to send, and how many of its lines to skip."""
        tail, count = self._selection.tail, 0
        if tail is not None:
            for place in reversed(range(len(segments))):
                chunks = await self._chunks(segments[place])
                count += bool(chunks and not count and not chunks[-1].data.endswith(b"\n"))
                count += sum(chunk.data.endswith(b"\n") for chunk in chunks)
                if count > tail:
                    return place, count - tail
        return 0, 0

    async def _chunks(self, segment: LogSegment) -> list[LogChunk]:
        """Return the chunks in the window. A line about the error takes the place of a segment that cannot be read."""
        try:
            chunks = await self._here.tasks.io(ReadLogSegment(segment))
        except TaskFailed as error:
            notice = f"gary: some log lines are missing: {error.message}\n"
            return [LogChunk("stderr", notice.encode(), segment.first_s * 10**9)]
        return [chunk for chunk in chunks if self._selection.window.includes(chunk.at_ns)]
