"""Check that each floating address leads clients to one host, and that this host serves them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from gary.core.deployments.networks.address_holds import HoldState
from gary.model.identity import DeploymentId, service_of
from gary.runtime.base import ContainerState
from gary.spec import Mode, Service
from simulations.checkers.base import Checker
from simulations.checkers.convergence import states_by_deployment
from simulations.checkers.membership import active_hosts
from simulations.cluster import Cluster
from simulations.host import Host


class AddressHolders(Checker):
    name = "addresses"
    about = "exactly one host has each floating address, it serves the address's services, and clients are led to it"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        users: dict[str, list[tuple[DeploymentId, Service]]] = {}
        for id, states in states_by_deployment(cluster).items():
            state = next(iter(states.values()))
            spec, claiming = state.spec, {hold.node for hold in state.holds if hold.state is HoldState.CLAIMING}
            claiming |= {hold.node for hold in state.holds if hold.state is HoldState.HELD and hold.problem}
            if claiming and (unfinished := [host for host in active_hosts(cluster) if host.node in claiming]):
                yield f"the claim command has not finished on {_names(unfinished)}"
            for service in () if spec is None else spec.services:
                for address in service.floating_addresses if service.replicas or service.mode is Mode.GLOBAL else ():
                    users.setdefault(address, []).append((id, service))
        for address, services in users.items():
            yield from _violations(cluster, address, services)
        for address in sorted({address for host in cluster.hosts for address in host.floating} - users.keys()):
            if holders := cluster.lan.holders(address):
                yield f"no application uses {address}, but it is on {_names(holders)}"


def _violations(cluster: Cluster, address: str, services: Sequence[tuple[DeploymentId, Service]]) -> Iterator[str]:
    is_claimed, is_name = bool(services[0][1].address_claim), ":" not in address and not address[-1].isdecimal()
    target = cluster.provider.records.get(address) if is_claimed else cluster.lan.reached(address)
    holders = cluster.lan.holders(address)
    if not is_name and len(holders) != 1:
        yield f"expected one host to have {address}, found: {_names(holders)}"
    elif target is None or not (is_name or target in holders):
        yield f"clients of {address} are led to {_names([target] if target else [])}, not to its holder"
    else:
        for id, service in services:
            if not serves(cluster, target, id, service):
                yield f"{address} leads to {target.name}, which does not serve {service.name}"


def serves(cluster: Cluster, host: Host, id: DeploymentId, service: Service) -> bool:
    """Whether a container of ``service`` gets the connections to its published ports on ``host``."""
    now, is_forwarded = cluster.clock.now, bool(service.ingress and not service.ports)
    if is_forwarded and (host.agent is None or id not in host.agent.deployments):
        return False
    return any(
        (container.labels.deployment, service_of(container.labels.slot)) == (id, service.name)
        and container.state is ContainerState.RUNNING
        and now < each.fenced_from_s(container.id)
        for each in (cluster.hosts if is_forwarded else [host])
        for container in each.engine.present(now)
    )


def _names(hosts: Sequence[Host]) -> str:
    return ", ".join(host.name for host in hosts) or "no host"
