"""Buffer the files that a deploy uploads. Small ones are embedded in the spec, and large ones are sent as blobs."""

from __future__ import annotations

import hashlib
import io
import tempfile
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import replace
from typing import IO, Final

from gary.cli.exit_codes import BadInput
from gary.spec import Payload, Service, Spec, encode
from gary.spec.limits import INLINE_BYTES_MAX, SIZE_BYTES_MAX
from gary.transfer.base import Blob

INLINE_TOTAL_BYTES_MAX: Final = 128 * 1024
"""The limit for all files embedded in one spec. It is low because each stored version of the spec repeats them."""


class PayloadSpool:
    """Temporary storage for the secrets, configs and tar archives of one deploy, keyed by digest.

    Its temporary files have no names, and are deleted when ``files`` is closed.
    """

    def __init__(self, files: ExitStack) -> None:
        self._files = files
        self._entries: dict[str, tuple[str, IO[bytes]]] = {}

    def add_value(self, title: str, data: bytes) -> Payload:
        """Store a secret's or config's value in memory, and return a reference to it. ``title`` is for messages."""
        payload = replace(Payload.of(data), data=None)
        self._entries[payload.digest] = title, io.BytesIO(data)
        return payload

    def add_archive(self, title: str, chunks: Iterable[bytes]) -> Payload:
        """Store an archive, in a temporary file if it is large, and return a reference to it.

        Raises ``BadInput`` if the temporary file cannot be written.
        """
        hashed = hashlib.sha256()
        try:
            file = self._files.enter_context(tempfile.SpooledTemporaryFile(INLINE_BYTES_MAX))  # noqa: SIM115
            for chunk in chunks:
                hashed.update(chunk)
                file.write(chunk)
            file.flush()
        except OSError as error:
            message = f"cannot pack {title} for upload: {error.strerror}; nothing was deployed"
            raise BadInput(message, hint="free up space for temporary files, or set TMPDIR") from error
        payload = Payload(f"sha256:{hashed.hexdigest()}", file.tell())
        self._entries[payload.digest] = title, file
        return payload

    def open(self, digest: str) -> tuple[str, IO[bytes]]:
        """Return the title of the stored file with this digest, and the file positioned at its start."""
        title, file = self._entries[digest]
        file.seek(0)
        return title, file

    def embed_small_files(self, spec: Spec) -> tuple[Spec, tuple[Blob, ...]]:
        """Embed as many files in ``spec`` as fit, and return it with the remaining files, which are uploaded as blobs.

        Secrets and configs are embedded first, then mounts, each in order of size.
        """
        values = [file.payload for service in spec.services for file in service.files if file.payload]
        uses = Counter(
            values + [mount.payload for service in spec.services for mount in service.mounts if mount.payload]
        )
        free_bytes = min(INLINE_TOTAL_BYTES_MAX, (SIZE_BYTES_MAX - len(encode(spec))) // 4)
        inline: dict[Payload | None, Payload] = {}
        for payload in sorted(uses, key=lambda payload: (payload not in values, payload.size_bytes, payload.digest)):
            if payload.size_bytes <= min(INLINE_BYTES_MAX, free_bytes // uses[payload]):
                free_bytes -= payload.size_bytes * uses[payload]
                inline[payload] = replace(payload, data=self.open(payload.digest)[1].read())

        def filled(service: Service) -> Service:
            files = tuple(replace(file, payload=inline.get(file.payload, file.payload)) for file in service.files)
            mounts = tuple(replace(mount, payload=inline.get(mount.payload, mount.payload)) for mount in service.mounts)
            return replace(service, files=files, mounts=mounts)

        blobs = tuple(Blob(payload.digest, payload.size_bytes) for payload in uses if payload not in inline)
        return replace(spec, services=tuple(map(filled, spec.services))), blobs
