"""Snapshots of the checkout, with a hash of each input, and the differences between them."""

from __future__ import annotations

import ast
import hashlib
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.changed import ANY_FILE, DELETION, module_of

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Source:
    """The inputs in one file: the hash of each, and the dotted names that each imports."""

    hashes: dict[str, str]
    imports: dict[str, set[str]]


@dataclass(frozen=True, eq=False)
class Snapshot:
    """The files that Git does not ignore."""

    files: dict[str, Source]

    def refreshed(self, root: Path) -> Snapshot:
        """Return a snapshot of ``root``. Only the files that differ from this snapshot are parsed."""
        files = {}
        for file in git_files(root, "--cached"):
            content, known = (root / file).read_bytes(), self.files.get(file)
            files[file] = known if known and known.hashes[file] == digest(content) else _source(file, content)
        return self if files == self.files else Snapshot(files)

    def edits_since(self, old: Snapshot) -> set[str]:
        """Return the inputs that were edited, added or removed."""
        edits = {f"{folder}/" for file in self.files.keys() ^ old.files.keys() for folder in Path(file).parents}
        if old.files.keys() - self.files.keys():
            edits.add(DELETION)
        for file in self.files.keys() | old.files.keys():
            before, after = (snapshot.files[file].hashes if file in snapshot.files else {} for snapshot in (old, self))
            if before != after:
                edits |= {ANY_FILE, *(name for name, _ in before.items() ^ after.items())}
        return edits


class Dependents:
    """Follows edits through imports and shared inputs."""

    def __init__(self, snapshot: Snapshot, shared: Mapping[str, set[str]]) -> None:
        self._files = snapshot.files
        self._users: defaultdict[str, list[str]] = defaultdict(list)
        for uses in (shared, *(source.imports for source in snapshot.files.values())):
            for user, names in uses.items():
                for name in names:
                    self._users[name].append(user)

    def of(self, edits: set[str]) -> dict[str, str]:
        """Return all inputs that ``edits`` affect, each with the nearest edit."""
        queue = sorted(edits)
        causes = {edit: edit for edit in queue}
        for name in queue:
            for user in (user for alias in self._aliases(name) for user in self._users[alias]):
                if user not in causes:
                    causes[user] = causes[name]
                    queue.append(user)
        return causes

    def _aliases(self, name: str) -> Iterator[str]:
        """Yield ``name``, and for a module its dotted name from each folder that is not a package."""
        yield name
        if name == module_of(name):
            parts = name.removesuffix(".py::").removesuffix("/__init__").split("/")
            for depth in range(len(parts)):
                if "/".join([*parts[:depth], "__init__.py"]) not in self._files:
                    yield ".".join(parts[depth:])


def git_files(root: Path, option: str) -> list[str]:
    """Return the untracked files, and the existing ones that ``git ls-files`` lists with ``option``."""
    command = ["git", "ls-files", "-z", "--others", "--exclude-standard", option]
    listed = subprocess.check_output(command, cwd=root, text=True).split("\0")
    return [file for file in listed if (root / file).is_file()]


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


def functions(parent: ast.Module | ast.ClassDef, prefix: str) -> Iterator[tuple[str, Function, int]]:
    """Yield the input name and the node of each function and method, and the index at which its code starts.

    A nested function belongs to the outer one. A docstring belongs to the module, because it is read without a call.
    """
    for node in parent.body:
        if isinstance(node, ast.ClassDef):
            yield from functions(node, f"{prefix}{node.name}.")
        elif isinstance(node, Function):
            start = int(ast.get_docstring(node, clean=False) is not None)
            if node.body[start:]:
                yield prefix + node.name, node, start


def _source(file: str, content: bytes) -> Source:
    hashes, module = {file: digest(content)}, module_of(file)
    if not file.endswith(".py"):
        return Source(hashes, {})
    try:
        tree = ast.parse(content, file)
    except SyntaxError:
        # The tests that import the module will report the error.
        return Source({**hashes, module: hashes[file]}, {})
    lines = content.splitlines(keepends=True)
    texts: defaultdict[str, bytes] = defaultdict(bytes)
    imports: defaultdict[str, set[str]] = defaultdict(set)
    for name, function, start in functions(tree, module):
        first = function.body[start]
        if lines[first.lineno - 1][: first.col_offset].strip():
            continue  # The body shares a line with the signature, so it stays in the module.
        body = slice(first.lineno - 1, function.end_lineno)
        texts[name] += b"".join(lines[body])  # A property's getter and setter have the same name.
        lines[body] = [b""] * len(lines[body])
        if b"import" in texts[name]:
            imports[name].update(_imports(function, file))
        function.body = []
    texts[module] = b"".join(lines)
    imports[module].update(_imports(tree, file))
    return Source(hashes | {name: digest(text) for name, text in texts.items()}, dict(imports))


def _imports(tree: ast.AST, file: str) -> Iterable[str]:
    """Yield the dotted names that ``tree`` imports, and those of their parents."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            base = []
            if isinstance(node, ast.ImportFrom):
                base = file.split("/")[: -node.level] + (node.module.split(".") if node.module else [])
            for alias in node.names:
                parts = base + alias.name.split(".")
                yield from (".".join(parts[: end + 1]) for end in range(len(parts)))
