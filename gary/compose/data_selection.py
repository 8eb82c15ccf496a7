"""Parse ``include_data``, ``exclude_data`` and ``code`` in ``x-gary``, which say what a service's mounts hold."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

from gary.compose.errors import InvalidValue, Problems
from gary.compose.readers import host_path, read_list, text
from gary.compose.tree import Entry, Node
from gary.spec import Service
from gary.spec.host_data import has_initial_contents, is_in_memory, source_of


def with_data_selection(service: Service, gary: Mapping[str, Entry], directory: Path, problems: Problems) -> Service:
    """Return ``service`` with these lists, as paths in the container. ``gary`` is the service's ``x-gary``."""

    def targets(node: Node) -> list[str]:
        written = text(node)
        source = host_path(written, directory, node.place) if written.startswith((".", "/", "~")) else written
        found = [mount.target for mount in service.mounts if source and source in (mount.source, mount.external_name)]
        found = found or [mount.target for mount in service.mounts if mount.target == source]
        if not found:
            hint = "Give a volume's name, a host path or a path in the container, as it is under volumes"
            raise InvalidValue(node.place, f"the service does not mount {written[:64]!r}", hint)
        return found

    def targets_of_code(node: Node) -> list[str]:
        found = targets(node)
        if not all(has_initial_contents(service, mount) for mount in service.mounts if mount.target in found):
            raise InvalidValue(node.place, "expected a writable relative bind mount", "Remove it from the list")
        if not set(found).isdisjoint(included):
            raise InvalidValue(node.place, "the path is also in include_data", "List it as either data or code")
        return found

    def read(key: str, item: Callable[[Node], list[str]] = targets) -> tuple[str, ...]:
        if key not in gary:
            return ()
        lists = problems.read(lambda node: read_list(node, problems, item), gary[key].value, ())
        return tuple(sorted({target for each in lists for target in each}))

    included = read("include_data")
    return replace(
        service, include_data=included, exclude_data=read("exclude_data"), code=read("code", targets_of_code)
    )


def without_data_in_memory(service: Service) -> Service:
    """Add the volumes in memory to ``exclude_data``. Their contents do not outlive their host anyway."""
    in_memory = (mount.target for mount in service.mounts if is_in_memory(mount) and source_of(mount))
    return replace(service, exclude_data=tuple(sorted({*service.exclude_data, *in_memory})))
