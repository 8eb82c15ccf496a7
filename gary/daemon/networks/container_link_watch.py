"""Repairs a container's veth device after another program has set it down or deleted it."""

from __future__ import annotations

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Final, Protocol

from gary.network.base import NetworkFailed
from gary.network.damage_watch import is_removal
from gary.network.kernel_events import LINKS, LOST, KernelEvents, subscribe
from gary.network.system_tools import ip
from gary.runtime.errors import RuntimeFailure

_log = logging.getLogger(__name__)

SETTLE_S: Final = 3.0
"""Every container that stops loses its device too, so one check covers many events."""
RETRY_S: Final = 10.0


class ContainerLinks(Protocol):
    """The engine's side of the repair. The methods raise ``RuntimeFailure``."""

    async def attached(self) -> Mapping[str, Sequence[str]]:
        """Return the IDs of the running containers on each of Gary's bridges."""

    async def reconnect(self, container: str, bridge: str) -> bool:
        """Give the container a new device if it has lost its address on ``bridge``. Return whether it had."""

    def list_again(self) -> None:
        """Have the containers listed for the core, which knows the networks that each of them must be in."""


async def keep_connected(engine: ContainerLinks) -> None:
    """Check once, and then whenever a veth device is deleted or set down, until cancelled."""
    is_due = asyncio.Event()

    def changed(kind: int, body: bytes) -> None:
        if kind == LOST or (is_removal(kind, body) and b"veth" in body):
            is_due.set()

    with closing(KernelEvents(subscribe(LINKS), changed)):
        while True:
            await asyncio.sleep(SETTLE_S)
            is_due.clear()
            try:
                await _repair(engine)
            except (RuntimeFailure, NetworkFailed) as failure:  # The engine is down, or a container has just stopped.
                _log.debug("cannot check the containers' network devices: %s", failure)
                await asyncio.sleep(RETRY_S)
            else:
                engine.list_again()  # 'docker network disconnect' deletes a device too.
                await is_due.wait()


async def _repair(engine: ContainerLinks) -> None:
    if not (attached := await engine.attached()):
        return
    listed = json.loads(await ip(["link show"]))
    links = [link for link in listed if link.get("master") in attached and link["ifname"].startswith("veth")]
    if down := [link["ifname"] for link in links if "UP" not in link["flags"]]:
        await ip(f"link set dev {name} up" for name in down)
    present = Counter(link["master"] for link in links)
    for bridge, containers in attached.items():
        for container in containers if present[bridge] < len(containers) else ():
            if await engine.reconnect(container, bridge):
                _log.warning("connected container %.12s to %s again, because its device was deleted", container, bridge)
