"""Names of services and networks that Compose takes and a spec does not: with capitals or dots, or ``_`` in front.

They are made plain in the tree, with all that refers to them. Containers still find a service as the file calls it:
name servers do not tell capitals apart, and any other name becomes an alias.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from gary.compose.errors import Problems, Tell
from gary.compose.tree import Entry, Items, Node, Table, Text, entries_under, under, with_value
from gary.identity import plain_name
from gary.spec.limits import HOST_NAME, NAME
from gary.spec.model import Alias, RuntimeName, Service

WRITTEN_NAME_RULE: Final = "1 to 63 of a-z, A-Z, 0-9, _, - and ., with a letter or a digit among them"


def with_plain_names(tree: Table, problems: Problems, warn: Tell) -> tuple[Table, dict[str, str]]:
    """The tree, and for each service that has another name there the one that was written."""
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
            name: Entry(one.place, _renamed_under(one.value, references)) if isinstance(one.value, Table) else one
            for name, one in node.entries.items()
        }
        tree = with_value(tree, "services", replace(node, entries=entries))
    tree = _renamed_under(tree, {"services": service, "networks": network})
    return tree, {plain: written for written, plain in services.items()}


def also_called(service: Service, written: str) -> Service:
    """``service``, found by the name that the file gives it."""
    is_in_network = service.runtime is RuntimeName.DOCKER and service.network_mode == "bridge"
    if written.lower() == service.name or not is_in_network or not HOST_NAME.fullmatch(written):
        return service
    return replace(service, aliases=tuple(sorted({*service.aliases, Alias(written)}, key=repr)))


def _renamings(entries: Mapping[str, Entry], problems: Problems, warn: Tell) -> dict[str, str]:
    found, bearers = {}, {name: name for name in entries}
    for name, entry in entries.items():
        plain = plain_name(name)
        # With x- in front it would be taken for an extension.
        if plain == name or not NAME.fullmatch(plain) or plain.startswith("x-"):
            continue
        if bearers.setdefault(plain, name) == name:
            found[name] = plain
            warn(entry.place, f"is called {plain} in Gary")
        else:
            problems.add(
                entry.place, f"is called {plain} in Gary, and so is {bearers[plain]}", "Rename one", spoils=True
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
