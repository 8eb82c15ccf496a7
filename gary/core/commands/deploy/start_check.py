"""Refuses a deploy if what the hosts have published already shows that a service cannot start.

Only what the deploy adds counts, so that a service that is already waiting prevents no other change. A host that is
down counts as able if it was so last, or if it is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from gary.core.commands.deploy.host_check import lack_of_replication
from gary.core.commands.deploy.warnings import fitting_replicas, max_free_capacity
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.scheduling.placement import is_suitable, requirement, supports
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.host.host_policy import agent_ports
from gary.core.host.resources import AvailableResources
from gary.core.nodes.node_profile import Profile
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, service_of
from gary.runtime.base import NetworkLimit
from gary.spec import Mode, RuntimeName, Service, Spec, needs_network
from gary.spec.host_needs import Need, NeedKind, host_needs

_WAIT_HINT: Final = "change the file or the hosts; to deploy anyway and let it wait, add --allow-pending"
_IN_DAEMON_JSON: Final = "in the default-network-opts of Docker's daemon.json"

_Refusal = tuple[str, str]
"""A cause and a hint."""


async def check_start(here: CommandedNode, state: State, spec: Spec, *, must_fit: bool) -> None:
    """Raises ``CommandError``. Without ``must_fit``, replicas may wait for a host that can run them."""
    cluster = here.cluster
    known = {node: cluster.profile(node) for node in (*sorted(cluster.alive), *cluster.away())}
    hosts = {node: profile for node, profile in known.items() if profile and not profile.room.only_votes}
    running = [each for each in spec.services if each.replicas or each.mode is Mode.GLOBAL]
    for service in running:
        before = state.services.get(service.name) or Service("", network_mode="none")
        _refuse_any(spec, _ports_of_agents(here, state, hosts, before, service))
        _refuse_any(spec, _engine_settings(hosts, before, service))
        if _has_ipv6(spec, service) and not _has_ipv6(state.spec, before):
            _refuse_any(spec, _lack_of_ipv6(hosts, service))
    if not must_fit or not hosts or None in known.values():
        return
    changed = [each for each in running if _needs_more(state.services.get(each.name), each)]
    await here.inventory.check(list(cluster.alive), sorted({need for each in changed for need in _things(each)}))
    for service in changed:
        _refuse_any(spec, _lack_of_hosts(here, state, hosts, service))
    is_replicated = {each.name for each in state.services.values() if each.replicate}
    if any(each.replicate and each.name not in is_replicated for each in running) and not cluster.away():
        _refuse_any(spec, ((cause, _WAIT_HINT) for cause in await lack_of_replication(here, spec)))


def _refuse_any(spec: Spec, refusals: Iterator[_Refusal]) -> None:
    for cause, hint in refusals:
        raise CommandError(ErrorCode.REFUSED, f"cannot deploy {spec.name}: {cause}; nothing was changed", hint)


def _ports_of_agents(
    here: CommandedNode, state: State, hosts: Mapping[NodeId, Profile], before: Service, service: Service
) -> Iterator[_Refusal]:
    """The tunnel has its port on all addresses, but an agent may listen on only one."""
    ports = [port for port in (*service.ingress, *service.fixed_ports) if port not in (*before.ingress, *before.ports)]
    addresses = {member.node: member.address for member in here.swim.members()} if ports else {}
    for port in ports:
        suitable = [node for node, each in hosts.items() if is_suitable(service, each.room, is_running_there=True)]
        if home := state.spec and home_of(state, f"{service.name}/1"):
            suitable = [node for node in suitable if node == home]
        asked = [node for node in (hosts if port in service.ingress else suitable) if node in addresses]
        owners = [
            node
            for node in asked
            if (port.host, port.protocol) in agent_ports(addresses[node], 0, hosts[node].tunnel_port)
            if port.protocol == "udp" or port.host_ip in ("", "0.0.0.0")
        ]
        if owners and (owners == asked or port in service.ingress or service.mode is Mode.GLOBAL):
            user, setting = ("tunnel", "network_port") if port.protocol == "udp" else ("agent", "bind")
            names = listed(sorted(hosts[node].name for node in owners))
            yield (
                f"{service.name} publishes port {port.host}/{port.protocol}, which Gary's {user} uses on {names}",
                f"publish another port; or change {setting} in /etc/gary/gary.toml there, and restart the agent",
            )


def _engine_settings(hosts: Mapping[NodeId, Profile], before: Service, service: Service) -> Iterator[_Refusal]:
    """Yield the engines' settings that would have another effect than under Compose."""

    def named(limit: NetworkLimit) -> str:
        limited = (each for each in hosts.values() if limit in each.room.abilities.network_limits and each.tunnel_port)
        return listed(names) if (names := sorted(each.name for each in limited)) else ""

    if set(service.ingress) - set(before.ingress) and (names := named(NetworkLimit.PORTS_ON_ONE_ADDRESS)):
        yield (
            f"an ingress port of {service.name} would be open on all addresses of {names}, where Docker uses only one",
            f"publish it with 'mode: host', or remove host_binding_ipv4 {_IN_DAEMON_JSON}",
        )
    if networks_of(service) and not networks_of(before) and (names := named(NetworkLimit.SEPARATED_CONTAINERS)):
        yield (
            f"{service.name} could not reach Gary's DNS server on {names}, where Docker separates all containers",
            f"remove enable_icc {_IN_DAEMON_JSON}, and restart Docker",
        )


