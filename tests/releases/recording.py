"""Records the public API of a release: ``python -m tests.releases.recording COMMIT``.

It writes two files into the folder named after the version, so that the tests need no Git history. ``api.jsonl`` has a
line for each public name. ``examples.tar.xz`` has the release's extension docs and example extensions.

A name is public if those docs show it, if their examples import it, or if it is an entry point. So is what an extension
needs to implement a shown protocol: the types in its methods, and the errors and contracts in the linked modules.
"""

from __future__ import annotations

import ast
import io
import json
import lzma
import re
import subprocess
import sys
import tarfile
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.archives import extract_all
from tests.releases import surface
from tests.releases.recorded import HERE
from tests.releases.sources import PACKAGES, Sources, path_of, unpack

REPOSITORY = HERE.parents[1]
PAGES = "docs/extending"
EXAMPLES = ("gary/network/memory.py", "gary/runtime/memory.py", "gossip/memory.py")
"""The smallest implementation of each interface, which authors of extensions copy."""
INTERNAL = ("gary.core", "gary.daemon")
"""Parts of the agent that no extension can use. The docs refer to some of them to explain how Gary works."""

_PACKAGE = "|".join(PACKAGES)
_PATH = re.compile(rf"(?:\(\.\./\.\./|`)((?:{_PACKAGE})/[\w/]*?)(?:\.py|/)[)`]")
_IMPORT = re.compile(rf"^from ((?:{_PACKAGE})(?:\.\w+)*) import (\([^)]*\)|.*)", re.MULTILINE)
_PROTOCOL = re.compile(r"^class (\w+)\(.*Protocol\):$", re.MULTILINE)
_ENTRY_POINT = re.compile(rf'^\w+ = "((?:{_PACKAGE})[\w.]*):(\w+)"$', re.MULTILINE)


def public_names(sources: Sources) -> dict[str, list[str]]:
    """Return the public names by module. ``sources`` holds the packages, the extension docs and ``pyproject.toml``."""
    names: defaultdict[str, set[str]] = defaultdict(set)
    for module, name in _ENTRY_POINT.findall(sources["pyproject.toml"].partition("[project.entry-points")[2]):
        names[module].add(name)
    for text in (text for path, text in sources.items() if path.startswith(PAGES) or path in EXAMPLES):
        for module, imported in _IMPORT.findall(text):
            names[module].update(re.findall(r"\w+", imported))
    for page in (text for path, text in sources.items() if path.startswith(PAGES) and path.endswith(".md")):
        words = set(re.findall(r"`(\w+)", page))
        implemented = (path[:-3] for path, text in sources.items() if words.intersection(_PROTOCOL.findall(text)))
        linked = {path.replace("/", ".") for path in (*_PATH.findall(page), *implemented)}
        for module in linked | {module for module, _ in _IMPORT.findall(page)}:
            names[module].update(_shown(module, ast.parse(sources[str(path_of(module, sources))]), words))
    return {module: sorted(found) for module, found in sorted(names.items()) if found and not _is_internal(module)}


def _shown(module: str, tree: ast.Module, words: set[str]) -> set[str]:
    """Return the public names of a module that a page with the code ``words`` refers to."""
    own = set(_exported(tree) or _defined(tree))
    if module.endswith(".errors"):
        return own
    protocols = [
        each
        for each in tree.body
        if isinstance(each, ast.ClassDef) and each.name in words and "Protocol" in map(ast.unparse, each.bases)
    ]
    types = {node.id for protocol in protocols for node in ast.walk(protocol) if isinstance(node, ast.Name)}
    contracts = {name for name in own if name.endswith("Contract")}
    return contracts | (own & types) | (words & {*own, *(_imported(tree) if protocols else ())})


def _is_internal(module: str) -> bool:
    return any(f"{module}.".startswith(f"{internal}.") for internal in INTERNAL)


def _exported(tree: ast.Module) -> list[str]:
    for statement in tree.body:
        match statement:
            case ast.Assign([ast.Name("__all__")], value):
                return list(ast.literal_eval(value))
    return []


def _defined(tree: ast.Module) -> Iterator[str]:
    for statement in tree.body:
        match statement:
            case (
                ast.ClassDef(name)
                | ast.FunctionDef(name)
                | ast.AsyncFunctionDef(name)
                | ast.Assign([ast.Name(name)])
                | ast.AnnAssign(ast.Name(name))
            ) if not name.startswith("_"):
                yield name


def _imported(tree: ast.Module) -> Iterator[str]:
    for statement in tree.body:
        if isinstance(statement, ast.ImportFrom) and str(statement.module).partition(".")[0] in PACKAGES:
            yield from (name.asname or name.name for name in statement.names)


def _archived(commit: str, *paths: str) -> bytes:
    command = ["git", "archive", "--format=tar", commit, *paths]
    return subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, check=True).stdout


def main(commit: str) -> None:
    tree = _archived(commit, *PACKAGES, PAGES, "pyproject.toml")
    _, sources = unpack(tree)
    (version,) = re.findall(r'^__version__ = "([0-9.]+)"$', sources["gary/__init__.py"], re.MULTILINE)
    with tempfile.TemporaryDirectory() as directory, tarfile.open(fileobj=io.BytesIO(tree)) as archive:
        extract_all(archive, Path(directory))
        request = json.dumps(public_names(sources))
        command = [sys.executable, "-P", surface.__file__]
        output = subprocess.check_output(command, input=request, env={"PYTHONPATH": directory}, text=True)
    lines = [
        [module, name, description]
        for module, names in json.loads(output).items()
        for name, description in names.items()
    ]
    target = HERE / version
    target.mkdir(exist_ok=True)
    (target / "api.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    examples = _archived(commit, PAGES, *(path for path in EXAMPLES if path in sources))
    (target / "examples.tar.xz").write_bytes(lzma.compress(examples))
    print(f"{target.relative_to(REPOSITORY)}: {len(lines)} names")


if __name__ == "__main__":
    main(*sys.argv[1:])
