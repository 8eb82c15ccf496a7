"""Decides whether a writable relative bind mount starts from uploaded files or from data already on a host. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.carry_over import (
    is_unpacked,
    likeliest_source,
    slots_writing,
    with_mounts,
    with_sources,
    writable_relative_mounts,
    writes,
)
from gary.core.commands.volumes.mounts.edits import EditPlan, choose_version
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import after, is_suitable, refusal, requirement
from gary.core.deployments.volumes.data_places import all_copies, assigned_node
from gary.core.deployments.volumes.home_nodes import group_of, home_of, slots_on_same_host
from gary.core.host.resources import AvailableResources
from gary.core.volumes.path_search import OTHER
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.spec import Mount, Service, Spec
from gary.spec.files import shown_path
from gary.spec.host_data import EMPTY, FILE, TREE, UNKNOWN, code_paths, has_initial_contents
from gary.spec.path_index import PathIndex


def relative_mounts_to_search(old: Spec | None, spec: Spec) -> list[Mount]:
    """Return the writable relative bind mounts that are new, and may already exist on any host."""
    known = writable_relative_mounts(old)
    return [mount for path, mount in writable_relative_mounts(spec).items() if path not in known]


def with_uploads(spec: Spec, chosen: Mapping[str, Mount]) -> Spec:
    """Return ``spec`` with the upload of the ``chosen`` mount of each writable relative path."""
    by_source = {mount.source: mount for mount in reversed(list(chosen.values()))}
    index = PathIndex(by_source)

    def with_seed(service: Service, mount: Mount) -> Mount:
        seed = chosen.get(mount.beside)
        if seed is not None and has_initial_contents(service, mount):
            seeded = replace(mount, payload=seed.payload, imprint=seed.imprint, database_files=seed.database_files)
            return seeded.with_edit_of(seed)
        # A service that only reads the path, or a part of it, restarts with each edit too.
        if seed is None and mount.beside:
            seed = next((by_source[source] for source in index.around(mount.source)), None)
        return mount if seed is None or mount.payload else mount.with_edit_of(seed)

    return with_mounts(spec, with_seed)


def plan_initial_contents(
    state: State, spec: Spec, found: PathSearchResult, hosts: Hosts, plan: MountPlan, taken_over: Iterable[str] = ()
) -> tuple[Spec, EditPlan]:
    """Choose the initial contents of each writable relative bind mount, add to ``plan``, and return the spec to deploy.

    ``taken_over``: the paths that Compose has. Raises ``CommandError`` if a service might start without existing data.
    """
    known, edits = writable_relative_mounts(state.spec), EditPlan(needless=set(taken_over))
    fresh = {path: mount for path, mount in writable_relative_mounts(spec).items() if path not in known}
    former = {
        path: likeliest_source(mount, found.former[path]) for path, mount in fresh.items() if path in found.former
    }
    spec = with_sources(spec, former)
    chosen, code = writable_relative_mounts(spec), code_paths(spec.services)
    for path in sorted(chosen.keys() & known.keys()):
        before, mount, seen = known[path], chosen[path], found.edited.get(path)
        chosen[path], notes = choose_version(
            state, before, mount, seen, hosts.client_node, hosts.name, edits, is_code=path in code
        )
        plan.notes += notes
        # While the deployment is failing, unchanged contents are uploaded again, since all copies may have been lost.
        if chosen[path] is before and not (state.is_failing and before.imprint == mount.imprint):
            edits.needless.add(path)
    chosen |= {path: _with_replaced(state, chosen[path], found, hosts) for path in fresh}
    spec = with_uploads(spec, chosen)
    if fresh:
        coming = replace(state, specs={Generation("", 0, "0"): spec})
        _check_all_hosts_replied(spec, fresh, found, hosts)
        if not hosts.have_homes:
            given, plan.homes = plan.homes, _choose_home_nodes(coming, fresh, found, hosts, plan.homes)
            for path in sorted(fresh.keys() - found.former.keys() - edits.needless):
                _check_one_choice(coming, chosen[path], found, hosts, plan, plan.homes.keys() - given.keys())
        for path in sorted(fresh):
            _report_new_mount(coming, chosen[path], found, hosts, plan, edits)
        if hosts.away:
            paths = listed([shown_path(path) for path in sorted(fresh)])
            plan.warnings.append(
                f"cannot check for existing data at {paths} on {hosts.named(hosts.away)} (unreachable)"
            )
    return spec, edits


def absent_paths(state: State, spec: Spec, found: PathSearchResult) -> list[str]:
    """Return the read-only host paths that no host has, and for which the client may upload an empty directory.

    A host that is down may have a new path. That does not matter if the service has been reading an upload there.
    """
    creatable = {directory.path for directory in spec.new_directories if directory.may_create}
    uploaded = {(name, mount.target) for name, each in state.services.items() for mount in each.mounts if mount.payload}
    return sorted(
        {
            mount.source
            for service in spec.services
            for mount in service.mounts
            if mount.read_only and mount.source in found.lacking and mount.source not in found.imprints
            if mount.source in creatable or (service.name, mount.target) in uploaded
        }
    )


def _with_replaced(state: State, mount: Mount, found: PathSearchResult, hosts: Hosts) -> Mount:
    """Let a new mount replace the unwritten uploads of an earlier one, which are the only hashes that hosts tell.

    If the service uses the user's own copy, on the host of the deploy, mark that as the original. A deploy from another
    checkout then does not overwrite it. The client may be remote, so an earlier upload does not count as one.
    """
    kind = next((kind for kind in (FILE, TREE) if mount.imprint.startswith(kind)), None)
    imprints = found.imprints.get(mount.beside, {}) if kind else {}
    earlier = {each for each in imprints.values() if each.startswith(kind or "")} - {mount.imprint, f"{kind}{OTHER}"}
    was_mounted = any(mount.beside in writable_relative_mounts(spec) for spec in state.specs.values())
    is_upload = kind == TREE and (was_mounted or mount.beside in found.former)
    is_original = imprints.get(hosts.client_node) == mount.imprint and not is_upload
    original_at, modes = hosts.client_node if is_original else "", mount.modes if mount.imprint else ""
    return replace(mount, modes=modes, replaces=tuple(sorted(earlier)), in_place="", original_at=original_at)


def _check_all_hosts_replied(spec: Spec, fresh: Mapping[str, Mount], found: PathSearchResult, hosts: Hosts) -> None:
    for node in sorted(found.silent.keys() & hosts.rooms.keys()):
        possible = [
            service for service in spec.services if is_suitable(service, hosts.rooms[node], is_running_there=False)
        ]
        if paths := [
            shown_path(path) for path in sorted(fresh) if any(writes(candidate, path) for candidate in possible)
        ]:
            message = f"cannot check whether {hosts.name(node)} already has {listed(paths)}: {found.silent[node]}"
            hint = "nothing was deployed; try again, or exclude that host with a placement constraint"
            raise CommandError(ErrorCode.UNAVAILABLE, message, hint)


def _has_other_data(mount: Mount, imprint: str) -> bool:
    """Whether a host's content hash ``imprint`` shows data that is not empty and may differ from the upload."""
    return imprint == UNKNOWN or imprint not in ("", EMPTY, mount.imprint)


