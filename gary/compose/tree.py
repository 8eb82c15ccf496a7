"""A YAML text as a tree in which every value knows its place.

PyYAML's events are read one by one, so that nothing in the text decides how deep Python recurses or how much memory an
alias takes. Merge keys (``<<``) and aliases are resolved, duplicate keys are errors, variables in values are replaced.
No scalar gets a type here: who reads a value knows what it must be, so ``no`` can be a text and ``22:22`` is no number.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

import yaml

from gary.compose.errors import Place, Problems, Tell, Wrong
from gary.compose.interpolation import InterpolationError, Lookup, interpolate

NOT_YAML: Final = "is not YAML"

_DOCUMENTS_MAX: Final = 256
_DEPTH_MAX: Final = 48
_TAGS: Final = frozenset(f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "null", "map", "seq"))
_RESET: Final = "!reset"
_MERGE_TAGS: Final = (_RESET, "!override")
_TAG_HINT: Final = "Put a text that begins with ! in quotes; leave a tag out"
_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
_PWD: Final = re.compile(r"\$\{?PWD\b")
_LOADER: Final[Any] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


@dataclass(frozen=True, slots=True)
class Text:
    """A scalar as it is written. ``null``: nothing stands there, or ``null`` unquoted.

    ``is_bare``: it has neither quotes nor variables, so YAML may take it for a number.
    ``is_from_pwd``: it begins with the variable ``PWD``, which is set.
    """

    place: Place
    text: str
    null: bool = False
    is_bare: bool = False
    is_from_pwd: bool = False


@dataclass(frozen=True, slots=True)
class Items:
    """A sequence."""

    place: Place
    items: tuple[Node, ...]


@dataclass(frozen=True, slots=True)
class Entry:
    """A key's own place and its value."""

    place: Place
    value: Node


@dataclass(frozen=True, slots=True)
class Table:
    """A mapping, in the order of the file.

    ``clears``: the keys with ``!override`` or ``!reset``. The latter are not among the entries.
    """

    place: Place
    entries: dict[str, Entry]
    clears: frozenset[str] = frozenset()


Node: TypeAlias = Text | Items | Table


def under(node: Node, *keys: str) -> Node | None:
    """The value that ``keys`` lead to, if there is one."""
    for key in keys:
        if not isinstance(node, Table) or key not in node.entries:
            return None
        node = node.entries[key].value
    return node


def entries_under(node: Node, key: str) -> dict[str, Entry]:
    """Those of the mapping at ``key``; none if anything else is there."""
    found = under(node, key)
    return found.entries if isinstance(found, Table) else {}


def extent(node: Node) -> tuple[int, int]:
    """How many values ``node`` has, itself included, and how many characters."""
    if isinstance(node, Text):
        return 1, len(node.text)
    names, children = ((), node.items) if isinstance(node, Items) else (node.entries, _values_of(node))
    extents = [extent(child) for child in children]
    return 1 + sum(values for values, _ in extents), sum(map(len, names)) + sum(size for _, size in extents)


def _values_of(table: Table) -> tuple[Node, ...]:
    return tuple(entry.value for entry in table.entries.values())


def with_value(table: Table, key: str, value: Node) -> Table:
    """``table`` with another value at a key that it has."""
    return replace(table, entries=table.entries | {key: Entry(table.entries[key].place, value)})


@dataclass(slots=True)
class _Raw:
    """A node as written, before aliases, merges and variables. ``value``: text, list of nodes, or list of pairs."""

    line: int
    column: int
    value: str | list[_Raw] | list[tuple[_Raw, _Raw]]
    plain: bool = False
    mapping: bool = False
    complete: bool = True
    tag: str | None = None


