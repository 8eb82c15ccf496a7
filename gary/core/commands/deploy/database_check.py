"""Refuse a change that would delete a container with a database outside its mounts (see ``layer_data``). No IO.

Only an upload can take the database's place. It must have that database's files, at a path that is new both to the
application and to the host, because a directory that is already there would be used instead.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from posixpath import join, normpath
from typing import TYPE_CHECKING

from gary.core.commands.database_refusal import BY_DEPLOY, BY_REPEATING, Naming, refuse, used_paths
from gary.core.commands.volumes.mounts.carry_over import is_unpacked
from gary.core.deployments.backups.restores import dump_in, unfinished, waiting_slots
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.volumes.data_places import all_copies
from gary.core.deployments.volumes.layer_data import kept_databases, lasting
from gary.model.identity import Generation, Slot, service_of
from gary.runtime.base import Database
from gary.spec import Mount, Network, Service, Spec, fingerprint, restarted
from gary.spec.database_signs import databases_among
from gary.spec.files import shown_path
from gary.spec.host_data import TREE, is_within

if TYPE_CHECKING:
    from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
    from gary.core.commands.volumes.mounts.path_search import PathSearchResult


def check_databases_stay(state: State, spec: Spec, name_of: Naming) -> None:
    """Raise ``CommandError`` unless ``spec`` keeps each such container, uploads its data, or calls that disposable."""
    for promise, database, upload in _replaced(state, spec):
        if upload is None:
            refuse(state, promise, database, name_of, BY_DEPLOY)
        if flaw := _flaw_of(state, promise, database, upload):
            refuse(state, promise, database, name_of, BY_DEPLOY, flaw, upload)


def check_uploads_arrive(state: State, spec: Spec, found: PathSearchResult, hosts: Hosts, plan: MountPlan) -> None:
    """Raise ``CommandError`` if the host of such a container may not give the new one the upload with its data."""
    for promise, database, upload in () if hosts.allows_new_data else _replaced(state, spec):
        if upload is None or _is_deployed(state, promise, upload) or _flaw_of(state, promise, database, upload):
            continue
        path, host = shown_path(upload.beside), hosts.name(promise.node)
        there = found.imprints.get(upload.beside, {}).get(promise.node, upload.imprint)
        is_elsewhere = upload.beside in found.former or any(each.name == upload.source for each in plan.locations)
        if is_elsewhere or (there != upload.imprint and not is_unpacked(upload)):
            flaw = f"{host} already has {path}, and would use that instead of your copy"
            refuse(state, promise, database, hosts.name, BY_DEPLOY, flaw, upload)
        if promise.node not in hosts.rooms:
            refuse(
                state, promise, database, hosts.name, BY_DEPLOY, f"{host} is unreachable, and may already have {path}"
            )


def check_containers_stay(state: State, spec: Spec, name_of: Naming) -> None:
    """The same for a restart or a restore, which upload nothing. The dump of a backup may take a database's place."""
    after = replace(state, specs={Generation("", 0, "0"): spec})
    restored = unfinished(after) if spec.restore != (state.spec and state.spec.restore) else {}
    stopped = {slot for node in state.holders if restored for slot in waiting_slots(after, node)}
    for promise, database, _ in _replaced(state, spec, {*restored, *stopped}):
        if not dump_in(restored.get(promise.slot, {})):
            refuse(state, promise, database, name_of, BY_REPEATING)


def with_databases_given_up(state: State, spec: Spec, new_mark: Callable[[], str]) -> Spec:
    """Apply ``--new-data``. A host does not replace such a container only because its networks have changed."""
    new = {service.name: service for service in spec.services}
    names = {service_of(promise.slot) for promise, _ in kept_databases(state)} & new.keys()
    names = {name for name in names if _networks(state.spec, new[name]) != _networks(spec, new[name])}
    return restarted(spec, names, new_mark()) if names else spec


def _replaced(
    state: State, spec: Spec, displaced: Collection[Slot] = ()
) -> Iterator[tuple[Promise, Database, Mount | None]]:
    """Yield each database whose container would go, with the uploaded directory that ``spec`` mounts in its place."""
    for promise, database in kept_databases(state):
        slot, after = promise.slot, State(specs={Generation("", 0, "0"): spec})
        new = after.service(slot)
        if not _has_container(state, slot) or (new and not lasting(new, [database])):
            continue
        if new is None or not _has_container(after, slot):
            yield promise, database, None
        elif slot in displaced or _is_changed(state, after, promise, new):
            around = (mount for mount in new.mounts if is_within(database.directory, normpath(mount.target)))
            mount = max(around, key=lambda each: len(normpath(each.target)), default=None)
            yield promise, database, mount if mount and mount.imprint.startswith(TREE) else None


def _has_container(state: State, slot: Slot) -> bool:
    return state.wants(slot) or service_of(slot) in state.stopped_services


def _is_changed(state: State, after: State, promise: Promise, new: Service) -> bool:
    """A container is also replaced with the settings of its networks, and with the one whose namespaces it joins."""
    kept = fingerprint(state.services[new.name]), state.versions.fingerprints.get((promise.generation, new.name))
    owner, next_owner = state.services.get(new.namespace_owner), after.services.get(new.namespace_owner)
    if owner and next_owner and fingerprint(owner) != fingerprint(next_owner):
        return True
    used = next_owner if next_owner and new.network_of else new
    return fingerprint(new) not in kept or _networks(state.spec, used) != _networks(after.spec, used)


def _networks(spec: Spec | None, service: Service) -> list[Network]:
    declared = {each.name: replace(each, key="", ipv6=each.ipv6 or None) for each in (spec.networks if spec else ())}
    return [declared.get(name, Network(name)) for name in networks_of(service)]


def _flaw_of(state: State, promise: Promise, database: Database, upload: Mount) -> str:
    """Return why ``upload`` cannot be a copy of ``database``, or an empty string."""
    path = shown_path(upload.beside)
    has = databases_among(normpath(join(upload.target, each)) for each in upload.database_files)
    if (database.program, database.directory) not in has:
        return f"{path} has no files of {database.program} for that directory"
    was_written = any(upload.source in home.sources for home in all_copies(state))
    if (was_written or upload.beside in used_paths(state)) and not _is_deployed(state, promise, upload):
        return f"the data that the application has had in {path} is older, and its host would use that"
    return ""


def _is_deployed(state: State, promise: Promise, upload: Mount) -> bool:
    """Whether an earlier deploy has accepted the mount, and its update has not replaced the container yet."""
    mounts = state.services[service_of(promise.slot)].mounts
    return any((each.beside, each.target) == (upload.beside, upload.target) for each in mounts)
