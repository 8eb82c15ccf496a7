"""Answer the read requests of Docker's API from a listing. No IO.

The answers have the fields that Traefik, caddy-docker-proxy and Prometheus read. Each service has one task with its
virtual IP address, because Swarm clients poll, and the address of a replica would be outdated in between. A sticky
service has a task for each replica instead, because Traefik's cookie names the address of a task.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from gary import __version__
from gary.network.cluster_socket.base import ListedContainer, ListedService, Listing, Pairs, is_sticky
from gary.text.untrusted_json import parse_json

API_VERSION: Final = "1.44"
"""The oldest version that current Docker clients accept. Requests may name any version."""
VERSION: Final = {"Version": f"gary-{__version__}", "ApiVersion": API_VERSION, "MinAPIVersion": "1.24", "Os": "linux"}

Json = dict[str, Any]
Fields = Mapping[str, Collection[str]]
"""The values of an object that filters can select, or the values that a request's filters allow, by filter name."""


class Refusal(Exception):
    """A request that gets the HTTP ``status``, with the message of this exception."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class DockerApi:
    """The answers for one listing. ``inspected``: the details of each container, by ID and by name."""

    def __init__(self, listing: Listing) -> None:
        self._listing = listing
        self._subnets = {network.name: network.subnet for network in listing.networks}
        self._aliases = {net.name: net.alias for net in listing.networks if net.alias not in self._subnets}
        self._subnets |= {alias: self._subnets[name] for name, alias in self._aliases.items()}
        self.inspected: dict[str, Json] = {}
        for container in (*listing.containers, *listing.exited):
            details = self._details(container)
            if container in listing.exited:
                details["State"] = {"Status": "exited", "Running": False}
            self.inspected[details["Id"]] = self.inspected[_name(container)] = details
        # caddy-docker-proxy inspects its own container to learn its networks. With aliases, it would use each twice.
        networks = {network.name: {"NetworkID": _id(network.name)} for network in listing.networks}
        self.inspected |= {own: _inspection(own, own, {}, networks, ()) for own in listing.own}

    def get(self, path: list[str], filters: Fields, *, lists_all: bool = False) -> object:
        """Return the JSON answer for the segments of ``path``. Raises ``Refusal``."""
        match path:
            case ["info"]:
                swarm = {"LocalNodeState": "active", "ControlAvailable": True}
                return {"Name": "gary", "ServerVersion": VERSION["Version"], "OSType": "linux", "Swarm": swarm}
            case ["containers", "json"]:
                listed = (*self._listing.containers, *(self._listing.exited if lists_all else ()))
                return _selected(map(self._summary, listed), filters, _container_fields)
            case ["containers", name, "json"] if name in self.inspected:
                return self.inspected[name]
            case ["containers", _, "json"]:
                raise Refusal(404, "No such container")
            case ["services"]:
                return _selected(map(self._service, self._listing.services), filters, _service_fields)
            case ["tasks"]:
                wanted = filters.get("service")
                services = (each for each in self._listing.services if not wanted or _is_named(each, wanted))
                return _selected((task for each in services for task in self._tasks(each)), filters, _task_fields)
            case ["networks"]:
                return _selected(map(self._network, self._subnets), filters, _network_fields)
            case ["networks", wanted]:
                if found := [name for name in self._subnets if wanted in (name, _id(name))]:
                    return self._network(found[0])
                raise Refusal(404, "No such network")
            case ["configs" | "nodes"]:
                return []
        raise Refusal(403, "this socket lists only containers, services and networks (x-gary.docker_socket: cluster)")

    def _with_aliases(self, addresses: Pairs) -> Iterator[tuple[str, str]]:
        for network, address in addresses:
            yield network, address
            if network in self._aliases:
                yield self._aliases[network], address

    def _with_prefix(self, network: str, address: str) -> str:
        return f"{address}/{self._subnets[network].partition('/')[2]}"

    def _details(self, container: ListedContainer) -> Json:
        # Traefik derives a default service name from the first two, so two applications can both have a ``web``.
        labels = {
            "com.docker.compose.project": container.application,
            "com.docker.compose.service": container.service,
            "com.docker.compose.container-number": container.replica,
        }
        addresses = self._with_aliases(container.addresses)
        networks = {name: {"NetworkID": _id(name), "IPAddress": address} for name, address in addresses}
        id = _container_id(container)
        return _inspection(id, _name(container), dict(container.labels) | labels, networks, container.ports)

    def _summary(self, container: ListedContainer) -> Json:
        details = self.inspected[_container_id(container)]
        ports = (port.partition("/") for port in container.ports)
        return {
            "Id": details["Id"],
            "Names": [details["Name"]],
            "State": details["State"]["Status"],
            "Status": "Up" if details["State"]["Running"] else "Exited (0)",
            "Labels": details["Config"]["Labels"],
            "Ports": [{"PrivatePort": int(number), "Type": protocol} for number, _, protocol in ports],
            "HostConfig": details["HostConfig"],
            "NetworkSettings": {"Networks": details["NetworkSettings"]["Networks"]},
        }

    def _service(self, service: ListedService) -> Json:
        labels = {**dict(service.labels), "com.docker.stack.namespace": service.application}
        endpoint = {"Mode": "vip" if service.addresses else "dnsrr"}
        virtual = self._with_aliases(service.addresses)
        return {
            "ID": _id(_qualified(service)),
            "Spec": {
                "Name": _qualified(service),
                "Labels": labels,
                "TaskTemplate": {"ContainerSpec": {}},
                "Mode": {"Replicated": {}},
                "EndpointSpec": endpoint,
            },
            "Endpoint": {
                "Spec": endpoint,
                "VirtualIPs": [{"NetworkID": _id(name), "Addr": self._with_prefix(name, at)} for name, at in virtual],
            },
        }

    def _tasks(self, service: ListedService) -> Iterator[Json]:
        for slot, addresses in enumerate(self._task_addresses(service), 1):
            attachments = [
                {"Network": {"ID": _id(name), "Spec": {"Name": name}}, "Addresses": [self._with_prefix(name, at)]}
                for name, at in self._with_aliases(addresses)
            ]
            yield {
                "ID": _id(_qualified(service), str(slot)),
                "ServiceID": _id(_qualified(service)),
                "Name": _qualified(service),
                "Slot": slot,
                "Status": {"State": "running"},
                "DesiredState": "running",
                "NetworksAttachments": attachments,
            }

    def _task_addresses(self, service: ListedService) -> list[Pairs]:
        """A sticky service without a healthy replica keeps its route, through its virtual IP address."""
        virtual = [service.addresses] if service.addresses else []
        if virtual and not is_sticky(service.labels):
            return virtual
        replicas = [each.addresses for each in self._listing.containers if _qualified(each) == _qualified(service)]
        return replicas or virtual

    def _network(self, name: str) -> Json:
        addresses = {"Config": [{"Subnet": self._subnets[name]}]}
        return {"Id": _id(name), "Name": name, "Scope": "swarm", "Driver": "overlay", "IPAM": addresses, "Labels": {}}


def _inspection(id: str, name: str, labels: Json, networks: Json, ports: Iterable[str]) -> Json:
    return {
        "Id": id,
        "Name": f"/{name}",
        "State": {"Status": "running", "Running": True},
        "Config": {"Labels": labels, "ExposedPorts": {port: {} for port in ports}},
        "HostConfig": {"NetworkMode": next(iter(networks), "default")},
        "NetworkSettings": {"Networks": networks, "Ports": dict.fromkeys(ports)},
    }


def _id(*parts: str) -> str:
    return hashlib.sha256("/".join(parts).encode()).hexdigest()


def _container_id(container: ListedContainer) -> str:
    return _id(container.application, container.service, container.replica, container.node)


def _name(container: ListedContainer) -> str:
    return f"{container.application}-{container.service}-{container.replica[:12]}"


def _qualified(item: ListedContainer | ListedService) -> str:
    """Return the service's name in Swarm, which is also a DNS name of it."""
    return f"{item.application}_{item.service}"


