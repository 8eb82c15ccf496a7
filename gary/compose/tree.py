"""Parse YAML into a tree in which every value has its file position.

PyYAML's events are read one by one, so that the input cannot control Python's recursion depth or the memory that
aliases use. Merge keys (``<<``) and aliases are resolved, duplicate keys are errors, and variables in values are
interpolated. Scalars stay strings, and each key's parser decides their type. So ``no`` can be a string, and ``22:22``
is not a number.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

import yaml

from gary.compose.errors import ErrorKind, InvalidValue, Place, Problems, WarnAt
from gary.compose.interpolation import InterpolationError, Lookup, interpolate
from gary.compose.redaction import FileValue

NOT_YAML: Final = "invalid YAML"

_DOCUMENTS_MAX: Final = 256
_DEPTH_MAX: Final = 48
_TAGS: Final = frozenset(f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "null", "map", "seq"))
_RESET: Final = "!reset"
_MERGE_TAGS: Final = (_RESET, "!override")
_TAG_HINT: Final = "Quote a string that begins with !, or remove the tag"
_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
_PWD: Final = re.compile(r"\$\{?PWD\b")
_CONFIDENTIAL_KEY: Final = re.compile(r"^(?:secrets|configs)\.|\.(?:environment|args|repository)\b")
"""The keys whose values often are or contain a password."""
_LOADER: Final[Any] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


@dataclass(frozen=True, slots=True)
class Text:
    """A YAML scalar, exactly as written.

    - ``null``: the value is empty or an unquoted ``null``.
    - ``is_bare``: the value has no quotes and no variables, so YAML could read it as a number.
    - ``is_from_pwd``: the value begins with the variable ``PWD``, and that variable is set.
    """

    place: Place
    text: str
    null: bool = False
    is_bare: bool = False
    is_from_pwd: bool = False


@dataclass(frozen=True, slots=True)
class Items:
    """A YAML list and its position in the file."""

    place: Place
    items: tuple[Node, ...]


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a YAML mapping: the position of the key, and the value."""

    place: Place
    value: Node


@dataclass(frozen=True, slots=True)
class Table:
    """A YAML mapping, with its entries in file order.

    ``clears`` holds the keys tagged ``!override`` or ``!reset``. Keys tagged ``!reset`` are not in ``entries``.
    """

    place: Place
    entries: dict[str, Entry]
    clears: frozenset[str] = frozenset()


Node: TypeAlias = Text | Items | Table


def under(node: Node, *keys: str) -> Node | None:
    """Follow ``keys`` through nested YAML mappings and return the value there, or None if the path does not exist."""
    for key in keys:
        if not isinstance(node, Table) or key not in node.entries:
            return None
        node = node.entries[key].value
    return node


def entries_under(node: Node, key: str) -> dict[str, Entry]:
    """Return the entries of the YAML mapping at ``key``, or an empty dict if the value is missing or not a mapping."""
    found = under(node, key)
    return found.entries if isinstance(found, Table) else {}


def extent(node: Node) -> tuple[int, int]:
    """Return the size of a YAML subtree: its number of values, including ``node``, and its number of characters."""
    if isinstance(node, Text):
        return 1, len(node.text)
    names, children = ((), node.items) if isinstance(node, Items) else (node.entries, _values_of(node))
    extents = [extent(child) for child in children]
    return 1 + sum(values for values, _ in extents), sum(map(len, names)) + sum(size for _, size in extents)


def _values_of(table: Table) -> tuple[Node, ...]:
    return tuple(entry.value for entry in table.entries.values())


def with_value(table: Table, key: str, value: Node) -> Table:
    """Return a copy of the mapping ``table`` in which the existing ``key`` has the new ``value``."""
    return replace(table, entries=table.entries | {key: Entry(table.entries[key].place, value)})


@dataclass(slots=True)
class _Raw:
    """A YAML node before aliases, merge keys and variables are resolved.

    ``value`` is a string, a list of nodes, or a list of key-value pairs.
    """

    line: int
    column: int
    value: str | list[_Raw] | list[tuple[_Raw, _Raw]]
    plain: bool = False
    mapping: bool = False
    complete: bool = True
    tag: str | None = None


