"""The building blocks of the pages: a tree that the browser turns into elements. A string in it is always text."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeAlias
from urllib.parse import quote

from gary.cli.status.verdict_output import has_caveat, verdict_word

if TYPE_CHECKING:
    from gary.protocol.replies.status import Verdict

_KINDS: Final = {
    **dict.fromkeys(("whole", "healthy", "completed", "alive", "succeeded", "moves", "current", "passed"), "good"),
    **dict.fromkeys(("degraded", "failing", "failed", "dead", "down", "late", "damaged", "held"), "bad"),
    **dict.fromkeys(("stays down", "does not fit", "rolled back", "missed", "overdue", "unreachable"), "bad"),
    **dict.fromkeys(("stopped", "left", "expelled", "replaced", "ends", "withdrawn", "exited", "scheduled"), "off"),
}
_SYMBOLS: Final = {"good": "✓", "bad": "✕", "off": "○", "pending": "◆"}
_ROWS_SHOWN: Final = 20


@dataclass(frozen=True, slots=True)
class Element:
    tag: str
    attributes: Mapping[str, str]
    children: Sequence[Node]


@dataclass(frozen=True, slots=True)
class Command:
    """A ``gary`` command. It gets the options with which the dashboard was started, and a button that copies it."""

    line: str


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
        line, suggested = shown(suggested(node.line)), str
        button = tag("button", "Copy", type="button", data_copy=line, aria_label=f"Copy {line}")
        node = tag("span.command", tag("code", line), button)
    if not isinstance(node, Element):
        return shown(suggested(node or ""))
    suggested = str if node.tag == "samp" else suggested
    children = (plain(child, shown, suggested) for child in node.children if child is not None)
    return [node.tag, dict(node.attributes), *children]


def link(text: Node, *path: str, **attributes: object) -> Element:
    return tag("a", text, href="#/" + "/".join(quote(part, safe="") for part in path), **attributes)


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
            *(tag("td", cell or None, data_label=heading) for heading, cell in zip(headings[1:], rest, strict=True)),
        )
        for first, *rest in rows
    )
    whole = tag("table", tag("thead", head), tag("tbody", *body), aria_label=label)
    return tag("div.long", whole, tabindex=0, role="region", aria_label=label) if len(rows) > _ROWS_SHOWN else whole


def section(title: str, *children: Node) -> Element:
    """Return a titled part of a page. Its key lets it keep its element while other sections come and go."""
    return tag("section", tag("h2", title), *children, data_key=title)


def note(*children: Node) -> Element:
    return tag("p.note", *children)


def lines(texts: Iterable[Node]) -> Element | None:
    items = [tag("li", text) for text in texts]
    return tag("ul", *items) if items else None


def actions(rows: Iterable[tuple[str, str]]) -> Element | None:
    """Return a list of what one can do, each with its command."""
    pairs = [tag("div", tag("dt", what), tag("dd", Command(line))) for what, line in rows]
    return tag("dl.actions", *pairs) if pairs else None
