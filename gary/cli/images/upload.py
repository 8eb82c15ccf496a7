"""An image or a blob on its way from the user's machine to a member, with its progress."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Final

from gary.cli.images.docker import Docker
from gary.cli.mounts.payload_spool import PayloadSpool
from gary.cli.output.sizes import format_size
from gary.cli.terminal import is_watched, say, talk_console
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gary.transfer.base import Content, Image, Ticket
from gary.transfer.image_identity import variant_of

LINE_INTERVAL_S: Final = 5.0
"""Between two lines of progress in a log or a pipe."""


def send(
    socket_path: Path, docker: Docker, artifacts: PayloadSpool, node: NodeId, ticket: Ticket, content: Content
) -> None:
    """Returns when that node has all of it. Raises ``CommandError``."""
    from gary.transfer.errors import TransferFailed
    from gary.transfer.upload import open_tunnel, upload

    opened: contextlib.AbstractContextManager[IO[bytes]]
    if isinstance(content, Image):
        name, what = content.name, f"{content.name} for {content.platform}"
        variant = variant_of(content)
        whole_bytes, opened = variant.size_bytes, docker.saved(variant)
    else:
        name, file = artifacts.opened(content.digest)
        what, whole_bytes, opened = name, content.size_bytes, contextlib.nullcontext(file)
    try:
        with opened as stream, _progress(what, whole_bytes) as progress:
            upload(open_tunnel(socket_path, node, ticket), ticket, content, stream, progress)
    except TransferFailed as error:
        # A secret may be guessed from its digest.
        reason = error if isinstance(content, Image) else re.sub(r"(?:sha256:)?[0-9a-f]{12,}", "…", str(error))
        message = f"{name} could not be sent: {reason}; nothing was deployed"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "deploy again: what has arrived is kept") from error


@contextlib.contextmanager
def _progress(what: str, whole_bytes: int) -> Iterator[Callable[[int], None]]:
    """Gives what takes the bytes sent so far. Layers that the member has are not sent, so it may end early."""
    started = told = time.monotonic()
    sent = 0
    with talk_console().status(f"sending {what}") if is_watched() else contextlib.nullcontext() as spinner:

        def update(sent_bytes: int) -> None:
            nonlocal sent, told
            sent = sent_bytes
            line = f"sending {what}: {format_size(sent)} of at most {format_size(max(sent, whole_bytes))}"
            if spinner is not None:
                spinner.update(line)
            elif time.monotonic() - told >= LINE_INTERVAL_S:
                told = time.monotonic()
                say(line)

        yield update
    say(f"sent {what}: {format_size(sent)} in {time.monotonic() - started:.1f} s")