def _data_rank(mounts: Sequence[Mount], found: PathSearchResult, node: NodeId) -> tuple[int, ...]:
    """Rank ``node`` by the data that it already has at the paths of ``mounts``.

    The tuple counts directories with differing data, all paths with differing data, all non-empty paths, and matching
    empty directories.
    """
    there = [(mount, found.imprints.get(mount.beside, {}).get(node, "")) for mount in mounts]
    return (
        sum(_has_other_data(mount, imprint) and not imprint.startswith(FILE) for mount, imprint in there),
        sum(_has_other_data(mount, imprint) for mount, imprint in there),
        sum(imprint not in ("", EMPTY) for _, imprint in there),
        sum(imprint == EMPTY and mount.imprint in ("", EMPTY) for mount, imprint in there),
    )


def _choose_home_nodes(
    state: State, fresh: Mapping[str, Mount], found: PathSearchResult, hosts: Hosts, chosen: Mapping[Slot, NodeId]
) -> dict[Slot, NodeId]:
    """Assign one unplaced replica of a service to each host that already has the service's bind mount paths.

    Other replicas can run anywhere. A host with its own data is chosen even if it has no free capacity now: the replica
    then waits rather than starting without the data.
    """
    homes, rooms = dict(chosen), dict(hosts.rooms)
    for first in dict.fromkeys(group_of(state, slot) for slot in state.current_replicas if state.data.has_data(slot)):
        group = (first, *slots_on_same_host(state, first))
        services = [state.services[service_of(slot)] for slot in group]
        paths = {m.beside for service in services for m in service.mounts if has_initial_contents(service, m)}
        mounts = [fresh[path] for path in sorted(paths & fresh.keys())]
        if not mounts or any(
            slot in chosen
            or home_of(state, slot)
            or assigned_node(state, slot) is not None
            or slot in state.active_promises
            for slot in group
        ):
            continue
        claims = {node: claim for node in sorted(rooms) if any(claim := _data_rank(mounts, found, node))}
        taken = {node for mount in mounts for node in slots_writing(state, mount, homes)} if claims else set()
        left = {node: capacity_after(services, rooms[node]) for node in claims}
        able = [
            node
            for node, (_, own, *_) in claims.items()
            if node not in taken
            and (left[node] or (own and all(is_suitable(s, rooms[node], is_running_there=True) for s in services)))
        ]
        if able:
            home = max(able, key=lambda node: (claims[node], node != hosts.client_node))
            rooms[home] = left[home] or rooms[home]
            homes |= {slot: home for slot in group if state.data.has_data(slot)}
    return homes