def _is_named(service: ListedService, wanted: Collection[str]) -> bool:
    return _qualified(service) in wanted or _id(_qualified(service)) in wanted


# Events


def events(before: Listing | None, after: Listing) -> list[Json]:
    """Return one event if the containers differ, and one if the services do.

    Clients list everything again for each event, so an event for each container would only delay the next change.
    """
    before = before or Listing((), (), (), ())
    found: list[Json] = []
    started = sorted(set(after.containers) - set(before.containers))
    ended = set(before.containers) - set(after.containers) or set(before.exited) ^ set(after.exited)
    if changed := started or sorted(ended):
        found.append(_event("container", "start" if started else "die", _container_id(changed[0]), _name(changed[0])))
    elif own := sorted(set(after.own) - set(before.own)):
        found.append(_event("container", "start", own[0], own[0]))
    if services := sorted(set(before.services) ^ set(after.services)):
        found.append(_event("service", "update", _id(_qualified(services[0])), _qualified(services[0])))
    return found


def _event(type: str, action: str, id: str, name: str) -> Json:
    older = {"status": action, "id": id} if type == "container" else {}  # Clients of API 1.21 and older read these.
    scope = "local" if type == "container" else "swarm"
    return {"Type": type, "Action": action, "Actor": {"ID": id, "Attributes": {"name": name}}, "scope": scope, **older}


