"""The map of the code in ``docs/internals/architecture.md`` is complete and names only paths that exist."""

from __future__ import annotations

import re
from pathlib import Path

REPOSITORY = Path(__file__).parents[1]
PAGE = REPOSITORY / "docs" / "internals" / "architecture.md"
SECTION = re.compile(r"^## Map of the code\n(.*?)^## ", re.MULTILINE | re.DOTALL)
FOLDER_IN_HEADER = re.compile(r" in `([\w/]+/)`")


def mapped_paths() -> set[str]:
    """Return the paths in the first column of the map's tables, relative to the repository.

    If a table's header says "in `folder/`", its paths are relative to that folder.
    """
    (section,) = SECTION.findall(PAGE.read_text(encoding="utf-8"))
    paths: set[str] = set()
    for table in re.findall(r"(?:^\|.*\n)+", section, re.MULTILINE):
        header, *cells = (row.split("|")[1] for row in table.splitlines())
        folder = match[1] if (match := FOLDER_IN_HEADER.search(header)) else ""
        paths.update(folder + name for cell in cells for name in re.findall(r"`([^`]+)`", cell))
    return paths


def test_the_map_lists_every_package() -> None:
    packages = {f"{file.parent.relative_to(REPOSITORY)}/" for file in REPOSITORY.glob("gary/*/**/__init__.py")}
    assert "gary/core/" in packages
    assert sorted(packages - mapped_paths()) == []


def test_the_map_lists_every_module_directly_in_the_core() -> None:
    modules = {str(file.relative_to(REPOSITORY)) for file in REPOSITORY.glob("gary/core/*.py")}
    assert sorted(modules - mapped_paths()) == ["gary/core/__init__.py"]


def test_every_path_in_the_map_exists() -> None:
    files = {f"{path}__init__.py" if path.endswith("/") else path for path in mapped_paths()}
    assert sorted(file for file in files if not (REPOSITORY / file).is_file()) == []