def capacity_after(services: Sequence[Service], room: AvailableResources) -> AvailableResources | None:
    """Return the capacity left in ``room`` after one replica of each service, or None if they do not fit."""
    for needed in map(requirement, services):
        if refusal(needed, room):
            return None
        room = after(room, needed)
    return room


def _check_one_choice(
    state: State, mount: Mount, found: PathSearchResult, hosts: Hosts, plan: MountPlan, ranked: Iterable[Slot]
) -> None:
    """Raise ``CommandError`` if a host has a directory that may be the service's data, and gets no replica.

    That is allowed if the service gets another host's directory, and the file or its other data has chosen that host.
    ``ranked``: the slots whose home only ``_data_rank`` has chosen.
    """
    assert state.spec is not None
    if is_unpacked(mount):
        return
    names = {service_of(slot) for slot in state.current_replicas if state.data.has_data(slot)}
    services = [state.services[name] for name in sorted(names) if writes(state.services[name], mount.beside)]
    imprints = found.imprints.get(mount.beside, {})
    having = {node for node, imprint in imprints.items() if imprint not in ("", EMPTY) and not imprint.startswith(FILE)}
    other = {node for node in having if _has_other_data(mount, imprints[node])}
    if not (services and other) or any(each.name == mount.source for each in plan.locations):
        return
    path, users = shown_path(mount.beside), set(slots_writing(state, mount, plan.homes))
    if having.isdisjoint(users):
        cause = f"{mount.source} has files on {hosts.named(sorted(other))}, but {services[0].name} would run elsewhere"
        hosts.check_may_start_without(state.spec.name, cause, "let it run there, or copy the files to its host")
        return
    # On the host of the deploy, Compose would have used the user's own directory.
    unused = (other | having & {hosts.client_node}) - users
    rivals = [node for node in hosts.rooms if node in unused and hosts.can_run(services, node)]
    if rivals and not {service.name for service in services}.isdisjoint(map(service_of, ranked)):
        cause = f"{hosts.named([*rivals, *having & users])} have files at {path}, which may differ"
        hint = (
            f"choose one with the constraint 'node.hostname == HOST' in deploy.placement of {services[0].name}, which "
            "you can remove after that deploy; if it only reads there, add ':ro'; if all hosts share the files, list "
            "the path in x-gary.same_everywhere"
        )
        raise CommandError(ErrorCode.CONFLICT, f"cannot deploy {state.spec.name}: {cause}", hint)


def _check_is_data(state: State, mount: Mount, hosts: str) -> None:
    """Refuse an edit of a path that a removed deployment has written. Even code needs its lost uploads."""
    services = state.services.values()
    if not any(m.beside == mount.beside and m.target in each.include_data for each in services for m in each.mounts):
        path = shown_path(mount.beside)
        cause = f"{path} has been written on {hosts}, so your edits since the removal would stay behind"
        hint = (
            "if it is data, list it in the service's x-gary.include_data; if it is code, list it in x-gary.code, "
            "deploy the files as they were before the removal, and then your edits"
        )
        raise CommandError(ErrorCode.REFUSED, f"cannot deploy {state.name}: {cause}", hint)


