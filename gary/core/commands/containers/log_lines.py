"""Split the output of one container into the lines of ``gary logs``."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from gary.core.commands.containers.log_selection import LogSelection
from gary.model.identity import Slot

if TYPE_CHECKING:
    from gary.protocol.replies.containers import LogLine

LINE_SIZE_BYTES_MAX = 65536
"""Longer log lines are split into several lines."""


class LogLines:
    """``put`` gets each line, and the length of its strings."""

    def __init__(
        self, put: Callable[[LogLine, int], None], selection: LogSelection, node_name: str, slot: Slot
    ) -> None:
        self._put_line, self._selection, self._node_name, self._slot = put, selection, node_name, slot
        self._unfinished: dict[str, tuple[bytes, int]] = {}
        """The unfinished last line of stdout and of stderr, with the time of its last chunk."""

    def add(self, stream: str, data: bytes, at_ns: int) -> None:
        *lines, rest = (self._unfinished.get(stream, (b"",))[0] + data).split(b"\n")
        while len(rest) > LINE_SIZE_BYTES_MAX:
            lines.append(rest[:LINE_SIZE_BYTES_MAX])
            rest = rest[LINE_SIZE_BYTES_MAX:]
        self._unfinished[stream] = rest, at_ns
        self._put(stream, lines, at_ns)

    def end(self) -> None:
        for stream, (rest, last_ns) in self._unfinished.items():
            self._put(stream, [rest] if rest else [], last_ns)

    def note_missing(self, cause: str, at_ns: int) -> None:
        self._put("stderr", [f"gary: some log lines are missing: {cause}".encode()], at_ns)

    def _put(self, stream: str, lines: Iterable[bytes], at_ns: int) -> None:
        time = self._selection.timestamp(at_ns)
        empty: LogLine = {"slot": self._slot, "node_name": self._node_name, "stream": stream, "line": "", **time}
        empty_bytes = sum(map(len, map(str, empty.values())))
        for line in lines:
            text = line.decode(errors="replace").rstrip("\r")
            self._put_line({**empty, "line": text}, empty_bytes + len(text))
