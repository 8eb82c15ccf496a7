"""Collect, deduplicate and sort the errors in Compose files. Each error has a position, a reason and a hint."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, TypeVar

from gary.compose.redaction import Redactor
from gary.text.shortening import LINE_CHARACTERS_MAX, shortened

_SHORT_LIST_MAX: Final = 10
_ERRORS_MAX: Final = 1000
_VALUES_MAX: Final = 150_000
_CHARACTERS_MAX: Final = 32 << 20
"""Limits for all files of an application together. A spec is at most 1 MiB, so a deployable one needs far less."""


class ErrorKind(Enum):
    """The category of a Compose error. Code uses it to sort and group errors, and never inspects their messages."""

    UNSUPPORTED = auto()
    MISSING_VARIABLE = auto()
    UNREADABLE_FILE = auto()
    SYNTAX = auto()
    UNKNOWN_KEY = auto()
    OTHER = auto()


_IMPORTANT: Final = (ErrorKind.UNSUPPORTED, ErrorKind.MISSING_VARIABLE, ErrorKind.UNREADABLE_FILE)
"""The kinds of errors that decide whether a file can run at all, most important first."""


@dataclass(frozen=True, slots=True)
class Place:
    """A position in a Compose file. ``line`` and ``column`` start at 1; 0 refers to the whole file.

    ``directory`` is the base for relative paths written here. Empty means the application's directory.
    ``redactor`` knows the values from environment files that a message about this position must not show.
    ``interpolated`` is the value at this position, if variables have changed it and an error may show it.
    """

    file: str
    line: int
    column: int
    key: str
    directory: str = ""
    redactor: Redactor = field(default_factory=Redactor, compare=False, repr=False)
    interpolated: str | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class ComposeError:
    """One error or warning in a Compose file.

    ``key`` is the path of the key (``services.web.ports[0]``). ``hint`` suggests a fix and may be empty.
    """

    file: str
    line: int
    column: int
    key: str
    reason: str
    hint: str = ""
    kind: ErrorKind = field(default=ErrorKind.OTHER, compare=False)

    def __str__(self) -> str:
        where = f"{self.file}:{self.line}:{self.column}" if self.line else self.file
        what = f"{self.key}: {self.reason}" if self.key else self.reason
        return f"{where}: {what}. {self.hint}".rstrip() if self.hint else f"{where}: {what}"


WarnAt = Callable[[Place, str], None]
"""A callback that receives a warning and its position."""


class ComposeErrors(Exception):
    """Raised with all errors found in the Compose files.

    ``errors`` is sorted by file and line. ``as_told`` has the display order: a long list starts with the most important
    errors.
    """

    def __init__(self, errors: Iterable[ComposeError]) -> None:
        ordered = sorted(set(errors), key=lambda error: (error.file, error.line, error.column, error.key, error.reason))
        self.errors = tuple(_deduplicated(ordered))
        self.as_told = self.errors if len(self.errors) <= _SHORT_LIST_MAX else _by_importance(self.errors)
        super().__init__("\n".join(str(error) for error in self.as_told))


def _mistake(error: ComposeError) -> tuple[str, str]:
    """Return a grouping key that is equal for errors that repeat the same mistake in different services."""
    parent, _, key = error.key.rpartition(".")
    # The message for an unknown key names its parent, which differs between services.
    return key.partition("[")[0], "" if parent and error.kind is ErrorKind.UNKNOWN_KEY else error.reason


def _deduplicated(errors: Sequence[ComposeError]) -> Iterator[ComposeError]:
    """Merge errors that have the same source position, because one YAML anchor is used in several places."""
    groups: dict[object, list[ComposeError]] = {}
    for error in errors:
        groups.setdefault((error.file, error.line, error.column, _mistake(error)), []).append(error)
    for first, *others in groups.values():
        yield replace(first, reason=f"{first.reason} (used in {len(others) + 1} places)") if others else first


def _by_importance(errors: Sequence[ComposeError]) -> tuple[ComposeError, ...]:
    """Sort errors for display: the first occurrence of each mistake, most important first, and then the repetitions."""
    firsts = {_mistake(error): error for error in reversed(errors)}

    def rank(error: ComposeError) -> list[bool]:
        return [firsts[_mistake(error)] is not error, *(error.kind is not kind for kind in _IMPORTANT)]

    return tuple(sorted(errors, key=rank))


class InvalidValue(Exception):
    """Raised by a parser for one invalid value. ``Problems`` records it, and parsing continues with the next value."""

    def __init__(self, place: Place, reason: str, hint: str = "", *, kind: ErrorKind = ErrorKind.OTHER) -> None:
        super().__init__(reason)
        self.place = place
        self.reason = reason
        self.hint = hint
        self.kind = kind


class Conflict(InvalidValue):
    """Raised for values that contradict each other.

    It is reported only if there are no other errors, because an invalid value may have caused it.
    """


In = TypeVar("In")
Out = TypeVar("Out")
Default = TypeVar("Default")


@dataclass(slots=True)
class Problems:
    """Collector of the errors in Compose files, so that the user sees all of them at once.

    It also limits the parsing work: ``add`` and ``count`` raise ``ComposeErrors`` once a limit is exceeded.
    """

    errors: list[ComposeError] = field(default_factory=list)
    conflicts: list[ComposeError] = field(default_factory=list)
    _suppressed: set[tuple[str, str]] = field(default_factory=set)
    """The (file, key) pairs for which further errors are suppressed."""
    _values: int = 0
    _characters: int = 0

    def add(
        self,
        place: Place,
        reason: str,
        hint: str = "",
        *,
        kind: ErrorKind = ErrorKind.OTHER,
        suppress_follow_ups: bool = False,
    ) -> None:
        """Record an error at ``place``.

        If ``suppress_follow_ups`` is true, suppress later errors at the same key, or at the list item that contains the
        key, because they would only be consequences of this error.
        """
        if (place.file, place.key) not in self._suppressed or suppress_follow_ups:
            self.errors.append(problem(place, _with_value(place, reason), hint, kind))
        if suppress_follow_ups:
            parent = place.key.rpartition(".")[0]
            self._suppressed |= {(place.file, place.key), (place.file, parent if parent.endswith("]") else place.key)}
        if len(self.errors) >= _ERRORS_MAX:
            last = problem(replace(place, key=""), f"too many errors: stopped reading after {_ERRORS_MAX}")
            raise ComposeErrors([*self.errors, last])

    def add_conflict(self, place: Place, reason: str, hint: str = "") -> None:
        """Record a conflict between values. Conflicts are reported only if there are no other errors."""
        if len(self.conflicts) < _ERRORS_MAX:
            self.conflicts.append(problem(place, _with_value(place, reason), hint))

    def note(self, wrong: InvalidValue) -> None:
        """Record the error or conflict that a value parser raised."""
        if isinstance(wrong, Conflict):
            self.add_conflict(wrong.place, wrong.reason, wrong.hint)
        else:
            self.add(wrong.place, wrong.reason, wrong.hint, kind=wrong.kind)

    def count(self, place: Place, *, values: int = 0, characters: int = 0) -> None:
        """Add to the count of parsed values and characters, and raise ``ComposeErrors`` if it exceeds the size limit.

        All code that can expand the input, such as aliases and port ranges, must call this.
        """
        self._values += values
        self._characters += characters
        if self._values > _VALUES_MAX or self._characters > _CHARACTERS_MAX:
            limit = f"{_VALUES_MAX} values" if self._values > _VALUES_MAX else f"{_CHARACTERS_MAX} characters"
            reason = f"the application is too large: variables, aliases, ranges and files expand to more than {limit}"
            raise ComposeErrors([problem(place, reason, "Look for a large value that is used many times")])

    def read(self, reader: Callable[[In], Out], value: In, default: Default) -> Out | Default:
        """Return ``reader(value)``. If it raises ``InvalidValue``, record the error and return ``default``."""
        try:
            return reader(value)
        except InvalidValue as wrong:
            self.note(wrong)
            return default

    def check(self) -> None:
        """Raise ``ComposeErrors`` if any error or conflict was recorded."""
        if self.errors or self.conflicts:
            raise ComposeErrors(self.errors or self.conflicts)


def _with_value(place: Place, reason: str) -> str:
    """The file shows only the variables, so an error adds what they became."""
    if place.interpolated is None or (value := repr(place.interpolated[:64])) in reason:
        return reason
    return f"{reason} (the value is {value})"


def problem(place: Place, reason: str, hint: str = "", kind: ErrorKind = ErrorKind.OTHER) -> ComposeError:
    """Create a ``ComposeError`` at the file position ``place``, without any value from an environment file."""
    redacted = place.redactor.redacted
    reason, hint = (shortened(redacted(text, place.key), LINE_CHARACTERS_MAX) for text in (reason, hint))
    return ComposeError(redacted(place.file), place.line, place.column, redacted(place.key), reason, hint, kind)
