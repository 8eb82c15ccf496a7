"""Build the shell commands that messages suggest, so that pasting one passes exactly the intended words."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import PurePath
from typing import Final, LiteralString, NamedTuple

_FIELD: Final = "{}"
_IMPOSSIBLE: Final = re.compile("[\0\ud800-\udc7f\udd00-\udfff]")
"""Matches the characters that no argument of a program can contain."""
_GARY_COMMAND: Final = re.compile(
    r"(^ *|[:;] |\S \| |')gary (?=[a-z])(?!agent|completion|context|demo|setup --context|simulate|uninstall)"
    r"(?![^']*' (?:on|there)\b)"
)
"""Matches the start of a suggested command that uses this host's agent. A command for another host is written as in
"run 'gary doctor' on another node" or "run 'gary doctor' there"."""


class _Word(NamedTuple):
    text: str
    is_value: bool

    @property
    def is_option(self) -> bool:
        return not self.is_value and self.text.startswith("-")

    @property
    def looks_like_option(self) -> bool:
        return self.is_value and self.text.startswith("-") and self.text != "-"

    def __str__(self) -> str:
        return _quoted(self.text) if self.is_value else self.text


def shell_command(template: LiteralString, *values: object) -> str:
    """Return the command ``template`` with each ``{}`` replaced by the next value, quoted for the shell.

    ``shell_command("gary logs {}/{} --previous", app, service)``. A list in place of a word gives one word for each
    item, and a dictionary gives options: ``{"-f": [first, second], "--name": name, "--replace": True}``.

    A value never becomes an option: a ``Path`` gets ``./`` in front, and any other argument follows ``--``. A word
    after an option counts as that option's value, so write arguments before options.
    """
    assert template.count(_FIELD) == len(values), template
    before: list[str] = []
    after_dashes: list[str] = []
    previous = _Word("", is_value=False)
    for word in _words(template, iter(values)):
        if previous.is_option and word.looks_like_option and previous.text.startswith("--"):
            before[-1] += f"={word}"
        elif word.is_option or previous.is_option or not (after_dashes or word.looks_like_option):
            before.append(str(word))
        else:
            after_dashes.append(str(word))
        previous = word
    return " ".join([*before, "--", *after_dashes] if after_dashes else before)


def with_invocation(message: str, invocation: str) -> str:
    """Begin the ``gary`` commands that ``message`` suggests with ``invocation``, such as ``gary --socket PATH``.

    An agent cannot do that for its own hints, because it does not know how the CLI was called. A second call changes
    nothing. ``gary setup`` takes only a context.
    """

    def begun(match: re.Match[str]) -> str:
        is_refused = message.startswith("setup", match.end()) and not invocation.startswith("gary --context")
        return match[0] if is_refused else f"{match[1]}{invocation} "

    return _GARY_COMMAND.sub(begun, message)


def _words(template: str, values: Iterator[object]) -> Iterator[_Word]:
    for written in template.split():
        own = [next(values) for _ in range(written.count(_FIELD))]
        if written == _FIELD:
            yield from _expanded(own[0])
        else:
            yield _Word(written.format(*own), is_value=bool(own))


def _expanded(value: object) -> Iterator[_Word]:
    if isinstance(value, dict):
        for option, given in value.items():
            for item in given if _is_list(given) else () if given is None or given is False else [given]:
                yield _Word(option, is_value=False)
                yield from () if item is True else _expanded(item)
    elif isinstance(value, Sequence) and _is_list(value):
        for item in value:
            yield from _expanded(item)
    else:
        word = _Word(str(value), is_value=True)
        yield _Word(f"./{value}", is_value=True) if isinstance(value, PurePath) and word.looks_like_option else word


def _is_list(value: object) -> bool:
    return isinstance(value, list | tuple)


def _quoted(word: str) -> str:
    if _IMPOSSIBLE.search(word):
        return "'<invalid>'"
    if not word.isprintable():
        # Bash, zsh and POSIX 2024 know $'…'. Quotes are in octal too, so that older shells still see one word.
        data = word.encode(errors="surrogateescape")
        return "$'" + "".join(chr(b) if 32 < b < 127 and b not in b"'\\" else f"\\{b:03o}" for b in data) + "'"
    quoted = shlex.quote(word)
    if quoted.startswith("="):  # zsh would replace it with the path of a program.
        return f"'{word}'"
    return quoted.replace("gary ", "gary'' ")  # ``with_invocation`` must not find a command inside a word.
