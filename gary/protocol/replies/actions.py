"""The commands that the caller can run on an application now."""

from typing import NotRequired, TypedDict


class ActionRow(TypedDict):
    """``command`` is a line for the shell. Only the action ``rollback_to`` has a ``generation``."""

    action: str
    command: str
    generation: NotRequired[int]


class ActionsReply(TypedDict):
    actions: list[ActionRow]
