"""Manages the WireGuard device that connects this host to all peers, using the kernel or else ``wireguard-go``.

The device is created in the host's network namespace, where its UDP socket stays, and then moved to the router's.

If a session has expired in a network gap, the end with the lower probe address adds the peer again. That starts a
handshake at once, instead of within 5 s.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import time
from base64 import b64decode, b64encode
from collections.abc import Collection, Sequence
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final

from gary.network.base import NetworkFailed, NetworkSettings, Peer
from gary.network.floating.host_addresses import can_bind_udp
from gary.network.namespace import Namespace
from gary.network.system_tools import run
from gary.network.tunnel.wireguard_go_watch import WireGuardGoWatch
from gary.text.shell_commands import shell_command

_SOCKETS: Final = Path("/var/run/wireguard")
"""The directory of the control sockets through which ``wg`` configures ``wireguard-go``."""
_TUN_DEVICE: Final = Path("/dev/net/tun")
_START_S: Final = 5.0
_POLL_S: Final = 0.01
_SESSION_S: Final = 180.0
"""How long a WireGuard session stays valid after a handshake."""
_KEEPALIVE_S: Final = 25
"""The WireGuard keepalive interval. Firewalls and NAT routers drop an idle UDP flow after 30 s."""


class Tunnel:
    def __init__(self, settings: NetworkSettings, namespace: Namespace) -> None:
        self.name = f"{settings.namespace}0"
        self.process = WireGuardGoWatch(_SOCKETS / f"{self.name}.sock")
        self._settings = settings
        self._namespace = namespace
        self._applied: tuple[str, Sequence[Sequence[str]]] = "", ()
        """The last applied WireGuard configuration, and the device's settings right after it was applied."""
        self._endpoints: dict[bytes, str] = {}
        """The endpoint that each peer advertised when that configuration was applied."""
        self._away: AbstractSet[bytes] = frozenset()
        """The peers that were not probed then, because they were down."""

    async def obstacles(self) -> Sequence[str]:
        """List the problems that prevent creating the WireGuard device on this host, each with a fix."""
        if self.name in host_links() or self._namespace.identity:
            return ()
        if not can_bind_udp("", self._settings.port):
            return [f"UDP port {self._settings.port} is already in use: choose another network_port"]
        try:
            await run("ip", "link", "add", "name", self.name, "type", "wireguard")
            await run("ip", "link", "delete", "dev", self.name)
        except NetworkFailed:
            if shutil.which("wireguard-go") is None:
                return ["the kernel has no WireGuard: install Linux 5.6 or newer, or (Debian) apt install wireguard-go"]
            try:
                os.close(os.open(_TUN_DEVICE, os.O_RDWR))
            except OSError as error:
                cause = f"the kernel has no WireGuard, and wireguard-go cannot open {_TUN_DEVICE} ({error.strerror})"
                return [f"{cause}: run 'modprobe tun', or in LXC allow that device"]
        return ()

    async def create(self) -> None:
        """Create the WireGuard device and move it into the router's namespace. Raises ``NetworkFailed``."""
        if self.name not in host_links():  # It exists if an agent exited between these two steps.
            try:
                await run("ip", "link", "add", "name", self.name, "type", "wireguard")
            except NetworkFailed as failure:
                await self._start_wireguard_go(failure)
        await run("ip", "link", "set", "dev", self.name, "netns", self._namespace.name)

    async def set_peers(self, peers: Sequence[Peer], probe_address: str = "", silent: Collection[str] = ()) -> None:
        """Replace the WireGuard peer list with ``peers``, keeping open sessions. Raises ``NetworkFailed``.

        ``silent``: the probe addresses that do not answer.
        """
        rows = await self._dump()
        if await self._restart_handshakes(peers, probe_address, silent, rows[1:]):
            rows = await self._dump()
        moved = {key_text(peer.key) for peer in peers if self._endpoints.get(peer.key, peer.endpoint) != peer.endpoint}
        text = configuration(self._settings, peers, connected(rows[1:], time.time()) - moved)
        if (text, _settings_in(rows)) == self._applied:
            return
        try:
            await self._namespace.run("wg", "syncconf", self.name, "/dev/stdin", stdin=text)
        except NetworkFailed as failure:
            raise NetworkFailed(
                f"{failure}; check whether UDP port {self._settings.port} is already in use"
            ) from failure
        self._endpoints = {peer.key: peer.endpoint for peer in peers}
        self._applied = text, _settings_in(await self._dump())

    async def _restart_handshakes(
        self, peers: Sequence[Peer], probe_address: str, silent: Collection[str], rows: Sequence[Sequence[str]]
    ) -> bool:
        """Remove the peers that are back or silent and have no session, and return whether there were any.

        WireGuard repeats a handshake only after 5 s, but begins at once with a new peer. Only the end with the lower
        probe address does this, because two handshakes that cross both fail.

        WireGuard also ignores a handshake that is dated before the peer's last one, as after a clock was set back. It
        forgets that date only with the peer.
        """
        away, self._away = self._away, {peer.key for peer in peers if not peer.is_probed}
        expired = {key for key, *_ in rows} - connected(rows, time.time())
        back = (peer for peer in peers if peer.is_probed and peer.key in away and probe_address < peer.probe_address)
        dated = {key for key, _, _, _, at_s, *_ in rows if int(at_s)}
        ignored = dated & {key_text(peer.key) for peer in peers if peer.probe_address in silent}
        keys = sorted(expired & (ignored | {key_text(peer.key) for peer in back}))
        for key in keys:
            await self._namespace.run("wg", "set", self.name, "peer", key, "remove")
        return bool(keys)

    async def peers(self) -> list[Peer]:
        """Return the peers that are configured on the WireGuard device. Raises ``NetworkFailed``."""
        _, *rows = await self._dump()
        return [Peer(b64decode(key), endpoint, tuple(subnets.split(","))) for key, _, endpoint, subnets, *_ in rows]

    async def _dump(self) -> list[list[str]]:
        """Return the rows of ``wg show dump``: one for the device, then one for each peer.

        A peer's columns are key, preshared key, endpoint, subnets, last handshake, bytes received, bytes sent and
        keepalive.
        """
        listed = await self._namespace.run("wg", "show", self.name, "dump")
        return [line.split("\t") for line in listed.splitlines()]

    async def _start_wireguard_go(self, refusal: NetworkFailed) -> None:
        """Start ``wireguard-go`` for a kernel without WireGuard. Its output is discarded, because it outlives the
        agent.
        """
        command = f"exec wireguard-go -f {self.name} </dev/null >/dev/null 2>&1"
        try:
            async with asyncio.timeout(_START_S):
                while self._is_wireguard_go_listening():  # noqa: ASYNC110 - no event signals the old process's exit
                    await asyncio.sleep(_POLL_S)
                await run("setsid", "--fork", "sh", "-c", command)
                while not (self._is_wireguard_go_listening() and self.name in host_links()):  # noqa: ASYNC110 - no event signals readiness
                    await asyncio.sleep(_POLL_S)
        except TimeoutError as error:
            command = shell_command("wireguard-go -f {}", self.name)
            raise NetworkFailed(
                f"the kernel has no WireGuard ({refusal}) and wireguard-go failed to start; run '{command}' to see why"
            ) from error

    def _is_wireguard_go_listening(self) -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(_SOCKETS / f"{self.name}.sock")) == 0


