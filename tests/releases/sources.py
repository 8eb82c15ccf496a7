"""Reads the files of a commit from the output of ``git archive``."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping

PACKAGES = ("crdt", "gary", "gossip")

Sources = Mapping[str, str]
"""The text of each file, by path."""


def unpack(archive: bytes) -> tuple[str, Sources]:
    """Return the commit ID and the module sources in a tar file created by ``git archive``."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        members = ((member.name, tar.extractfile(member)) for member in tar.getmembers() if member.isfile())
        return tar.pax_headers["comment"], {name: file.read().decode() for name, file in members if file is not None}


def path_of(module: str, sources: Sources) -> str | None:
    """Return the file path of ``module`` in ``sources``, or None if it is not there."""
    path = module.replace(".", "/")
    return next((file for file in (f"{path}.py", f"{path}/__init__.py") if file in sources), None)
