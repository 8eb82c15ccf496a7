"""Begin a replicated group on the host that has data at its absolute paths. No IO.

A path that the home lacks begins empty in replicated storage. So the engine cannot refuse the container, as it does
for a missing ordinary path, and the deploy has to check instead.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import GroupSpec, replicated_groups
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.volumes.data_places import stopped_slots, stored_data
from gary.core.deployments.volumes.home_nodes import home_of
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, index_of, service_of
from gary.spec import Mount, MountType, Spec, sources
from gary.spec.host_data import EMPTY, host_path_of, written_data


def place_at_existing_paths(state: State, spec: Spec, found: PathSearchResult, hosts: Hosts, plan: MountPlan) -> None:
    """Add homes to ``plan``. Raises ``CommandError`` if a group would begin without data that another host may have."""
    coming = replace(state, specs={Generation("", 0, "0"): spec}, groups=())  # Also those that must begin again.
    known = {host_path_of(mount) for service in state.services.values() for mount in written_data(service)} | found.used
    taken: dict[str, set[NodeId]] = {}
    for group in replicated_groups(coming).values():
        services = [coming.services[service_of(slot)] for slot in group.slots]
        absolute = (mount for service in services for mount in written_data(service) if not mount.beside)
        mounts = {path: mount for mount in absolute if (path := host_path_of(mount)) and path not in known}
        eligible = [
            node
            for node, room in sorted({**hosts.other_rooms, **hosts.rooms}.items())
            if room is None or all(is_suitable(service, room, is_running_there=True) for service in services)
        ]
        having = {p: [n for n in eligible if found.imprints.get(p, {}).get(n, EMPTY) != EMPTY] for p in mounts}
        others = taken.setdefault(service_of(group.name), set())
        claims = [node for nodes in having.values() for node in nodes if node not in others]
        home = _present_home(coming, group, plan.homes)
        if claims and not home:
            if hosts.have_homes:
                plan.warnings.append(
                    f"{group.name} may return to the host of an earlier deploy, where a missing path begins empty; "
                    f"its new paths have data on {hosts.named(sorted(set(claims)))}"
                )
                continue
            home = max(claims, key=claims.count)
            plan.homes |= dict.fromkeys(group.writers, home)
        others.add(home)
        if index_of(group.name) != "1":
            continue  # Further replicas have their own data, and may begin without any.
        for path, nodes in having.items():
            if not nodes:
                _check_searched(mounts[path], eligible, found, hosts)
            elif home and home not in nodes:
                problem = f"{path} has data on {hosts.named(nodes)}, but {group.name} needs it on {hosts.name(home)}"
                hosts.check_may_start_without(spec.name, problem, f"copy it to {hosts.name(home)}")


def _present_home(state: State, group: GroupSpec, planned: Mapping[str, NodeId]) -> NodeId:
    """Return the node that has, or is about to get, other data of the group; or an empty string."""
    homes = (planned.get(slot) or home_of(state, slot) for slot in group.slots)
    written = {source for slot in group.writers for source in sources(state.services[service_of(slot)])}
    former = (home.node for home in stored_data(state).values() if written.intersection(home.sources))
    running = (promise.node for slot in group.slots for promise in state.active_promises.get(slot, ()))
    return next(filter(None, (*homes, *former, *running, *map(stopped_slots(state).get, group.slots))), "")


def _check_searched(mount: Mount, nodes: Sequence[NodeId], found: PathSearchResult, hosts: Hosts) -> None:
    """Raise if the directory of a volume with ``o: bind`` can only be on hosts that did not answer."""
    path = host_path_of(mount)
    is_missing = mount.type is MountType.VOLUME and path in found.lacking and path not in found.imprints
    if is_missing and (silent := [node for node in nodes if node not in found.lacking[path]]):
        message = f"cannot check whether {path} has data on {hosts.named(silent)}, and no other host has that path"
        hint = "deploy again when all hosts can be checked, or create the directory on another host to start empty"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint)
