"""Parse the top-level ``networks`` section and each service's network settings: aliases, links, DNS and host names."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain, count
from typing import Any, Final

from gary.compose import keys
from gary.compose.errors import Conflict, InvalidValue, Place, Problems, WarnAt
from gary.compose.mounts import table_of
from gary.compose.names import WRITTEN_NAME_RULE
from gary.compose.readers import is_null, items, pairs, parsed, read_list, table, text
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.compose.values import flag, integer
from gary.model.identity import normalized_name
from gary.spec.limits import COUNT_MAX, DEFAULT_NETWORK, HOST_NAME, HOST_NAME_RULE, NAME, NETWORK_MODES
from gary.spec.model import Alias, EndpointMode, Network, RuntimeName, Service
from gary.spec.networks import parse_subnet

Entries = Mapping[str, Entry]
_Options = Sequence[tuple[str, str | None, Place]]

_DRIVERS: Final = ("bridge", "overlay")
_BUILT_IN_NETWORKS: Final = {
    "host": "Set network_mode: host on the services",
    "none": "Set network_mode: none on the services",
    "bridge": "Remove this network from the services",
}
"""The engine's built-in networks, each with a hint on what to use instead."""
_HOST_LAN_REFUSAL: Final = (
    "it attaches containers to one host's local network, but Gary's networks span all nodes",
    "Publish ports, or use network_mode: host with a placement constraint that selects the node",
)
_REFUSED_DRIVERS: Final = {
    **dict.fromkeys(("macvlan", "ipvlan"), _HOST_LAN_REFUSAL),
    **dict.fromkeys(("none", "null"), ("it provides no network", _BUILT_IN_NETWORKS["none"])),
    "host": ("it uses the host's own network", _BUILT_IN_NETWORKS["host"]),
}
_POOL_KEYS_WITHOUT_EFFECT: Final = {
    "gateway": "each node gets a part of the subnet and its own gateway",
    "ip_range": "containers get addresses from the whole subnet",
    "aux_addresses": "Gary does not reserve these addresses",
}
_IPV6_OPTION: Final = "com.docker.network.enable_ipv6"
_OPTIONS: Final[Mapping[str, str]] = {
    "encrypted": "",
    "com.docker.network.bridge.name": "",
    "com.docker.network.bridge.default_bridge": "",
    "com.docker.network.bridge.gateway_mode_ipv6": "",
    "com.docker.network.driver.mtu": "",
    _IPV6_OPTION: "",
    "com.docker.network.host_ipv6": "",
    "com.docker.network.driver.overlay.vxlanid_list": "",
    "com.docker.network.bridge.enable_icc": "true",
    "com.docker.network.bridge.gateway_mode_ipv4": "nat",
    "com.docker.network.bridge.inhibit_ipv4": "false",
    "com.docker.network.bridge.enable_ip_masquerade": "true",
    "com.docker.network.bridge.host_binding_ipv4": "0.0.0.0",
}
"""Driver options that are safe to ignore, each with the only accepted value. Empty accepts any value.

Other values change what the containers can reach, so they are errors.
"""
_OPTIONS_WITH_IPV6: Final = {
    **_OPTIONS,
    "com.docker.network.bridge.gateway_mode_ipv6": "nat",
    "com.docker.network.host_ipv6": "::",
}
_DOCKER_OPTION: Final = "com.docker.network."
"""The prefix of the options that Docker's own drivers act on. They ignore any other."""
_ISOLATION_HINT: Final = "Set internal: true to block traffic to the outside; containers can still reach their host"
_OPTION_HINTS: Final = {
    "com.docker.network.bridge.gateway_mode_ipv6": "Remove it and publish the ports, or use network_mode: host",
    "com.docker.network.host_ipv6": "Remove it, or use network_mode: host",
    "com.docker.network.bridge.gateway_mode_ipv4": _ISOLATION_HINT,
    "com.docker.network.bridge.inhibit_ipv4": _ISOLATION_HINT,
    "com.docker.network.bridge.enable_icc": "Put services that must not reach each other into separate networks",
    "com.docker.network.bridge.enable_ip_masquerade": "Set internal: true to block traffic to the outside",
    "com.docker.network.bridge.host_binding_ipv4": "Add the address to each published port: ADDRESS:8080:80",
}
"""Hints on how to get the same restriction in Gary. Just removing one of these options would open up access."""
_RESERVED_HOST_NAME: Final = re.compile(
    r"(?i)localhost|(?:host|gateway)\.(?:docker|containers)\.internal|\d+(?:\.\d+){3}"
)
_INHERITED_KEYS: Final = (
    "ports",
    "expose",
    "links",
    "hostname",
    "domainname",
    "extra_hosts",
    "dns",
    "dns_search",
    "dns_opt",
)
"""Keys that a service cannot set if it uses another service's network, because it inherits them."""
_STEM_CHARACTERS_MAX: Final = 58
"""Leaves space for a numeric suffix in a generated network name."""
_HOST_NAME_CHARACTERS_MAX: Final = 64
"""The Linux limit for a host name or domain name."""


