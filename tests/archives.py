"""Extracts the project's own tar archives on every supported Python."""

import tarfile
from pathlib import Path


def extract_all(archive: tarfile.TarFile, directory: Path) -> None:
    """Extract ``archive`` with the filter ``tar``, if available. Recorded state has links to absolute paths.

    Debian 12's Python 3.11.2 has no extraction filters, and Python 3.12 warns if none is chosen.
    """
    archive.extraction_filter = getattr(tarfile, "tar_filter", None)
    archive.extractall(directory)
