"""Move images and uploaded files between the blob store and a directory that restic reads or writes. Calls block."""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from gary.transfer.base import Content
from gary.transfer.images.blob_store import SHA256, Store, key_of
from gary.volumes import paths
from gary.volumes.errors import DataError


def link_contents(store: Store, deployment: str, contents: Sequence[Content], directory: Path) -> None:
    """Create ``directory`` with a hard link to each blob of ``contents``, or a copy of one that is a delta."""
    if not all(store.is_complete(deployment, content) for content in contents):
        raise DataError("an image or uploaded file was removed from this host, which is short of disk space")
    directory.mkdir()
    for digest in {digest for content in contents for digest in store.digests(deployment, content)}:
        blob = store.path(deployment, digest)
        try:
            os.link(blob, directory / blob.name)
        except FileNotFoundError:
            store.check_free_space(store.size_bytes(deployment, digest))
            with store.open(deployment, digest) as source, (directory / blob.name).open("xb") as copy:
                shutil.copyfileobj(source, copy)


def adopt_contents(store: Store, deployment: str, contents: Sequence[Content], directory: Path) -> None:
    """Move the blobs of ``contents`` from ``directory`` into the store, durably.

    Each is verified, because other deployments trust the store's blobs.
    """

    def adopt(digest: str) -> None:
        blob = store.path(deployment, digest)
        if blob.exists():
            return
        if not (restored := directory / blob.name).is_file():
            raise DataError("the backup lacks an image or uploaded file")
        with paths.opened(restored, os.O_RDONLY) as descriptor, os.fdopen(descriptor, "rb", closefd=False) as file:
            if SHA256 + hashlib.file_digest(file, "sha256").hexdigest() != digest:
                raise DataError("an image or uploaded file in the backup is corrupt")
            os.fchown(descriptor, os.geteuid(), os.getegid())
            os.fchmod(descriptor, 0o600)
        restored.rename(blob)

    store.prepare(deployment)
    for content in contents:
        adopt(key_of(content))  # An image's config lists its layers.
        for digest in store.digests(deployment, content):
            adopt(digest)
        store.flush(deployment, content)