def _report_new_mount(
    state: State, mount: Mount, found: PathSearchResult, hosts: Hosts, plan: MountPlan, edits: EditPlan
) -> None:
    path, imprints = shown_path(mount.beside), found.imprints.get(mount.beside, {})
    own = [node for node, each in imprints.items() if _has_other_data(mount, each) and each not in mount.replaces]
    if any(each.name == mount.source for each in plan.locations):
        return  # The choice has its own note.
    if not own and not set(imprints.values()).isdisjoint(mount.replaces):
        edits.updated.append(mount.beside)
        plan.notes.append(f"{path} has changed since an earlier deploy left it at {mount.source}, and will be uploaded")
        return
    if mount.beside in found.former:
        proviso = "" if set(imprints.values()) - {EMPTY} else " instead of your copy, unless that data was deleted"
        plan.notes.append(
            f"{path} reuses the data that an earlier deployment with this name left at {mount.source}{proviso}"
        )
        if (
            mount.imprint.startswith((FILE, TREE))
            and own
            and not (is_unpacked(mount) or mount.beside in found.unedited)
        ):
            _check_is_data(state, mount, hosts.named(own))
        return
    users = slots_writing(state, mount, plan.homes)
    having = [node for node in users if node in imprints]
    if mount.imprint == UNKNOWN and (lacking := _services_at_risk(state, mount, own, hosts, plan.homes)):
        message = (
            f"cannot upload {path}: it is too large or unreadable, and {listed(lacking)} may run on a host that lacks "
            "it"
        )
        hint = (
            "if the path is larger than GARY_FILES_MAX (default: 1g), raise that limit; otherwise deploy as a user "
            f"who can read all of it; or copy it to {mount.source} on each host that may run the service"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)
    if having:
        otherwise = f"; other hosts start with your copy ({_size(mount)})" if mount.payload else ""
        plan.notes.append(f"{path} already exists on {hosts.named(having)} and will be used as is{otherwise}")
    elif mount.payload:
        plan.notes.append(f"{path} will be uploaded ({_size(mount)}), to {mount.source} on the service's host")
    elif mount.imprint != UNKNOWN:
        plan.notes.append(f"{path} starts as an empty directory, at {mount.source} on the service's host")
    writing = {home.node for home in all_copies(state) if mount.source in home.sources}
    winners = [node for node in own if node in users and node not in writing]
    if winners and mount.imprint.startswith((FILE, TREE)):
        differs = "may differ" if any(imprints[node] == UNKNOWN for node in winners) else "differs"
        plan.warnings.append(
            f"{path} on {hosts.named(winners)} {differs} from your copy, and the service will use the host's; if that "
            f"is outdated, copy yours to {mount.source} there, or add ':ro' if the service only reads it"
        )
    if passed_over := [node for node in own if node not in users]:
        has = "may have" if any(imprints[node] == UNKNOWN for node in passed_over) else "has"
        plan.warnings.append(
            f"{path} {has} different contents on {hosts.named(passed_over)}, but no replica is placed there; to use "
            "those contents, add a constraint or run 'gary release APP/SERVICE --to HOST'"
        )


def _services_at_risk(
    state: State, mount: Mount, having: Sequence[NodeId], hosts: Hosts, homes: Mapping[Slot, NodeId]
) -> list[str]:
    """Return the services that write to ``mount`` and could be placed on a host that does not have its path.

    A service is safe if its home nodes or constraints restrict it to the hosts in ``having``.
    """

    def is_running_there(service: Service) -> bool:
        slots = [slot for slot in state.current_replicas if service_of(slot) == service.name]
        if slots and all((homes.get(slot) or home_of(state, slot)) in having for slot in slots):
            return True
        return bool(having) and not any(hosts.can_run([service], node) for node in hosts.rooms.keys() - having)

    return [
        name
        for name, service in state.services.items()
        if writes(service, mount.beside) and not is_running_there(service)
    ]


def _size(mount: Mount) -> str:
    return shown_size(0 if mount.payload is None else mount.payload.size_bytes)


def shown_size(size_bytes: int) -> str:
    if size_bytes >= 1024**3:
        return f"{size_bytes / 1024**3:.1f} GiB"
    return f"{size_bytes / 1024**2:.1f} MiB" if size_bytes >= 1024**2 else f"{-(-size_bytes // 1024)} KiB"
