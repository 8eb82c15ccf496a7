"""Parse ``x-gary.include_data`` and ``x-gary.exclude_data``, which say which mounts hold a service's data."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from gary.compose.errors import InvalidValue, Problems
from gary.compose.readers import host_path, read_list, text
from gary.compose.tree import Entry, Node
from gary.spec import Service
from gary.spec.host_data import is_in_memory, source_of


def with_data_selection(service: Service, gary: Mapping[str, Entry], directory: Path, problems: Problems) -> Service:
    """Return ``service`` with both lists, as paths in the container. ``gary`` is the service's ``x-gary``."""

    def targets(node: Node) -> list[str]:
        written = text(node)
        source = host_path(written, directory, node.place) if written.startswith((".", "/", "~")) else written
        found = [mount.target for mount in service.mounts if source and source in (mount.source, mount.external_name)]
        found = found or [mount.target for mount in service.mounts if mount.target == source]
        if not found:
            hint = "Give a volume's name, a host path or a path in the container, as it is under volumes"
            raise InvalidValue(node.place, f"the service does not mount {written[:64]!r}", hint)
        return found

    def read(key: str) -> tuple[str, ...]:
        if key not in gary:
            return ()
        lists = problems.read(lambda node: read_list(node, problems, targets), gary[key].value, ())
        return tuple(sorted({target for each in lists for target in each}))

    return replace(service, include_data=read("include_data"), exclude_data=read("exclude_data"))


def without_data_in_memory(service: Service) -> Service:
    """Add the volumes in memory to ``exclude_data``. Their contents do not outlive their host anyway."""
    in_memory = (mount.target for mount in service.mounts if is_in_memory(mount) and source_of(mount))
    return replace(service, exclude_data=tuple(sorted({*service.exclude_data, *in_memory})))
