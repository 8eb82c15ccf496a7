"""An import hook that keeps an agent and its child processes on the code that was installed when the agent started.

Installers rename or delete the old files, and Linux keeps a deleted file for as long as it is open. So the agent opens
every module of a package when it first imports that package, and reads a module that has been replaced through
``/proc``. This copies nothing, so it works on a full disk. A module whose old content is gone is refused.

The DNS server runs this module too, so it imports only what costs no memory.

The agent imports most features on first use, so it holds about 1,150 descriptors. If a file was overwritten in place,
or the hard limit of open files is below about 2,200, the import fails and says to restart the agent.

Importing everything at the start would cost memory on every host, and not cover child processes. A copy of the code
fails on a full disk, or takes over 20 MB of memory. Refusing imports would break a failover before the restart.
"""

# ruff: noqa: PTH115, PTH116, PTH120, PTH123 - pathlib costs memory

from __future__ import annotations

import marshal
import os
import sys
import time
from collections.abc import Iterable, Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, SourceFileLoader
from types import FunctionType, ModuleType

PACKAGES = (
    *("gary", "gossip", "crdt"),
    *("aiodocker", "cronsim", "cryptography", "prometheus_client", "pyfastcdc", "typing_extensions"),
)
"""The packages to pin at the start: Gary's own, and those that only a later feature or a child process may import."""
_TRIMMED = ("gary", "gossip", "crdt", "aiodocker", "aiohttp", "nacl", "yarl")
"""The packages in which no code reads a function's annotations or a docstring. An extension's code may do that."""
BOOTSTRAP = "import marshal as m, os, sys; code, *state = m.loads(open(int(sys.argv[1]), 'rb').read()); exec(code)"
"""The program of a child process. Its arguments are a descriptor with ``PinnedCode.serialize()``, and a module."""
_DESCRIPTOR_MIN = 1024
"""Lower descriptors stay free, because ``select`` and the usual limit of open files allow no others."""
_SUFFIXES = (".py", *EXTENSION_SUFFIXES)
_NOT_OPEN = -1

_File = tuple[str, int, int]
"""A module's path, the stamp of its pinned content, and the agent's descriptor of that content."""


class _Files:
    """The pinned modules by name. They are packed into strings, since a dictionary would take seven times the memory.

    ``lines`` has one string for each package. ``forms`` has what surrounds a module's name in its path.
    """

    def __init__(self, lines: list[str], forms: list[tuple[str, bool, str]]) -> None:
        self.lines = lines
        self.forms = forms

    def add(self, files: dict[str, _File]) -> None:
        packed = []
        for name, (path, stamp, descriptor) in files.items():
            before, found, after = path.rpartition(name.replace(".", "/"))
            if (form := (before, bool(found), after)) not in self.forms:
                self.forms.append(form)
            packed.append(f"\0{name}/{self.forms.index(form)}/{stamp:x}/{descriptor}/")
        self.lines.append("".join(packed))

    def descriptors(self) -> list[int]:
        return [int(entry.split("/")[3]) for line in self.lines for entry in line.split("\0")[1:]]

    def get(self, name: str) -> _File | None:
        for line in self.lines:
            if (start := line.find(f"\0{name}/")) >= 0:
                _, form, stamp, descriptor, _ = line[start : start + len(name) + 64].split("/", 4)
                before, has_name, after = self.forms[int(form)]
                return before + name.replace(".", "/") * has_name + after, int(stamp, 16), int(descriptor)
        return None


