"""What is wrong with a Compose file: every single thing, with its place, its reason and what to do instead."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar

_SHORT_LIST_MAX: Final = 10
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


In = TypeVar("In")
Out = TypeVar("Out")
Default = TypeVar("Default")


@dataclass(slots=True)
class Problems:
    """Collects what is wrong, so that the user hears all of it at once."""

    errors: list[ComposeError] = field(default_factory=list)
    spoilt: set[Place] = field(default_factory=set)

    def add(self, place: Place, reason: str, hint: str = "", *, spoils: bool = False) -> None:
        """Note that something is wrong at ``place``. ``spoils``: whatever else is found there is its consequence."""
        if place not in self.spoilt:
            self.errors.append(problem(place, reason, hint))
        if spoils:
            self.spoilt.add(place)

    def read(self, reader: Callable[[In], Out], value: In, default: Default) -> Out | Default:
        """``reader(value)``, or ``default`` once what is wrong has been noted."""
        try:
            return reader(value)
        except Wrong as wrong:
            self.add(wrong.place, wrong.reason, wrong.hint)
            return default

    def check(self) -> None:
        """Raise ``ComposeErrors`` if anything was noted."""
        if self.errors:
            raise ComposeErrors(self.errors)


def problem(place: Place, reason: str, hint: str = "") -> ComposeError:
    """What is wrong at ``place``, as a value."""
    return ComposeError(place.file, place.line, place.column, place.key, reason, hint)
