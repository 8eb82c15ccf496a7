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


def _packages(pattern: str) -> set[str]:
    return {f"{file.parent.relative_to(REPOSITORY)}/" for file in REPOSITORY.glob(f"{pattern}/__init__.py")}


def _subjects() -> set[str]:
    return {path for path in mapped_paths() if "/" not in path}


def test_the_map_lists_every_package_of_the_top_level() -> None:
    assert "gary/core/" in _packages("gary/*")
    assert sorted(_packages("gary/*") - mapped_paths()) == []


def test_each_folder_of_the_commands_and_of_a_deployment_is_a_subject_or_in_the_map() -> None:
    folders = (_packages("gary/core/commands/*") | _packages("gary/core/deployments/*")) - mapped_paths()
    assert {Path(folder).name for folder in folders} - _subjects() == {"replies"}


def test_each_subject_is_in_several_layers() -> None:
    assert [subject for subject in _subjects() if len(_packages(f"gary/**/{subject}")) < 2] == []


def test_each_package_says_what_belongs_in_it() -> None:
    assert [folder for folder in _packages("gary/**") if not (REPOSITORY / folder / "__init__.py").read_text()] == []


def test_every_path_in_the_map_exists() -> None:
    files = {f"{path}__init__.py" if path.endswith("/") else path for path in mapped_paths() - _subjects()}
    assert sorted(file for file in files if not (REPOSITORY / file).is_file()) == []