def read_networks(node: Node, problems: Problems, warn: WarnAt) -> dict[str, Network]:
    """Parse the top-level ``networks`` section, and return the networks by name."""
    found = {}
    for name, entry in table(node).entries.items():
        if not NAME.fullmatch(name):
            problems.add(entry.place, f"invalid network name: expected {WRITTEN_NAME_RULE}", "Rename the network")
        found[name] = _network(name, entry.value, problems, warn)
    return found


def _network(name: str, node: Node, problems: Problems, warn: WarnAt) -> Network:
    entries = {} if is_null(node) else table_of(node, keys.NETWORK, problems)
    shared_name, external = _external(entries, problems)
    if "name" in entries:
        shared_name = problems.read(_shared_name, entries["name"].value, "")
    if external and not shared_name:
        shared_name = name
        if name in _BUILT_IN_NETWORKS:
            problems.add(
                entries["external"].place,
                "the engine's built-in networks cannot be used as external networks",
                _BUILT_IN_NETWORKS[name],
            )
    if shared_name != normalized_name(shared_name):
        shared_name = normalized_name(shared_name)
        warn(node.place, f"Gary normalizes the name of this shared network to {shared_name}")
    options = pairs(entries["driver_opts"].value, problems) if "driver_opts" in entries else ()
    ipv6 = _ipv6(entries, options, problems)
    _check_driver(entries, problems, warn)
    _check_options(options, _OPTIONS_WITH_IPV6 if ipv6 else _OPTIONS, problems, warn)
    if "enable_ipv4" in entries and not problems.read(parsed(flag), entries["enable_ipv4"].value, True):
        reason = "IPv4 cannot be disabled: containers in a private network reach each other over IPv4"
        problems.add(entries["enable_ipv4"].value.place, reason, "Remove the key")
    if "attachable" in entries:
        problems.read(parsed(flag), entries["attachable"].value, False)
    if "labels" in entries:
        pairs(entries["labels"].value, problems)
    subnet = _subnet(entries["ipam"].value, problems, warn) if "ipam" in entries else ""
    internal = "internal" in entries and problems.read(parsed(flag), entries["internal"].value, False)
    return Network(name, internal, shared_name, subnet=subnet, ipv6=None if external else ipv6)


def _ipv6(entries: Entries, options: _Options, problems: Problems) -> bool | None:
    if "enable_ipv6" in entries:
        return problems.read(parsed(flag), entries["enable_ipv6"].value, False)
    written = (Text(place, value or "") for name, value, place in options if name == _IPV6_OPTION)
    return next((problems.read(parsed(flag), each, False) for each in written), None)


