"""The requests to Docker that ``gary.daemon.networks.network_repairs`` needs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from gary.network.base import network_at
from gary.runtime.docker.connection import Connection, Refused
from gary.runtime.docker.errors import shorten_error
from gary.runtime.docker.networks import LABEL_NETWORK, joined

_log = logging.getLogger(__name__)

_TEST_NETWORK: Final = {"Name": "gary-check", "CheckDuplicate": True, "IPAM": {"Config": [{"Subnet": "198.18.0.0/30"}]}}
"""RFC 2544 reserves the subnet, so it hides no real host."""


class DockerNetworkChecks:
    """``is_local_docker`` tells, once connected, whether the engine is Docker on this host."""

    def __init__(
        self, connection: Connection, is_local_docker: Callable[[], bool], list_again: Callable[[], None]
    ) -> None:
        self.list_again = list_again
        self._connection, self._is_local_docker = connection, is_local_docker

    async def bridges(self) -> Collection[str] | None:
        await self._connection.connect()
        if not self._is_local_docker():
            return None
        listed = await self._connection.query("GET", "networks", params={"filters": {"label": [LABEL_NETWORK]}})
        with self._connection.translated():
            return [entry["Name"] for entry in listed if network_at(entry["Name"])]

    async def addresses(self) -> Collection[str]:
        listed = await self._connection.containers()
        with self._connection.translated():
            networks = ((entry.get("NetworkSettings") or {}).get("Networks") or {} for entry in listed)
            places = [place for each in networks for place in each.values()]
            return {place.get(key, "") for place in places for key in ("IPAddress", "GlobalIPv6Address")}

    async def attached(self) -> Mapping[str, Sequence[str]]:
        await self._connection.connect()
        listed = await self._connection.containers() if self._is_local_docker() else ()
        found: dict[str, list[str]] = {}
        with self._connection.translated():
            for entry in listed:
                for name in filter(network_at, joined(entry)):
                    found.setdefault(name, []).append(entry["Id"])
        return found

    async def reconnect(self, container: str, bridge: str) -> bool:
        shown = await self._connection.query("GET", f"containers/{container}/json")
        with self._connection.translated():
            place, pid = shown["NetworkSettings"]["Networks"].get(bridge, {}), shown["State"]["Pid"]
        if not place.get("IPAddress") or not _has_lost(pid, place["IPAddress"]):
            return False
        endpoint = {key: place.get(key) for key in ("IPAMConfig", "Links", "MacAddress")}
        try:
            for verb, body in (("disconnect", {"Force": True}), ("connect", {"EndpointConfig": endpoint})):
                await self._connection.send("POST", f"networks/{bridge}/{verb}", data={"Container": container, **body})
        except Refused as error:
            _log.warning("cannot connect container %.12s to %s again; restart it: %s", container, bridge, error.detail)
            return False
        return True

    async def network_error(self) -> str:
        await self._delete_test_network()
        try:
            await self._connection.send("POST", "networks/create", data=_TEST_NETWORK)
        except Refused as error:
            # Other statuses mean that the name or the subnet is taken, or that the request is not allowed.
            return f"cannot create a network: {shorten_error(error.detail)}" if error.status >= 500 else ""
        await self._delete_test_network()
        return ""

    async def _delete_test_network(self) -> None:
        with suppress(Refused):  # It does not exist, or the next test deletes it.
            await self._connection.send("DELETE", f"networks/{_TEST_NETWORK['Name']}")


def _has_lost(pid: int, address: str) -> bool:
    """Whether the process runs, and its network namespace does not have ``address``."""
    try:
        return address not in Path(f"/proc/{pid}/net/fib_trie").read_text().split()
    except OSError:
        return False
