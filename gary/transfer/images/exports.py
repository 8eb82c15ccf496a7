"""Export an image from the local container engine into the blob store: from its files, or with ``docker save``."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Mapping
from contextlib import suppress

from gary.transfer.base import Image
from gary.transfer.errors import TransferFailed
from gary.transfer.images.archives import ArchiveError, ArchiveFile, read_files
from gary.transfer.images.blob_store import SHA256, key_of
from gary.transfer.images.engine import Engine
from gary.transfer.images.partial_blobs import PartialBlobs, consume_in_thread
from gary.transfer.protocol import CHUNK_BYTES


def keys_of(engine: Engine, image: Image) -> dict[str, str]:
    """Map the digests of the image's config and layers to their keys in the blob store."""
    return {engine.id_of(image): key_of(image)} | {layer: layer for layer in engine.layers(image)}


def export(partials: PartialBlobs, engine: Engine, deployment: str, image: Image) -> None:
    """Copy the image's config and layers from the engine into the blob store, skipping those already stored."""
    store = partials.store
    keys = keys_of(engine, image)

    def missing() -> dict[str, str]:
        return {digest: key for digest, key in keys.items() if not store.adopt(deployment, key)}

    def read(sizes_skipped: Collection[int]) -> None:
        with engine.export(image) as stream:
            for archive_file in read_files(stream):
                if archive_file.digest or archive_file.size_bytes not in sizes_skipped:
                    _store_file(partials, deployment, archive_file, missing())
                if not missing():
                    return

    if not (lacking := missing()):
        return
    partials.count("exports")
    engine.sync(image)  # It may just have been built or loaded on this host.
    if read_blob := engine.read_from_files(image):
        for digest, key in lacking.items():
            with suppress(ArchiveError):  # The blob stays missing, and is taken from the archive below.
                _store_unnamed_file(partials, deployment, ArchiveFile("", None, read_blob(digest)), {digest: key})
    # Older engines do not name layer files by digest. On the first pass, skip each file that has the same size as a
    # large stored layer, because it is probably that layer.
    sizes = {store.size_bytes(deployment, key) for key in keys.values() if store.adopt(deployment, key)}
    if (large := {size for size in sizes if size > CHUNK_BYTES}) and missing():
        read(large)
    if missing():
        read(())
    if lacking := missing():
        raise TransferFailed(
            f"the container engine's copy of image {image.name} is corrupt: blob {min(lacking)[:19]} is missing; "
            "remove the image from that engine, then pull or build it again"
        )


def _store_file(partials: PartialBlobs, deployment: str, archive_file: ArchiveFile, missing: Mapping[str, str]) -> None:
    """Store one file of the image archive if it is among the ``missing`` blobs."""
    if archive_file.digest and archive_file.digest not in missing:
        return
    if archive_file.digest and archive_file.size_bytes is not None:
        with partials.claim(deployment, missing[archive_file.digest], waits=False) as partial:
            if partial is not None:
                partials.discard(partial)
                partials.receive(partial, archive_file.size_bytes, archive_file.chunks)
                return
    _store_unnamed_file(partials, deployment, archive_file, missing)


def _store_unnamed_file(
    partials: PartialBlobs, deployment: str, archive_file: ArchiveFile, missing: Mapping[str, str]
) -> None:
    """Write a file of the image archive to disk while hashing it, and keep it only if it is a ``missing`` blob."""
    path = partials.store.directory(deployment) / f"{os.urandom(8).hex()}.part"
    hashed = hashlib.sha256()
    partials.store.check_free_space(archive_file.size_bytes or 0)
    try:
        with path.open("wb") as file:

            def write(chunk: bytes | bytearray) -> bytes | bytearray:
                partials.write(deployment, file, chunk)
                return chunk

            consume_in_thread(map(write, archive_file.chunks), hashed.update)
        if key := missing.get(SHA256 + hashed.hexdigest()):
            with partials.changed:
                path.rename(partials.store.path(deployment, key))
                partials.changed.notify_all()
    finally:
        path.unlink(missing_ok=True)
