"""Find the files of a service that are too large for its document. The CLI uses this too."""

from __future__ import annotations

from collections.abc import Collection

from gary.spec import Payload, Service
from gary.transfer.base import Blob


def blobs_of(service: Service, seedable: Collection[str] | None = None) -> dict[Blob, str]:
    """Return the files of ``service`` that are transferred separately from the spec, with their display names.

    Initial contents of writable mounts are included only for the sources in ``seedable``, or for all if it is None.
    """
    mounts = (mount for mount in service.mounts if mount.read_only or seedable is None or mount.source in seedable)
    named: list[tuple[Payload | None, str]] = [(file.payload, f"the {file.kind} {file.name}") for file in service.files]
    named += [(mount.payload, f"the path {mount.beside or mount.source}") for mount in mounts]
    return {
        Blob(payload.digest, payload.size_bytes): name
        for payload, name in named
        if payload is not None and payload.data is None
    }
