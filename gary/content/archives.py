"""What ``docker save`` writes and ``docker load`` reads, as streams: nothing large is in memory or on disk.

Engines lay their archives out differently, and tell only at the end which file is what. So a reader takes each file
that may be a configuration or a layer, and knows it by its digest. ``docs/internals/images.md`` has the layouts.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import itertools
import json
import re
import subprocess
import tarfile
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import IO, Any, Final, Protocol, cast

from gary.content.identity import digest_in, platform_of
from gary.spec.pins import Origin, Pin, Variant

CHUNK_BYTES: Final = 256 << 10
DOCUMENT_BYTES_MAX: Final = 4 << 20
_BLOCK_BYTES: Final = 512
_DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")
_BY_DIGEST: Final = re.compile(r"(?:blobs/sha256/)?([0-9a-f]{64})(?:\.json|\.tar)?")
_GZIP: Final = b"\x1f\x8b\x08"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"

OpenLayer = Callable[[str], tuple[int, Iterable[bytes]]]
"""Gives the size and the bytes of the layer with a diff id."""


class ArchiveError(Exception):
    """It is cut off, damaged, or no archive of an image."""


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


@dataclass(frozen=True, slots=True)
class Piece:
    """A file of an archive, uncompressed. ``digest`` and ``size_bytes``: as far as the archive tells them beforehand.

    ``chunks`` can be read until the next piece is taken, and need not be.
    """

    digest: str
    size_bytes: int | None
    chunks: Iterator[bytes]


class _File:
    """The next ``size_bytes`` of a stream. ``head``: the first few."""

    def __init__(self, stream: Readable, size_bytes: int) -> None:
        self._stream = stream
        self.size_bytes = size_bytes
        self.head = self._unread = _exactly(stream, min(size_bytes, len(_ZSTD)))
        self._left = size_bytes - len(self.head)

    def read(self, size: int = CHUNK_BYTES, /) -> bytes:
        first, self._unread = self._unread[:size], self._unread[size:]
        rest = _exactly(self._stream, min(size - len(first), self._left))
        self._left -= len(rest)
        return first + rest

    def chunks(self) -> Generator[bytes, None, None]:
        yield from iter(self.read, b"")


def _exactly(stream: Readable, size: int) -> bytes:
    parts = []
    while size:
        if not (part := stream.read(size)):
            raise ArchiveError("the archive of the image breaks off; see if the engine's disk is full")
        parts.append(part)
        size -= len(part)
    return b"".join(parts)


def _files(stream: Readable) -> Iterator[tuple[str, _File]]:
    """``tarfile`` would copy each byte several times, and take a stream that is cut off between two files for whole."""
    extended: dict[bytes, bytes] = {}
    while any(block := _exactly(stream, _BLOCK_BYTES)):
        try:
            entry = tarfile.TarInfo.frombuf(block, "utf-8", "replace")
            size = max(0, int(extended.get(b"size", entry.size)))
        except (tarfile.HeaderError, ValueError) as error:
            raise ArchiveError(f"this is no archive of an image: {error}") from error
        file, extended = _File(stream, size), {}
        if entry.type == tarfile.XHDTYPE:  # which has the size of the next file, from 8 GiB on
            extended = dict(re.findall(rb"\d+ (\w+)=(.*)\n", file.read()))
        elif entry.isreg():
            yield entry.name.removeprefix("./"), file
        while file.read():
            pass
        _exactly(stream, -size % _BLOCK_BYTES)


def pieces(stream: Readable) -> Iterator[Piece]:
    """All that may be a configuration or a layer, in any order and of any platform. Raises ``ArchiveError``."""
    for name, file in _files(stream):
        named = _BY_DIGEST.fullmatch(name)
        if not named and not name.endswith("/layer.tar"):
            continue
        if file.head.startswith((_GZIP, _ZSTD)):
            with contextlib.closing(_from_zstd(file) if file.head == _ZSTD else _from_gzip(file)) as chunks:
                yield Piece("", None, chunks)
        else:
            yield Piece(f"sha256:{named[1]}" if named else "", file.size_bytes, file.chunks())


def _from_gzip(file: _File) -> Generator[bytes, None, None]:
    try:
        with gzip.GzipFile(fileobj=cast("IO[bytes]", file), mode="rb") as unpacked:
            while chunk := unpacked.read(CHUNK_BYTES):
                yield chunk
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise ArchiveError(f"a layer of the image is damaged ({error}); build or pull it again") from error


def _from_zstd(file: _File) -> Generator[bytes, None, None]:
    try:
        zstd = subprocess.Popen(["zstd", "-dcqq"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    except OSError as error:
        raise ArchiveError("a layer of the image is compressed with zstd; install the program zstd there") from error
    assert zstd.stdin is not None
    assert zstd.stdout is not None
    with zstd, ThreadPoolExecutor(1) as pool, zstd.stdout:
        feeding = pool.submit(_feed, file, zstd.stdin)
        while chunk := zstd.stdout.read(CHUNK_BYTES):
            yield chunk
        feeding.result()
    if zstd.returncode:
        raise ArchiveError("a layer of the image is damaged (zstd cannot read it); build or pull it again")


def _feed(file: _File, pipe: IO[bytes]) -> None:
    with contextlib.suppress(BrokenPipeError), pipe:  # The program's exit code tells.
        pipe.writelines(file.chunks())


def layers_of(configuration: bytes) -> tuple[str, ...]:
    """The diff ids, the lowest first; one may come several times. Raises ``ArchiveError``."""
    contents = _document(configuration).get("rootfs")
    layers = (contents.get("diff_ids") or []) if isinstance(contents, dict) else None
    if not isinstance(layers, list) or not all(_DIGEST.fullmatch(str(layer)) for layer in layers):
        raise ArchiveError("the configuration of the image does not name its layers; build or pull it again")
    return tuple(layers)


def _document(data: bytes) -> dict[str, Any]:
    """Empty for what is no JSON object, such as a layer."""
    try:
        value = json.loads(data)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


@dataclass(frozen=True, slots=True)
class Survey:
    """``ids``: digests of configurations, by platform. ``has_source``: containerd has noted a registry that has it."""

    ids: Mapping[str, str]
    has_source: bool

    def pin(self, name: str, inspected: Mapping[str, Any]) -> Pin | None:
        """What ``name`` means in containerd's store, which gives a digest also to what was built there."""
        digest, size = digest_in(name, inspected) if self.has_source else "", int(inspected.get("Size") or 0)
        variants = tuple(Variant(platform, id, size) for platform, id in sorted(self.ids.items()))
        return Pin(Origin.PRIVATE if digest else Origin.LOCAL, variants, digest) if variants else None


