"""One tree laid over another, by the rules of Compose (the package ``override`` of compose-go).

Mappings are merged key by key, lists are joined, and a single value takes the place of the earlier one. The tables at
the end have the exceptions. Every node keeps its place, so errors and relative paths belong to the file that has them.
Nothing is judged here: what has a wrong shape is passed on to its reader.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from gary.compose.errors import Tell
from gary.compose.readers import is_null, items
from gary.compose.tree import Entry, Items, Node, Table, Text, under

_OF_NAMES: Final = frozenset({"services", "networks", "volumes", "services.*.networks", "services.*.ulimits"})
"""Mappings whose keys people choose; in a scope such a key is ``*``."""


def merged(base: Node, over: Node, scope: str = "") -> Node:
    """``over`` laid over ``base``. ``scope``: where both stand, as ``services.*``."""
    if scope in _REPLACED or (scope == "services.*.logging" and _have_other_drivers(base, over)):
        return over
    if is_null(over):
        return base
    if form := _AS_TABLE.get(scope) or _AS_LIST.get(scope):
        base, over = form(base), form(over)
    if isinstance(base, Table) and isinstance(over, Table):
        return merged_tables(base, over, scope)
    if not isinstance(base, Items) or not isinstance(over, Items):
        return over
    if scope == "networks.*.ipam.config":
        earlier = {_field(pool, "subnet"): pool for pool in base.items}
        return replace(over, items=tuple(merged(earlier.get(_field(one, "subnet"), one), one) for one in over.items))
    identity = _IDENTITIES.get(scope, _written)
    found = {identity(item) or index: item for index, item in enumerate((*base.items, *over.items))}
    return replace(over, items=tuple(found.values()))


def merged_tables(base: Table, over: Table, scope: str = "") -> Table:
    """``merged`` for two mappings."""
    entries = dict(base.entries)
    for key, entry in over.entries.items():
        if key not in entries:
            entries[key] = entry
            continue
        value = merged(entries[key].value, entry.value, _inner(scope, key))
        entries[key] = Entry(entry.place if value.place == entry.value.place else entries[key].place, value)
    return Table(base.place, entries)


def cleared(base: Table, over: Table, warn: Tell, scope: str = "") -> Table:
    """``base`` without what ``over`` marks with ``!reset`` or ``!override``."""
    entries = {key: entry for key, entry in base.entries.items() if key not in over.clears}
    for key, entry in over.entries.items():
        if key not in entries or not isinstance(entry.value, Table):
            continue
        inner, earlier = _inner(scope, key), entries[key].value
        earlier = _AS_TABLE[inner](earlier) if inner in _AS_TABLE else earlier
        if isinstance(earlier, Table):
            entries[key] = replace(entries[key], value=cleared(earlier, entry.value, warn, inner))
        elif isinstance(earlier, Items) and (kept := entry.value.clears - entry.value.entries.keys()):
            reason = "as in Compose, it takes nothing out of a list, or of what two files have set"
            warn(entry.place, f"!reset of {', '.join(sorted(kept))} has no effect: {reason}. Write {key}: !override")
    return replace(base, entries=entries)


def _inner(scope: str, key: str) -> str:
    return f"{scope}.{'*' if scope in _OF_NAMES else key}" if scope else key


def _have_other_drivers(base: Node, over: Node) -> bool:
    return len({_field(base, "driver"), _field(over, "driver")} - {""}) == 2


# The form in which a key is merged, where it has several


def _listed(node: Node) -> Node:
    return Items(node.place, (node,)) if isinstance(node, Text) and not node.null else node


def _assignments(node: Node) -> Node:
    return Items(node.place, tuple(_assigned(node))) if isinstance(node, Table) else _listed(node)


def _assigned(table: Table) -> Iterator[Node]:
    for name, entry in table.entries.items():
        for value in entry.value.items if isinstance(entry.value, Items) else (entry.value,):
            if isinstance(value, Text):
                yield Text(entry.place, name if value.null else f"{name}={value.text}")
            else:
                yield value


def _by_name(**defaults: str) -> Callable[[Node], Node]:
    def entry(item: Node) -> Entry:
        options = {key: Entry(item.place, Text(item.place, value)) for key, value in defaults.items()}
        return Entry(item.place, Table(item.place, options))

    def form(node: Node) -> Node:
        is_short = isinstance(node, Items) and all(map(_written, node.items))
        return Table(node.place, {_written(item): entry(item) for item in items(node)}) if is_short else node

    return form


def _with_context(node: Node) -> Node:
    return Table(node.place, {"context": Entry(node.place, node)}) if _written(node) else node


# What makes two items of a list the same one; empty: nothing does


def _written(node: Node | None) -> str:
    return node.text if isinstance(node, Text) else ""


def _field(node: Node, key: str) -> str:
    return _written(under(node, key))


def _name(node: Node) -> str:
    return _written(node).partition("=")[0]


def _target(node: Node) -> str:
    target = _field(node, "target") or _written(node).split(":")[:2][-1]
    return target and posixpath.normpath(target)


def _file_in(directory: str) -> Callable[[Node], str]:
    return lambda node: _field(node, "target") or f"{directory}/{_field(node, 'source') or _written(node)}"


def _path(node: Node) -> Hashable:
    return node.place.directory, _field(node, "path") or _written(node)


def _port(node: Node) -> Hashable:
    if isinstance(node, Table):
        address, host, target, protocol = (_field(node, key) for key in ("host_ip", "published", "target", "protocol"))
    else:
        numbers, _, protocol = _written(node).partition("/")
        address, host, target = ("", "", *numbers.rsplit(":", 2))[-3:]
    return address.strip("[]") or "0.0.0.0", host, target, protocol or "tcp"


def _of_services(*keys: str) -> tuple[str, ...]:
    return tuple(f"services.*.{key}" for key in keys)


_REPLACED: Final = _of_services("command", "entrypoint", "healthcheck.test", "ulimits.*")
_PAIRS: Final = (
    *_of_services("environment", "labels", "annotations", "sysctls", "deploy.labels"),
    *_of_services("build.args", "build.labels", "build.additional_contexts", "build.ssh"),
    *("networks.*.labels", "volumes.*.labels"),
)
_AS_LIST: Final[Mapping[str, Callable[[Node], Node]]] = {
    **dict.fromkeys((*_PAIRS, *_of_services("extra_hosts", "build.extra_hosts")), _assignments),
    **dict.fromkeys(_of_services("dns", "dns_opt", "dns_search", "env_file", "label_file", "tmpfs"), _listed),
}
_AS_TABLE: Final[Mapping[str, Callable[[Node], Node]]] = {
    "services.*.build": _with_context,
    "services.*.depends_on": _by_name(condition="service_started", required="true"),
    "services.*.networks": _by_name(),
}
_IDENTITIES: Final[Mapping[str, Callable[[Node], Hashable]]] = {
    **dict.fromkeys((*_PAIRS, "services.*.tmpfs"), _name),
    **dict.fromkeys(_of_services("volumes", "devices"), _target),
    **dict.fromkeys((*_of_services("env_file", "label_file"), "x-gary.same_everywhere"), _path),
    "services.*.ports": _port,
    "services.*.secrets": _file_in("/run/secrets"),
    "services.*.configs": _file_in(""),
}
"""Of two items that are the same the later one stands where the earlier one stood. Elsewhere equal texts count once."""
