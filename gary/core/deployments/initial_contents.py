"""When a host may put what went along with a deploy where a service writes. Pure."""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.home_nodes import companions
from gary.core.deployments.state import State
from gary.frozen_text import IN_PLACE
from gary.identity import NodeId, Slot, service_of
from gary.spec import Mount, Service
from gary.spec.data import FILE, is_seeded, lies_in


def seedable(state: State, node: NodeId, slot: Slot, service: Service) -> frozenset[str]:
    """The sources that ``node`` may make for ``slot`` if they are missing.

    What it has said to have is not among them: that has vanished, and a seed would hide it (rule 11). It counts for
    every slot on the node, since they use the same path, until an operator releases one.
    """
    here = state.data_at(node)
    move = state.turns.get(slot)
    is_released = move is not None and move.turn > 0 and slot not in here
    had = () if is_released else {source for home in here.values() for source in home.sources}
    wanted = (mount.source for mount in service.mounts if is_seeded(service, mount))
    return frozenset(source for source in wanted if not any(lies_in(one, source) for one in had))


def enclosing(state: State, node: NodeId, slot: Slot, service: Service) -> tuple[Mount, ...]:
    """The seeds of other services in which ``service`` writes, as far as ``node`` has yet to lay them down.

    They come first. A directory that was made only to hold the inner path would pass for their data.
    """
    inner = {mount.source for mount in service.mounts if is_seeded(service, mount)}
    found: dict[str, Mount] = {}
    for companion in companions(state, slot) if inner else ():
        other = state.services[service_of(companion)]
        outer = {one for one in seedable(state, node, companion, other) - inner if any(lies_in(s, one) for s in inner)}
        found |= {one.source: one for one in other.mounts if one.source in outer and one.payload and not one.read_only}
    return tuple(found[source] for source in sorted(found))


def with_versions(state: State, service: Service) -> Service:
    """``service``, whose writable files may replace those of any other generation: a rollback brings back its own."""
    mounts = (mount for spec in state.specs.values() for one in spec.services for mount in one.mounts)
    known = [mount for mount in mounts if IN_PLACE + mount.imprint not in mount.replaces]

    def widened(mount: Mount) -> Mount:
        if not mount.imprint.startswith(FILE):
            return mount
        later = (one.imprint for one in known if one.source == mount.source and mount.imprint in one.replaces)
        return replace(mount, replaces=tuple(sorted({*mount.replaces, *later} - {""})))

    return replace(service, mounts=tuple(map(widened, service.mounts)))
