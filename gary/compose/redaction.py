"""Keep the values of environment files out of errors and warnings, because any of them may be a secret.

Parsers quote what they reject, often after cutting it, splitting it or changing its case. So a finished message is
divided into *terms*, which are quoted strings or single words. A term that comes from such a value is replaced by what
the Compose file says, such as ``${PORT}:80``.

A value such as ``1`` or ``host`` also occurs in Gary's own text. The test for a term is therefore strictest for the
values under the key that the message is about, and the part after ``: expected`` or ``: must be`` is never changed.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import PurePath
from typing import Final

_TERM: Final = re.compile(r"""'(?:[^'\\\n]|\\.)*'(?!\w)|"(?:[^"\\\n]|\\.)*"(?!\w)|\S*[^\s,:;.]""")
_OWN_TEXT: Final = re.compile(r": (?:expected|must be) ")
_ESCAPE: Final = re.compile(r"""\\(?:[\\'"nrt]|x[0-9a-f]{2}|u[0-9a-f]{4}|U00(?:0[0-9a-f]|10)[0-9a-f]{4})""")
"""The escape sequences that ``repr`` writes."""
_WORD: Final = re.compile(r"[^\W_]+")
_PROSE: Final = re.compile(r"[A-Z]?[a-z]+(?:[_.'-][a-z]+)*")
"""A term that could be part of Gary's own sentence."""
_PARENT: Final = re.compile(r"[.\[]")
_SHORT_MAX: Final = 3
"""Words up to this length occur everywhere by chance."""
_STEM_CHARACTERS: Final = 6
"""A word is recognized by this many leading characters, even if it was cut or joined to another."""


class FileValue(str):
    """The value of a variable that comes from an environment file."""

    __slots__ = ()


def _words(text: str) -> set[str]:
    return {word.lstrip("0") or "0" for word in _WORD.findall(text.casefold())}


@dataclass(frozen=True)
class _Use:
    """A Compose value as ``written``, and as ``expanded`` with at least one variable from an environment file."""

    key: str
    written: str
    expanded: str

    @cached_property
    def words(self) -> set[str]:
        """The words that the variables have added."""
        return _words(self.expanded) - _words(self.written)

    @cached_property
    def _folded(self) -> str:
        return self.expanded.casefold()

    def is_source_of(self, term: str, *, is_quoted: bool) -> bool:
        """Whether ``term``, in a message about this value, may show a part of it that is not in the Compose file."""
        folded = term.casefold()
        if folded == self._folded:
            return True
        if term in self.written and not _words(term) & self.words:
            return False
        if not is_quoted and _PROSE.fullmatch(term):
            words = _words(term)
            return any(word in self.words or (len(word) > _STEM_CHARACTERS and word in self._folded) for word in words)
        is_cut = any(own.startswith(word) for word in _words(term) if len(word) > _SHORT_MAX for own in self.words)
        return folded in self._folded or bool(_words(term) & self.words) or is_cut


