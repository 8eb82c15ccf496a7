"""The bytes that go along with one deploy: small ones in the spec, the others as blobs that wait to be asked for."""

from __future__ import annotations

import hashlib
import io
import tempfile
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import replace
from typing import IO, Final

from gary.cli.exits import BadInput
from gary.spec import Payload, Service, Spec, encode
from gary.spec.limits import INLINE_BYTES_MAX, SIZE_BYTES_MAX
from gary.transfer.base import Blob

INLINE_TOTAL_BYTES_MAX: Final = 128 * 1024
"""Each generation in a document has them anew."""


class PayloadSpool:
    """Its temporary files have no names, and go when ``files`` is closed."""

    def __init__(self, files: ExitStack) -> None:
        self._files = files
        self._kept: dict[str, tuple[str, IO[bytes]]] = {}

    def add_value(self, title: str, data: bytes) -> Payload:
        """It stays in memory. ``title``: what people call it."""
        payload = replace(Payload.of(data), data=None)
        self._kept[payload.digest] = title, io.BytesIO(data)
        return payload

    def add_archive(self, title: str, chunks: Iterable[bytes]) -> Payload:
        """Raises ``BadInput`` if there is no room for it."""
        hashed = hashlib.sha256()
        try:
            file = self._files.enter_context(tempfile.SpooledTemporaryFile(INLINE_BYTES_MAX))  # noqa: SIM115
            for chunk in chunks:
                hashed.update(chunk)
                file.write(chunk)
            file.flush()
        except OSError as error:
            message = f"{title} cannot be packed: {error.strerror}; nothing was deployed"
            raise BadInput(message, hint="make room for temporary files, or set TMPDIR") from error
        payload = Payload(f"sha256:{hashed.hexdigest()}", file.tell())
        self._kept[payload.digest] = title, file
        return payload

    def opened(self, digest: str) -> tuple[str, IO[bytes]]:
        """Its title, and its bytes from the first."""
        title, file = self._kept[digest]
        file.seek(0)
        return title, file

    def stowed(self, spec: Spec) -> tuple[Spec, tuple[Blob, ...]]:
        """``spec`` with as much inline as fits, values and small things first; and the rest."""
        values = [one.payload for service in spec.services for one in service.files if one.payload]
        uses = Counter(values + [one.payload for service in spec.services for one in service.mounts if one.payload])
        room_bytes = min(INLINE_TOTAL_BYTES_MAX, (SIZE_BYTES_MAX - len(encode(spec))) // 4)
        inline: dict[Payload | None, Payload] = {}
        for one in sorted(uses, key=lambda one: (one not in values, one.size_bytes, one.digest)):
            if one.size_bytes <= min(INLINE_BYTES_MAX, room_bytes // uses[one]):
                room_bytes -= one.size_bytes * uses[one]
                inline[one] = replace(one, data=self.opened(one.digest)[1].read())

        def filled(service: Service) -> Service:
            files = tuple(replace(one, payload=inline.get(one.payload, one.payload)) for one in service.files)
            mounts = tuple(replace(one, payload=inline.get(one.payload, one.payload)) for one in service.mounts)
            return replace(service, files=files, mounts=mounts)

        blobs = tuple(Blob(one.digest, one.size_bytes) for one in uses if one not in inline)
        return replace(spec, services=tuple(map(filled, spec.services))), blobs
