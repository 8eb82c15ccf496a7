"""Every test with a simulated cluster also checks that the types in ``gary.protocol.replies`` are true.

It checks what handlers return, what they ``send``, and what clients get.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from gary.core.client.operator import Operator
from gary.core.commands.command import Command
from gary.core.commands.dispatch import Commands
from gary.protocol import operations as ops
from tests.gary.protocol.reply_faults import faults_in


class ReplyChecks:
    """Collects ``faults`` instead of raising them, which would crash an agent."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.faults: set[str] = set()
        self._patch = patch
        self._watch_handlers()
        send, command, deploy = Command.send, Operator.command, Operator.deploy

        def checked_command(operator: Operator, operation: ops.Operation, arguments: Mapping[str, Any]) -> Any:
            return (self._checked("client", operation, item) for item in command(operator, operation, arguments))

        patch.setattr(Command, "send", lambda it, item: send(it, self._checked("handler", it.operation, item)))
        patch.setattr(Operator, "command", checked_command)
        patch.setattr(Operator, "deploy", lambda *given: self._checked("client", ops.DEPLOY, deploy(*given)))

    def _checked(self, source: str, operation: Any, item: Any) -> Any:
        row = ops.OPERATIONS.get(operation.name)
        if row not in (None, ops.SIGNED_COMMAND):  # That handler returns the reply to the command inside.
            self.faults.update(f"{row.name}, {source}: {fault}" for fault in faults_in(row, item))
        return item

    def _watch_handlers(self) -> None:
        run = Commands.run

        async def checked_run(dispatcher: Any, command: Any, *others: Any) -> Any:
            return self._checked("handler", command.operation, await run(dispatcher, command, *others))

        self._patch.setattr(Commands, "run", checked_run)


@pytest.fixture(autouse=True)
def reply_checks() -> Iterator[ReplyChecks]:
    """A test whose agents send malformed replies on purpose clears the ``faults`` at its end."""
    with pytest.MonkeyPatch.context() as patch:
        yield (checks := ReplyChecks(patch))
    assert not checks.faults, "\n".join(("replies do not have their types:", *sorted(checks.faults)))
