"""What is wrong with a Compose file: every single thing, with its place, its reason and what to do instead."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar

_SHORT_LIST_MAX: Final = 10
_ERRORS_MAX: Final = 1000
_VALUES_MAX: Final = 150_000
_CHARACTERS_MAX: Final = 32 << 20
"""Of all files of an application together. Its spec has at most 1 MiB, so one that can be deployed needs far less."""
_WEIGHTY: Final = ("is not supported", "needs the variable", "the file ")
"""How the reasons begin that decide whether a file can run at all, the weightiest first."""


@dataclass(frozen=True, slots=True)
class Place:
    """Where something stands in a file. ``line`` and ``column`` count from 1; 0 is the file as a whole.

    ``directory``: where relative paths that stand here begin; empty: in the application's directory.
    """

    file: str
    line: int
    column: int
    key: str
    directory: str = ""


@dataclass(frozen=True, slots=True)
class ComposeError:
    """One thing wrong. ``key``: its path (``services.web.ports[0]``); ``hint``: what to do instead, may be empty."""

    file: str
    line: int
    column: int
    key: str
    reason: str
    hint: str = ""

    def __str__(self) -> str:
        where = f"{self.file}:{self.line}:{self.column}" if self.line else self.file
        what = f"{self.key}: {self.reason}" if self.key else self.reason
        return f"{where}: {what}. {self.hint}".rstrip() if self.hint else f"{where}: {what}"


Tell = Callable[[Place, str], None]
"""Hears of what is odd at a place, and no error."""


class ComposeErrors(Exception):
    """All that is wrong. ``errors``: in the order of files and lines. ``as_told``: in the order for people."""

    def __init__(self, errors: Iterable[ComposeError]) -> None:
        ordered = sorted(set(errors), key=lambda error: (error.file, error.line, error.column, error.key, error.reason))
        self.errors = tuple(_once_each(ordered))
        self.as_told = self.errors if len(self.errors) <= _SHORT_LIST_MAX else _by_weight(self.errors)
        super().__init__("\n".join(str(error) for error in self.as_told))


def _kind(error: ComposeError) -> tuple[str, str]:
    """The same for one mistake, in whichever service it is made."""
    parent, _, key = error.key.rpartition(".")
    return key.partition("[")[0], error.reason.removesuffix(parent[:64])


def _once_each(errors: Sequence[ComposeError]) -> Iterator[ComposeError]:
    """What an anchor brings to many keys is mended in one place."""
    alike: dict[object, list[ComposeError]] = {}
    for error in errors:
        alike.setdefault((error.file, error.line, error.column, _kind(error)), []).append(error)
    for first, *others in alike.values():
        yield replace(first, reason=f"{first.reason} (used in {len(others) + 1} places)") if others else first


def _by_weight(errors: Sequence[ComposeError]) -> tuple[ComposeError, ...]:
    """One error of each kind, the weighty ones first; then those that repeat them."""
    firsts = {_kind(error): error for error in reversed(errors)}

    def rank(error: ComposeError) -> list[bool]:
        return [firsts[_kind(error)] is not error, *(not error.reason.startswith(words) for words in _WEIGHTY)]

    return tuple(sorted(errors, key=rank))


class Wrong(Exception):
    """Raised by whoever reads one value and cannot; ``Problems`` collects it and reading goes on with the next."""

    def __init__(self, place: Place, reason: str, hint: str = "") -> None:
        super().__init__(reason)
        self.place = place
        self.reason = reason
        self.hint = hint


class Conflict(Wrong):
    """Values that do not fit together. It is told only if all values could be read: it may follow from a wrong one."""


In = TypeVar("In")
Out = TypeVar("Out")
Default = TypeVar("Default")


@dataclass(slots=True)
class Problems:
    """Collects what is wrong, so that the user hears all of it at once.

    It also bounds the work. ``add`` and ``count`` raise ``ComposeErrors`` where reading on would take too long.
    """

    errors: list[ComposeError] = field(default_factory=list)
    conflicts: list[ComposeError] = field(default_factory=list)
    spoilt: set[tuple[str, str]] = field(default_factory=set)
    """Files and keys."""
    _values: int = 0
    _characters: int = 0

    def add(self, place: Place, reason: str, hint: str = "", *, spoils: bool = False) -> None:
        """Note that something is wrong at ``place``.

        ``spoils``: whatever else is found at its key, or in the list item that has this key, is its consequence.
        """
        if (place.file, place.key) not in self.spoilt or spoils:
            self.errors.append(problem(place, reason, hint))
        if spoils:
            parent = place.key.rpartition(".")[0]
            self.spoilt |= {(place.file, place.key), (place.file, parent if parent.endswith("]") else place.key)}
        if len(self.errors) >= _ERRORS_MAX:
            last = problem(replace(place, key=""), f"reading stopped here, after {_ERRORS_MAX} errors")
            raise ComposeErrors([*self.errors, last])

    def add_conflict(self, place: Place, reason: str, hint: str = "") -> None:
        """Note a ``Conflict``."""
        if len(self.conflicts) < _ERRORS_MAX:
            self.conflicts.append(problem(place, reason, hint))

    def note(self, wrong: Wrong) -> None:
        """Note what a reader has raised."""
        add = self.add_conflict if isinstance(wrong, Conflict) else self.add
        add(wrong.place, wrong.reason, wrong.hint)

    def count(self, place: Place, *, values: int = 0, characters: int = 0) -> None:
        """Count what is read or copied at ``place``. Everything that can multiply the input has to call this."""
        self._values += values
        self._characters += characters
        if self._values > _VALUES_MAX or self._characters > _CHARACTERS_MAX:
            limit = f"{_VALUES_MAX} values" if self._values > _VALUES_MAX else f"{_CHARACTERS_MAX} characters"
            reason = f"the application is too large: variables, aliases, ranges and files expand to more than {limit}"
            raise ComposeErrors([problem(place, reason, "Look for a large value that is used many times")])

    def read(self, reader: Callable[[In], Out], value: In, default: Default) -> Out | Default:
        """``reader(value)``, or ``default`` once what is wrong has been noted."""
        try:
            return reader(value)
        except Wrong as wrong:
            self.note(wrong)
            return default

    def check(self) -> None:
        """Raise ``ComposeErrors`` if anything was noted."""
        if self.errors or self.conflicts:
            raise ComposeErrors(self.errors or self.conflicts)


def problem(place: Place, reason: str, hint: str = "") -> ComposeError:
    """What is wrong at ``place``, as a value."""
    return ComposeError(place.file, place.line, place.column, place.key, reason, hint)
