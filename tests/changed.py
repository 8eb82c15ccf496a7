"""Prints the tests that ``make changed`` runs: those of the packages with changes that are not pushed yet."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from pathlib import Path

REPOSITORY = Path(__file__).parents[1]
PACKAGES = ("gary", "gossip", "crdt")


def changed_files(repository: Path) -> list[Path]:
    """Return the files that differ from the upstream branch, or from the last commit if there is no upstream."""

    def git(*arguments: str, check: bool = True) -> str:
        return subprocess.run(["git", *arguments], cwd=repository, capture_output=True, text=True, check=check).stdout

    base = git("merge-base", "HEAD", "@{upstream}", check=False).strip() or "HEAD"
    listed = git("diff", "-z", "--name-only", base) + git("ls-files", "-z", "--others", "--exclude-standard")
    return [Path(name) for name in listed.split("\0") if name]


def covering(files: Iterable[Path], repository: Path) -> list[Path]:
    """Return the test files that cover ``files``. The folders in ``tests`` mirror those of the source."""
    found: set[Path] = set()
    for file in files:
        if file.suffix == ".md":
            found.add(repository / "tests" / "test_docs.py")
        elif file.match("test_*.py"):
            found.add(repository / file)
        elif file.parts[0] in PACKAGES:
            mirrors = (repository / "tests" / folder for folder in file.parents)
            found.update(next(folder for folder in mirrors if folder.is_dir()).glob("test_*.py"))
    return sorted(test.relative_to(repository) for test in found if test.exists())


if __name__ == "__main__":
    print(*covering(changed_files(REPOSITORY), REPOSITORY))
