"""Packs the running version of Gary, so that a host can build its Debian package from it."""

from __future__ import annotations

import functools
import io
import tarfile
from importlib.metadata import distribution
from importlib.util import find_spec
from typing import Final

from gary import __version__

PACKAGES: Final = ("crdt", "gary", "gossip", "simulations")


@functools.cache
def own_code() -> bytes:
    """Return a compressed tar archive with the contents of Gary's wheel."""
    installed, archive = distribution("gary"), io.BytesIO()
    metadata = {
        "METADATA": installed.read_text("METADATA") or installed.read_text("PKG-INFO"),
        "entry_points.txt": installed.read_text("entry_points.txt"),
    }
    with tarfile.open(fileobj=archive, mode="w:gz", compresslevel=6, dereference=True) as tar:
        for package in PACKAGES:
            spec = find_spec(package)
            assert spec is not None
            assert spec.submodule_search_locations is not None
            tar.add(spec.submodule_search_locations[0], package, filter=_without_bytecode)
        for name, text in metadata.items():
            assert text is not None, name
            entry = tarfile.TarInfo(f"gary-{__version__}.dist-info/{name}")
            entry.size = len(text.encode())
            tar.addfile(entry, io.BytesIO(text.encode()))
    return archive.getvalue()


def _without_bytecode(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    entry.mode = 0o755 if entry.isdir() else 0o644  # Every user of the host can run the command.
    return None if entry.name.endswith("/__pycache__") else entry
