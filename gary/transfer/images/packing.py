"""List the pieces of a deployment's large uploads, and store its earlier ones as deltas against newer ones.

The uploads of the current version stay whole, so that backups can link them. A delta's base is always whole. Each step
leaves every blob readable, so the agent may be killed at any time.
"""

from __future__ import annotations

import hashlib
import io
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain
from pathlib import Path

from gary.system.filesystem import flush
from gary.transfer.base import Blob
from gary.transfer.errors import Damaged, TransferFailed
from gary.transfer.images.blob_store import DELTA, NEW, PIECES, SHA256, Store
from gary.transfer.images.deltas import Span, delta_header
from gary.transfer.images.pieces import RECORD, Piece, cut, piece_digest, read_pieces, read_range
from gary.transfer.protocol import CHUNK_BYTES


def choose_bases(lists: Mapping[Blob, Sequence[Piece]], earlier: Collection[Blob]) -> dict[Blob, Blob]:
    """Return a base for each ``earlier`` blob of which a whole blob before it in ``lists`` has at least half."""
    wholes: dict[Blob, set[bytes]] = {}
    bases = {}
    for blob, pieces in lists.items():
        candidates = wholes.items() if blob in earlier else ()
        shared = {whole: sum(size for digest, size in pieces if digest in known) for whole, known in candidates}
        if 2 * max(shared.values(), default=0) >= blob.size_bytes:
            bases[blob] = max(shared, key=shared.__getitem__)
        else:
            wholes[blob] = {digest for digest, _ in pieces}
    return bases


class Packing:
    """One pass over the store's directory of a deployment. Only one may run at a time, and ``stops`` ends it."""

    def __init__(self, store: Store, deployment: str, stops: threading.Event) -> None:
        self._store = store
        self._deployment = deployment
        self._stops = stops

    def run(self, blobs: Sequence[Blob], earlier: Collection[Blob]) -> None:
        """Pack those of ``blobs``, which are newest first, that are stored.

        Blocks, and raises ``TransferFailed`` or ``OSError``. Raises ``Damaged`` after it has deleted a corrupt file.
        """
        store, deployment = self._store, self._deployment
        for leftover in store.directory(deployment).glob(f"*{NEW}"):
            leftover.unlink()
        lists = {blob: self._list_pieces(blob) for blob in blobs if store.has(deployment, blob.digest)}
        bases = choose_bases(lists, earlier)
        for blob in lists:
            if blob not in bases and not self._path(blob).exists():
                self._write(self._path(blob), blob.size_bytes, self._read(blob))
        with store.locked(deployment):
            for blob in lists.keys() - bases.keys():
                self._path(blob, DELTA).unlink(missing_ok=True)
            present = store.bases(deployment)
        changed = [
            blob
            for blob, base in bases.items()
            if self._path(blob).exists() or present.get(self._path(blob).name) != self._path(base).name
        ]
        for base in {bases[blob] for blob in changed}:
            for _ in self._read(base):  # A corrupt base must not replace intact copies of its bytes.
                pass
            store.flush(deployment, base)
        for blob in changed:
            self._write_delta(blob, lists[blob], bases[blob], lists[bases[blob]])
        with store.locked(deployment):
            present = store.bases(deployment)
            for whole in map(self._path, changed):
                if whole.name in present and whole.name not in present.values():
                    whole.unlink(missing_ok=True)

    def _path(self, blob: Blob, suffix: str = "") -> Path:
        return self._store.path(self._deployment, blob.digest).with_suffix(suffix)

    def _list_pieces(self, blob: Blob) -> list[Piece]:
        pieces = read_pieces(path := self._path(blob, PIECES))
        if sum(size_bytes for _, size_bytes in pieces) != blob.size_bytes:
            pieces = [(piece_digest(piece), len(piece)) for piece in chain.from_iterable(cut(self._read(blob)))]
            self._write(path, 0, (RECORD.pack(*piece) for piece in pieces))
        return pieces

    def _write_delta(self, blob: Blob, pieces: Sequence[Piece], base: Blob, of_base: Sequence[Piece]) -> None:
        in_base = {digest: offset for (digest, _), offset in _with_offsets(of_base)}
        spans: list[Span] = []
        own_bytes = 0
        for digest, size_bytes in pieces:
            span = Span(digest in in_base, in_base.get(digest, own_bytes), size_bytes)
            own_bytes += 0 if span.is_in_base else size_bytes
            if spans and (spans[-1].is_in_base, spans[-1].offset + spans[-1].size_bytes) == span[:2]:
                spans[-1] = spans[-1]._replace(size_bytes=spans[-1].size_bytes + size_bytes)
            else:
                spans.append(span)
        with self._store.open(self._deployment, blob.digest) as file:
            own = (self._read_piece(blob, file, *each) for each in _with_offsets(pieces) if each[0][0] not in in_base)
            self._write(self._path(blob, DELTA), own_bytes, chain([delta_header(self._path(base), spans)], own), base)

    def _read_piece(self, blob: Blob, file: io.RawIOBase, piece: Piece, offset: int) -> bytes:
        if piece_digest(data := read_range(file, offset, piece[1])) != piece[0]:
            raise self._discard(blob)
        return data

    def _read(self, blob: Blob) -> Iterator[bytes]:
        """Yield the blob's bytes, and then verify them."""
        hashed = hashlib.sha256()
        with self._store.open(self._deployment, blob.digest) as file:
            while chunk := file.read(CHUNK_BYTES):
                if self._stops.is_set():
                    raise TransferFailed("the agent is stopping")
                hashed.update(chunk)
                yield chunk
        if SHA256 + hashed.hexdigest() != blob.digest:
            raise self._discard(blob)

    def _discard(self, blob: Blob) -> Damaged:
        """Either the blob or its list of pieces is corrupt."""
        self._path(blob, PIECES).unlink(missing_ok=True)
        self._store.discard_if_damaged(self._deployment, blob.digest)
        return Damaged("this host's copy of an upload was corrupt")

    def _write(self, path: Path, size_bytes: int, chunks: Iterable[bytes], base: Blob | None = None) -> None:
        """Replace ``path`` atomically and durably, unless a cleanup has deleted its ``base``."""
        if size_bytes > CHUNK_BYTES:  # A small file may use the reserve, because it frees more.
            self._store.check_free_space(size_bytes)
        new = path.with_suffix(NEW)
        try:
            new.touch(0o600)
            with new.open("r+b") as file:
                file.writelines(chunks)
            flush(new)
            with self._store.locked(self._deployment):
                if base is not None:
                    self._path(base).stat()
                new.rename(path)
            flush(path.parent)
        finally:
            new.unlink(missing_ok=True)


def _with_offsets(pieces: Sequence[Piece]) -> Iterator[tuple[Piece, int]]:
    return zip(pieces, accumulate((size_bytes for _, size_bytes in pieces), initial=0), strict=False)