class PinnedCode:
    """A finder for ``sys.meta_path`` that serves all modules outside of the standard library.

    ``descriptors`` are the agent's tables of open files in ``/proc``, and ``started_at`` is its start on
    ``CLOCK_BOOTTIME``. Only the agent's own instance ``opens`` files.
    """

    def __init__(self, files: _Files, descriptors: list[str], started_at: float, *, opens: bool) -> None:
        self._files = files
        self._descriptors = descriptors
        self._started_at = started_at
        self._opens = opens

    @classmethod
    def pin(cls) -> None:
        """Pin the code of this process. Packages that it has not imported yet are pinned on their first import."""
        sys.meta_path.insert(0, cls._scan((*PACKAGES, *sys.modules), opens=True))

    @classmethod
    def current(cls) -> PinnedCode:
        """Return the code that this process has pinned. If it has pinned none, return what is installed now."""
        return next((each for each in sys.meta_path if isinstance(each, cls)), None) or cls._scan(PACKAGES, opens=False)

    @classmethod
    def _scan(cls, names: Sequence[str], *, opens: bool) -> PinnedCode:
        code = cls(
            _Files([], []),
            [f"/proc/{os.readlink('/proc/self')}/fd"],
            time.clock_gettime(time.CLOCK_BOOTTIME),
            opens=opens,
        )
        for name in names:
            if "." not in name and name != "__main__":
                code.find_spec(name, None)
        return code

    def set_aside(self) -> None:
        """Move the open files to an idle thread's own table, since the agent scans its table for sockets regularly.

        Call this before the agent opens anything else. If the system forbids it, the files stay where they are.
        """
        import signal
        import threading

        from gary.system.syscalls import unshare_descriptors

        is_ready, moved = threading.Event(), [fd for fd in self._files.descriptors() if fd != _NOT_OPEN]

        def hold() -> None:
            signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # A handler would write to a descriptor.
            try:
                unshare_descriptors()
            except OSError:
                moved.clear()
            else:
                os.closerange(0, _DESCRIPTOR_MIN)
                self._descriptors.append(f"/proc/{os.readlink('/proc/thread-self')}/fd")
            is_ready.set()
            threading.Event().wait()

        threading.Thread(target=hold, name="pinned code", daemon=True).start()
        is_ready.wait()
        for descriptor in moved:
            os.close(descriptor)

    def serialize(self) -> bytes:
        """Return this module's code and this finder's state, for a child process that runs ``BOOTSTRAP``."""
        code = self._source_loader(__name__).get_code(__name__)
        return marshal.dumps(
            (code, sys.path, self._files.lines, self._files.forms, self._descriptors, self._started_at)
        )

    def stamps(self) -> list[str]:
        """Return a value that changes whenever a module of Gary is installed again."""
        entries = (entry for line in self._files.lines if "\0gary/" in line for entry in line.split("\0")[1:])
        return sorted(f"{name} {stamp}" for name, _, stamp, *_ in (entry.split("/") for entry in entries))

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None, /) -> ModuleSpec | None:
        """Return the spec of a pinned module. This or its loader raises ``ImportError`` if its content is gone."""
        if name.partition(".")[0] in sys.stdlib_module_names or name.startswith("_sysconfigdata"):
            return None
        if self._files.get(name) is None:
            self._discover(name, path)
        if self._files.get(name) is None:
            return None
        places, stamp = self._places(name)
        origin = places[0]
        if origin.endswith(".py"):
            spec = ModuleSpec(name, self._source_loader(name), origin=origin)
        elif intact := [place for place in places if _stamp(place) == stamp]:
            spec = ModuleSpec(name, ExtensionFileLoader(name, intact[0]), origin=intact[0])
        else:
            raise _refusal(origin)
        spec.has_location = True
        spec.submodule_search_locations = [os.path.dirname(origin)] if _is_package(origin) else None
        return spec

    def _source_loader(self, name: str) -> SourceFileLoader:
        return _SourceLoader(name, *self._places(name))

    def _places(self, name: str) -> tuple[Sequence[str], int]:
        """Return the paths at which the pinned content of a module may be, and its stamp."""
        file = self._files.get(name)
        assert file is not None
        return (file[0], *(f"{table}/{file[2]}" for table in self._descriptors)), file[1]

    def _discover(self, name: str, path: Sequence[str] | None) -> None:
        """Ask the other finders for a module, and pin it. If it is a package, pin all of its modules."""
        finders = (each for each in sys.meta_path if each is not self and hasattr(each, "find_spec"))
        spec = next(filter(None, (each.find_spec(name, path) for each in finders)), None)
        if spec is None or not spec.origin or not isinstance(spec.loader, SourceFileLoader | ExtensionFileLoader):
            return
        found = _modules_in(os.path.dirname(spec.origin), name) if _is_package(spec.origin) else {name: spec.origin}
        import resource

        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        try:
            self._files.add({each: self._pin_file(file) for each, file in found.items() if not self._files.get(each)})
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)

    def _pin_file(self, path: str) -> _File:
        """A file that is newer than the agent, or has just been deleted, gets a stamp that matches nothing."""
        try:
            opened = os.open(path, os.O_PATH)
        except FileNotFoundError:
            return path, 0, _NOT_OPEN
        try:
            age_s = time.time() - os.fstat(opened).st_ctime  # Ages stay true if the wall clock is set after boot.
            if 0 <= age_s < time.clock_gettime(time.CLOCK_BOOTTIME) - self._started_at:
                return path, 0, _NOT_OPEN
            return path, _stamp(opened) or 0, _move_up(opened) if self._opens else _NOT_OPEN
        finally:
            os.close(opened)