def _subnet(node: Node, problems: Problems, warn: WarnAt) -> str:
    """Return the IPv4 subnet that a network's ``ipam`` section requests, or "" to let Gary choose."""
    ipam = table_of(node, keys.NETWORK_IPAM, problems)
    if "driver" in ipam:
        problems.read(parsed(_address_driver), ipam["driver"].value, "")
    if "options" in ipam:
        warn(ipam["options"].place, "ipam options are ignored: Gary assigns the addresses")
    configs = problems.read(items, ipam["config"].value, ()) if "config" in ipam else ()
    pools = [config for config in configs if not _is_ipv6(under(config, "subnet"))]
    for extra_pool in pools[1:]:
        problems.add(extra_pool.place, "a private network can have only one IPv4 range", "Remove this range")
    pool = table_of(pools[0], keys.IPAM_CONFIG, problems) if pools else {}
    for key, reason in _POOL_KEYS_WITHOUT_EFFECT.items():
        if key in pool:
            warn(pool[key].place, f"this key is ignored: {reason}")
    if "subnet" not in pool:
        return ""
    return problems.read(parsed(lambda written: str(parse_subnet(written))), pool["subnet"].value, "")


def _is_ipv6(subnet: Node | None) -> bool:
    return isinstance(subnet, Text) and ":" in subnet.text


def _external(entries: Entries, problems: Problems) -> tuple[str, bool]:
    """Parse a network's ``external`` key. Return the name from the legacy ``external: {name: NAME}``, and the flag."""
    if "external" not in entries:
        return "", False
    node = entries["external"].value
    if isinstance(node, Table) and node.entries.keys() == {"name"}:
        return problems.read(_shared_name, node.entries["name"].value, ""), True
    return "", problems.read(parsed(flag), node, False)


def _shared_name(node: Node) -> str:
    name = text(node)
    if name in _BUILT_IN_NETWORKS:
        raise InvalidValue(node.place, f"cannot use the engine's built-in network {name}", _BUILT_IN_NETWORKS[name])
    if not NAME.fullmatch(normalized_name(name)):
        raise InvalidValue(node.place, f"invalid network name {name[:64]!r}: expected {WRITTEN_NAME_RULE}")
    return name


def _check_driver(entries: Entries, problems: Problems, warn: WarnAt) -> None:
    driver = problems.read(_driver, entries["driver"].value, "") if "driver" in entries else ""
    if driver and driver not in _DRIVERS:
        warn(
            entries["driver"].place,
            f"driver {driver[:64]!r} is ignored: Gary creates the network itself, across all nodes",
        )


def _check_options(options: _Options, accepted: Mapping[str, str], problems: Problems, warn: WarnAt) -> None:
    for name, value, place in options:
        wanted = accepted.get(name)
        if wanted is None and name.startswith(_DOCKER_OPTION):
            reason = f"unsupported driver option {name[:64]!r}: Gary creates the network itself"
            problems.add(place, reason, "Remove it only if the services do not depend on its effect")
        elif wanted is None:
            warn(place, f"driver option {name[:64]!r} is ignored: Gary creates the network itself")
        elif wanted and value != wanted:
            problems.add(
                place,
                f"unsupported value {(value or '')[:64]!r}: private networks always use {wanted}",
                _OPTION_HINTS[name],
            )


def _driver(node: Node) -> str:
    written = text(node)
    if written in _REFUSED_DRIVERS:
        reason, hint = _REFUSED_DRIVERS[written]
        raise InvalidValue(node.place, f"cannot use network driver {written}: {reason}", hint)
    return written


def _address_driver(written: str) -> str:
    if written != "default":
        raise ValueError(f"invalid ipam driver {written[:64]!r}: expected default, because Gary assigns the addresses")
    return written


# The network settings of one service


@dataclass(frozen=True, slots=True)
class Names:
    """The names of the services and networks that the Compose file defines."""

    services: Collection[str]
    networks: Mapping[str, Network]