def _settings_in(rows: Sequence[Sequence[str]]) -> list[list[str]]:
    """Return ``wg show dump`` rows without the columns that traffic changes: handshake time and byte counters."""
    return sorted([*row[:4], *row[7:]] for row in rows)


def host_links() -> AbstractSet[str]:
    """Return the names of the network devices in the host's network namespace."""
    return {name for _, name in socket.if_nameindex()}


def configuration(settings: NetworkSettings, peers: Sequence[Peer], connected_keys: Collection[str]) -> str:
    """Return the WireGuard configuration for ``wg syncconf``.

    Peers in ``connected_keys`` get no ``Endpoint``. They may be behind NAT, and WireGuard already knows their real
    address.
    """
    lines = ["[Interface]", f"PrivateKey = {key_text(settings.key)}", f"ListenPort = {settings.port}"]
    for peer in peers:
        key = key_text(peer.key)
        lines += ["[Peer]", f"PublicKey = {key}", f"AllowedIPs = {', '.join(peer.routed)}"]
        lines += [f"PersistentKeepalive = {_KEEPALIVE_S}"]
        lines += [] if key in connected_keys else [f"Endpoint = {peer.endpoint}"]
    return "\n".join([*lines, ""])


def connected(rows: Sequence[Sequence[str]], now_s: float) -> frozenset[str]:
    """Return the keys of the peers that have a valid WireGuard session, given their ``wg show dump`` rows."""
    return frozenset(key for key, _, _, _, at_s, *_ in rows if int(at_s) and 0 <= now_s - int(at_s) < _SESSION_S)


def key_text(key: bytes) -> str:
    return b64encode(key).decode()
