"""The requests to Docker that ``gary.daemon.network_repairs`` needs."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from aiodocker import DockerError

from gary.network.base import network_at
from gary.runtime.docker_connection import NAME, REQUEST_S_MAX, Connection
from gary.runtime.docker_errors import shorten_error
from gary.runtime.docker_networks import LABEL_NETWORK, joined
from gary.runtime.errors import EngineUnavailable

_log = logging.getLogger(__name__)

_TEST_NETWORK: Final = {"Name": "gary-check", "CheckDuplicate": True, "IPAM": {"Config": [{"Subnet": "198.18.0.0/30"}]}}
"""RFC 2544 reserves the subnet, so it hides no real host."""


class DockerNetworkChecks:
    """``is_local_docker`` tells, once connected, whether the engine is Docker on this host."""

    def __init__(self, connection: Connection, is_local_docker: Callable[[], bool]) -> None:
        self._connection, self._is_local_docker = connection, is_local_docker

    async def bridges(self) -> Collection[str] | None:
        await self._connection.connect()
        if not self._is_local_docker():
            return None
        listed = await self._list("networks", filters=json.dumps({"label": [LABEL_NETWORK]}))
        with self._connection.translated():
            return [entry["Name"] for entry in listed if network_at(entry["Name"])]

    async def addresses(self) -> Collection[str]:
        listed = await self._list("containers/json")
        with self._connection.translated():
            networks = ((entry.get("NetworkSettings") or {}).get("Networks") or {} for entry in listed)
            places = [place for each in networks for place in each.values()]
            return {place.get(key, "") for place in places for key in ("IPAddress", "GlobalIPv6Address")}

    async def attached(self) -> Mapping[str, Sequence[str]]:
        await self._connection.connect()
        listed = await self._list("containers/json") if self._is_local_docker() else ()
        found: dict[str, list[str]] = {}
        with self._connection.translated():
            for entry in listed:
                for name in filter(network_at, joined(entry)):
                    found.setdefault(name, []).append(entry["Id"])
        return found

    async def reconnect(self, container: str, bridge: str) -> bool:
        shown = await self._list(f"containers/{container}/json")
        with self._connection.translated():
            place, pid = shown["NetworkSettings"]["Networks"].get(bridge, {}), shown["State"]["Pid"]
        if not place.get("IPAddress") or not _has_lost(pid, place["IPAddress"]):
            return False
        endpoint = {key: place.get(key) for key in ("IPAMConfig", "Links", "MacAddress")}
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                for verb, body in (("disconnect", {"Force": True}), ("connect", {"EndpointConfig": endpoint})):
                    await docker._query_json(f"networks/{bridge}/{verb}", "POST", data={"Container": container, **body})
        except DockerError as error:
            _log.warning("cannot connect container %.12s to %s again; restart it: %s", container, bridge, error.message)
            return False
        return True

    async def network_error(self) -> str:
        await self._delete_test_network()
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                await docker._query_json("networks/create", "POST", data=_TEST_NETWORK)
        except DockerError as error:
            # Other statuses mean that the name or the subnet is taken, or that the request is not allowed.
            return f"cannot create a network: {shorten_error(error.message)}" if error.status >= 500 else ""
        await self._delete_test_network()
        return ""

    async def _delete_test_network(self) -> None:
        with suppress(DockerError):  # It does not exist, or the next test deletes it.
            path = f"networks/{_TEST_NETWORK['Name']}"
            async with self._connection.engine(REQUEST_S_MAX) as docker, docker._query(path, "DELETE"):
                pass

    async def _list(self, path: str, **parameters: str) -> Any:
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                return await docker._query_json(path, params=parameters)
        except DockerError as error:
            raise EngineUnavailable(NAME, error.message) from error


def _has_lost(pid: int, address: str) -> bool:
    """Whether the process runs, and its network namespace does not have ``address``."""
    try:
        return address not in Path(f"/proc/{pid}/net/fib_trie").read_text().split()
    except OSError:
        return False