def parse(text: str, top: Place, lookup: Lookup, problems: Problems, warn: WarnAt, only: str = "") -> list[Node]:
    """Parse the YAML ``text`` and return one tree per document.

    ``top`` identifies the file. If ``only`` is set, all other top-level keys are skipped. Raises ``InvalidValue`` for
    invalid YAML or an exceeded limit. Other errors are recorded in ``problems``.
    """
    try:
        documents = _Composer(top, yaml.parse(text, Loader=_LOADER)).documents()
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        # libyaml reports an unexpected end of file on the line after the last one.
        last = max(1, len(text.splitlines()))
        place = replace(top, line=min(mark.line + 1, last), column=mark.column + 1) if mark else top
        cause = " ".join(part for part in (error.context, error.problem) if part)
        raise InvalidValue(place, f"{NOT_YAML}: {cause}", kind=ErrorKind.SYNTAX) from error
    except yaml.reader.ReaderError as error:
        before = text[: error.position]
        place = replace(top, line=before.count("\n") + 1, column=len(before) - before.rfind("\n"))
        raise InvalidValue(
            place, f"{NOT_YAML}: the character {error.character!r} is not allowed", kind=ErrorKind.SYNTAX
        ) from error
    except (yaml.YAMLError, ValueError) as error:
        raise InvalidValue(top, f"{NOT_YAML}: {error}", kind=ErrorKind.SYNTAX) from error
    resolver = _Resolver(top, lookup, problems, warn, only)
    return [resolver.resolve(raw, "", 0) for raw in documents]


@dataclass(slots=True)
class _Composer:
    """Builder of raw YAML nodes from parser events. It rejects excessive nesting and recursive aliases."""

    top: Place
    events: Iterator[Any]
    anchors: dict[str, _Raw] = field(default_factory=dict)
    is_content: bool = False
    """Whether the next node is the value of ``content``. Errors must not quote it: a password may look like a tag or
    alias.
    """

    def documents(self) -> list[_Raw]:
        found: list[_Raw] = []
        for event in self.events:
            if isinstance(event, yaml.NodeEvent):
                if len(found) == _DOCUMENTS_MAX:
                    raise self._wrong(event, f"too many YAML documents: the limit is {_DOCUMENTS_MAX}")
                found.append(self._node(event, 0))
        return found

    def _node(self, event: Any, depth: int) -> _Raw:
        if depth > _DEPTH_MAX:
            raise self._wrong(event, f"the YAML is nested more than {_DEPTH_MAX} levels deep")
        if isinstance(event, yaml.AliasEvent):
            target = self.anchors.get(event.anchor or "")
            if target is None:
                raise self._wrong(
                    event, f"undefined YAML alias: no anchor &{self._shown(event.anchor)} comes before it"
                )
            if not target.complete:
                raise self._wrong(event, f"recursive YAML alias: *{event.anchor} is used inside its own anchor")
            return target
        if event.tag not in (None, "!", *_MERGE_TAGS) and event.tag not in _TAGS:
            reason = f"unsupported YAML tag {self._shown(event.tag)}"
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

    def _wrong(self, event: Any, reason: str, hint: str = "") -> InvalidValue:
        mark = event.start_mark
        return InvalidValue(replace(self.top, line=mark.line + 1, column=mark.column + 1), reason, hint)