def parse(text: str, top: Place, lookup: Lookup, problems: Problems, warn: Tell, only: str = "") -> list[Node]:
    """The tree of each document in ``text``. ``top``: its file. ``only``: the one key at the top that is wanted.

    Raises ``Wrong`` if it is no YAML or out of bounds; smaller faults go to ``problems``.
    """
    try:
        documents = _Composer(top.file, yaml.parse(text, Loader=_LOADER)).documents()
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        # libyaml puts what is missing at the end onto the line after the last.
        last = max(1, len(text.splitlines()))
        place = replace(top, line=min(mark.line + 1, last), column=mark.column + 1) if mark else top
        words = " ".join(part for part in (error.context, error.problem) if part)
        raise Wrong(place, f"{NOT_YAML}: {words}") from error
    except yaml.reader.ReaderError as error:
        before = text[: error.position]
        place = replace(top, line=before.count("\n") + 1, column=len(before) - before.rfind("\n"))
        raise Wrong(place, f"{NOT_YAML}: the character {error.character!r} is not allowed there") from error
    except (yaml.YAMLError, ValueError) as error:
        raise Wrong(top, f"{NOT_YAML}: {error}") from error
    resolver = _Resolver(top, lookup, problems, warn, only)
    return [resolver.resolve(raw, "", 0) for raw in documents]


@dataclass(slots=True)
class _Composer:
    """Events to raw nodes; refuses what is too deep or refers to itself."""

    file: str
    events: Iterator[Any]
    anchors: dict[str, _Raw] = field(default_factory=dict)
    is_content: bool = False
    """The next node is the value of ``content``. A password there may begin like a tag or an alias."""

    def documents(self) -> list[_Raw]:
        found: list[_Raw] = []
        for event in self.events:
            if isinstance(event, yaml.NodeEvent):
                if len(found) == _DOCUMENTS_MAX:
                    raise self._wrong(event, f"is one document too many; at most {_DOCUMENTS_MAX} are read")
                found.append(self._node(event, 0))
        return found

    def _node(self, event: Any, depth: int) -> _Raw:
        if depth > _DEPTH_MAX:
            raise self._wrong(event, f"is nested more than {_DEPTH_MAX} deep")
        if isinstance(event, yaml.AliasEvent):
            target = self.anchors.get(event.anchor or "")
            if target is None:
                raise self._wrong(event, f"there is no anchor &{self._shown(event.anchor)} before this alias")
            if not target.complete:
                raise self._wrong(event, f"the alias *{event.anchor} stands inside of what it refers to")
            return target
        if event.tag not in (None, "!", *_MERGE_TAGS) and event.tag not in _TAGS:
            reason = f"has the tag {self._shown(event.tag)}, which means nothing here"
            raise self._wrong(event, reason, "Put the value in quotes" if self.is_content else _TAG_HINT)
        self.is_content = isinstance(event, yaml.ScalarEvent) and event.value == "content"
        raw = _Raw(event.start_mark.line + 1, event.start_mark.column + 1, "", complete=False, tag=event.tag)
        if event.anchor is not None:
            self.anchors[event.anchor] = raw
        if isinstance(event, yaml.ScalarEvent):
            raw.value = event.value
            raw.plain = not event.style if raw.tag in _MERGE_TAGS else bool(event.implicit[0])
        elif isinstance(event, yaml.SequenceStartEvent):
            raw.value = list(self._until(yaml.SequenceEndEvent, depth))
        else:
            nodes = list(self._until(yaml.MappingEndEvent, depth))
            raw.value, raw.mapping = list(zip(nodes[::2], nodes[1::2], strict=True)), True
        raw.complete = True
        return raw

    def _until(self, end: type, depth: int) -> Iterator[_Raw]:
        for event in self.events:
            if isinstance(event, end):
                return
            yield self._node(event, depth + 1)

    def _shown(self, word: str | None) -> str | None:
        return "…" if self.is_content else word

    def _wrong(self, event: Any, reason: str, hint: str = "") -> Wrong:
        mark = event.start_mark
        return Wrong(Place(self.file, mark.line + 1, mark.column + 1, ""), reason, hint)


