"""Resolve references to other services of the same file: ``network_mode: container:NAME`` and ``volumes_from``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from gary.compose.errors import Conflict, InvalidValue, Problems
from gary.compose.readers import text
from gary.compose.tree import Entry, Items, Node, Table, Text
from gary.spec.host_data import source_of
from gary.spec.model import Mount, MountType
from gary.spec.sidecars import NAMESPACES

Entries = Mapping[str, Entry]

_DEPTH_MAX = 32


def with_namespaces_of_services(entries: Entries, services: Entries) -> Entries:
    """Rewrite a namespace's ``container:NAME`` to ``service:SERVICE`` if that service has the ``container_name``."""
    found = dict(entries)
    for key in NAMESPACES.keys() & entries.keys():
        if isinstance(mode := entries[key].value, Text):
            kind, _, container = mode.text.partition(":")
            if kind == "container" and (owner := _service_of(container, services)):
                found[key] = replace(entries[key], value=replace(mode, text=f"service:{owner}"))
    return found


def volumes_from_mounts(
    node: Node, services: Entries, read: Callable[[Node], Mount | None], problems: Problems
) -> tuple[Mount, ...]:
    """Return the mounts that one ``volumes_from`` item refers to.

    ``read`` parses a ``volumes`` item. Raises ``InvalidValue``.
    """
    seen, found = set[str](), list[Mount]()

    def borrow(item: Node, depth: int, *, is_read_only: bool) -> None:
        name, mode = _lender(item, services, problems)
        if name in seen:
            return
        if depth > _DEPTH_MAX:
            reason = f"volumes_from is nested more than {_DEPTH_MAX} levels deep"
            raise InvalidValue(node.place, reason, "Name the service that has the volumes")
        seen.add(name)
        is_read_only |= mode == "ro"
        for inner in _items(services[name], "volumes_from"):
            borrow(inner, depth + 1, is_read_only=is_read_only)
        for mount in map(read, _items(services[name], "volumes")):
            if mount is not None and mount.type is not MountType.TMPFS:
                found.append(replace(mount, read_only=mount.read_only or is_read_only))

    borrow(node, 1, is_read_only=False)
    if not found or not all(map(source_of, found)):
        reason = "cannot use volumes_from: the service has no volumes, or has anonymous ones, which cannot be shared"
        raise Conflict(node.place, reason, "Mount named volumes in that service")
    return tuple(found)


def _lender(node: Node, services: Entries, problems: Problems) -> tuple[str, str]:
    """Return the service and the mode of a ``volumes_from`` item."""
    problems.count(node.place, values=1)
    written = text(node)
    name, _, mode = written.removeprefix("container:").partition(":")
    if written.startswith("container:"):
        problems.count(node.place, values=len(services))
        name = _service_of(name, services)
    if name not in services:
        reason = (
            f"cannot use the volumes of {written[:64]!r}: it is not a service of this file and may run on another node"
        )
        raise InvalidValue(node.place, reason, "Declare its volumes with external: true, and mount them")
    if mode not in ("", "ro", "rw"):
        raise InvalidValue(node.place, f"invalid volumes_from mode {mode[:64]!r}: expected ro or rw")
    return name, mode


def _service_of(container: str, services: Entries) -> str:
    names = ((name, _under(entry, "container_name")) for name, entry in services.items())
    return next((name for name, own in names if isinstance(own, Text) and own.text == container), "")


def _items(service: Entry, key: str) -> tuple[Node, ...]:
    node = _under(service, key)
    return node.items if isinstance(node, Items) else ()


def _under(service: Entry, key: str) -> Node | None:
    entry = service.value.entries.get(key) if isinstance(service.value, Table) else None
    return entry.value if entry else None
