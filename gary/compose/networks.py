"""The networks of a file, and how its services find each other and the rest of the world."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain, count
from typing import Any, Final

from gary.compose import keys
from gary.compose.errors import Conflict, Place, Problems, Tell, Wrong
from gary.compose.mounts import table_of
from gary.compose.names import WRITTEN_NAME_RULE
from gary.compose.readers import is_null, items, pairs, parsed, table, text, texts
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.compose.values import flag, integer
from gary.identity import plain_name
from gary.spec.limits import COUNT_MAX, DEFAULT_NETWORK, HOST_NAME, HOST_NAME_RULE, NAME, NETWORK_MODES
from gary.spec.model import Alias, EndpointMode, Network, RuntimeName, Service, Spec
from gary.spec.networks import network_faults, parse_subnet

Entries = Mapping[str, Entry]

_DRIVERS: Final = ("bridge", "overlay")
_ENGINES_OWN: Final = {
    "host": "Write network_mode: host in the services",
    "none": "Write network_mode: none in the services",
    "bridge": "Leave networks out of the services",
}
"""Networks that every engine has, and what to write instead of naming them."""
_ON_THE_WIRE: Final = (
    "puts containers into the local network of one host, and Gary's networks span all nodes",
    "Publish ports, or write network_mode: host with a constraint that chooses the node",
)
_REFUSED_DRIVERS: Final = {
    **dict.fromkeys(("macvlan", "ipvlan"), _ON_THE_WIRE),
    **dict.fromkeys(("none", "null"), ("is no network at all", _ENGINES_OWN["none"])),
    "host": ("is the network of the host itself", _ENGINES_OWN["host"]),
}
_IPV4_ONLY: Final = "has no effect: private networks have IPv4 addresses only"
_POOL_KEYS_WITHOUT_EFFECT: Final = {
    "gateway": "each node takes a part of the subnet, with a gateway of its own",
    "ip_range": "containers get addresses from all of the subnet",
    "aux_addresses": "these addresses are not kept free",
}
_OPTIONS: Final[Mapping[str, str]] = {
    "encrypted": "",
    "com.docker.network.bridge.name": "",
    "com.docker.network.driver.mtu": "",
    "com.docker.network.driver.overlay.vxlanid_list": "",
    "com.docker.network.bridge.enable_icc": "true",
    "com.docker.network.bridge.enable_ip_masquerade": "true",
    "com.docker.network.bridge.host_binding_ipv4": "0.0.0.0",
}
"""Options of drivers that change nothing here: with any value (empty), or with the one that says what is so anyway.