@dataclass(slots=True)
class _Resolver:
    """Raw nodes to the tree: aliases and merges spread out, variables replaced, each node with its path."""

    top: Place
    lookup: Lookup
    problems: Problems
    warn: Tell
    only: str

    def resolve(self, raw: _Raw, key: str, depth: int) -> Node:
        place = self._place(raw, key)
        self.problems.count(place, values=1)
        if depth > _DEPTH_MAX:
            raise Wrong(place, f"is too large: its aliases nest more than {_DEPTH_MAX} deep")
        if isinstance(raw.value, str):
            return self._text(raw, raw.value, place)
        if raw.mapping:
            return self._table(raw, key, depth)
        items: list[Any] = raw.value
        self.problems.count(place, characters=len(items))
        kept = ((index, item) for index, item in enumerate(items) if item.tag != _RESET)
        return Items(place, tuple(self.resolve(item, f"{key}[{index}]", depth + 1) for index, item in kept))

    def _place(self, raw: _Raw, key: str) -> Place:
        return Place(self.top.file, raw.line, raw.column, key, self.top.directory)

    def _text(self, raw: _Raw, text: str, place: Place) -> Text:
        if raw.plain and text in _NULLS:
            return Text(place, "", null=True)
        is_quotable = not (place.key.startswith(("secrets.", "configs.")) and place.key.endswith(".content"))
        try:
            value = interpolate(
                text, self.lookup, lambda name: self.warn(place, _unset(name, text, is_quotable=is_quotable))
            )
        except InterpolationError as error:
            self.problems.add(place, error.reason if is_quotable else error.without_text, spoils=True)
            value = ""
        self.problems.count(place, characters=max(len(text), len(value)))
        is_from_pwd = bool(_PWD.match(text) and self.lookup("PWD"))
        return Text(place, value, is_bare=raw.plain and value == text, is_from_pwd=is_from_pwd)

    def _table(self, raw: _Raw, key: str, depth: int) -> Table:
        own: dict[str, Entry] = {}
        sources: list[Table] = []
        clears: set[str] = set()
        pairs: list[Any] = raw.value if isinstance(raw.value, list) else []
        for name_raw, value_raw in pairs:
            place = self._place(name_raw, key)
            if not isinstance(name_raw.value, str) or (name_raw.plain and name_raw.value in _NULLS):
                self.problems.add(place, "a key must be a text")
                continue
            name = name_raw.value
            self.problems.count(place, values=value_raw.tag == _RESET, characters=len(name))
            if name == "<<" and name_raw.plain:
                if sources:
                    self.warn(place, "has a second <<, which Compose refuses; the first wins. Write <<: [*one, *other]")
                sources += self._merged(value_raw, key, depth)
                continue
            if self.only and not key and name != self.only:
                continue
            path = f"{key}.{name[:128]}" if key else name[:128]
            place = replace(place, key=path)
            if name in own:
                self.problems.add(place, f"is given twice; the first time on line {own[name].place.line}")
                continue
            if value_raw.tag in _MERGE_TAGS:
                clears.add(name)
            if value_raw.tag != _RESET:
                own[name] = Entry(place, self.resolve(value_raw, path, depth + 1))
        merged: dict[str, Entry] = {}
        for source in sources:
            merged |= {name: entry for name, entry in source.entries.items() if name not in merged}
            clears |= source.clears
        return Table(self._place(raw, key), merged | own, frozenset(clears))

    def _merged(self, raw: _Raw, key: str, depth: int) -> Iterator[Table]:
        sources: list[Any] = [raw] if raw.mapping or isinstance(raw.value, str) else raw.value
        for source in sources:
            if not source.mapping:
                place = self._place(source, f"{key}.<<" if key else "<<")
                self.problems.add(place, "can only merge mappings, such as an alias of one")
                continue
            node = self.resolve(source, key, depth + 1)
            assert isinstance(node, Table)
            yield node


def _unset(name: str, text: str, *, is_quotable: bool) -> str:
    if not is_quotable and "${" + name + "}" not in text:  # It may be the rest of a password.
        return "has a $ before a word that is no variable here; both are replaced by nothing. Write $$ to keep them"
    return f"the variable {name} is not set; it is replaced by nothing"