def is_wanted(event: Json, filters: Fields) -> bool:
    """Whether ``filters`` select ``event``. Other filters are ignored, because a needless event does no harm."""
    fields = {"type": [event["Type"]], "event": [event["Action"]], "scope": [event["scope"]]}
    return _matches(fields, {name: values for name, values in filters.items() if name in fields})


# Filters


def parse_filters(text: str) -> Fields:
    """Parse the query parameter ``filters``, whose values are lists or objects of strings. Raises ``Refusal``."""
    parsed = parse_json(text or "{}")
    if not isinstance(parsed, dict) or not all(
        isinstance(values, list | dict) and all(isinstance(value, str) for value in values)
        for values in parsed.values()
    ):
        raise Refusal(400, "invalid filters: expected a JSON object with lists of strings")
    return {name: set(values) for name, values in parsed.items() if values}


def _selected(items: Iterable[Json], filters: Fields, fields: Callable[[Json], Fields]) -> list[Json]:
    return [item for item in items if not filters or _matches(fields(item), filters)]


def _matches(fields: Fields, filters: Fields) -> bool:
    """As in Docker, an object needs all the given labels, and one of the values of every other filter."""
    if unknown := sorted(filters.keys() - fields.keys()):
        raise Refusal(400, f"invalid filter {unknown[0][:64]!r}: expected one of {', '.join(fields)}")
    return all((all if name == "label" else any)(value in fields[name] for value in filters[name]) for name in filters)


def _label_values(labels: Mapping[str, str]) -> list[str]:
    return [*labels, *(f"{name}={value}" for name, value in labels.items())]


def _container_fields(item: Json) -> Fields:
    networks = item["NetworkSettings"]["Networks"]
    return {"id": [item["Id"]], "label": _label_values(item["Labels"]), "network": networks, "status": [item["State"]]}


def _service_fields(item: Json) -> Fields:
    return {"id": [item["ID"]], "label": _label_values(item["Spec"]["Labels"]), "name": [item["Spec"]["Name"]]}


def _task_fields(item: Json) -> Fields:
    return {"service": [item["ServiceID"], item["Name"]], "desired-state": ["running"]}


def _network_fields(item: Json) -> Fields:
    return {"id": [item["Id"]], "name": [item["Name"]], "scope": [item["Scope"]], "driver": [item["Driver"]]}