@dataclass(slots=True)
class Redactor:
    """Records where one application uses values from environment files, and removes them from messages."""

    _under: dict[str, list[_Use]] = field(default_factory=dict)
    """The uses at or below each key."""
    _by_stem: dict[str, dict[str, str]] = field(default_factory=dict)
    """The words of all used values, by their leading characters. Each has the name of its variable."""
    _directories: dict[str, str] = field(default_factory=dict)
    """How to show each directory that was chosen by such a value, and that other paths start from."""
    _public: set[str] = field(default_factory=set)

    def add_public(self, text: str) -> None:
        """Record text that is no secret, such as a Compose file. Messages about other keys may show its words."""
        self._public |= _words(text)

    def add_use(self, key: str, written: str, expanded: str, variables: Mapping[str, str]) -> None:
        """Record that the value ``written`` at ``key`` became ``expanded`` through ``variables`` from a file."""
        use = _Use(key, written, expanded)
        for parent in (*(key[: end.start()] for end in _PARENT.finditer(key)), key):
            self._under.setdefault(parent, []).append(use)
        for name, value in variables.items():
            for word in sorted(_words(value)):
                if len(word) > _SHORT_MAX and not word.isdigit():
                    self._by_stem.setdefault(word[:_STEM_CHARACTERS], {}).setdefault(word, name)

    def add_directory(self, directory: PurePath, key: str, *, is_parent: bool) -> None:
        """Record that relative paths start at ``directory``: the path at ``key``, or with ``is_parent`` its parent."""
        for use in self._under.get(key, ()):
            if not _words(str(directory)) <= self._public:
                parent = use.written.rpartition("/")[0] or f"{use.written}/.."
                self._directories[f"{directory}/"] = f"{parent if is_parent else use.written}/"

    def redacted(self, message: str, key: str = "") -> str:
        """Return a ``message`` about ``key`` without the values from environment files."""
        if not self._under:
            return message
        for directory in sorted(self._directories, key=len, reverse=True):
            message = message.replace(directory, self._directories[directory])
        uses, parts, position, previous = self._under.get(key, []), [], 0, ""
        terms = [(match, self._shown(match[0], key, uses)) for match in _terms(message, uses)]
        is_quoted_elsewhere = any(shown != match[0] and not _PROSE.fullmatch(match[0]) for match, shown in terms)
        for match, shown in terms:
            between = message[position : match.start()]
            continues = shown == previous and not _WORD.search(between)  # A value with spaces is several terms.
            is_filler = len(match[0]) <= _SHORT_MAX and all(match[0] != use.expanded for use in uses)
            is_chance = (is_quoted_elsewhere or is_filler) and _PROSE.fullmatch(match[0]) and not continues
            if shown != match[0] and not is_chance:
                parts += [] if continues else [between, shown]
                position, previous = match.end(), shown
        return "".join((*parts, message[position:]))

    def _shown(self, quoted: str, key: str, uses: Sequence[_Use]) -> str:
        term, is_quoted = _unquoted(quoted)
        is_about_service = key.count(".") <= 1 and key.startswith("services")
        for use in uses if term else ():
            if self._is_copy(term, use) if is_about_service else use.is_source_of(term, is_quoted=is_quoted):
                return repr(use.written) if is_quoted else use.written
        if not is_quoted and _PROSE.fullmatch(term):
            in_service = self._under.get(".".join(key.split(".")[:2]), ())
            if not any(term == use.expanded.rpartition(":")[2] for use in in_service):
                return quoted
        return _WORD.sub(lambda word: self._variable_of(word[0].casefold()) or word[0], quoted)

    def _is_copy(self, term: str, use: _Use) -> bool:
        """The test for a message about a whole service, which rarely concerns a given one of its many values."""
        words, folded = _words(term), term.casefold()
        if not _PROSE.fullmatch(term) and any(
            len(word) > _SHORT_MAX + 1 and word in folded for word in use.words - self._public
        ):
            return True
        is_same = term in use.expanded.split() or any(word.isdigit() for word in words & use.words)
        return is_same and len(term) >= _SHORT_MAX and not words <= self._public

    def _variable_of(self, word: str) -> str:
        """Return ``${NAME}`` if ``word`` is, was cut from or contains a word of that variable. Otherwise return ""."""
        if word in self._public:
            return ""
        for start in range(max(1, len(word) - _STEM_CHARACTERS + 1)):
            rest = word[start:]
            for known, name in self._by_stem.get(rest[:_STEM_CHARACTERS], {}).items():
                if known.startswith(rest) or rest.startswith(known):
                    return f"${{{name}}}"
        return ""


def _terms(message: str, uses: Sequence[_Use]) -> Iterator[re.Match[str]]:
    """Yield the terms of ``message`` up to the part that says what Gary expects."""
    for term in _TERM.finditer(message):
        yield term
        if (own := _OWN_TEXT.match(message, term.end())) and not any(own[0] in use.expanded for use in uses):
            return


def _unquoted(term: str) -> tuple[str, bool]:
    """Return the text of a term without the marks of quoting and shortening, and whether it was quoted."""
    if len(term) < 2 or term[0] not in "'\"" or term[-1] != term[0]:
        return term, False
    return _ESCAPE.sub(_unescaped, term[1:-1]).removesuffix("..."), True


def _unescaped(escape: re.Match[str]) -> str:
    return escape[0].encode().decode("unicode_escape")