@dataclass(slots=True)
class _Resolver:
    """Converter from raw YAML nodes to the final tree. It expands aliases, merge keys and variables, and adds key
    paths.
    """

    top: Place
    lookup: Lookup
    problems: Problems
    warn: WarnAt
    only: str

    def resolve(self, raw: _Raw, key: str, depth: int) -> Node:
        place = self._place(raw, key)
        self.problems.count(place, values=1)
        if depth > _DEPTH_MAX:
            raise InvalidValue(place, f"YAML aliases are nested more than {_DEPTH_MAX} levels deep")
        if isinstance(raw.value, str):
            return self._text(raw, raw.value, place)
        if raw.mapping:
            return self._table(raw, key, depth)
        items: list[Any] = raw.value
        self.problems.count(place, characters=len(items))
        kept = ((index, item) for index, item in enumerate(items) if item.tag != _RESET)
        return Items(place, tuple(self.resolve(item, f"{key}[{index}]", depth + 1) for index, item in kept))

    def _place(self, raw: _Raw, key: str) -> Place:
        return Place(self.top.file, raw.line, raw.column, key, self.top.directory, self.top.redactor)

    def _text(self, raw: _Raw, text: str, place: Place) -> Text:
        if raw.plain and text in _NULLS:
            return Text(place, "", null=True)
        is_quotable = not (place.key.startswith(("secrets.", "configs.")) and place.key.endswith(".content"))
        from_files: dict[str, str] = {}

        def lookup(name: str) -> str | None:
            found = self.lookup(name)
            if found and isinstance(found, FileValue):
                from_files[name] = found
            return found

        try:
            value = interpolate(
                text, lookup, lambda name: self.warn(place, _unset_warning(name, text, is_quotable=is_quotable))
            )
        except InterpolationError as error:
            self.problems.add(
                place, error.reason if is_quotable else error.without_text, kind=error.kind, suppress_follow_ups=True
            )
            return Text(place, "")
        self.problems.count(place, characters=max(len(text), len(value)))
        if from_files:
            place.redactor.add_use(place.key, text, value, from_files)
        elif value != text.replace("$$", "$") and not _CONFIDENTIAL_KEY.search(place.key):
            place = replace(place, interpolated=value)
        is_from_pwd = bool(_PWD.match(text) and self.lookup("PWD"))
        return Text(place, value, is_bare=raw.plain and value == text, is_from_pwd=is_from_pwd)

    def _table(self, raw: _Raw, key: str, depth: int) -> Table:
        own: dict[str, Entry] = {}
        sources: list[Table] = []
        merged_twice: dict[str, Place] = {}
        clears: set[str] = set()
        pairs: list[Any] = raw.value if isinstance(raw.value, list) else []
        for name_raw, value_raw in pairs:
            place = self._place(name_raw, key)
            if not isinstance(name_raw.value, str) or (name_raw.plain and name_raw.value in _NULLS):
                self.problems.add(place, "invalid mapping key: expected a string")
                continue
            name = name_raw.value
            self.problems.count(place, values=value_raw.tag == _RESET, characters=len(name))
            if name == "<<" and name_raw.plain:
                earlier = {each for source in sources for each in source.entries}
                added = list(self._merged(value_raw, key, depth))
                merged_twice |= {each: place for source in added for each in source.entries if each in earlier}
                sources += added
                continue
            if self.only and not key and name != self.only:
                continue
            path = f"{key}.{name[:128]}" if key else name[:128]
            place = replace(place, key=path)
            if name in own:
                self.problems.add(place, f"duplicate key, first defined on line {own[name].place.line}")
                continue
            if value_raw.tag in _MERGE_TAGS:
                clears.add(name)
            if value_raw.tag != _RESET:
                own[name] = Entry(place, self.resolve(value_raw, path, depth + 1))
        # Compose rejects a second merge key. The YAML libraries that accept one disagree about which of them wins.
        for name, place in merged_twice.items():
            if name not in own and name not in clears:
                reason = f"two merge keys << both set {name[:64]!r}"
                self.problems.add(place, reason, "Use one, in which the first wins: <<: [*first, *second]")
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
                self.problems.add(place, "the merge key << needs a mapping, or an alias of a mapping")
                continue
            node = self.resolve(source, key, depth + 1)
            assert isinstance(node, Table)
            yield node


def _unset_warning(name: str, text: str, *, is_quotable: bool) -> str:
    if not is_quotable and "${" + name + "}" not in text:  # The name may be part of a password, so do not show it.
        return (
            "the value contains $ followed by the name of an unset variable, which is removed. Write $$ for a literal $"
        )
    return f"the variable {name} is not set; using an empty string"
