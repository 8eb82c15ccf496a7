"""Finds this host's address and hardware, and notices when the address changes."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from gary.config import AgentConfig, advertised_address
from gary.core.nodes.clones.location import AgentLocation, LocationRecord
from gary.model.errors import ConfigError, ConfigProblem
from gary.network.floating.host_addresses import host_addresses
from gary.network.kernel_events import IPV4_ADDRESSES_AND_ROUTES, IPV6_ADDRESSES_AND_ROUTES, KernelEvents, subscribe
from gary.text.host_and_port import split_address

SETTLE_S: Final = 0.3
"""A DHCP client removes the old address, and adds the new one and its routes, in several steps."""
_GET_HARDWARE_ADDRESS: Final = 0x8927  # SIOCGIFHWADDR


def locate(config: AgentConfig, boot_id: str) -> AgentLocation:
    """Return where the agent is now. Raises ``ConfigError`` if the host has no address to advertise."""
    advertised = advertised_address(config)
    host = split_address(advertised)[0]
    # The kernel never chooses a floating IPv4 address as a source, but an IPv6 one if the host has no other.
    if ":" in host and any(each.is_floating and str(each.ip) == host for each in host_addresses()):
        reason = f"cannot determine this host's address: {host} is an application's floating address"
        raise ConfigError([ConfigProblem("--advertise", reason)])
    local = _local_address(config)
    return AgentLocation(advertised, local, _machine(is_ipv6=local.startswith("[")), boot_id)


def _local_address(config: AgentConfig) -> str:
    advertised = advertised_address(config)
    if not is_on_host(advertised):
        with suppress(ConfigError):  # Without a default route, nothing better is known.
            return advertised_address(replace(config, advertise=""))
    return advertised


def is_on_host(address: str, *, or_can_bind: bool = False) -> bool | None:
    """Whether an interface of this host has the IP of ``address``. None if it is a host name. Sends nothing."""
    try:
        ip = ip_address(split_address(address)[0])
    except ValueError:
        return None
    if ip.is_loopback or ip.is_unspecified:
        return True
    try:
        with socket.socket(socket.AF_INET6 if ip.version == 6 else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((str(ip), 0))
            if not or_can_bind:
                probe.connect((str(ip), 9))  # With ip_nonlocal_bind, only this fails.
    except OSError as error:
        return False if error.errno in (errno.EADDRNOTAVAIL, errno.ENETUNREACH) else None
    return True


def _machine(*, is_ipv6: bool) -> str:
    """Return the firmware's UUID and the MAC address of the default route's device, as far as the host has them."""
    found = []
    with suppress(OSError):
        found.append(Path("/sys/class/dmi/id/product_uuid").read_text().strip())
    with suppress(OSError, StopIteration), socket.socket(type=socket.SOCK_DGRAM) as kernel:
        device = next(_default_route_devices(is_ipv6=is_ipv6))
        found.append(fcntl.ioctl(kernel, _GET_HARDWARE_ADDRESS, device.ljust(40, b"\0"))[18:24].hex())
    return " ".join(found)


def _default_route_devices(*, is_ipv6: bool) -> Iterator[bytes]:
    routes = map(bytes.split, Path("/proc/net/ipv6_route" if is_ipv6 else "/proc/net/route").read_bytes().splitlines())
    if is_ipv6:  # The kernel lists its own unreachable default route on the loopback device.
        return (route[-1] for route in routes if route[1] == b"00" and route[-1] != b"lo")
    return (route[0] for route in routes if route[7] == b"00000000")


def missing_address(config: AgentConfig, record: LocationRecord) -> str:
    """Describe the settings that name an address which the host has lost. One behind NAT was never the host's."""
    was_local = record.was_local and record.location.advertised == config.advertise
    settings = {"bind": config.bind, "advertise": config.advertise if was_local else ""}
    gone = [f"{name} = {address}" for name, address in settings.items() if is_on_host(address) is False]
    return f"this host does not have the address in {' and '.join(gone)}" if gone else ""


async def wait_for_new_address(
    config: AgentConfig, record: LocationRecord, report: Callable[[str], None], is_isolated: Callable[[], bool]
) -> str:
    """Return the host's new address once the agent should use it. ``report`` gets each new ``missing_address``.

    A new default route alone, as from a VPN, changes nothing while the old address still reaches the peers.
    """
    changed, reported, before = asyncio.Event(), "", record.location.local
    groups = IPV4_ADDRESSES_AND_ROUTES | (IPV6_ADDRESSES_AND_ROUTES if before.startswith("[") else 0)
    with closing(KernelEvents(subscribe(groups), lambda kind, body: changed.set())):
        while True:
            changed.clear()
            if (missing := missing_address(config, record)) != reported:
                report(reported := missing)
            with suppress(ConfigError):  # The host has no route yet.
                address = _local_address(config)
                can_listen = is_on_host(config.bind) is not False
                if address != before and can_listen and (is_on_host(before) is False or is_isolated()):
                    return address
            await changed.wait()
            await asyncio.sleep(SETTLE_S)
