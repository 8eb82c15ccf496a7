"""The requests to Docker that ``gary.daemon.engine_network_watch`` needs."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final

from aiodocker import DockerError

from gary.network.base import network_at
from gary.runtime.docker_connection import NAME, REQUEST_S_MAX, Connection
from gary.runtime.docker_errors import shorten_error
from gary.runtime.docker_networks import LABEL_NETWORK
from gary.runtime.errors import EngineUnavailable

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
