"""Read ``docker save`` archives and write ``docker load`` archives as streams, without buffering large files.

Engines use different archive layouts, and the manifest that identifies the files comes last. The reader therefore takes
every file that may be an image config or a layer, and identifies it by its digest.

In ``docker save``, a layer is ``ID/layer.tar`` before Docker 25, ``blobs/sha256/DIFF_ID`` since, and ``DIFF_ID.tar`` on
Podman. The containerd store writes ``blobs/sha256/DIGEST``, often compressed and for all platforms. Gary reads all
these, and writes one form that every engine loads. Only Podman cannot load an archive that omits layers it has.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import itertools
import json
import os
import re
import subprocess
import tarfile
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, Final, Protocol, cast

from gary.model.image_pins import Origin, Pin, Variant
from gary.text.untrusted_json import parse_json_object
from gary.transfer.images.image_identity import digest_in, is_same_platform, platform_of, source_of, volumes_in

CHUNK_BYTES: Final = 256 << 10
DOCUMENT_BYTES_MAX: Final = 4 << 20
_BLOCK_BYTES: Final = 512
DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")
_BY_DIGEST: Final = re.compile(r"(?:blobs/sha256/)?([0-9a-f]{64})(?:\.json|\.tar)?")
_GZIP: Final = b"\x1f\x8b\x08"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"
_SOURCE: Final = "containerd.io/distribution.source."
_MANIFEST: Final = "application/vnd.oci.image.manifest.v1+json"
_DOCKER_MANIFEST: Final = "application/vnd.docker.distribution.manifest.v2+json"
_DOCKER_CONFIG: Final = "application/vnd.docker.container.image.v1+json"
_DOCKER_LAYER: Final = "application/vnd.docker.image.rootfs.diff.tar"

Document = Mapping[str, Any]
"""A parsed JSON object of the OCI image specification: a manifest, an index or a descriptor."""
OpenLayer = Callable[[str], tuple[int, Iterable[bytes]]]
"""A function that takes a layer's diff ID and returns the layer's size and its chunks of bytes."""


class ArchiveError(Exception):
    """An image archive is truncated, corrupt, or not in a format that ``docker save`` writes."""


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


@dataclass(frozen=True, slots=True)
class ArchiveFile:
    """One file of an image archive (a layer or an image config), as a stream of uncompressed chunks.

    ``digest`` is empty and ``size_bytes`` is None if the archive does not state them in advance. ``chunks`` is valid
    until the next file is requested, and may be left unread.
    """

    digest: str
    size_bytes: int | None
    chunks: Iterator[bytes]


class _File:
    """A reader for the next ``size_bytes`` of a stream. ``head`` holds the first bytes, for detecting compression."""

    def __init__(self, stream: Readable, size_bytes: int) -> None:
        self._stream = stream
        self.size_bytes = size_bytes
        self.head = self._unread = _read_exactly(stream, min(size_bytes, len(_ZSTD)))
        self._left = size_bytes - len(self.head)

    def read(self, size: int = CHUNK_BYTES, /) -> bytes:
        first, self._unread = self._unread[:size], self._unread[size:]
        rest = _read_exactly(self._stream, min(size - len(first), self._left))
        self._left -= len(rest)
        return first + rest

    def chunks(self) -> Generator[bytes, None, None]:
        yield from iter(self.read, b"")


def _read_exactly(stream: Readable, size: int) -> bytes:
    parts = []
    while size:
        if not (part := stream.read(size)):
            raise ArchiveError("the image archive is truncated; check whether the container engine's disk is full")
        parts.append(part)
        size -= len(part)
    return b"".join(parts)


def _files(stream: Readable) -> Iterator[tuple[str, _File]]:
    """Yield the name and a reader for each regular file in a tar stream.

    ``tarfile`` is not used because it copies each byte several times, and does not notice that a stream was truncated
    between two files.
    """
    extended: dict[bytes, bytes] = {}
    while any(block := _read_exactly(stream, _BLOCK_BYTES)):
        try:
            entry = tarfile.TarInfo.frombuf(block, "utf-8", "replace")
            size = max(0, int(extended.get(b"size", entry.size)))
        except (tarfile.HeaderError, ValueError) as error:
            raise ArchiveError(f"invalid image archive: {error}") from error
        file, extended = _File(stream, size), {}
        if entry.type == tarfile.XHDTYPE:  # A PAX header holds the size of the next file if that is 8 GiB or more.
            extended = dict(re.findall(rb"\d+ (\w+)=(.*)\n", file.read()))
        elif entry.isreg():
            yield entry.name.removeprefix("./"), file
        while file.read():
            pass
        _read_exactly(stream, -size % _BLOCK_BYTES)


def read_files(stream: Readable) -> Iterator[ArchiveFile]:
    """Yield each file of a ``docker save`` stream that may be an image config or a layer.

    The files come in any order and may belong to any platform. Raises ``ArchiveError``.
    """
    for name, file in _files(stream):
        named = _BY_DIGEST.fullmatch(name)
        if not named and not name.endswith("/layer.tar"):
            continue
        if file.head.startswith((_GZIP, _ZSTD)):
            with contextlib.closing(_uncompressed(file)) as chunks:
                yield ArchiveFile("", None, chunks)
        else:
            yield ArchiveFile(f"sha256:{named[1]}" if named else "", file.size_bytes, file.chunks())


def read_blob(path: Path) -> Iterator[bytes]:
    """Yield the uncompressed bytes of a file that holds one blob. Raises ``ArchiveError`` and ``OSError``."""
    with path.open("rb") as file:
        yield from _uncompressed(_File(file, os.fstat(file.fileno()).st_size))


def _uncompressed(file: _File) -> Generator[bytes, None, None]:
    if file.head == _ZSTD:
        return _from_zstd(file)
    return _from_gzip(file) if file.head.startswith(_GZIP) else file.chunks()


def _from_gzip(file: _File) -> Generator[bytes, None, None]:
    try:
        with gzip.GzipFile(fileobj=cast("IO[bytes]", file), mode="rb") as unpacked:
            while chunk := unpacked.read(CHUNK_BYTES):
                yield chunk
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise ArchiveError(f"an image layer is corrupt ({error}); build or pull the image again") from error


def _from_zstd(file: _File) -> Generator[bytes, None, None]:
    try:
        zstd = subprocess.Popen(["zstd", "-dcqq"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    except OSError as error:
        raise ArchiveError(
            "cannot decompress an image layer: it uses zstd; install the zstd program on the host that has the image"
        ) from error
    assert zstd.stdin is not None
    assert zstd.stdout is not None
    with zstd, ThreadPoolExecutor(1) as pool, zstd.stdout:
        feeding = pool.submit(_feed, file, zstd.stdin)
        while chunk := zstd.stdout.read(CHUNK_BYTES):
            yield chunk
        feeding.result()
    if zstd.returncode:
        raise ArchiveError("an image layer is corrupt (zstd cannot decompress it); build or pull the image again")


def _feed(file: _File, pipe: IO[bytes]) -> None:
    with contextlib.suppress(BrokenPipeError), pipe:  # The caller detects a failure from zstd's exit code.
        pipe.writelines(file.chunks())


def layers_of(configuration: bytes) -> tuple[str, ...]:
    """Return the layer diff IDs in an image config, base layer first. IDs may repeat. Raises ``ArchiveError``."""
    return _diff_ids(parse_json_object(configuration))


def _diff_ids(configuration: Document) -> tuple[str, ...]:
    contents = configuration.get("rootfs")
    layers = (contents.get("diff_ids") or []) if isinstance(contents, dict) else None
    if not isinstance(layers, list) or not all(DIGEST.fullmatch(str(layer)) for layer in layers):
        raise ArchiveError("the image config has no valid list of layers; build or pull the image again")
    return tuple(layers)


@dataclass(frozen=True, slots=True)
class ArchiveSummary:
    """A summary of the OCI archive of one image from the containerd image store.

    - ``ids``: the config digest for each platform whose layers are all in the archive.
    - ``blobs``: the descriptors of those layers, by diff ID.
    - ``incomplete``: the manifests of the platforms that lack a layer or the config.
    - ``sources``: the repositories that the image was pulled from or pushed to (see ``image_identity.source_of``).
    """

    ids: Mapping[str, str]
    blobs: Mapping[str, Document]
    incomplete: Sequence[Document]
    sources: frozenset[str]

    def id_for(self, platform: str) -> str:
        """Return the image config digest for ``platform``, or an empty string if it is incomplete or absent."""
        alike = (id for other, id in self.ids.items() if is_same_platform(other, platform))
        return self.ids.get(platform) or next(alike, "")

    def pin(self, name: str, inspected: Mapping[str, Any]) -> Pin | None:
        """Return the ``Pin`` (image IDs and registry digest) for ``name``, or None if no platform is complete.

        The containerd image store reports a digest for every name, even one that was never pulled or pushed. The digest
        is therefore used only if the name contains it or the image is known to be in that repository.
        """
        is_of_registry = "@" in name or source_of(name) in self.sources
        digest, size = digest_in(name, inspected) if is_of_registry else "", int(inspected.get("Size") or 0)
        variants = tuple(Variant(platform, id, size) for platform, id in sorted(self.ids.items()))
        origin = Origin.PRIVATE if digest else Origin.LOCAL
        return Pin(origin, variants, digest, volumes_in(inspected)) if variants else None


def summarize_archive(stream: Readable, id: str = "") -> ArchiveSummary:
    """Summarize the platforms and layers of the image ``id`` in an OCI archive. Without ``id``, use its only image.

    Other images and attestations are ignored. Raises ``ArchiveError``, also if the image is not in the archive.
    """
    documents = _documents(stream)
    roots = [root for root in _listed(documents.get("index.json", {}), "manifests") if id in ("", root["digest"])]
    if len({root["digest"] for root in roots}) != 1:
        raise ArchiveError(f"the container engine exported a different image than {id[:19] or 'the requested one'}")
    return _summarize(roots[0], documents)


def summarize_blobs(root: Document, digests: Iterable[str], read: Callable[[str], bytes]) -> ArchiveSummary:
    """Summarize the image with the descriptor ``root`` in a store that has the blobs ``digests``.

    ``read`` returns an index, a manifest or a config. Raises ``ArchiveError``.
    """
    documents: dict[str, Document] = {digest: {} for digest in digests}
    reached = [root["digest"]]
    for digest in reached:
        if digest in documents and not documents[digest]:
            documents[digest] = document = parse_json_object(read(digest))
            reached += [entry["digest"] for entry in _listed(document, "manifests")]
            if isinstance(configuration := document.get("config"), dict):
                reached.append(str(configuration.get("digest")))
    return _summarize(root, documents)


def _summarize(root: Document, documents: Mapping[str, Document]) -> ArchiveSummary:
    ids, incomplete = {}, []
    blobs: dict[str, Document] = {}
    for manifest in _manifests(root["digest"], documents):
        layers, digest = _listed(manifest, "layers"), str(manifest["config"].get("digest"))
        configuration = documents.get(digest, {})
        if not configuration or any(layer["digest"] not in documents for layer in layers):
            incomplete.append(manifest)
        elif configuration.get("os") != "unknown" and len(diff_ids := _diff_ids(configuration)) == len(layers):
            ids[platform_of(configuration)] = digest
            blobs.update(zip(diff_ids, layers, strict=True))
    notes = (root.get("annotations") or {}).items()
    hosts = {key.removeprefix(_SOURCE): str(paths) for key, paths in notes if key.startswith(_SOURCE)}
    sources = frozenset(f"{host}/{path}" for host, paths in hosts.items() for path in paths.split(","))
    return ArchiveSummary(ids, blobs, incomplete, sources)


def _documents(stream: Readable) -> dict[str, Document]:
    """Read an OCI archive and return ``index.json`` by name and all blobs by digest.

    Only indexes, manifests and image configs are parsed. Every other blob maps to an empty dict.
    """
    documents: dict[str, Document] = {}
    for name, file in _files(stream):
        is_document = file.head.startswith(b"{") and file.size_bytes <= DOCUMENT_BYTES_MAX
        data = file.read(file.size_bytes) if is_document else b""
        # Skip SBOM attestations: they are large, and many times larger once parsed.
        is_wanted = (b'"layers"' in data or b'"manifests"' in data) and b'"predicateType"' not in data
        named = _BY_DIGEST.fullmatch(name)
        documents[f"sha256:{named[1]}" if named else name] = parse_json_object(data) if is_wanted else {}
    return documents


def _listed(document: Document, key: str) -> list[Document]:
    """Return the valid OCI descriptors in the list ``document[key]``."""
    listed = document.get(key)
    entries = listed if isinstance(listed, list) else ()
    return [entry for entry in entries if isinstance(entry, dict) and isinstance(entry.get("digest"), str)]


def _manifests(root: str, documents: Mapping[str, Document]) -> Iterator[Document]:
    """Yield the image manifests that are reachable from the digest ``root``, except attestations."""
    reached = [root]
    for digest in reached:
        document = documents.get(digest, {})
        if isinstance(document.get("config"), dict):
            yield document
        for entry in _listed(document, "manifests"):
            if entry["digest"] not in reached and (entry.get("platform") or {}).get("os") != "unknown":
                reached.append(entry["digest"])


def manifest_archive(configuration: Document, layers: Sequence[Document]) -> tuple[str, bytes]:
    """Return the image ID and a loadable archive for an image whose blobs are already in the containerd store.

    ``configuration`` and ``layers`` are OCI descriptors. The archive contains only a manifest.
    """
    manifest = json.dumps({"schemaVersion": 2, "mediaType": _MANIFEST, "config": configuration, "layers": layers})
    listed = _descriptor(_MANIFEST, manifest.encode())
    return listed["digest"], _oci_ending(manifest, listed)


def _descriptor(media_type: str, data: bytes) -> Document:
    return {"mediaType": media_type, "digest": f"sha256:{hashlib.sha256(data).hexdigest()}", "size": len(data)}


def _blob_name(descriptor: Document) -> str:
    return f"blobs/sha256/{descriptor['digest'].removeprefix('sha256:')}"


def _oci_ending(manifest: str, listed: Document) -> bytes:
    """Return the end of an OCI archive: a manifest, and the index with its descriptor ``listed``."""
    files = {
        "oci-layout": json.dumps({"imageLayoutVersion": "1.0.0"}),
        _blob_name(listed): manifest,
        "index.json": json.dumps({"schemaVersion": 2, "manifests": [listed]}),
    }
    entries = (_entry(name, len(text), [text.encode()]) for name, text in files.items())
    return b"".join(itertools.chain(*entries)) + bytes(2 * _BLOCK_BYTES)


def archive_on(base: Sequence[Document], name: str, configuration: bytes, layer: OpenLayer) -> Iterator[bytes]:
    """Yield an archive of the image ``name`` for a containerd store that has the base layers described by ``base``.

    The manifest is written as containerd writes it for ``archive``, so that both give the image the same ID.
    """
    layers, added = layers_of(configuration)[len(base) :], {}
    for id in dict.fromkeys(layers):
        size_bytes, chunks = layer(id)
        added[id] = {"mediaType": _DOCKER_LAYER, "digest": id, "size": size_bytes}
        yield from _entry(_blob_name(added[id]), size_bytes, chunks)
    config = _descriptor(_DOCKER_CONFIG, configuration)
    yield from _entry(_blob_name(config), len(configuration), [configuration])
    described = [*base, *(added[id] for id in layers)]
    fields = {"schemaVersion": 2, "mediaType": _DOCKER_MANIFEST, "config": config, "layers": described}
    manifest = json.dumps(fields, separators=(",", ":"))
    notes = {"io.containerd.image.name": name}
    yield _oci_ending(manifest, {**_descriptor(_DOCKER_MANIFEST, manifest.encode()), "annotations": notes})


def archive(name: str, configuration: bytes, layer: OpenLayer, present: int = 0) -> Iterator[bytes]:
    """Yield a ``docker load`` archive of the image ``name`` that omits the ``present`` base layers.

    Every supported engine accepts this layout. The manifest comes last, so a truncated archive never creates an image.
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
        raise ArchiveError(f"image layer {name[:12]} does not have the expected size of {size_bytes} bytes")
    yield bytes(-size_bytes % _BLOCK_BYTES)