Another value would shut something off, so a warning is not enough.
"""
_INSTEAD: Final = {
    "com.docker.network.bridge.enable_icc": "Put services that must not reach each other into separate networks",
    "com.docker.network.bridge.enable_ip_masquerade": "Write internal: true to keep the network from the outside",
    "com.docker.network.bridge.host_binding_ipv4": "Put the address into each published port: ADDRESS:8080:80",
}
"""What restricts as much as these options do. Removing one without that would open what it kept closed."""
_HOSTS_OWN: Final = re.compile(r"(?i)localhost|(?:host|gateway)\.(?:docker|containers)\.internal|\d+(?:\.\d+){3}")
_OF_THE_OWNER: Final = (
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
"""What a container gets together with the network of another one."""
_STEM_CHARACTERS_MAX: Final = 58
"""Leaves room for a number in the name of a network."""
_HOST_NAME_CHARACTERS_MAX: Final = 64
"""Linux takes no longer name of a host or its domain."""


def read_networks(node: Node, problems: Problems, warn: Tell) -> dict[str, Network]:
    """The networks that a file declares, by their names in it."""
    found = {}
    for name, entry in table(node).entries.items():
        if not NAME.fullmatch(name):
            problems.add(entry.place, f"is no name that a network can have: it is {WRITTEN_NAME_RULE}", "Rename it")
        found[name] = _network(name, entry.value, problems, warn)
    return found


def _network(name: str, node: Node, problems: Problems, warn: Tell) -> Network:
    entries = {} if is_null(node) else table_of(node, keys.NETWORK, problems)
    own, external = _external(entries, problems)
    if "name" in entries:
        own = problems.read(_shared_name, entries["name"].value, "")
    if external and not own:
        own = name
        if name in _ENGINES_OWN:
            problems.add(entries["external"].place, "means a network of the engine itself", _ENGINES_OWN[name])
    if own != plain_name(own):
        own = plain_name(own)
        warn(node.place, f"is shared under the name {own} in Gary")
    _check_driver(entries, problems, warn)
    if "enable_ipv4" in entries and not problems.read(parsed(flag), entries["enable_ipv4"].value, True):
        reason = "is false, but the containers of a private network find each other by IPv4"
        problems.add(entries["enable_ipv4"].value.place, reason, "Remove the key")
    if "enable_ipv6" in entries and problems.read(parsed(flag), entries["enable_ipv6"].value, False):
        warn(entries["enable_ipv6"].place, _IPV4_ONLY)
    if "attachable" in entries:
        problems.read(parsed(flag), entries["attachable"].value, False)
    if "labels" in entries:
        pairs(entries["labels"].value, problems)
    subnet = _subnet(entries["ipam"].value, problems, warn) if "ipam" in entries else ""
    internal = "internal" in entries and problems.read(parsed(flag), entries["internal"].value, False)
    return Network(name, internal, own, subnet=subnet)


def _subnet(node: Node, problems: Problems, warn: Tell) -> str:
    """The addresses that ``ipam`` asks for; empty: any."""
    ipam = table_of(node, keys.NETWORK_IPAM, problems)
    if "driver" in ipam:
        problems.read(parsed(_address_driver), ipam["driver"].value, "")
    if "options" in ipam:
        warn(ipam["options"].place, "has no effect: Gary chooses the addresses")
    pools = []
    for one in problems.read(items, ipam["config"].value, ()) if "config" in ipam else ():
        if _is_ipv6(under(one, "subnet")):
            warn(one.place, _IPV4_ONLY)
        else:
            pools.append(one)
    for further in pools[1:]:
        problems.add(further.place, "is a second range; a private network has one", "Remove it")
    pool = table_of(pools[0], keys.IPAM_CONFIG, problems) if pools else {}
    for key, reason in _POOL_KEYS_WITHOUT_EFFECT.items():
        if key in pool:
            warn(pool[key].place, f"has no effect: {reason}")
    if "subnet" not in pool:
        return ""
    return problems.read(parsed(lambda written: str(parse_subnet(written))), pool["subnet"].value, "")


def _is_ipv6(subnet: Node | None) -> bool:
    return isinstance(subnet, Text) and ":" in subnet.text


def _external(entries: Entries, problems: Problems) -> tuple[str, bool]:
    """The name that the old form gives, ``external: {name: NAME}``, and whether the network is an external one."""
    if "external" not in entries:
        return "", False
    node = entries["external"].value
    if isinstance(node, Table) and node.entries.keys() == {"name"}:
        return problems.read(_shared_name, node.entries["name"].value, ""), True
    return "", problems.read(parsed(flag), node, False)


def _shared_name(node: Node) -> str:
    name = text(node)
    if name in _ENGINES_OWN:
        raise Wrong(node.place, f"is {name}, a network of the engine itself", _ENGINES_OWN[name])
    if not NAME.fullmatch(plain_name(name)):
        raise Wrong(node.place, f"is {name[:64]!r}; a network's name is {WRITTEN_NAME_RULE}")
    return name


def _check_driver(entries: Entries, problems: Problems, warn: Tell) -> None:
    driver = problems.read(_driver, entries["driver"].value, "") if "driver" in entries else ""
    if driver and driver not in _DRIVERS:
        warn(entries["driver"].place, f"{driver[:64]!r} is not used: Gary makes the network itself, across all nodes")
    if "driver_opts" not in entries:
        return
    for name, value, place in pairs(entries["driver_opts"].value, problems):
        wanted = _OPTIONS.get(name)
        if wanted is None:
            warn(place, f"has no effect: Gary makes the network itself, and has no option {name[:64]!r}")
        elif wanted and value != wanted:
            problems.add(place, f"is {(value or '')[:64]!r}; private networks have {wanted}", _INSTEAD[name])


def _driver(node: Node) -> str:
    written = text(node)
    if written in _REFUSED_DRIVERS:
        reason, hint = _REFUSED_DRIVERS[written]
        raise Wrong(node.place, f"is {written}, which {reason}", hint)
    return written


def _address_driver(written: str) -> str:
    if written != "default":
        raise ValueError(f"is {written[:64]!r}; it must be default, because Gary chooses the addresses")
    return written


# A service


@dataclass(frozen=True, slots=True)
class Names:
    """What services can refer to by name."""

    services: Collection[str]
    networks: Mapping[str, Network]


def connections(name: str, entries: Entries, file: Names, problems: Problems) -> dict[str, Any]:
    """In which networks the service ``name`` is, and what it and others are called there: fields of a ``Service``."""
    joined, has_mode = _joined(entries, file.networks, problems), "network_mode" in entries
    if joined and has_mode:
        problems.add(entries["networks"].place, "does not go with network_mode", "Remove one of the two")
    everywhere = set() if has_mode else set(_own_names(entries, problems))
    somewhere = {(alias, network) for network, options in joined.items() for alias in _aliases(options, problems)}
    aliases = {Alias(alias, network) for alias, network in somewhere if alias not in everywhere}
    aliases |= {Alias(alias) for alias in everywhere}
    networks = tuple(sorted(joined or {DEFAULT_NETWORK}))
    # Which network is meant when none is named needs no mention, unless a container could not do without it.
    is_plain = networks == (DEFAULT_NETWORK,) and not is_special(file.networks.get(DEFAULT_NETWORK))
    return {
        "networks": () if is_plain or has_mode else networks,
        "aliases": tuple(sorted((alias for alias in aliases if alias.name != name), key=repr)),
        "links": _links(entries, file.services, problems),
        "addresses": tuple(sorted(_fixed_addresses(joined, problems))),
        **(problems.read(_network_mode, entries["network_mode"].value, {}) if has_mode else {}),
        **_names(entries, problems),
    }


def _network_mode(node: Node) -> dict[str, str]:
    written = text(node)
    kind, _, name = written.partition(":")
    if kind == "service" and NAME.fullmatch(name):
        return {"network_mode": "none", "network_of": name}
    if kind == "container":
        reason = f"is {written[:64]!r}, but that container may run on another node"
        raise Conflict(node.place, reason, "Write service:NAME, with a service of this file")
    if written not in (*NETWORK_MODES, "default"):
        raise Wrong(node.place, f"is {written[:64]!r}; it must be one of {', '.join(NETWORK_MODES)}, service:NAME")
    return {"network_mode": "bridge" if written == "default" else written}


def _fixed_addresses(joined: Mapping[str, Entries], problems: Problems) -> Iterator[tuple[str, str]]:
    for network, options in joined.items():
        if "ipv4_address" in options and (address := problems.read(parsed(_ipv4), options["ipv4_address"].value, "")):
            yield network, address


def _ipv4(written: str) -> str:
    if ":" in _address(written):
        raise ValueError(f"is {written}, but private networks have IPv4 addresses only")
    return written


def is_special(network: Network | None) -> bool:
    """Whether the file says something of the network that makes it another than a plain one."""
    return network is not None and network != Network(network.name)


def _joined(entries: Entries, declared: Mapping[str, Network], problems: Problems) -> dict[str, Entries]:
    """The networks that a service names, and what it says of each."""
    if "networks" not in entries:
        return {}
    node = entries["networks"].value
    found: dict[str, Entries] = {}
    for name, place, options in problems.read(lambda one: tuple(_named(one, problems)), node, ()):
        if name not in declared and name != DEFAULT_NETWORK:
            hint = f"Add {name[:64]!r} under networks at the top of the file"
            problems.add(place, f"refers to the network {name[:64]!r}, which the file does not declare", hint)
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
    return problems.read(lambda one: texts(one, problems, parsed(_alias)), options["aliases"].value, ())


def _priority(written: str) -> int:
    return integer(written, -COUNT_MAX, COUNT_MAX)


def _own_names(entries: Entries, problems: Problems) -> Iterator[str]:
    """As in Docker, others find a container by its name and by what it calls itself, too."""
    for key in ("container_name", "hostname"):
        if key in entries:
            name = problems.read(parsed(_host_name), entries[key].value, "")
            if name and not _HOSTS_OWN.fullmatch(name):
                yield name


def _links(entries: Entries, services: Collection[str], problems: Problems) -> tuple[tuple[str, str], ...]:
    if "links" not in entries:
        return ()

    def link(written: str) -> tuple[str, str]:
        service, _, alias = written.partition(":")
        if service not in services:
            raise ValueError(f"refers to the service {service[:64]!r}, which the file does not have")
        return _alias(alias or service), service

    return problems.read(lambda node: texts(node, problems, parsed(link)), entries["links"].value, ())


def _names(entries: Entries, problems: Problems) -> dict[str, Any]:
    """What the container itself knows of names."""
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
            found[field] = _all(_listed(key, entries[key].value), read, problems)
    return found


def _all(node: Node, read: Callable[[Node], str], problems: Problems) -> tuple[str, ...]:
    return problems.read(lambda one: texts(one, problems, read), node, ())


def _listed(key: str, node: Node) -> Node:
    """The list that a shorter form stands for."""
    if isinstance(node, Text) and not node.null and key in ("dns", "dns_search"):
        return Items(node.place, (node,))
    if isinstance(node, Table) and key == "extra_hosts":
        return Items(node.place, tuple(_host_items(node)))
    return node


def extra_hosts(node: Node, problems: Problems) -> tuple[str, ...]:
    """Each as ``name:address``."""
    return _all(_listed("extra_hosts", node), parsed(_extra_host), problems)


def _host_items(hosts: Table) -> Iterator[Node]:
    for name, entry in hosts.entries.items():
        for address in entry.value.items if isinstance(entry.value, Items) else (entry.value,):
            if isinstance(address, Text) and not address.null:
                yield replace(address, text=f"{name}={address.text}")
            else:
                yield address


def _extra_host(written: str) -> str:
    """``name:address``, as engines take it, of ``name=address`` or ``name:address``."""
    name, sign, address = written.partition("=" if "=" in written else ":")
    if not sign:
        raise ValueError(f"is {written[:64]!r}; it must be NAME=ADDRESS")
    if address != "host-gateway":
        address = _address(address.removeprefix("[").removesuffix("]"))
    return f"{_host_name(name)}:{address}"


def _address(written: str) -> str:
    try:
        return str(ipaddress.ip_address(written))
    except ValueError as error:
        raise ValueError(f"has {written[:64]!r} where an address should stand, such as 10.0.0.1") from error


def _host_name(written: str) -> str:
    if not HOST_NAME.fullmatch(written):
        raise ValueError(f"has {written[:64]!r} where there should be {HOST_NAME_RULE}")
    return written


def _alias(written: str) -> str:
    if _HOSTS_OWN.fullmatch(_host_name(written)):
        raise ValueError(f"has {written!r}, which means a host and cannot be the name of a service")
    return written


def _own_host_name(written: str) -> str:
    if len(_host_name(written)) > _HOST_NAME_CHARACTERS_MAX:
        raise ValueError(f"is {len(written)} characters long; Linux takes at most {_HOST_NAME_CHARACTERS_MAX}")
    return written


def _search_domain(written: str) -> str:
    # A dot alone is the engines' word for "none".
    return written if written == "." else _host_name(written)


def _option(written: str) -> str:
    if not written or len(written.split()) != 1:
        raise ValueError(f"is {written[:64]!r}; it must be one option, such as ndots:2")
    return written


def check_network(service: Service, entries: Entries, deploy: Entries, problems: Problems) -> None:
    """Note what only a private network can give, where the service is in none."""
    if service.runtime is RuntimeName.DOCKER and service.network_mode == "bridge":
        return
    if service.network_of:
        reason = f"does not go with network_mode: service:{service.network_of}"
        for key in _OF_THE_OWNER:
            if key in entries:
                problems.add_conflict(entries[key].place, reason, f"Move it to {service.network_of}")
        return
    reason = "needs a private network, and this service is in none"
    hint = f"It runs on {service.runtime} with network_mode: {service.network_mode}"
    if service.ingress:
        problems.add(entries["ports"].place, f"has mode: ingress, which {reason}", hint)
    if service.endpoint_mode is EndpointMode.DNSRR:
        problems.add(deploy["endpoint_mode"].place, reason, hint)
    if service.links and service.network_mode != "bridge":
        problems.add(entries["links"].place, reason, hint)


def with_ingress_networks(
    services: Sequence[Service], declared: Mapping[str, Network], tree: Table, warn: Tell
) -> tuple[tuple[Service, ...], dict[str, Network]]:
    """Give each service that has ingress ports and only shared networks a network of its own.

    Ingress leads through a network of the application, since not all its members have a part in a shared one. The new
    network is internal, so that it gives the service no further way out.
    """
    networks, found = dict(declared), []
    for service in services:
        joined = [declared.get(name, Network(name)) for name in service.networks] if service.ingress else []
        if joined and all(network.internal for network in joined):
            ports = under(tree, "services", service.name, "ports") or tree
            reason = f"opens ingress ports, although all networks of {service.name} are internal; Compose opens none"
            warn(ports.place, reason)
        if joined and all(network.external_name for network in joined):
            stem = f"ingress-{service.name}"[:_STEM_CHARACTERS_MAX]
            name = next(one for one in chain([stem], (f"{stem}-{n}" for n in count(2))) if one not in networks)
            networks[name] = Network(name, internal=True)
            found.append(replace(service, networks=tuple(sorted((*service.networks, name)))))
        else:
            found.append(service)
    return tuple(found), networks


def check_together(spec: Spec, tree: Table, problems: Problems) -> None:
    """Note what does not fit together among networks and services, each at its key."""
    for fault in network_faults(spec):
        node: Node = tree
        place = tree.place
        for key in fault.keys:
            if isinstance(node, Table) and key in node.entries:
                place, node = node.entries[key].place, node.entries[key].value
        problems.add_conflict(place, fault.reason, fault.hint)
