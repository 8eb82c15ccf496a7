"""Read single blobs of an image from the files of a local Docker engine, whose API exports only whole images.

Docker does not promise this layout, and only root may read it. So callers verify each blob by its digest, and use
``docker save`` for whatever they do not get here. Nothing is written.

They need it for a wrong blob, an unreadable directory, Podman, remote engines, an upload to another host, and the
containerd store before Docker 28 or without ``ctr``.

A registry on loopback would not help. The classic store first compresses every layer that was built or loaded, which
takes far longer than an export. With the containerd store, a push does not reveal the image's registries, so a deploy
would still need an export.
"""

from __future__ import annotations

import base64
import functools
import gzip
import json
import os
import re
import stat
import subprocess
import zlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from gary.docker_client import SYSTEM_CONTAINERD
from gary.transfer.images import archives
from gary.transfer.images.archives import CHUNK_BYTES, ArchiveError, ArchiveSummary, Document
from gary.transfer.images.blob_store import SHA256, digest_of

LIST_TIMEOUT_S: Final = 10.0
_BLOBS: Final = "io.containerd.content.v1.content/blobs/sha256"
_SOURCE_LABEL: Final = re.compile(r"(containerd\.io/distribution\.source\.[^=,]+)=([^=\s]*)(?=,[^=,]*=|\s*$)")
"""``ctr`` separates labels with commas, and the value of this label is itself a list with commas."""
_RAW_BYTES: Final = 2
"""The type of a tar-split entry that holds headers or padding. The other entries name a file."""
_UNREADABLE: Final = (OSError, EOFError, ValueError, LookupError, TypeError, zlib.error, subprocess.SubprocessError)


class EngineFiles:
    """The image store of the engine that ``info`` (``docker info``) describes, as far as this process can read it."""

    def __init__(self, info: Mapping[str, Any]) -> None:
        self._root = Path(info.get("DockerRootDir") or "/var/lib/docker")
        self._containerd = info.get("Containerd") or {}

    def summarize(self, inspected: Mapping[str, Any]) -> ArchiveSummary | None:
        """Return what an export of this image in the containerd store would contain, or None if it is unreadable."""
        try:
            root = inspected["Descriptor"]
            if not os.access(self._blob_path(root["digest"]), os.R_OK):
                return None
            labels = self._list_blobs()
            notes = {**(root.get("annotations") or {}), **dict(_SOURCE_LABEL.findall(labels[root["digest"]]))}
            return archives.summarize_blobs({**root, "annotations": notes}, labels, self._read_document)
        except (*_UNREADABLE, ArchiveError):
            return None

    def read(self, digest: str, layers: Sequence[str], blobs: Mapping[str, Document] | None) -> Iterator[bytes]:
        """Yield the config or uncompressed layer ``digest`` of an image, unverified. Raises ``ArchiveError``.

        ``layers`` are the image's diff IDs. ``blobs`` is from its ``ArchiveSummary``, or None for the classic store.
        """
        try:
            if blobs is not None:
                yield from archives.read_blob(self._blob_path(blobs[digest]["digest"] if digest in layers else digest))
            elif digest in layers:
                yield from _in_chunks(self._assemble_layer(layers[: layers.index(digest) + 1]))
            else:
                yield (self._root / "image/overlay2/imagedb/content/sha256" / digest.removeprefix(SHA256)).read_bytes()
        except _UNREADABLE as error:
            raise ArchiveError(f"cannot read blob {digest[:19]} from the engine's files: {error}") from error

    def _blob_path(self, digest: str) -> Path:
        """Return the file of a blob in the containerd store. Docker starts its own containerd or uses the system's."""
        if not archives.DIGEST.fullmatch(digest):
            raise ArchiveError(f"invalid blob digest {digest[:80]!r}")
        own = self._root / "containerd/daemon" / _BLOBS / digest.removeprefix(SHA256)
        return own if os.access(own, os.F_OK) else SYSTEM_CONTAINERD / _BLOBS / own.name

    def _read_document(self, digest: str) -> bytes:
        with self._blob_path(digest).open("rb") as file:
            data = file.read(min(os.fstat(file.fileno()).st_size, archives.DOCUMENT_BYTES_MAX))
        if digest_of(data) != digest:
            raise ArchiveError(f"blob {digest[:19]} does not match its digest")
        return data

    def _list_blobs(self) -> dict[str, str]:
        """Map the digest of each of Docker's blobs to its labels. Only containerd's database has these."""
        address, namespace = self._containerd["Address"], self._containerd["Namespaces"]["Containers"]
        Path(address).stat()  # ctr would wait for the socket to appear.
        command = ["ctr", f"--address={address}", f"--namespace={namespace}", "content", "list"]
        listed = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LIST_TIMEOUT_S, check=True
        )
        return dict(re.findall(r"^(sha256:\w+)\s(.*)", listed.stdout, re.MULTILINE))

    def _assemble_layer(self, layers: Sequence[str]) -> Iterator[bytes]:
        """Yield the tar archive of the last of ``layers`` in the classic store, as ``docker save`` builds it.

        The store keeps the unpacked files, and the rest of the archive in the format of github.com/vbatts/tar-split.
        """
        chain_id = functools.reduce(lambda below, layer: digest_of(f"{below} {layer}".encode()), layers)
        record = self._root / "image/overlay2/layerdb/sha256" / chain_id.removeprefix(SHA256)
        top = self._root / "overlay2" / (record / "cache-id").read_text() / "diff"
        is_inside = functools.cache(lambda directory: Path(os.path.realpath(directory)).is_relative_to(top.resolve()))
        with gzip.open(record / "tar-split.json.gz", "rt", encoding="utf-8") as lines:
            for entry in map(json.loads, lines):
                if entry["type"] == _RAW_BYTES:
                    yield base64.b64decode(entry["payload"] or "")
                elif size_bytes := entry.get("size"):
                    path = top / (entry.get("name") or os.fsdecode(base64.b64decode(entry["name_raw"]))).lstrip("/")
                    # A later entry of the archive may have replaced the file with a link, a pipe or a device.
                    if not is_inside(path.parent) or not stat.S_ISREG(path.lstat().st_mode):
                        raise ArchiveError(f"{path} is not a regular file of the layer")
                    with path.open("rb", buffering=0) as file:
                        yield from iter(functools.partial(file.read, min(size_bytes, CHUNK_BYTES)), b"")


def _in_chunks(parts: Iterator[bytes]) -> Iterator[bytes]:
    """Join small parts, because the blob store checks the disk and wakes a thread for each chunk."""
    chunk = bytearray()
    for part in parts:
        chunk += part
        if len(chunk) >= CHUNK_BYTES:
            yield bytes(chunk)
            chunk.clear()
    yield bytes(chunk)