def _has_ipv6(spec: Spec | None, service: Service) -> bool:
    return spec is not None and any(each.ipv6 and each.name in networks_of(service) for each in spec.networks)


def _lack_of_ipv6(hosts: Mapping[NodeId, Profile], service: Service) -> Iterator[_Refusal]:
    lacking = (each for each in hosts.values() if NetworkLimit.NO_IPV6 in each.room.abilities.network_limits)
    if names := sorted(each.name for each in lacking if is_suitable(service, each.room, is_running_there=True)):
        yield (
            f"{service.name} is in a network with enable_ipv6, but the kernel has no IPv6 on {listed(names)}",
            "remove enable_ipv6, keep the service away with a placement constraint, or boot without ipv6.disable=1",
        )


def _things(service: Service) -> list[Need]:
    """Other checks cover addresses and paths."""
    return sorted(need for need in host_needs(service) if need.kind in (NeedKind.DEVICE, NeedKind.VOLUME))


def _needs_more(old: Service | None, new: Service) -> bool:
    """A new image alone does not count. Its platforms are checked when it is resolved."""

    def needs(service: Service) -> object:
        return requirement(replace(service, pin=None)), service.mode, needs_network(service), _things(service)

    return old is None or old.replicas < new.replicas or needs(old) != needs(new)


def _lack_of_hosts(
    here: CommandedNode, state: State, hosts: Mapping[NodeId, Profile], service: Service
) -> Iterator[_Refusal]:
    if service.runtime is RuntimeName.DOCKER and service.pin is None:  # Some hosts decline an image until it is pinned.
        service = replace(service, image="")
    rooms, reasons = [], set[str]()
    for node, profile in hosts.items():
        if not supports(service.runtime, profile.room) and is_suitable(service, profile.room, is_running_there=True):
            return  # Its engine may only be starting.
        if lack := here.inventory.lack(node, _things(service)):
            reasons.add(lack.refusal)
        elif needs_network(service) and not profile.tunnel_port:
            reasons.add("the host has no private networks; see 'gary doctor' there")
        else:
            rooms.append(_room_for(state, node, profile, service))
    wanted = 1 if service.mode is Mode.GLOBAL else service.replicas
    fitting, limits = fitting_replicas(service, rooms, wanted)
    if fitting < wanted:
        what = f"only {fitting} of the {wanted} replicas of {service.name} fit" if fitting else ""
        yield f"{what or f'no host can run {service.name}'} ({listed(sorted(reasons | limits))})", _WAIT_HINT


def _room_for(state: State, node: NodeId, profile: Profile, service: Service) -> AvailableResources:
    """What the application has counts as free. A host that is being drained still updates its replicas."""
    promises = state.promises_of(node)
    room = max_free_capacity(profile, filter(None, map(state.versions.promised, promises)))
    is_there = any(service_of(promise.slot) == service.name for promise in promises)
    return replace(room, accepting=room.accepting or is_there, ports=frozenset())
