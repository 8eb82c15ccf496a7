"""Builds Docker API requests for private networks, and reads the engine's network descriptions. No IO."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Any, Final

from gary.model.ipv6_addresses import ipv6_address, ipv6_subnet
from gary.network.base import bridge, default_host_name, gateway_of, network_at, router_of
from gary.runtime.base import Attachment
from gary.runtime.linux.dockerd_settings import DockerdSettings

LABEL_NETWORK: Final = "gary.network"
_LABEL_IPV6: Final = "gary.ipv6"
"""The IPv6 subnet of a network whose file asks for IPv6."""
_NO_CONTAINER: Final = "gary.invalid"
_ENDPOINT_MAC_API: Final = (1, 44)
_DOCKER_26_API: Final = (1, 45)


def creation(attachment: Attachment, settings: DockerdSettings) -> dict[str, Any]:
    """Return the request body of ``networks/create``. It reserves the address of Gary's router.

    Gary assigns the container addresses itself.
    """
    addresses = {
        "Subnet": attachment.addresses,
        "IPRange": attachment.subnet,
        "Gateway": gateway_of(attachment.subnet),
        "AuxiliaryAddresses": {"router": router_of(attachment.subnet)},
    }
    has_ipv6 = settings.enables_ipv6 if attachment.ipv6 is None else attachment.ipv6
    return {
        "Name": bridge(attachment.network),
        "Driver": "bridge",
        "CheckDuplicate": True,
        "Internal": attachment.is_internal,
        "EnableIPv6": has_ipv6,
        "IPAM": {"Config": [addresses, _ipv6_pool(attachment)] if has_ipv6 else [addresses]},
        "Labels": {LABEL_NETWORK: attachment.network} | _ipv6_label(attachment),
        "Options": {
            "com.docker.network.bridge.name": bridge(attachment.network),
            "com.docker.network.driver.mtu": str(settings.limited_mtu(attachment.mtu)),
        },
    }


def _ipv6_pool(attachment: Attachment) -> dict[str, str]:
    if attachment.ipv6_subnet:
        return {"Subnet": attachment.ipv6_subnet}
    return {"Subnet": ipv6_subnet(attachment.addresses), "Gateway": ipv6_address(gateway_of(attachment.subnet))}


def _ipv6_label(attachment: Attachment) -> dict[str, str]:
    return {_LABEL_IPV6: _ipv6_pool(attachment)["Subnet"]} if attachment.ipv6 else {}


def subnets_of(network: Mapping[str, Any]) -> AbstractSet[str]:
    return {entry.get("Subnet") for entry in (network.get("IPAM") or {}).get("Config") or ()}


def with_ipv6_address(attachment: Attachment, subnets: Collection[str]) -> Attachment:
    """``subnets``: those of the engine's network, which may be older than the engine's default for IPv6."""
    is_derived = ipv6_subnet(attachment.addresses) in subnets
    return replace(attachment, ipv6_address=ipv6_address(attachment.address)) if is_derived else attachment


def endpoint(attachment: Attachment) -> dict[str, Any]:
    """Return the endpoint settings (IP address and links) that attach a container to the network.

    Docker's DNS resolves the hostnames of local containers without querying Gary's router. To prevent that for a
    reserved name, the name becomes the alias of a link to a nonexistent container. Docker forwards such queries.
    """
    links = [f"{_NO_CONTAINER}:{name}" for name in attachment.reserved_names]
    ipv6 = {"IPv6Address": attachment.ipv6_address} if attachment.ipv6_address else {}
    return {"IPAMConfig": {"IPv4Address": attachment.address} | ipv6} | ({"Links": links} if links else {})


def joined(container: Mapping[str, Any]) -> Collection[str]:
    """Return the names of the networks that a listed or inspected container is connected to."""
    return ((container.get("NetworkSettings") or {}).get("Networks") or {}).keys()


def private_ids(container: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the sorted IDs of the private networks in which a listed or inspected container has an address.

    After a failed attempt to connect it, Docker lists the network without one.
    """
    places = (container.get("NetworkSettings") or {}).get("Networks") or {}
    return tuple(sorted(filter(None, (network_at(name) for name, at in places.items() if at.get("IPAddress")))))


def attach(body: dict[str, Any], attachment: Attachment, default_domains: Sequence[str]) -> None:
    """Add the network to the ``containers/create`` request ``body``, with Gary's router as the DNS server.

    The DNS search list is the network's domain, followed by the service's ``dns_search`` or else ``default_domains``.
    """
    name = bridge(attachment.network)
    domains = [
        attachment.search,
        *(domain for domain in body["HostConfig"].get("DnsSearch", default_domains) if domain != "."),
    ]
    body["HostConfig"] |= {"NetworkMode": name, "Dns": [router_of(attachment.subnet)], "DnsSearch": domains}
    body["NetworkingConfig"] = {"EndpointsConfig": {name: endpoint(attachment)}}


def add_fallback_dns(body: dict[str, Any], attachments: Sequence[Attachment], api_version: tuple[int, int]) -> None:
    """Let a container that has only internal networks query Gary's router directly if Docker's DNS server fails.

    Backports of the fix for CVE-2024-29018 forward none of its queries (moby/moby#47822), and the version does not show
    them. Before 26, Docker leaves IPv6 servers in ``resolv.conf`` if they are written in hexadecimal. So the router's
    address goes there as an IPv4-mapped one.
    """
    if api_version < _DOCKER_26_API and all(attachment.is_internal for attachment in attachments):
        router = IPv4Address(router_of(attachments[0].subnet))
        body["HostConfig"]["Dns"].append(f"::ffff:{router.packed.hex(':', 2)}")


def set_hostname(body: dict[str, Any], container: str) -> None:
    """Set a default hostname that is derived from the container's name, so that other hosts can compute it.

    They cannot know Docker's default hostname, which is the container's id.
    """
    if not body["HostConfig"].get("UTSMode"):
        body.setdefault("Hostname", default_host_name(container))


def set_mac_address(body: dict[str, Any], address: str, api_version: tuple[int, int]) -> None:
    """Set the container's MAC address on its first network in the ``containers/create`` request ``body``."""
    if api_version < _ENDPOINT_MAC_API:
        body["MacAddress"] = address
    else:
        endpoints = body.setdefault("NetworkingConfig", {}).setdefault("EndpointsConfig", {})
        endpoints.setdefault(body["HostConfig"]["NetworkMode"], {})["MacAddress"] = address


def matches_attachment(present: Mapping[str, Any], attachment: Attachment) -> bool:
    """Whether an existing Docker network has the IP ranges and the ``internal`` setting that the attachment needs."""
    has_ipv6_subnet = (present.get("Labels") or {}).get(_LABEL_IPV6) == _ipv6_label(attachment).get(_LABEL_IPV6)
    has_addresses = attachment.addresses in subnets_of(present) and has_ipv6_subnet
    return has_addresses and bool(present.get("Internal")) == attachment.is_internal


def unwanted(listed: Iterable[Mapping[str, Any]], wanted: Collection[str]) -> AbstractSet[str]:
    """Return the names of the listed Docker networks that Gary created and whose ids are not in ``wanted``."""
    labels = ((str(entry["Name"]), (entry.get("Labels") or {}).get(LABEL_NETWORK)) for entry in listed)
    return {name for name, network in labels if network is not None and network not in wanted}
