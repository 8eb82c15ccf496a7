"""Decide whether a host may initialize a writable bind mount from files uploaded with the deploy. No IO."""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.model.frozen_text import IN_PLACE
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Mount, Service
from gary.spec.host_data import FILE, has_initial_contents, is_within


def seedable(state: State, node: NodeId, slot: Slot, service: Service) -> frozenset[str]:
    """Return the mount sources that ``node`` may create from uploaded files for ``slot`` if they are missing.

    Sources that the node has recorded as its data are excluded: if one is missing, recreating it would hide the data
    loss (rule 11). This applies to every slot on the node, because they use the same path, until an operator releases a
    slot.
    """
    here = state.data.data_at(node)
    move = state.data.latest_moves.get(slot)
    is_released = move is not None and move.turn > 0 and slot not in here
    had = () if is_released else {source for home in here.values() for source in home.sources}
    wanted = (mount.source for mount in service.mounts if has_initial_contents(service, mount))
    return frozenset(source for source in wanted if not any(is_within(path, source) for path in had))


def enclosing_mounts(state: State, node: NodeId, slot: Slot, service: Service) -> tuple[Mount, ...]:
    """Return other services' uninitialized mounts that contain a path that ``service`` writes to.

    They must be initialized first. Otherwise a parent directory created only for the inner path would be mistaken for
    their data.
    """
    inner = {mount.source for mount in service.mounts if has_initial_contents(service, mount)}
    found: dict[str, Mount] = {}
    for companion in slots_on_same_host(state, slot) if inner else ():
        other = state.services[service_of(companion)]
        outer = {
            item for item in seedable(state, node, companion, other) - inner if any(is_within(s, item) for s in inner)
        }
        found |= {
            item.source: item for item in other.mounts if item.source in outer and item.payload and not item.read_only
        }
    return tuple(found[source] for source in sorted(found))


def with_versions(state: State, service: Service) -> Service:
    """Return ``service`` with its writable files allowed to replace later versions, so a rollback restores them."""
    mounts = (mount for spec in state.specs.values() for item in spec.services for mount in item.mounts)
    known = [mount for mount in mounts if IN_PLACE + mount.imprint not in mount.replaces]

    def widened(mount: Mount) -> Mount:
        if not mount.imprint.startswith(FILE):
            return mount
        later = (item.imprint for item in known if item.source == mount.source and mount.imprint in item.replaces)
        return replace(mount, replaces=tuple(sorted({*mount.replaces, *later} - {""})))

    return replace(service, mounts=tuple(map(widened, service.mounts)))
