"""Looks for the addresses, devices and paths that a service needs on this host."""

from __future__ import annotations

import asyncio
from pathlib import Path

from gary.core.host.host_policy import Access, Policy
from gary.core.nodes.inventory import FindOnHost
from gary.core.volumes.path_search import salted_hash
from gary.daemon.io_failures import fails_with
from gary.network.floating.host_addresses import host_addresses
from gary.spec.host_needs import NeedKind
from gary.system import shares
from gary.uploads.search import find_path, has_files

_NONLOCAL_BIND = Path("/proc/sys/net/ipv4/ip_nonlocal_bind"), Path("/proc/sys/net/ipv6/ip_nonlocal_bind")


@fails_with(OSError)
async def find(request: FindOnHost) -> tuple[bool | None, ...]:
    return await asyncio.to_thread(lambda: tuple(_has(request, need) for need in request.needs))


def _has(request: FindOnHost, need: tuple[str, ...]) -> bool | None:
    salt, hashes = request.salt, need[1:]
    match need:
        case [NeedKind.ADDRESS, digest]:
            if any(salted_hash(salt, str(each.ip)) == digest for each in host_addresses()):
                return True
            # With that setting, a standby for keepalived publishes a port before it has the address.
            return None if any(each.exists() and each.read_text().strip() == "1" for each in _NONLOCAL_BIND) else False
        case [NeedKind.DEVICE, top, *_] if top == salted_hash(salt, "/dev"):
            return None if request.policy.forbids(Access.DEVICES) else _exists(salt, hashes, Policy())
        case [NeedKind.PATH | NeedKind.BACKUPS, *_]:
            return _exists(salt, hashes, request.policy)
        case [NeedKind.PATH_FILES, *_]:
            return _has_files(salt, hashes, request.policy)
    return None


def _exists(salt: str, trail: tuple[str, ...], policy: Policy) -> bool | None:
    try:
        return None if (path := find_path(salt, trail, policy)) is None else bool(path)
    except shares.ShareSilent:
        return None


def _has_files(salt: str, trail: tuple[str, ...], policy: Policy) -> bool | None:
    try:
        return None if (path := find_path(salt, trail, policy)) is None else bool(path) and has_files(path)
    except OSError:  # A silent share, or a directory that only the engine may read.
        return None