class _SourceLoader(SourceFileLoader):
    """Loads the source with ``stamp`` from the first of ``places`` that has it."""

    def __init__(self, name: str, places: Sequence[str], stamp: int) -> None:
        super().__init__(name, places[0])
        self._places = places
        self._stamp = stamp

    def exec_module(self, module: ModuleType) -> None:
        """Trim each module at once. Python returns little memory to the system, but the next module reuses it."""
        super().exec_module(module)
        if self.name.partition(".")[0] in _TRIMMED:
            module.__doc__ = None
            _trim(vars(module).values(), self.name)

    def path_stats(self, path: str) -> dict[str, float]:
        """Raises ``OSError`` for a replaced source, so that Python neither reads nor writes the new one's bytecode."""
        stats = dict(super().path_stats(path))
        if _stamp(path) != self._stamp:
            raise OSError(f"{path} has been replaced")
        return stats

    def get_data(self, path: str) -> bytes:
        if path != self.path:
            return super().get_data(path)
        for place in (place for place in self._places if _stamp(place) == self._stamp):
            try:
                with open(place, "rb") as file:
                    source = file.read()
                    if _stamp(file.fileno()) == self._stamp:
                        return source
            except (FileNotFoundError, NotADirectoryError, PermissionError):
                continue
        raise _refusal(path)


def _trim(definitions: Iterable[object], module: str, scope: str = "") -> None:
    """Free the annotations of the functions that ``module`` defines, and its classes' docstrings and copied methods.

    Python 3.14 keeps a second function for each annotated one, which adds a quarter to the memory of Gary's code.
    """
    for each in definitions:
        if isinstance(each, FunctionType) and each.__module__ == module:
            each.__annotations__ = None  # type: ignore[assignment]  # An empty dictionary would take memory.
        elif isinstance(each, classmethod | staticmethod):
            _trim([each.__func__], module)
        elif isinstance(each, property):
            _trim([each.fget, each.fset], module)
        elif isinstance(each, type) and (each.__module__, each.__qualname__) == (module, scope + each.__name__):
            each.__doc__ = None
            if "__dataclass_fields__" in vars(each):
                from gary.system.dataclass_methods import share_methods

                share_methods(each)
            _trim(vars(each).values(), module, f"{each.__qualname__}.")


def _refusal(path: str) -> ImportError:
    return ImportError(f"{path} has changed since the agent started, and its old code is gone; restart the agent")


def _stamp(file: str | int) -> int | None:
    """Return a number that changes if a file is replaced or written to, or None if the file is out of reach."""
    try:
        status = os.stat(file)
    except OSError:
        return None
    return hash((status.st_ino, status.st_size, status.st_mtime_ns))


def _move_up(descriptor: int) -> int:
    import fcntl

    try:
        return fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, _DESCRIPTOR_MIN)
    except OSError:  # The hard limit of open files is too low. The module loads until it is replaced.
        return _NOT_OPEN


def _is_package(path: str) -> bool:
    return path.rpartition("/")[2].startswith("__init__.")


def _modules_in(directory: str, package: str) -> dict[str, str]:
    """Return the path of every module in a package, by name. As in Python, an extension hides a source file."""
    found: dict[str, str] = {}
    for entry in sorted(os.scandir(directory), key=lambda entry: not entry.name.endswith(".py")):
        stem, dot, suffix = entry.name.partition(".")
        if dot + suffix in _SUFFIXES:
            found[package if stem == "__init__" else f"{package}.{stem}"] = entry.path
        elif not dot and stem != "__pycache__" and entry.is_dir() and os.access(entry, os.R_OK | os.X_OK):
            found |= _modules_in(entry.path, f"{package}.{stem}")
    return found


def _run_child(
    path: list[str], lines: list[str], forms: list[tuple[str, bool, str]], descriptors: list[str], started_at: float
) -> None:
    """Run the module that follows the descriptor in the arguments as ``python -m`` would, from the agent's code."""
    sys.path[:], sys.argv[:] = path, sys.argv[2:]
    sys.meta_path.insert(0, code := PinnedCode(_Files(lines, forms), descriptors, started_at, opens=False))
    if code.find_spec(sys.argv[0], []) is None:
        raise ModuleNotFoundError(f"No module named {sys.argv[0]!r}")
    program = code._source_loader(sys.argv[0])
    exec(program.get_code(sys.argv[0]) or "", {"__name__": "__main__", "__file__": program.path})


if __name__ == "__main__":
    _run_child(*globals().pop("state"))
