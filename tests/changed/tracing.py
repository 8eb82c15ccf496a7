"""Finds the inputs of running code.

An import hook adds one assignment to the start of each function. Python's own tracing and profiling hooks would make
simulations about three times as slow. An audit hook reports opened files and child processes.
"""

from __future__ import annotations

import ast
import builtins
import marshal
import multiprocessing
import os
import resource
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from _pytest.assertion.rewrite import rewrite_asserts

from tests.changed import ANY_FILE, DELETION, module_of
from tests.changed.sources import digest, functions

_PROCESS_EVENTS = {"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"}
_FILE_EVENTS = {"open", "sqlite3.connect", "os.listdir", "os.scandir"}


class Tracer:
    """Records the use of ``files`` in ``root`` by all threads. ``cache`` is a directory for bytecode."""

    def __init__(self, root: Path, files: Collection[str], cache: Path) -> None:
        self._names = {str(root / file): file for file in files}
        folders = {folder for file in files for folder in Path(file).parents}
        self._names |= {str(root / folder): f"{folder}/" for folder in folders}
        self._cache = cache
        self._used: dict[str, None] = {}
        self._recordings: dict[object, set[str]] = {}
        self.shared: defaultdict[str, set[str]] = defaultdict(set)

    def install(self) -> None:
        """Trace the modules that this process imports from now on."""
        vars(builtins).update(__used__=self._used, __sharing__=self.sharing)
        sys.meta_path.insert(0, self)
        sys.addaudithook(self._audit)

    @contextmanager
    def recording(self, inputs: set[str]) -> Iterator[None]:
        """Add everything that the block uses to ``inputs``. Recordings may overlap."""
        self._flush()
        self._recordings[key := object()] = inputs
        try:
            yield
        finally:
            self._flush()
            del self._recordings[key]

    def sharing(self, module: str) -> AbstractContextManager[None]:
        """Record the block's inputs as shared inputs of ``module``."""
        return self.recording(self.shared[module])

    @contextmanager
    def watching_children(self) -> Iterator[None]:
        """Notice the processes of ``multiprocessing``, which starts them without an audit event."""
        before = _children()
        try:
            yield
        finally:
            if _children() != before:
                self._used[ANY_FILE] = None

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        specs = (finder.find_spec(name, path, target) for finder in sys.meta_path if finder is not self)
        spec = next(filter(None, specs), None)
        if spec and spec.origin in self._names:
            spec.loader = _Loader(name, spec.origin, self._names[spec.origin], self._cache, self)
        return spec

    def _flush(self) -> None:
        # Each step is atomic, because other threads may add inputs and recordings meanwhile.
        used = self._used.copy()
        for name in used:
            self._used.pop(name, None)
        for inputs in self._recordings.copy().values():
            inputs.update(used)

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _PROCESS_EVENTS:
            self._used[ANY_FILE] = None
        elif event in _FILE_EVENTS and isinstance(arguments[0], str | bytes | os.PathLike):
            try:
                path = os.path.abspath(os.fsdecode(arguments[0]))  # noqa: PTH100
            except FileNotFoundError:
                return  # The working directory is deleted, so it is not in the checkout.
            if path in self._names and not _is_tooling():
                # No event reports a check whether a file exists. Assume that code which reads files makes such checks.
                self._used[DELETION] = self._used[self._names[path]] = None


def _children() -> object:
    return set(multiprocessing.active_children()), resource.getrusage(resource.RUSAGE_CHILDREN)


def _is_tooling() -> bool:
    """Return whether the audited call only finds or loads a module."""
    caller = sys._getframe(2)
    return caller.f_globals is globals() or caller.f_code.co_qualname in ("FileFinder._fill_cache", "FastPath.children")


class _Loader(SourceFileLoader):
    """Loads a module with instrumented functions. Its bytecode stays out of ``__pycache__``."""

    def __init__(self, name: str, path: str, file: str, cache: Path, tracer: Tracer) -> None:
        super().__init__(name, path)
        self._module = module_of(file)
        self._cached = cache / f"{digest(path.encode())}.code"
        self._tracer = tracer

    def exec_module(self, module: ModuleType) -> None:
        with self._tracer.sharing(self._module):
            super().exec_module(module)

    def get_code(self, fullname: str) -> CodeType:
        with open(self.path, "rb") as file:  # noqa: PTH123 (_is_tooling looks for this frame)
            content = file.read()
        header = digest(content).encode()
        if self._cached.exists() and (cached := self._cached.read_bytes()).startswith(header):
            code: CodeType = marshal.loads(cached[len(header) :])
            return code
        tree = ast.parse(content, self.path)
        _instrument(tree, self._module)
        if Path(self.path).name.startswith(("test_", "conftest")):
            rewrite_asserts(tree, content, self.path)
        code = compile(tree, self.path, "exec", dont_inherit=True)
        partial = self._cached.with_suffix(f".{os.getpid()}")
        partial.write_bytes(header + marshal.dumps(code))
        partial.replace(self._cached)
        return code


def _instrument(tree: ast.Module, module: str) -> None:
    for name, function, start in functions(tree, module):
        first = function.body[start]
        body = [_statement(f"__used__[{name!r}] = None", first), *function.body[start:]]
        decorators = (node.func if isinstance(node, ast.Call) else node for node in function.decorator_list)
        if any(ast.unparse(decorator).endswith("cache") for decorator in decorators):
            sharing = _statement(f"with __sharing__({module!r}): pass", first)
            assert isinstance(sharing, ast.With)
            sharing.body, body = body, [sharing]
        function.body[start:] = body


def _statement(text: str, location: ast.stmt) -> ast.stmt:
    (statement,) = ast.parse(text).body
    for node in ast.walk(statement):
        ast.copy_location(node, location)
    return statement
