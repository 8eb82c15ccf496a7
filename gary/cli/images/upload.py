"""Upload an image or a large file from the user's machine to a node, and show the progress."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Final

from gary.cli.images.docker import Docker
from gary.cli.output.sizes import format_size
from gary.cli.terminal import print_stderr, stderr_console, stderr_is_terminal
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.transfer.base import Content, Image, Ticket
from gary.transfer.images.image_identity import variant_of

LINE_INTERVAL_S: Final = 5.0
"""The interval between progress lines when stderr is not a terminal."""


def send(
    socket_path: Path, docker: Docker, artifacts: PayloadSpool, node: NodeId, ticket: Ticket, content: Content
) -> None:
    """Upload an image or a file to ``node``, and return when it has arrived completely. Raises ``CommandError``."""
    from gary.transfer.errors import TransferFailed
    from gary.transfer.images.upload import upload
    from gary.transfer.tunnel import open_tunnel

    opened: contextlib.AbstractContextManager[IO[bytes]]
    if isinstance(content, Image):
        name, label = content.name, f"{content.name} for {content.platform}"
        variant = variant_of(content)
        docker.require(name, variant)
        total_bytes, opened = variant.size_bytes, docker.saved(variant)
    else:
        name, file = artifacts.open(content.digest)
        label, total_bytes, opened = name, content.size_bytes, contextlib.nullcontext(file)
    try:
        with opened as stream, _progress(label, total_bytes) as progress:
            upload(open_tunnel(socket_path, node, ticket), ticket, content, stream, progress)
    except TransferFailed as error:
        # Hide digests, because a secret can be guessed from its digest.
        reason = error if isinstance(content, Image) else re.sub(r"(?:sha256:)?[0-9a-f]{12,}", "…", str(error))
        message = f"cannot upload {name}: {reason}; nothing was deployed"
        raise CommandError(
            ErrorCode.UNAVAILABLE, message, "run the deploy again; the data that was already uploaded is kept"
        ) from error


@contextlib.contextmanager
def _progress(label: str, total_bytes: int) -> Iterator[Callable[[int], None]]:
    """Show upload progress, and yield a callback that takes the number of bytes sent so far.

    Layers that the node already has are skipped, so the upload may finish before ``total_bytes``.
    """
    started = printed_at = time.monotonic()
    sent = 0
    with stderr_console().status(f"uploading {label}") if stderr_is_terminal() else contextlib.nullcontext() as spinner:

        def update(sent_bytes: int) -> None:
            nonlocal sent, printed_at
            sent = sent_bytes
            line = f"uploading {label}: {format_size(sent)} of at most {format_size(max(sent, total_bytes))}"
            if spinner is not None:
                spinner.update(line)
            elif time.monotonic() - printed_at >= LINE_INTERVAL_S:
                printed_at = time.monotonic()
                print_stderr(line)

        yield update
    print_stderr(f"uploaded {label}: {format_size(sent)} in {time.monotonic() - started:.1f} s")
