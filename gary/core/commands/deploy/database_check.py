"""Refuse a change that would delete a container with a database outside its mounts (see ``layer_data``). No IO."""

from __future__ import annotations

from collections.abc import Callable
from posixpath import normpath

from gary.core.deployments.containers.container_names import container_name
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.layer_data import describe, kept_databases, lasting, setting_for_cache
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.runtime.base import Database
from gary.spec import Service, Spec, fingerprint
from gary.spec.host_data import TREE, is_within
from gary.text.shell_commands import shell_command


def check_databases_stay(state: State, spec: Spec, name_of: Callable[[NodeId], str]) -> None:
    """Raise ``CommandError`` unless ``spec`` keeps each such container, uploads its data, or calls that disposable."""
    for promise, database in kept_databases(state):
        slot, after = promise.slot, State(specs={Generation("", 0, "0"): spec})
        old, new = state.services[service_of(slot)], after.service(slot)
        if not _has_container(state, slot) or (new and (not lasting(new, [database]) or _uploads(new, database))):
            continue
        kept = fingerprint(old), state.versions.fingerprints.get((promise.generation, old.name))
        if new is None or not _has_container(after, slot) or fingerprint(new) not in kept:
            message = f"cannot change {state.name}: {describe(slot, database)}, and would be deleted with its container"
            raise CommandError(ErrorCode.REFUSED, message, _advice(state, promise, name_of(promise.node), database))


def _has_container(state: State, slot: Slot) -> bool:
    return state.wants(slot) or service_of(slot) in state.stopped_services


def _uploads(service: Service, database: Database) -> bool:
    filled = (mount for mount in service.mounts if mount.imprint.startswith(TREE))
    return any(is_within(database.directory, normpath(mount.target)) for mount in filled)


def _advice(state: State, promise: Promise, host: str, database: Database) -> str:
    service = state.versions.promised(promise) or state.services[service_of(promise.slot)]
    container = container_name(state.name, promise.slot, promise.node, fingerprint(service))
    copy, stop = f"./{service.name}-data", shell_command("gary stop {}/{}", state.name, service.name)
    save = shell_command("sudo docker cp --archive {} {}", f"{container}:{database.directory}", copy)
    keep = (
        f"run '{save}' on {host}, bring that copy to your project, and add '{copy}:{database.directory}' to its volumes"
    )
    if database.directory == "/":
        keep = f"copy its files with 'docker cp' on {host} to a mounted directory, and deploy with --new-data"
    return (
        f"to keep the data, run '{stop}', {keep}; if it is only a cache, add '{setting_for_cache(service, database)}' "
        f"to {service.name}; to lose it this once, deploy with --new-data"
    )