def network_fields(name: str, entries: Entries, file: Names, problems: Problems) -> dict[str, Any]:
    """Parse the networks, aliases, links and DNS settings of a service into keyword arguments for ``Service``."""
    joined, has_mode = _joined(entries, file.networks, problems), "network_mode" in entries
    if joined and has_mode:
        problems.add(
            entries["networks"].place, "networks cannot be combined with network_mode", "Remove one of the two"
        )
    everywhere = set() if has_mode else set(_container_names(entries, problems))
    somewhere = {(alias, network) for network, options in joined.items() for alias in _aliases(options, problems)}
    aliases = {Alias(alias, network) for alias, network in somewhere if alias not in everywhere}
    aliases |= {Alias(alias) for alias in everywhere}
    networks = tuple(sorted(joined or {DEFAULT_NETWORK}))
    # Leave the default network implicit, unless it has special settings that the container needs.
    is_plain = networks == (DEFAULT_NETWORK,) and not has_custom_settings(file.networks.get(DEFAULT_NETWORK))
    return {
        "networks": () if is_plain or has_mode else networks,
        "aliases": tuple(sorted((alias for alias in aliases if alias.name != name), key=repr)),
        "links": _links(entries, file.services, problems),
        "addresses": _per_network(joined, "ipv4_address", _ipv4, problems),
        "ipv6_addresses": _per_network(joined, "ipv6_address", _ipv6_address, problems),
        "unnamed_in": tuple(sorted(network for network, options in joined.items() if not _is_named(options, problems))),
        **(problems.read(_network_mode, entries["network_mode"].value, {}) if has_mode else {}),
        **_dns_fields(entries, problems),
    }


def _network_mode(node: Node) -> dict[str, str]:
    written = text(node)
    kind, _, name = written.partition(":")
    if kind == "service" and NAME.fullmatch(name):
        return {"network_mode": "none", "network_of": name}
    if kind == "container":
        reason = f"cannot use the network of {written[:64]!r}: that container may run on another node"
        raise Conflict(node.place, reason, "Use service:NAME with a service of this file")
    if written not in (*NETWORK_MODES, "default"):
        raise InvalidValue(
            node.place,
            f"invalid network mode {written[:64]!r}: expected one of {', '.join(NETWORK_MODES)}, service:NAME",
        )
    return {"network_mode": "bridge" if written == "default" else written}


def _per_network(
    joined: Mapping[str, Entries], key: str, parse: Callable[[str], str], problems: Problems
) -> tuple[tuple[str, str], ...]:
    written = ((network, options[key].value) for network, options in sorted(joined.items()) if key in options)
    return tuple((network, found) for network, node in written if (found := problems.read(parsed(parse), node, "")))


def _ipv4(written: str) -> str:
    if ":" in _address(written):
        raise ValueError(f"invalid address {written}: expected an IPv4 address")
    return written


def _ipv6_address(written: str) -> str:
    if ":" not in _address(written) or "%" in written:
        raise ValueError(f"invalid address {written[:64]}: expected an IPv6 address such as fd00:1::2")
    return _address(written)


def _is_named(options: Entries, problems: Problems) -> bool:
    entry = options.get("use_service_name_alias")
    return entry is None or problems.read(parsed(flag), entry.value, True)


def has_custom_settings(network: Network | None) -> bool:
    """Whether the network has non-default settings: it is internal or shared, or has a subnet or IPv6."""
    return network is not None and network not in (Network(network.name), Network(network.name, ipv6=False))


def _joined(entries: Entries, declared: Mapping[str, Network], problems: Problems) -> dict[str, Entries]:
    """Return the networks listed in a service's ``networks`` key, each with the service's options for it."""
    if "networks" not in entries:
        return {}
    node = entries["networks"].value
    found: dict[str, Entries] = {}
    for name, place, options in problems.read(lambda value: tuple(_named(value, problems)), node, ()):
        if name not in declared and name != DEFAULT_NETWORK:
            hint = f"Declare {name[:64]!r} in the top-level networks section"
            problems.add(place, f"refers to undeclared network {name[:64]!r}", hint)
        found[name] = {} if options is None else _options(options, problems)
    return found


