"""Puts new writable relative bind mounts into the application's own directory where they would be refused. No IO."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from urllib.parse import quote

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.carry_over import former_sources, with_sources, writable_relative_mounts
from gary.core.deployments.documents.state import State
from gary.core.host.host_policy import HostUse, normalised
from gary.spec import Spec
from gary.spec.host_data import application_directory, is_within


def with_planned_sources(here: CommandedNode, command: Command, state: State, spec: Spec) -> Spec:
    """Return ``spec`` with the host path of each writable relative bind mount. One that has a path keeps it.

    A new one is moved only if the key's role or every host refuses the user's own path, at which data may exist.
    """
    former = former_sources(state, spec)
    spec = with_sources(spec, former, state.spec)
    fresh = {path: mount for path, mount in writable_relative_mounts(spec).items() if path not in former}
    if not fresh:
        return spec
    rooms = list(filter(None, map(here.cluster.room, (*here.cluster.alive, *here.cluster.away()))))

    def is_refused(source: str) -> bool:
        return command.is_confined or all(room.policy.objection(HostUse(paths=(normalised(source),))) for room in rooms)

    return in_application_directory(state, spec, [path for path, mount in fresh.items() if is_refused(mount.source)])


def in_application_directory(state: State, spec: Spec, paths: list[str]) -> Spec:
    """Return ``spec`` with the mounts of these relative ``paths`` moved, except those that are nested with another.

    Each becomes an entry of the directory itself, which no container can replace with a symbolic link.
    """
    others = {*_relative_paths(spec), *(() if state.spec is None else _relative_paths(state.spec))}
    free = (path for path in paths if not any(_are_nested(path, other) for other in others - {path}))
    return with_sources(spec, {path: f"{application_directory(spec.name)}/{_entry_name(path)}" for path in free})


def _relative_paths(spec: Spec) -> Iterator[str]:
    mounts = (mount for service in spec.services for mount in service.mounts)
    return (mount.beside for mount in mounts if mount.beside and not (mount.read_only and mount.payload))


def _are_nested(first: str, second: str) -> bool:
    project = "/project" * f"{first}/{second}".count("..") + "/project"
    one, other = (posixpath.normpath(f"{project}/{path}") for path in (first, second))
    return is_within(one, other) or is_within(other, one)


def _entry_name(path: str) -> str:
    """Return a file name that no other relative path has: ``data%2Fdb`` for ``data/db``."""
    return path.replace(".", "%2E") if path in (".", "..") else quote(path, safe="")
