"""An image's way from this host's engine into the store."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Mapping

from gary.transfer.archives import Piece, pieces
from gary.transfer.base import Image
from gary.transfer.engine import Engine
from gary.transfer.errors import TransferFailed
from gary.transfer.partial_blobs import PartialBlobs, beside
from gary.transfer.protocol import CHUNK_BYTES
from gary.transfer.store import SHA256, key_of


def keys_of(engine: Engine, image: Image) -> dict[str, str]:
    """The digests of its blobs, each with what the store calls it."""
    return {engine.id_of(image): key_of(image)} | {layer: layer for layer in engine.layers(image)}


def export(arrivals: PartialBlobs, engine: Engine, deployment: str, image: Image) -> None:
    """Have all of ``image`` in the store."""
    store = arrivals.store
    keys = keys_of(engine, image)

    def missing() -> dict[str, str]:
        return {digest: key for digest, key in keys.items() if not store.adopt(deployment, key)}

    def read(sizes_skipped: Collection[int]) -> None:
        arrivals.count("exports")
        with engine.export(image) as stream:
            for piece in pieces(stream):
                if piece.digest or piece.size_bytes not in sizes_skipped:
                    _take(arrivals, deployment, piece, missing())
                if not missing():
                    return

    # Older engines do not say which file is which layer. One of the size of a large layer that is here is likely that.
    sizes = {store.size_bytes(deployment, key) for key in keys.values() if store.adopt(deployment, key)}
    if (large := {size for size in sizes if size > CHUNK_BYTES}) and missing():
        read(large)
    if missing():
        read(())
    if lacking := missing():
        raise TransferFailed(
            f"the engine's copy of {image.name} is damaged: it lacks {min(lacking)[:19]}; "
            "remove the image there, and pull or build it again"
        )


def _take(arrivals: PartialBlobs, deployment: str, piece: Piece, missing: Mapping[str, str]) -> None:
    if piece.digest and piece.digest not in missing:
        return
    if piece.digest and piece.size_bytes is not None:
        with arrivals.claim(deployment, missing[piece.digest], waits=False) as arrival:
            if arrival is not None:
                arrivals.discard(arrival)
                arrivals.receive(arrival, piece.size_bytes, piece.chunks)
                return
    _take_unnamed(arrivals, deployment, piece, missing)


def _take_unnamed(arrivals: PartialBlobs, deployment: str, piece: Piece, missing: Mapping[str, str]) -> None:
    path = arrivals.store.directory(deployment) / f"{os.urandom(8).hex()}.part"
    hashed = hashlib.sha256()
    arrivals.store.check_room(piece.size_bytes or 0)
    try:
        with path.open("wb") as file:

            def write(chunk: bytes | bytearray) -> bytes | bytearray:
                arrivals.write(deployment, file, chunk)
                return chunk

            beside(map(write, piece.chunks), hashed.update)
        if key := missing.get(SHA256 + hashed.hexdigest()):
            with arrivals.changed:
                path.rename(arrivals.store.path(deployment, key))
                arrivals.changed.notify_all()
    finally:
        path.unlink(missing_ok=True)
