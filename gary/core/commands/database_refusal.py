"""Refuse to delete a container with a database outside its mounts, and say how to keep the data. No IO."""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import chain, count
from typing import NoReturn

from gary.core.deployments.containers.container_names import container_name
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.layer_data import describe, kept_databases, setting_for_cache
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of
from gary.runtime.base import Database
from gary.spec import Mount, fingerprint
from gary.spec.host_data import has_initial_contents
from gary.text.shell_commands import shell_command

Naming = Callable[[NodeId], str]
BY_DEPLOY = "deploy with --new-data"
BY_REPEATING = "add --new-data to this command"
"""The two ways to give up the data."""


def check_slots_have_no_database(state: State, slots: Collection[Slot], name_of: Naming) -> None:
    """Raise ``CommandError`` if a command may not replace the containers of ``slots``."""
    for promise, database in kept_databases(state):
        if promise.slot in slots:
            refuse(state, promise, database, name_of, BY_REPEATING)


def used_paths(state: State) -> set[str]:
    """Return the relative paths that the kept generations of the application mount writable."""
    services = (service for spec in state.specs.values() for service in spec.services)
    return {mount.beside for each in services for mount in each.mounts if has_initial_contents(each, mount)}


def refuse(
    state: State,
    promise: Promise,
    database: Database,
    name_of: Naming,
    to_lose: str,
    flaw: str = "",
    upload: Mount | None = None,
) -> NoReturn:
    """``flaw``: why ``upload`` does not count. The advice names another directory, because a copy cannot go into it."""
    service, host = state.versions.promised(promise) or state.services[service_of(promise.slot)], name_of(promise.node)
    container = container_name(state.name, promise.slot, promise.node, fingerprint(service))
    taken = {*used_paths(state), upload and upload.beside}
    names = chain([f"{service.name}-data"], (f"{service.name}-data-{number}" for number in count(2)))
    copy = f"./{next(name for name in names if name not in taken)}"
    stop = shell_command("gary stop {}/{}", state.name, service.name)
    save = shell_command("sudo docker cp --archive {} {}", f"{container}:{database.directory}", copy)
    keep = (
        f"run '{save}' on {host}, bring that copy to your project, and add '{copy}:{database.directory}' to its volumes"
    )
    if database.directory == "/":
        keep = f"copy its files with 'docker cp' on {host} to a mounted directory, and deploy with --new-data"
    hint = (
        f"to keep the data, run '{stop}', {keep}; if it is only a cache, add '{setting_for_cache(service, database)}' "
        f"to {service.name}; to lose it this once, {to_lose}"
    )
    cause = f"{describe(promise.slot, database)}, and would be deleted with its container"
    raise CommandError(ErrorCode.REFUSED, f"cannot change {state.name}: {cause}{flaw and f'; {flaw}'}", hint)
