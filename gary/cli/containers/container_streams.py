"""What ``gary exec``, ``gary cp`` and ``gary port-forward`` share: get a ticket, and report a broken stream."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from gary.cli.application_names import applications_with_service
from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.options import split_source
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import normalized_name
from gary.protocol import operations as ops
from gary.transfer.base import StreamKind
from gary.transfer.containers.client import Target
from gary.transfer.errors import TransferFailed

if TYPE_CHECKING:
    from gary.protocol.replies.containers import ContainerTicketReply


def request_target(agent: Client, replica: str, kind: StreamKind, *, is_privileged: bool = False) -> Target:
    """Get a ticket for ``replica``, which is ``APP/SERVICE[/INDEX]``. APP may be omitted if it is unambiguous."""

    def request(app: str, *slot: str | None) -> ContainerTicketReply:
        name = "/".join(filter(None, slot))
        return agent.call(ops.CONTAINER_TICKET, app=app, slot=name, kind=kind.value, privileged=is_privileged)

    first, second, index = split_source(replica)
    try:
        if second is None:
            raise BadInput(f"invalid name {replica!r}: expected APP/SERVICE or APP/SERVICE/INDEX, such as shop/db")
        answer = request(first.lower(), second, index)
    except (BadInput, CommandError) as error:
        if isinstance(error, CommandError) and error.code is not ErrorCode.NOT_FOUND:
            raise
        apps = applications_with_service(agent, normalized_name(first)) if index is None else []
        if len(apps) != 1:
            raise
        answer = request(apps[0], normalized_name(first), second)
    return Target.of(agent.socket_path, answer, answer)


@contextmanager
def stream_errors(action: str, target: Target) -> Iterator[None]:
    """Raise a stream's errors as ``CommandError``. ``action`` completes "cannot ... CONTAINER"."""
    try:
        yield
    except TransferFailed as error:
        raise CommandError(ErrorCode.UNAVAILABLE, f"cannot {action} {target.name}: {error}") from error
