"""Normalize service and network names that Compose allows but a spec does not: upper case, dots, or a leading ``_``.

The names and all references to them are replaced in the YAML tree. Containers can still resolve a service by its
original name: DNS is case-insensitive, and any other spelling becomes an alias.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from gary.compose.errors import Problems, WarnAt
from gary.compose.tree import Entry, Items, Node, Table, Text, entries_under, under, with_value
from gary.model.identity import normalized_name
from gary.spec.limits import HOST_NAME, NAME
from gary.spec.model import Alias, RuntimeName, Service

WRITTEN_NAME_RULE: Final = "1 to 63 characters of a-z, A-Z, 0-9, _, - and ., including a letter or a digit"


def with_normalized_names(tree: Table, problems: Problems, warn: WarnAt) -> tuple[Table, dict[str, str]]:
    """Normalize the service and network names in ``tree``.

    Return the new tree, and a map from the new name of each renamed service to its original name.
    """
    services, networks = (_renamings(entries_under(tree, kind), problems, warn) for kind in ("services", "networks"))

    def service(name: str) -> str:
        return services.get(name, name)

    def network(name: str) -> str:
        return networks.get(name, name)

    def before_colon(written: str) -> str:
        name, colon, rest = written.partition(":")
        return service(name) + colon + rest

    def mode(written: str) -> str:
        kind, _, name = written.partition(":")
        return f"service:{service(name)}" if kind == "service" and name else written

    references = {"depends_on": service, "networks": network, "links": before_colon, "volumes_from": before_colon}
    references |= dict.fromkeys(("network_mode", "pid", "ipc"), mode)
    if isinstance(node := under(tree, "services"), Table):
        entries = {
            name: Entry(entry.place, _renamed_under(entry.value, references))
            if isinstance(entry.value, Table)
            else entry
            for name, entry in node.entries.items()
        }
        tree = with_value(tree, "services", replace(node, entries=entries))
    tree = _renamed_under(tree, {"services": service, "networks": network})
    return tree, {plain: written for written, plain in services.items()}


def with_original_name_alias(service: Service, written: str) -> Service:
    """Add the service's original name ``written`` as a DNS alias, if normalizing changed more than its letter case."""
    is_in_network = service.runtime is RuntimeName.DOCKER and service.network_mode == "bridge"
    if written.lower() == service.name or not is_in_network or not HOST_NAME.fullmatch(written):
        return service
    return replace(service, aliases=tuple(sorted({*service.aliases, Alias(written)}, key=repr)))


def _renamings(entries: Mapping[str, Entry], problems: Problems, warn: WarnAt) -> dict[str, str]:
    found, owners = {}, {name: name for name in entries}
    for name, entry in entries.items():
        plain = normalized_name(name)
        # A name that begins with x- would be mistaken for an extension key.
        if plain == name or not NAME.fullmatch(plain) or plain.startswith("x-"):
            continue
        if owners.setdefault(plain, name) == name:
            found[name] = plain
            warn(entry.place, f"Gary normalizes this name to {plain}")
        else:
            problems.add(
                entry.place,
                f"this name and {owners[plain]} both normalize to {plain}",
                "Rename one of the two",
                suppress_follow_ups=True,
            )
    return found


def _renamed_under(table: Table, renamers: Mapping[str, Callable[[str], str]]) -> Table:
    for key, rename in renamers.items():
        if key in table.entries:
            table = with_value(table, key, _renamed(table.entries[key].value, rename))
    return table


def _renamed(node: Node, rename: Callable[[str], str]) -> Node:
    if isinstance(node, Text):
        return replace(node, text=rename(node.text))
    if isinstance(node, Items):
        return replace(node, items=tuple(_renamed(item, rename) for item in node.items))
    return replace(node, entries={rename(name): entry for name, entry in node.entries.items()})