def _named(node: Node, problems: Problems) -> Iterator[tuple[str, Place, Node | None]]:
    if isinstance(node, Table):
        for name, entry in node.entries.items():
            yield name, entry.place, None if is_null(entry.value) else entry.value
    else:
        for item in items(node):
            yield problems.read(text, item, DEFAULT_NETWORK), item.place, None


def _options(node: Node, problems: Problems) -> Entries:
    options = table_of(node, keys.SERVICE_NETWORK, problems)
    for key in ("priority", "gw_priority"):
        if key in options:
            problems.read(parsed(_priority), options[key].value, 0)
    return options


def _aliases(options: Entries, problems: Problems) -> tuple[str, ...]:
    if "aliases" not in options:
        return ()
    return problems.read(lambda node: read_list(node, problems, parsed(_alias)), options["aliases"].value, ())


def _priority(written: str) -> int:
    return integer(written, -COUNT_MAX, COUNT_MAX)


def _container_names(entries: Entries, problems: Problems) -> Iterator[str]:
    """Yield the service's ``container_name`` and ``hostname``, which other containers can resolve, as in Docker."""
    for key in ("container_name", "hostname"):
        if key in entries:
            name = problems.read(parsed(_host_name), entries[key].value, "")
            if name and not _RESERVED_HOST_NAME.fullmatch(name):
                yield name


def _links(entries: Entries, services: Collection[str], problems: Problems) -> tuple[tuple[str, str], ...]:
    if "links" not in entries:
        return ()

    def link(written: str) -> tuple[str, str]:
        service, _, alias = written.partition(":")
        if service not in services:
            raise ValueError(f"links to undefined service {service[:64]!r}")
        return _alias(alias or service), service

    return problems.read(lambda node: read_list(node, problems, parsed(link)), entries["links"].value, ())


def _dns_fields(entries: Entries, problems: Problems) -> dict[str, Any]:
    """Parse a service's host name, domain name, DNS and ``extra_hosts`` keys into keyword arguments for ``Service``."""
    found: dict[str, Any] = {}
    for key in ("hostname", "domainname"):
        if key in entries:
            found[key] = problems.read(parsed(_own_host_name), entries[key].value, "")
    for key, field, read in (
        ("dns", "dns", parsed(_address)),
        ("dns_search", "dns_search", parsed(_search_domain)),
        ("dns_opt", "dns_options", parsed(_option)),
        ("extra_hosts", "extra_hosts", parsed(_extra_host)),
    ):
        if key in entries:
            found[field] = _read_list(_listed(key, entries[key].value), read, problems)
    return found


def _read_list(node: Node, read: Callable[[Node], str], problems: Problems) -> tuple[str, ...]:
    return problems.read(lambda value: read_list(value, problems, read), node, ())


def _listed(key: str, node: Node) -> Node:
    """Convert a single ``dns`` or ``dns_search`` value, or an ``extra_hosts`` mapping, to the equivalent list."""
    if isinstance(node, Text) and not node.null and key in ("dns", "dns_search"):
        return Items(node.place, (node,))
    if isinstance(node, Table) and key == "extra_hosts":
        return Items(node.place, tuple(_host_items(node)))
    return node


def extra_hosts(node: Node, problems: Problems) -> tuple[str, ...]:
    """Parse an ``extra_hosts`` list or mapping into ``name:address`` strings."""
    return _read_list(_listed("extra_hosts", node), parsed(_extra_host), problems)


def _host_items(hosts: Table) -> Iterator[Node]:
    for name, entry in hosts.entries.items():
        for address in entry.value.items if isinstance(entry.value, Items) else (entry.value,):
            if isinstance(address, Text) and not address.null:
                yield replace(address, text=f"{name}={address.text}")
            else:
                yield address


def _extra_host(written: str) -> str:
    """Convert ``name=address`` or ``name:address`` to the ``name:address`` form that engines expect."""
    name, sign, address = written.partition("=" if "=" in written else ":")
    if not sign:
        raise ValueError(f"invalid extra host {written[:64]!r}: expected NAME=ADDRESS")
    if address != "host-gateway":
        address = _address(address.removeprefix("[").removesuffix("]"))
    return f"{_host_name(name)}:{address}"