def survey(stream: Readable) -> Survey:
    """The images that an archive has in full. Attestations are none. Raises ``ArchiveError``."""
    platforms: dict[str, str] = {}
    needs: dict[str, set[str]] = {}
    present, has_source = set(), False
    for name, file in _files(stream):
        is_document = file.head.startswith(b"{") and file.size_bytes <= DOCUMENT_BYTES_MAX
        data = file.read(file.size_bytes) if is_document else b""
        if name == "index.json":
            has_source = b'"containerd.io/distribution.source.' in data
        elif named := _BY_DIGEST.fullmatch(name):
            present.add(digest := f"sha256:{named[1]}")
            # Lists of an image's packages are large, and many times as large when they are decoded.
            match _document(data) if b'"layers"' in data and b'"predicateType"' not in data else {}:
                case {"rootfs": _, "os": os} as configuration if os != "unknown":
                    platforms[digest] = platform_of(configuration)
                case {"config": {"digest": str(id)}, "layers": list(layers)}:
                    needs[id] = {str(layer.get("digest")) for layer in layers if isinstance(layer, dict)}
    return Survey({platform: id for id, platform in platforms.items() if needs.get(id, set()) <= present}, has_source)


def archive(name: str, configuration: bytes, layer: OpenLayer, present: int = 0) -> Iterator[bytes]:
    """What every engine loads as the image ``name``, without the ``present`` lowest layers.

    The manifest comes last, so no engine makes an image of an archive that breaks off.
    """
    layers = layers_of(configuration)
    paths = {id: f"{id.removeprefix('sha256:')}.tar" for id in layers}
    for id in dict.fromkeys(layers[present:]):
        yield from _entry(paths[id], *layer(id))
    path = f"{hashlib.sha256(configuration).hexdigest()}.json"
    manifest = json.dumps([{"Config": path, "RepoTags": [name], "Layers": [paths[id] for id in layers]}]).encode()
    last = _entry(path, len(configuration), [configuration]), _entry("manifest.json", len(manifest), [manifest])
    yield b"".join(itertools.chain(*last)) + bytes(2 * _BLOCK_BYTES)


def _entry(name: str, size_bytes: int, chunks: Iterable[bytes]) -> Iterator[bytes]:
    entry = tarfile.TarInfo(name)
    entry.size = left = size_bytes
    yield entry.tobuf(tarfile.GNU_FORMAT)
    for chunk in chunks:
        left -= len(chunk)
        if left < 0:
            break
        yield chunk
    if left:
        raise ArchiveError(f"the layer {name[:12]} has not the {size_bytes} bytes that were announced")
    yield bytes(-size_bytes % _BLOCK_BYTES)
