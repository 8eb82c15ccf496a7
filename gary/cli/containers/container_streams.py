"""What ``gary exec``, ``gary cp`` and ``gary port-forward`` share: get a ticket, and report a broken stream."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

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

T = TypeVar("T")


def request_target(agent: Client, replica: str, kind: StreamKind, *, is_privileged: bool = False) -> Target:
    """Get a ticket for ``replica``."""
    request = partial(agent.call, ops.CONTAINER_TICKET, kind=kind.value, privileged=is_privileged)
    answer = for_replica(agent, replica, request)
    return Target.of(agent.socket_path, answer, answer)


def for_replica(agent: Client, replica: str, request: Callable[..., T]) -> T:
    """Call ``request`` with the ``app`` and ``slot`` of ``APP/SERVICE[/INDEX]``. An unambiguous APP may be omitted."""
    first, second, index = split_source(replica)
    try:
        if second is None:
            raise BadInput(f"invalid name {replica!r}: expected APP/SERVICE or APP/SERVICE/INDEX, such as shop/db")
        return request(app=first.lower(), slot="/".join(filter(None, (second, index))))
    except (BadInput, CommandError) as error:
        if isinstance(error, CommandError) and error.code is not ErrorCode.NOT_FOUND:
            raise
        apps = applications_with_service(agent, normalized_name(first)) if index is None else []
        if len(apps) != 1:
            raise
        return request(app=apps[0], slot="/".join(filter(None, (normalized_name(first), second))))


@contextmanager
def stream_errors(action: str, target: Target) -> Iterator[None]:
    """Raise a stream's errors as ``CommandError``. ``action`` completes "cannot ... CONTAINER"."""
    try:
        yield
    except TransferFailed as error:
        raise CommandError(ErrorCode.UNAVAILABLE, f"cannot {action} {target.name}: {error}") from error
