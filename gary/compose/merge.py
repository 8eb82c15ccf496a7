"""Merge a Compose override file into a base file, by the rules of compose-go's ``override`` package.

Mappings are merged key by key, lists are concatenated, and a later scalar replaces an earlier one. The tables at the
end of this module list the exceptions. Every node keeps its position, so errors and relative paths refer to the
original file. Nothing is validated here: a value of the wrong type is passed on to its parser.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from gary.compose.errors import WarnAt
from gary.compose.readers import is_null, items
from gary.compose.tree import Entry, Items, Node, Table, Text, under

_USER_KEYED_SCOPES: Final = frozenset({"services", "networks", "volumes", "services.*.networks", "services.*.ulimits"})
"""Mappings whose keys are user-chosen names. A scope has ``*`` in place of such a key."""


def merged(base: Node, over: Node, scope: str = "") -> Node:
    """Merge the override value ``over`` into ``base``. ``scope`` is the key path of both, such as ``services.*``."""
    if scope in _REPLACED or (scope == "services.*.logging" and _have_different_drivers(base, over)):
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
        return replace(
            over, items=tuple(merged(earlier.get(_field(later, "subnet"), later), later) for later in over.items)
        )
    identity = _IDENTITIES.get(scope, _scalar_text)
    found = {identity(item) or index: item for index, item in enumerate((*base.items, *over.items))}
    return replace(over, items=tuple(found.values()))


def merged_tables(base: Table, over: Table, scope: str = "") -> Table:
    """Merge the override mapping ``over`` into the mapping ``base``, key by key."""
    entries = dict(base.entries)
    for key, entry in over.entries.items():
        if key not in entries:
            entries[key] = entry
            continue
        value = merged(entries[key].value, entry.value, _inner(scope, key))
        entries[key] = Entry(entry.place if value.place == entry.value.place else entries[key].place, value)
    return Table(base.place, entries)


def cleared(base: Table, over: Table, warn: WarnAt, scope: str = "") -> Table:
    """Return ``base`` without the keys that the override file ``over`` tags with ``!reset`` or ``!override``."""
    entries = {key: entry for key, entry in base.entries.items() if key not in over.clears}
    for key, entry in over.entries.items():
        if key not in entries or not isinstance(entry.value, Table):
            continue
        inner, earlier = _inner(scope, key), entries[key].value
        earlier = _AS_TABLE[inner](earlier) if inner in _AS_TABLE else earlier
        if isinstance(earlier, Table):
            entries[key] = replace(entries[key], value=cleared(earlier, entry.value, warn, inner))
        elif isinstance(earlier, Items) and (kept := entry.value.clears - entry.value.entries.keys()):
            reason = "as in Compose, it cannot remove items from a list or from a value merged from two files"
            warn(entry.place, f"!reset of {', '.join(sorted(kept))} has no effect: {reason}. Use {key}: !override")
    return replace(base, entries=entries)


def _inner(scope: str, key: str) -> str:
    return f"{scope}.{'*' if scope in _USER_KEYED_SCOPES else key}" if scope else key


def _have_different_drivers(base: Node, over: Node) -> bool:
    return len({_field(base, "driver"), _field(over, "driver")} - {""}) == 2


# Convert keys that have several syntaxes to the one in which they are merged.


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
        is_short = isinstance(node, Items) and all(map(_scalar_text, node.items))
        return Table(node.place, {_scalar_text(item): entry(item) for item in items(node)}) if is_short else node

    return form


def _with_context(node: Node) -> Node:
    return Table(node.place, {"context": Entry(node.place, node)}) if _scalar_text(node) else node


# Identity functions: list items with equal identities replace each other. An empty identity matches nothing.


def _scalar_text(node: Node | None) -> str:
    return node.text if isinstance(node, Text) else ""


def _field(node: Node, key: str) -> str:
    return _scalar_text(under(node, key))


def _name(node: Node) -> str:
    return _scalar_text(node).partition("=")[0]


def _target(node: Node) -> str:
    target = _field(node, "target") or _scalar_text(node).split(":")[:2][-1]
    return target and posixpath.normpath(target)


def _file_in(directory: str) -> Callable[[Node], str]:
    return lambda node: _field(node, "target") or f"{directory}/{_field(node, 'source') or _scalar_text(node)}"


def _path(node: Node) -> Hashable:
    return node.place.directory, _field(node, "path") or _scalar_text(node)


def _port(node: Node) -> Hashable:
    if isinstance(node, Table):
        address, host, target, protocol = (_field(node, key) for key in ("host_ip", "published", "target", "protocol"))
    else:
        numbers, _, protocol = _scalar_text(node).partition("/")
        address, host, target = ("", "", *numbers.rsplit(":", 2))[-3:]
    return address.strip("[]") or "0.0.0.0", host, target, protocol or "tcp"


def _service_scopes(*keys: str) -> tuple[str, ...]:
    return tuple(f"services.*.{key}" for key in keys)


_REPLACED: Final = _service_scopes(
    "command", "entrypoint", "healthcheck.test", "ulimits.*", "x-gary.backup.dump", "x-gary.backup.load"
)
_PAIRS: Final = (
    *_service_scopes("environment", "labels", "annotations", "sysctls", "deploy.labels"),
    *_service_scopes("build.args", "build.labels", "build.additional_contexts", "build.ssh"),
    *("networks.*.labels", "volumes.*.labels"),
)
_AS_LIST: Final[Mapping[str, Callable[[Node], Node]]] = {
    **dict.fromkeys((*_PAIRS, *_service_scopes("extra_hosts", "build.extra_hosts")), _assignments),
    **dict.fromkeys(_service_scopes("dns", "dns_opt", "dns_search", "env_file", "label_file", "tmpfs"), _listed),
}
_AS_TABLE: Final[Mapping[str, Callable[[Node], Node]]] = {
    "services.*.build": _with_context,
    "services.*.depends_on": _by_name(condition="service_started", required="true"),
    "services.*.networks": _by_name(),
}
_IDENTITIES: Final[Mapping[str, Callable[[Node], Hashable]]] = {
    **dict.fromkeys((*_PAIRS, "services.*.tmpfs"), _name),
    **dict.fromkeys(_service_scopes("volumes", "devices"), _target),
    **dict.fromkeys((*_service_scopes("env_file", "label_file"), "x-gary.same_everywhere"), _path),
    "services.*.ports": _port,
    "services.*.secrets": _file_in("/run/secrets"),
    "services.*.configs": _file_in(""),
}
"""The identity function of each list. A later item replaces an earlier one with the same identity, in its position.

In all other lists, duplicate strings are dropped.
"""
