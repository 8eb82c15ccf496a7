"""Private networks in the words of the Docker engine's HTTP API. Pure functions, as in ``docker_api``."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from gary.network.base import bridge, default_host_name, gateway_of, router_of
from gary.runtime.base import Attachment

LABEL_NETWORK: Final = "gary.network"
_NO_CONTAINER: Final = "gary.invalid"
_ENDPOINT_MAC_API: Final = (1, 44)


def creation(attachment: Attachment) -> dict[str, Any]:
    """The body of ``networks/create``. The engine gives no address by itself, and leaves the router's alone."""
    addresses = {
        "Subnet": attachment.addresses,
        "IPRange": attachment.subnet,
        "Gateway": gateway_of(attachment.subnet),
        "AuxiliaryAddresses": {"router": router_of(attachment.subnet)},
    }
    return {
        "Name": bridge(attachment.network),
        "Driver": "bridge",
        "CheckDuplicate": True,
        "Internal": attachment.is_internal,
        "IPAM": {"Config": [addresses]},
        "Labels": {LABEL_NETWORK: attachment.network},
        "Options": {
            "com.docker.network.bridge.name": bridge(attachment.network),
            "com.docker.network.driver.mtu": str(attachment.mtu),
        },
    }


def endpoint(attachment: Attachment) -> dict[str, Any]:
    """A container's place in the network.

    Docker answers for the hostnames of its own containers without asking the router. It does not look up the alias of a
    link among them, and it forwards the query if the link's target does not exist.
    """
    links = [f"{_NO_CONTAINER}:{name}" for name in attachment.reserved_names]
    return {"IPAMConfig": {"IPv4Address": attachment.address}} | ({"Links": links} if links else {})


def joined(container: Mapping[str, Any]) -> Collection[str]:
    """The names of the networks that a listed or inspected container is on."""
    return ((container.get("NetworkSettings") or {}).get("Networks") or {}).keys()


def attach(body: dict[str, Any], attachment: Attachment, host_domains: Sequence[str]) -> None:
    """Have the container of which ``body`` is the configuration made on this network, and ask its router for names.

    After the network's own domain it searches those that its service names, or else the host's, as without a network.
    """
    name = bridge(attachment.network)
    domains = [attachment.search, *(one for one in body["HostConfig"].get("DnsSearch", host_domains) if one != ".")]
    body["HostConfig"] |= {"NetworkMode": name, "Dns": [router_of(attachment.subnet)], "DnsSearch": domains}
    body["NetworkingConfig"] = {"EndpointsConfig": {name: endpoint(attachment)}}


def give_host_name(body: dict[str, Any], container: str) -> None:
    """Give the container a hostname that other hosts can derive. They cannot know the engine's default, its id."""
    if not body["HostConfig"].get("UTSMode"):
        body.setdefault("Hostname", default_host_name(container))


def give_mac_address(body: dict[str, Any], address: str, api_version: tuple[int, int]) -> None:
    """Have the container made with this address in its first network."""
    if api_version < _ENDPOINT_MAC_API:
        body["MacAddress"] = address
    else:
        endpoints = body.setdefault("NetworkingConfig", {}).setdefault("EndpointsConfig", {})
        endpoints.setdefault(body["HostConfig"]["NetworkMode"], {})["MacAddress"] = address


def is_as_wanted(present: Mapping[str, Any], attachment: Attachment) -> bool:
    """Whether the engine's network of that name has the addresses that it ought to have, and a way out or none."""
    configured = (present.get("IPAM") or {}).get("Config") or ()
    has_addresses = any(entry.get("Subnet") == attachment.addresses for entry in configured)
    return has_addresses and bool(present.get("Internal")) == attachment.is_internal


def unwanted(listed: Iterable[Mapping[str, Any]], wanted: Collection[str]) -> AbstractSet[str]:
    """The names of Gary's networks that are wanted no more."""
    labels = ((str(entry["Name"]), (entry.get("Labels") or {}).get(LABEL_NETWORK)) for entry in listed)
    return {name for name, network in labels if network is not None and network not in wanted}