def _address(written: str) -> str:
    try:
        return str(ipaddress.ip_address(written))
    except ValueError as error:
        raise ValueError(f"invalid IP address {written[:64]!r}: expected an address such as 10.0.0.1") from error


def _host_name(written: str) -> str:
    if not HOST_NAME.fullmatch(written):
        raise ValueError(f"invalid name {written[:64]!r}: expected {HOST_NAME_RULE}")
    return written


def _alias(written: str) -> str:
    if _RESERVED_HOST_NAME.fullmatch(_host_name(written)):
        raise ValueError(f"invalid alias {written!r}: this name is reserved for a host")
    return written


def _own_host_name(written: str) -> str:
    if len(_host_name(written)) > _HOST_NAME_CHARACTERS_MAX:
        raise ValueError(
            f"the name is too long: {len(written)} characters, and Linux allows {_HOST_NAME_CHARACTERS_MAX}"
        )
    return written


def _search_domain(written: str) -> str:
    # To engines, a single dot means "no search domain".
    return written if written == "." else _host_name(written)


def _option(written: str) -> str:
    if not written or len(written.split()) != 1:
        raise ValueError(f"invalid DNS option {written[:64]!r}: expected a single option such as ndots:2")
    return written


def check_network(service: Service, entries: Entries, deploy: Entries, problems: Problems) -> None:
    """Report settings such as ingress ports or links on a service that is not attached to a private network itself."""
    if service.runtime is RuntimeName.DOCKER and service.network_mode == "bridge":
        return
    if service.network_of:
        reason = f"cannot be combined with network_mode: service:{service.network_of}"
        for key in _INHERITED_KEYS:
            if key in entries:
                problems.add_conflict(entries[key].place, reason, f"Move this key to service {service.network_of}")
        return
    reason = "requires a private network, but this service is not attached to one"
    hint = f"The service uses runtime {service.runtime} with network_mode: {service.network_mode}"
    if service.ingress:
        problems.add(entries["ports"].place, f"mode: ingress {reason}", hint)
    if service.endpoint_mode is EndpointMode.DNSRR:
        problems.add(deploy["endpoint_mode"].place, reason, hint)
    if service.links and service.network_mode != "bridge":
        problems.add(entries["links"].place, reason, hint)


def unused_name(wanted: str, taken: Collection[str]) -> str:
    """Return a name for a network that Gary adds."""
    stem = wanted[:_STEM_CHARACTERS_MAX]
    return next(name for name in chain([stem], (f"{stem}-{n}" for n in count(2))) if name not in taken)


def with_ingress_networks(
    services: Sequence[Service], declared: Mapping[str, Network], tree: Table
) -> tuple[tuple[Service, ...], dict[str, Network]]:
    """Add a dedicated network to each service that has ingress ports but is only in shared networks.

    Ingress traffic must use one of the application's own networks, because not all of its nodes take part in a shared
    one. The new network is internal, so it gives the service no additional outbound access.

    Raises ``Conflict`` for ingress ports of a service that has only internal networks.
    """
    networks, found = dict(declared), []
    for service in services:
        joined = [declared.get(name, Network(name)) for name in service.networks] if service.ingress else []
        if joined and all(network.internal for network in joined):
            ports = under(tree, "services", service.name, "ports") or tree
            reason = f"all networks of {service.name} are internal, so Swarm would open its ports and Compose would not"
            hint = "To keep them closed, remove them; to open them, add a network that is not internal"
            raise Conflict(ports.place, reason, hint)
        if joined and all(network.external_name for network in joined):
            name = unused_name(f"ingress-{service.name}", networks)
            networks[name] = Network(name, internal=True)
            found.append(replace(service, networks=tuple(sorted((*service.networks, name)))))
        else:
            found.append(service)
    return tuple(found), networks
