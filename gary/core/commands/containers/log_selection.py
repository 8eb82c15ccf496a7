"""The arguments of ``gary logs`` that select containers and lines, for current logs and for those of failures."""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.slot_names import find_slot
from gary.core.deployments.deployment import Deployment
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot, index_of, service_of
from gary.runtime.base import LogWindow, format_timestamp

if TYPE_CHECKING:
    from gary.protocol.replies.containers import Dated


@dataclass(frozen=True, slots=True)
class LogSelection:
    """``service`` and ``index`` are empty for all, and ``tail`` is None for all lines."""

    service: str
    index: str
    tail: int | None
    window: LogWindow
    has_timestamps: bool

    def includes(self, slot: Slot) -> bool:
        return self.service in ("", service_of(slot)) and self.index in ("", index_of(slot))

    def timestamp(self, at_ns: int) -> Dated:
        """Return the field that dates a line, if it was asked for and the time is known."""
        return {"timestamp": format_timestamp(at_ns)} if self.has_timestamps and at_ns else {}

    def arguments(self) -> Json:
        """Return the arguments that make another node select the same."""
        return {
            "service": self.service or None,
            "index": self.index or None,
            "tail": self.tail,
            "since": self.window.since_s or None,
            "until": None if self.window.until_s == inf else self.window.until_s,
            "timestamps": self.has_timestamps,
        }


def selection_of(command: Command) -> LogSelection:
    window = LogWindow(command["since"] or 0.0, inf if command["until"] is None else command["until"])
    return LogSelection(
        command["service"] or "", command["index"] or "", command["tail"], window, command["timestamps"]
    )


def resolved_selection(
    here: CommandedNode, command: Command, deployment: Deployment, *, may_be_gone: bool = False
) -> LogSelection:
    """Parse a user's ``command``, in which a node's name may stand for its replica.

    Raises ``CommandError``, also for an unknown replica unless it ``may_be_gone``.
    """
    selection = selection_of(command)
    if not selection.service or not selection.index:
        return selection
    names = here.cluster.display_name
    try:
        slot = find_slot(deployment.state, deployment.view(), names, selection.service, selection.index)
    except CommandError as error:
        if error.code is ErrorCode.NOT_FOUND and may_be_gone:
            return selection
        raise
    return replace(selection, index=index_of(slot))
