"""The error for a key that is not authorized, with the commands that grant it access. No IO."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from gary.model.errors import CommandError, ErrorCode

NODES_NAMED_MAX = 3


@dataclass(frozen=True, slots=True)
class MissingGrant:
    """The ``command`` that grants access to the deployment ``name``, and the ``nodes`` on which it needs no key."""

    name: str
    command: str
    nodes: tuple[str, ...]

    def __str__(self) -> str:
        # "on" after the quote marks a command for another host, which gets no ``--socket`` or ``--host``.
        return f"'{self.command}' on {' or '.join(self.nodes[:NODES_NAMED_MAX])}"


class MissingAccess(CommandError):
    """A refusal that ``grants`` would end. Its ``details`` list them too."""

    def __init__(self, message: str, grants: Sequence[MissingGrant], *, has_secret_in_spec: bool = False) -> None:
        hint = (
            f"to get access, run {', and '.join(map(str, grants))}; or send "
            f"{'that' if len(grants) == 1 else 'those commands'} privately to a user who has access"
        )
        if has_secret_in_spec:
            own = "give it a secret of its own, with 'file' or 'environment' instead of 'external'"
            hint = f"if this is a preview or a test, {own}; otherwise, {hint}"
        rows = [{"name": grant.name, "command": grant.command, "nodes": list(grant.nodes)} for grant in grants]
        super().__init__(ErrorCode.REFUSED, message, hint, {"grants": rows})
        self.grants = tuple(grants)
