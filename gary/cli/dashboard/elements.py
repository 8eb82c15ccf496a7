"""The building blocks of the pages: a tree that the browser turns into elements. A string in it is always text."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeAlias
from urllib.parse import quote

from gary.cli.status.verdict_output import has_caveat, verdict_word

if TYPE_CHECKING:
    from gary.protocol.replies.problems import ProblemRow
    from gary.protocol.replies.status import Verdict

_KINDS: Final = {
    **dict.fromkeys(("whole", "healthy", "completed", "alive", "succeeded", "moves", "current", "passed"), "good"),
    **dict.fromkeys(("degraded", "failing", "failed", "dead", "down", "late", "damaged", "held"), "bad"),
    **dict.fromkeys(("stays down", "does not fit", "rolled back", "missed", "overdue", "unreachable"), "bad"),
    **dict.fromkeys(("stopped", "left", "expelled", "replaced", "ends", "withdrawn", "exited", "scheduled"), "off"),
}
_SYMBOLS: Final = {"good": "✓", "bad": "✕", "off": "○", "pending": "◆"}
_ROWS_SHOWN: Final = 20
_COMMAND: Final = re.compile(
    r"'(?P<quoted>(?:gary|docker|systemctl|journalctl) [^']*[^' ])'(?P<elsewhere> (?:on|there)\b)?(?=[ ,;.)]|$)"
    r"|(?:^|: )(?P<last>gary [^;]+)"
)
"""Matches a command in advice. It is in quotes, or follows a colon."""


@dataclass(frozen=True, slots=True)
class Element:
    tag: str
    attributes: Mapping[str, str]
    children: Sequence[Node]


@dataclass(frozen=True, slots=True)
class Command:
    """A ``gary`` command. It gets the options with which the dashboard was started, and a button that copies it.

    One that ``is_for_other_host`` gets no options.
    """

    line: str
    is_for_other_host: bool = False


Node: TypeAlias = "Element | Command | str | None"


def tag(name: str, *children: Node, **attributes: object) -> Element:
    """Return an element. ``name`` may have classes, as in ``p.note``. In attributes, ``_`` stands for ``-``."""
    name, *classes = name.split(".")
    written = {key.replace("_", "-"): str(value) for key, value in attributes.items()}
    return Element(name, written | ({"class": " ".join(classes)} if classes else {}), children)


def plain(node: Node, shown: Callable[[str], str], suggested: Callable[[str], str]) -> object:
    """Return the JSON form of ``node``. ``shown`` is applied to all text, and ``suggested`` before that.

    ``suggested`` skips a ``samp``, which is the output of a container.
    """
    if isinstance(node, Command):
        line, suggested = shown(node.line if node.is_for_other_host else suggested(node.line)), str
        button = tag("button", "Copy", type="button", data_copy=line, aria_label=f"Copy {line}")
        node = tag("span.command", tag("code", line), button)
    if not isinstance(node, Element):
        return shown(suggested(node or ""))
    suggested = str if node.tag == "samp" else suggested
    children = (plain(child, shown, suggested) for child in node.children if child is not None)
    return [node.tag, dict(node.attributes), *children]


def link(text: Node, *path: str, **attributes: object) -> Element:
    return tag("a", text, href="#/" + "/".join(quote(part, safe="=") for part in path), **attributes)


def kind_of(state: str) -> str:
    return _KINDS.get(state, "pending")


def badge(state: str, text: str = "") -> Element:
    """Return a state as a word and a symbol, so that its color is not needed to read it."""
    kind = kind_of(state)
    return tag(f"span.badge.{kind}", tag("span", _SYMBOLS[kind], aria_hidden="true"), " ", text or state)


def verdict_badge(answer: Verdict) -> Element:
    word = verdict_word(answer)
    return badge("needs attention", f"{word}, but needs attention") if has_caveat(answer) else badge(word)


def meter(fraction: float, text: str) -> Element:
    percent = f"{100 * min(1.0, max(0.0, fraction)):.0f}%"
    bar = tag("svg", tag("rect", width=percent, height="100%"), aria_hidden="true")
    return tag("span.meter", bar, text)


def table(label: str, headings: Sequence[str], rows: Iterable[Sequence[Node]]) -> Element:
    """Return a table whose first column names the rows, without its empty columns. A long one scrolls."""
    columns = [column for column in zip(headings, *rows, strict=True) if any(column[1:])]
    headings, rows = [str(column[0]) for column in columns], list(zip(*columns, strict=True))[1:]
    head = tag("tr", *(tag("th", heading, scope="col") for heading in headings))
    body = (
        tag(
            "tr",
            tag("th", first, scope="row"),
            *(
                tag("td", cell or None, data_label=heading, data_key=heading)
                for heading, cell in zip(headings[1:], rest, strict=True)
            ),
            data_key=_text(first),
        )
        for first, *rest in rows
    )
    whole = tag("table", tag("thead", head), tag("tbody", *body), aria_label=label)
    if len(rows) > _ROWS_SHOWN:
        return tag("div.table.long", whole, tabindex=0, role="region", aria_label=label, data_key=label)
    return tag("div.table", whole, data_key=label)


def _text(node: Node) -> str:
    if isinstance(node, Element):
        return "".join(map(_text, node.children))
    return node.line if isinstance(node, Command) else node or ""


def console(label: str, rows: Sequence[Node]) -> Element:
    """Return lines that follow their end, unless the user has scrolled up."""
    return tag("div.console", *rows, tabindex=0, role="region", aria_label=label, data_key=label)


def fixes(problems: Iterable[ProblemRow]) -> Element | None:
    """Return the commands in the fixes of ``problems``."""
    found = (match for row in problems for match in _COMMAND.finditer(row["fix"]))
    commands = dict.fromkeys(Command(each["quoted"] or each["last"], bool(each["elsewhere"])) for each in found)
    items = [tag("div", each, data_key=each.line) for each in commands]
    return tag("div.fixes", *items, data_key="fixes") if items else None


def section(title: str, *children: Node) -> Element:
    """Return a titled part of a page. Its key lets it keep its element while other sections come and go."""
    return tag("section", tag("h2", title, tabindex=-1), *children, data_key=title)


def note(*children: Node) -> Element:
    return tag("p.note", *children)


def lines(texts: Iterable[Node]) -> Element | None:
    items = [tag("li", text) for text in texts]
    return tag("ul", *items) if items else None


def actions(rows: Iterable[tuple[str, str]]) -> Element | None:
    """Return a list of what one can do, each with its command."""
    pairs = [tag("div", tag("dt", what), tag("dd", Command(line)), data_key=what) for what, line in rows]
    return tag("dl.actions", *pairs, data_key="actions") if pairs else None
