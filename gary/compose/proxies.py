"""Make sure that a reverse proxy sees its sites, on whichever hosts they run.

A proxy gets the cluster socket if that can serve it. Otherwise it keeps the engine's socket, and its sites stay on its
host. That needs all its sites to be in its own file, so the file is refused if they may not be.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from gary.compose.docker_socket import has_second_way, is_of_other_engine, with_cluster_socket
from gary.compose.errors import Problems
from gary.compose.proxy_programs import Proxy, as_proxy, with_local_endpoint
from gary.compose.secrets_and_configs import Declarations
from gary.compose.tree import Entry, Text, under
from gary.spec import DEFAULT_NETWORK, Mode, Network, RuntimeName, Service
from gary.spec.routing_labels import routing_labels

_KEEP_ENGINE: Final = "add 'x-gary: {docker_socket: engine}', and give it and its sites a constraint for the same node"


class _Obstacle(NamedTuple):
    """Why the cluster socket cannot serve a proxy, and how to change that."""

    cause: str
    fix: str


def with_proxies(
    services: Sequence[Service],
    written: Mapping[str, Entry],
    networks: Mapping[str, Network],
    declarations: Declarations,
    problems: Problems,
) -> list[Service]:
    """Return ``services`` with the socket or the local sites of each proxy. ``written`` has the YAML of each."""
    proxies = {each.name: proxy for each in services if (proxy := as_proxy(each, services, declarations))}
    found = []
    for service in services:
        if service.name in proxies:
            found.append(_served(service, proxies[service.name], services, written[service.name], networks, problems))
            continue
        if not proxies and _is_hidden_site(service) and not _has_choice(written[service.name]):
            reason = "a proxy cannot see the routing labels of a service on the host's network from another node"
            hint = f"To deploy it anyway, add 'x-gary: {{docker_socket: engine}}'. {_fix_for_site(service)}"
            problems.add_conflict(written[service.name].place, reason, hint)
        found.append(service)
    return found


def _served(
    service: Service,
    proxy: Proxy,
    services: Sequence[Service],
    entry: Entry,
    networks: Mapping[str, Network],
    problems: Problems,
) -> Service:
    if service.docker_socket:
        return with_local_endpoint(service, services)
    others = [each for each in services if each is not service and each.mode is not Mode.GLOBAL]
    sites = [each for each in others if _is_site(each)]
    if not _has_choice(entry):
        if (obstacle := _obstacle(service, proxy, services, entry)) is None:
            return with_local_endpoint(with_cluster_socket(service), services)
        joined = _networks(next((each for each in services if each.name == service.network_of), service))
        sites = sites or [each for each in others if not joined.isdisjoint(_networks(each))]
        is_shared = any(networks[name].external_name for name in joined & networks.keys())
        is_spread = any(each.mode is Mode.GLOBAL or each.replicas > 1 for each in (service, *proxy.relays))
        if is_shared or is_spread or proxy.uses_swarm or _network_mode(entry) in ("host", "bridge") or not sites:
            reason = f"the proxy would see only the sites on its own node, because {obstacle.cause}"
            problems.add_conflict(entry.place, reason, f"{obstacle.fix}; or {_KEEP_ENGINE}")
    relays = [each for each in proxy.relays if each in others]
    local_sites = tuple(sorted({each.name for each in (*sites, *relays)}))
    return service if service.mode is Mode.GLOBAL else replace(service, local_sites=local_sites)


def _obstacle(service: Service, proxy: Proxy, services: Sequence[Service], entry: Entry) -> _Obstacle | None:
    if not proxy.reads_labels:
        cause = "Gary's socket for all nodes is known to serve only Traefik and caddy-docker-proxy"
        return _Obstacle(cause, "If it reads labels and no variables, add 'x-gary: {docker_socket: cluster}'")
    if _network_mode(entry) not in ("", "default") or service.runtime is not RuntimeName.DOCKER:
        return _Obstacle("it is in no private network", "Put it into a network with its sites, and publish its ports")
    if proxy.has_fixed_endpoint:
        fix = "Set its endpoint to unix:///var/run/docker.sock, and add 'x-gary: {docker_socket: cluster}'"
        return _Obstacle("its configuration leads to a socket proxy", fix)
    if has_second_way(service):
        return _Obstacle("it mounts more than the engine's socket", "Mount only docker.sock, and only once")
    if is_of_other_engine(service):
        return _Obstacle("Podman and rootless Docker have no private networks", "Use Docker's /var/run/docker.sock")
    if label := proxy.hidden_label[:64]:
        fix = f"Add 'x-gary: {{routing_labels: [{label}]}}' to each site, and 'x-gary: {{docker_socket: cluster}}' here"
        return _Obstacle(f"it uses the label {label}, which Gary does not send to other nodes", fix)
    if site := next(filter(_is_hidden_site, services), None):
        return _Obstacle(f"its site {site.name} uses the host's network", _fix_for_site(site))
    return None


def _has_choice(entry: Entry) -> bool:
    return under(entry.value, "x-gary", "docker_socket") is not None


def _network_mode(entry: Entry) -> str:
    node = under(entry.value, "network_mode")
    return node.text if isinstance(node, Text) else ""


def _networks(service: Service) -> set[str]:
    return set(service.networks or (DEFAULT_NETWORK,)) if service.network_mode == "bridge" else set()


def _is_labelled(service: Service) -> bool:
    labels = routing_labels(service, service.labels + service.service_labels)
    return bool(labels) and ("traefik.enable", "false") not in labels


def _is_site(service: Service) -> bool:
    return _is_labelled(service) or any(name.startswith("VIRTUAL_HOST") for name, _ in service.environment)


def _is_hidden_site(service: Service) -> bool:
    """Whether a proxy would route to ``service`` on one host, although it is in no network that a socket lists."""
    return service.network_mode == "host" and _is_labelled(service)


def _fix_for_site(site: Service) -> str:
    return f"To reach {site.name} from any node, put it into the proxy's network, or route to its node's address"
