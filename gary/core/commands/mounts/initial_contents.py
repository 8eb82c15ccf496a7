"""What becomes of the paths beside the Compose file that services write, by what hosts have there. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from gary.core.commands.mounts.carry_over import (
    is_revised,
    likeliest,
    needless_seeds,
    seeds_of,
    with_mounts,
    with_sources,
)
from gary.core.commands.mounts.path_search import Found
from gary.core.commands.node_names import listed
from gary.core.deployments.home_nodes import companions, group_of, home_of
from gary.core.deployments.placement import AvailableResources, after, refusal, requirement, suits
from gary.core.deployments.state import State
from gary.errors import CommandError, ErrorCode
from gary.frozen_text import IN_PLACE, ORIGINAL_AT
from gary.identity import Generation, NodeId, Slot, service_of
from gary.spec import Mount, MountType, Service, Spec
from gary.spec.data import EMPTY, FILE, TREE, UNKNOWN, is_seeded
from gary.spec.files import written

VERSIONS_MAX = 16
"""A home that has missed more versions of a file takes its own for one that the service has changed."""


@dataclass(frozen=True, slots=True)
class Hosts:
    """``rooms``: of the live ones. ``given_at``: where the command is typed, if that is known. ``have_homes``: some
    have data of an earlier deployment of the name, and will say of which slots. ``other_rooms``: of the hosts
    that are away or have not introduced themselves, as far as they are known.
    """

    rooms: Mapping[NodeId, AvailableResources]
    name: Callable[[NodeId], str]
    away: Sequence[NodeId] = ()
    given_at: NodeId = ""
    have_homes: bool = False
    other_rooms: Mapping[NodeId, AvailableResources | None] = field(default_factory=dict)

    def named(self, nodes: Sequence[NodeId]) -> str:
        return listed(sorted(map(self.name, nodes)))


@dataclass(slots=True)
class Seeding:
    """``homes``: the slots that are to start where their paths are already. ``host_paths``: what lies beside the
    Compose file, and stays a path of the hosts for all services. ``needless``: seeds that a command need not pack.
    """

    homes: dict[Slot, NodeId] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    host_paths: list[str] = field(default_factory=list)
    needless: list[str] = field(default_factory=list)


def to_search(old: Spec | None, spec: Spec) -> list[Mount]:
    """What ``seeded`` has to know about: the paths that are new, and the files that the user has changed."""
    known = seeds_of(old)
    return [mount for path, mount in seeds_of(spec).items() if path not in known or is_revised(known[path], mount)]


def seeded(state: State, spec: Spec, found: Found, hosts: Hosts) -> tuple[Spec, Seeding]:
    """What to deploy for ``spec``. Raises ``CommandError`` if a service might start without data that there are."""
    known, plan = seeds_of(state.spec), Seeding(needless=needless_seeds(state, spec))
    fresh = {path: mount for path, mount in seeds_of(spec).items() if path not in known}
    former = {path: likeliest(mount, found.former[path]) for path, mount in fresh.items() if path in found.former}
    spec = with_sources(spec, former)
    chosen = seeds_of(spec)
    for path in sorted(chosen.keys() & known.keys()):
        chosen[path] = _version(state, known[path], chosen[path], found, hosts, plan)
    chosen |= {path: _with_original(chosen[path], found, hosts) for path in fresh}

    def with_seed(service: Service, mount: Mount) -> Mount:
        seed = chosen.get(mount.beside)
        if seed is not None and is_seeded(service, mount):
            return replace(mount, payload=seed.payload, imprint=seed.imprint, replaces=seed.replaces)
        return mount if seed is None or mount.payload else replace(mount, replaces=seed.replaces)

    spec = with_mounts(spec, with_seed)
    if fresh:
        coming = replace(state, specs={Generation("", 0, "0"): spec})
        _check_that_all_have_said(spec, fresh, found, hosts)
        plan.homes = {} if hosts.have_homes else _homes(coming, fresh, found, hosts)
        for path in sorted(fresh):
            _tell_of_fresh(coming, chosen[path], found, hosts, plan)
        if hosts.away:
            paths = listed([written(path) for path in sorted(fresh)])
            plan.warnings.append(f"{hosts.named(hosts.away)}, away now, could not be asked for {paths}")
    return spec, plan


def tell_of_host_paths(state: State, given: Spec, spec: Spec, plan: Seeding) -> None:
    """Say what stays a path of the hosts if ``spec`` is deployed for ``given``, and what is none any longer."""
    going = _beside(spec)
    if staying := sorted({path for _, path in _beside(given) - going}):
        paths = listed([written(path) for path in staying])
        plan.notes.append(f"each host uses its own {paths} as before, until the service changes in another way")
    plan.host_paths = sorted(set(staying) - {path for _, path in going})
    read = {
        (name, mount.target): mount.source
        for name, service in state.services.items()
        for mount in service.mounts
        if mount.type is MountType.BIND and mount.read_only and mount.payload is None
    }
    plan.warnings += [
        f"{service.name} reads your {written(mount.beside)} from now on, and no longer what its host has; "
        f"to keep that, write {source}"
        for service in spec.services
        for mount in service.mounts
        if mount.read_only and mount.payload and (source := read.get((service.name, mount.target)))
    ]


def _beside(spec: Spec) -> set[tuple[str, str]]:
    return {(service.name, mount.beside) for service in spec.services for mount in service.mounts if mount.beside}


def _version(state: State, before: Mount, mount: Mount, found: Found, hosts: Hosts, plan: Seeding) -> Mount:
    """Which of the two counts, of a path that has gone along before."""
    path = written(mount.beside)
    if not is_revised(before, mount):
        is_changed = mount.imprint not in (before.imprint, "", UNKNOWN)
        hint = "; your copy does not go along again, as it would with ':ro'" if is_changed else ""
        plan.notes.append(f"{path} stays as the service has it, at {mount.source}{hint}")
        return before
    versions = tuple(one for one in (*before.replaces, before.imprint) if one.startswith(FILE))
    users = _users(state, mount, {})
    imprints = found.imprints.get(mount.beside, {})
    writers = [node for node in users if imprints.get(node, mount.imprint) not in (*versions, mount.imprint)]
    originals = [one for one in users if ORIGINAL_AT + one in before.replaces and imprints.get(one) != mount.imprint]
    if writers := sorted({*writers, *originals}):
        plan.warnings.append(
            f"{path} has changed both here and on {hosts.named(writers)}: the service's is kept; "
            f"to use yours, copy it to {mount.source} there and deploy again"
        )
        if originals or len(writers) == len(users):
            return before
    unseen = [node for node in users if node not in imprints]
    proviso = f"; on {hosts.named(unseen)} it is used unless the service has changed its own" if unseen else ""
    plan.notes.append(f"{path} has changed and goes along ({_size(mount)}){proviso}")
    # There it may be the user's only copy, or what the service has written to it.
    if having := [node for node in users if imprints.get(node) == mount.imprint]:
        versions = (*(() if having == users else versions), IN_PLACE + mount.imprint)
    return _with_original(replace(mount, replaces=versions[-VERSIONS_MAX:]), found, hosts)


def _with_original(mount: Mount, found: Found, hosts: Hosts) -> Mount:
    """Where the user's file is the service's, too, no copy from another checkout may take its place."""
    if mount.imprint.startswith(FILE) and found.imprints.get(mount.beside, {}).get(hosts.given_at) == mount.imprint:
        return replace(mount, replaces=(*mount.replaces, ORIGINAL_AT + hosts.given_at))
    return mount


def _writes(service: Service, path: str) -> bool:
    return any(one.beside == path and is_seeded(service, one) for one in service.mounts)


def _users(state: State, mount: Mount, homes: Mapping[Slot, NodeId]) -> list[NodeId]:
    """The nodes on which the path is written, or will be by ``homes``."""
    names = {name for name, service in state.services.items() if _writes(service, mount.beside)}
    nodes: set[NodeId] = set()
    for slot in {*state.current_replicas, *state.standing, *state.at_home}:
        if service_of(slot) in names:
            nodes.update(homes.get(one) or home_of(state, one) for one in (slot, *companions(state, slot)))
            nodes.update(promise.node for promise in state.standing.get(slot, ()))
    return sorted(nodes - {""})


def _check_that_all_have_said(spec: Spec, fresh: Mapping[str, Mount], found: Found, hosts: Hosts) -> None:
    for node in sorted(found.silent.keys() & hosts.rooms.keys()):
        possible = [service for service in spec.services if suits(service, hosts.rooms[node], is_kept=False)]
        if paths := [written(path) for path in sorted(fresh) if any(_writes(one, path) for one in possible)]:
            message = f"{hosts.name(node)} did not say whether it has {listed(paths)} already: {found.silent[node]}"
            hint = "nothing was deployed; try again, or keep the service from that host with a constraint"
            raise CommandError(ErrorCode.UNAVAILABLE, message, hint)


def _is_own(mount: Mount, imprint: str) -> bool:
    """Whether a host with that ``imprint`` has something that the deploy does not bring."""
    return imprint == UNKNOWN or imprint not in ("", EMPTY, mount.imprint)


def _claim(mounts: Sequence[Mount], found: Found, node: NodeId) -> tuple[int, ...]:
    """How many of these the node has: directories of its own, files of its own, copies, and empty directories."""
    there = [(mount, found.imprints.get(mount.beside, {}).get(node, "")) for mount in mounts]
    return (
        sum(_is_own(mount, imprint) and not imprint.startswith(FILE) for mount, imprint in there),
        sum(_is_own(mount, imprint) for mount, imprint in there),
        sum(imprint not in ("", EMPTY) for _, imprint in there),
        sum(imprint == EMPTY and mount.imprint in ("", EMPTY) for mount, imprint in there),
    )


def _homes(state: State, fresh: Mapping[str, Mount], found: Found, hosts: Hosts) -> dict[Slot, NodeId]:
    """A host that has a service's paths gets one of its slots that have no home yet. The others go anywhere.

    A host with data of its own gets it though it has no room now: the slot waits, and does not start without them.
    """
    homes, rooms = dict[Slot, NodeId](), dict(hosts.rooms)
    for first in dict.fromkeys(group_of(state, slot) for slot in state.current_replicas if state.has_data(slot)):
        group = (first, *companions(state, first))
        services = [state.services[service_of(slot)] for slot in group]
        mounts = [mount for path, mount in fresh.items() if any(_writes(one, path) for one in services)]
        if not mounts or any(home_of(state, slot) or slot in state.turns or slot in state.standing for slot in group):
            continue
        claims = {node: claim for node in sorted(rooms) if any(claim := _claim(mounts, found, node))}
        taken = {node for mount in mounts for node in _users(state, mount, homes)} if claims else set()
        left = {node: _room_after(services, rooms[node]) for node in claims}
        able = [
            node
            for node, (_, own, *_) in claims.items()
            if node not in taken
            and (left[node] or (own and all(suits(s, rooms[node], is_kept=True) for s in services)))
        ]
        if able:
            home = max(able, key=lambda node: (claims[node], node != hosts.given_at))
            rooms[home] = left[home] or rooms[home]
            homes |= {slot: home for slot in group if state.has_data(slot)}
    return homes


def _room_after(services: Sequence[Service], room: AvailableResources) -> AvailableResources | None:
    """None: they do not fit."""
    for needed in map(requirement, services):
        if refusal(needed, room):
            return None
        room = after(room, needed)
    return room


def _tell_of_fresh(state: State, mount: Mount, found: Found, hosts: Hosts, plan: Seeding) -> None:
    path, imprints = written(mount.beside), found.imprints.get(mount.beside, {})
    own = [node for node, imprint in imprints.items() if _is_own(mount, imprint)]
    if mount.beside in found.former:
        plan.notes.append(f"{path} stays as an earlier deployment of that name has left it, at {mount.source}")
        if mount.imprint.startswith(FILE) and own:
            plan.warnings.append(
                f"{path} on {hosts.named(own)} differs from yours, and is kept; copy yours there, or add ':ro'"
            )
        return
    users = _users(state, mount, plan.homes)
    having = [node for node in users if node in imprints]
    if mount.imprint == UNKNOWN and (lacking := _lacking(state, mount, own, hosts, plan.homes)):
        message = (
            f"{path} is too large to go along or cannot be read, and {listed(lacking)} may run on a host without it"
        )
        hint = (
            "if it is larger than GARY_FILES_MAX (default: 1g), raise that; otherwise deploy as a user who may read "
            f"all of it; or copy it to {mount.source} on each host that may run the service"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)
    if having:
        otherwise = f"; any other host begins with your copy ({_size(mount)})" if mount.payload else ""
        plan.notes.append(f"{path} is on {hosts.named(having)} already, and is used as it is there{otherwise}")
    elif mount.payload:
        plan.notes.append(f"{path} goes along once ({_size(mount)}), to {mount.source} where the service runs")
    elif mount.imprint != UNKNOWN:
        plan.notes.append(f"{path} begins as an empty directory, at {mount.source} where the service runs")
    writing = {home.node for home in state.homes if mount.source in home.sources}
    winners = [node for node in own if node in users and node not in writing]
    if winners and mount.imprint.startswith((FILE, TREE)):
        differs = "may differ" if any(imprints[node] == UNKNOWN for node in winners) else "differs"
        plan.warnings.append(
            f"{path} on {hosts.named(winners)} {differs} from yours, and is what the service gets; "
            f"if it is outdated, copy yours to {mount.source} there, or add ':ro' if the service only reads it"
        )
    if passed_over := [node for node in own if node not in users]:
        has = "may have" if any(imprints[node] == UNKNOWN for node in passed_over) else "has"
        plan.warnings.append(
            f"{path} {has} other contents on {hosts.named(passed_over)}, where no slot is sent for them; "
            "a constraint, or 'gary release SLOT --to HOST', does that"
        )


def _lacking(
    state: State, mount: Mount, having: Sequence[NodeId], hosts: Hosts, homes: Mapping[Slot, NodeId]
) -> list[str]:
    """The services that write to the path, and that neither homes nor constraints keep to the hosts ``having`` it."""

    def is_kept(service: Service) -> bool:
        slots = [slot for slot in state.current_replicas if service_of(slot) == service.name]
        if slots and all((homes.get(slot) or home_of(state, slot)) in having for slot in slots):
            return True
        others = (room for node, room in hosts.rooms.items() if node not in having)
        return bool(having) and not any(suits(service, room, is_kept=True) for room in others)

    return [name for name, service in state.services.items() if _writes(service, mount.beside) and not is_kept(service)]


def _size(mount: Mount) -> str:
    size_bytes = 0 if mount.payload is None else mount.payload.size_bytes
    return f"{size_bytes / 1024**2:.1f} MiB" if size_bytes >= 1024**2 else f"{-(-size_bytes // 1024)} KiB"
