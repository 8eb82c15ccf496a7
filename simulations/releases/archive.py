"""Create and read the source archives of released Gary versions, which are built from the git history.

    python -m simulations.releases.archive COMMIT

This writes the archive for the release at COMMIT, with only the modules that an agent needs. It uses ``git archive``,
so the output is reproducible and ``git get-tar-commit-id`` shows the commit.
"""

from __future__ import annotations

import argparse
import ast
import io
import lzma
import re
import subprocess
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from importlib.resources import files
from pathlib import Path
from typing import Final

PACKAGES: Final = ("crdt", "gary", "gossip")
ROOTS: Final = ("gary.core.agent",)
"""The modules that the simulator loads from a release. Their imports follow."""
SUFFIX: Final = ".tar.xz"

Sources = Mapping[str, str]
"""The source code of each module, keyed by path."""


def releases() -> tuple[str, ...]:
    """Return the released versions that have an archive, oldest first."""
    names = (entry.name for entry in files(__package__).iterdir())
    found = [name.removesuffix(SUFFIX) for name in names if name.endswith(SUFFIX)]
    return tuple(sorted(found, key=in_order))


def in_order(version: str) -> list[int]:
    """Return a sort key for versions such as ``0.2`` and ``0.10.1``."""
    return [int(part) for part in version.split(".")]


def read(version: str) -> tuple[str, Sources]:
    """Return the commit ID and the module sources of the release ``version``."""
    return unpack(lzma.decompress((files(__package__) / f"{version}{SUFFIX}").read_bytes()))


def unpack(archive: bytes) -> tuple[str, Sources]:
    """Return the commit ID and the module sources in a tar file created by ``git archive``."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        members = ((member.name, tar.extractfile(member)) for member in tar.getmembers() if member.isfile())
        return tar.pax_headers["comment"], {name: file.read().decode() for name, file in members if file is not None}


def make(commit: str) -> bytes:
    """Return a tar file of the modules that an agent needs at ``commit``."""
    _, sources = unpack(_archived(commit, PACKAGES))
    return _archived(commit, sorted(_needed(sources)))


def path_of(module: str, sources: Sources) -> str | None:
    """Return the file path of ``module`` in ``sources``, or None if it is not there."""
    path = module.replace(".", "/")
    return next((file for file in (f"{path}.py", f"{path}/__init__.py") if file in sources), None)


def _archived(commit: str, paths: Iterable[str]) -> bytes:
    command = ["git", "archive", "--format=tar", commit, *paths]
    return subprocess.run(command, cwd=Path(__file__).parents[2], stdout=subprocess.PIPE, check=True).stdout


def _needed(sources: Sources) -> set[str]:
    """Return the paths of the ``ROOTS`` modules and of everything they import, directly or indirectly."""
    found: set[str] = set()
    modules = list(ROOTS)
    while modules:
        module = modules.pop()
        path = path_of(module, sources)
        if path is not None and path not in found:
            found.add(path)
            modules += [module.rpartition(".")[0], *_imported(ast.parse(sources[path]))]
            if "\nOPERATIONS: " in sources[path]:  # The dispatcher imports the handlers by their names in this table.
                modules += (f"gary.core.commands.{name}" for name in re.findall(r'"([\w.]+):[\w.]+"', sources[path]))
    return found


def _imported(node: ast.AST) -> Iterator[str]:
    """Yield the imported names that could be modules, skipping imports under ``TYPE_CHECKING``."""
    match node:
        case ast.If(test=ast.Name("TYPE_CHECKING")):
            return
        case ast.Import(names):
            yield from (name.name for name in names)
        case ast.ImportFrom(module=str(module), names=names):
            yield module
            yield from (f"{module}.{name.name}" for name in names)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _imported(child)


def main() -> None:
    from gary.cli.terminal import print_stdout  # Reading a release must work without the current version.

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", metavar="COMMIT", help="the release's commit: a hash, tag or other git revision")
    archive = make(parser.parse_args().commit)
    _, sources = unpack(archive)
    (version,) = re.findall(r'^__version__ = "([0-9.]+)"$', sources["gary/__init__.py"], re.MULTILINE)
    file = Path(__file__).with_name(f"{version}{SUFFIX}")
    file.write_bytes(lzma.compress(archive, preset=9 | lzma.PRESET_EXTREME))
    print_stdout(f"{file}: {len(sources)} modules, {file.stat().st_size} bytes")


if __name__ == "__main__":
    main()
