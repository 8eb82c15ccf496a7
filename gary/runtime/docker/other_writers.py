"""Keep a list of the running containers outside Gary that can write to a volume or a directory.

The engine is asked again only after one of its events, so an idle agent sends no request.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from gary.runtime.docker import container_config
from gary.runtime.docker.connection import Connection
from gary.runtime.errors import EngineUnavailable
from gary.system import shares

if TYPE_CHECKING:
    from gary.runtime.other_containers import OtherWriter

logger = logging.getLogger(__name__)


class OtherWriters:
    def __init__(self, connection: Connection, *, is_remote: bool) -> None:
        self._connection = connection
        self._is_remote = is_remote
        self._running: dict[str, OtherWriter | None] = {}
        self._is_outdated = True

    def forget(self, container_id: str = "") -> None:
        """Note that a container has changed. Without an ID, any may have."""
        self._running = {id: each for id, each in self._running.items() if container_id not in ("", id)}
        self._is_outdated = True

    async def current(self) -> tuple[OtherWriter, ...]:
        """Raises ``EngineUnavailable``."""
        known = running = self._running
        if self._is_outdated:
            entries = await self._connection.containers()
            with self._connection.translated():
                others = [each for each in entries if each.get("Mounts") and container_config.summary_of(each) is None]
                ids = sorted(str(each["Id"]) for each in others)
                # A container that waits for its restart does not die when it is stopped.
                is_restarting = any(each["State"] == "restarting" for each in others)
            running = {}
            for id in ids:
                try:
                    running[id] = known[id] if id in known else await self._inspect(id)
                except EngineUnavailable as error:  # One stuck container must not hide the others.
                    logger.warning("cannot inspect container %s: %s", id[:12], error)
            if self._running is known:  # No event has arrived meanwhile.
                self._running, self._is_outdated = running, is_restarting or len(running) < len(ids)
        return tuple(filter(None, running.values()))

    async def _inspect(self, id: str) -> OtherWriter | None:
        found = await self._connection.read_container(f"{id}/json", _parse_writer)
        if found is not None and self._connection.is_podman:  # It has no daemon that starts containers at boot.
            found = replace(found, starts_at_boot=False)
        return found if found is None or self._is_remote else await asyncio.to_thread(_with_real_paths, found)


def _parse_writer(inspected: Mapping[str, Any]) -> OtherWriter | None:
    from gary.runtime.other_containers import SHARES_DATA, OtherWriter, parse_container

    found = replace(OtherWriter.of(parse_container(inspected)), command=container_config.command_of(inspected))
    is_writing = found.is_running and any(mount.is_writable for mount in found.mounts)
    return found if is_writing and SHARES_DATA not in (inspected["Config"].get("Labels") or ()) else None


def _with_real_paths(writer: OtherWriter) -> OtherWriter:
    mounts = (replace(mount, real_path=mount.path and shares.real_path(mount.path)) for mount in writer.mounts)
    return replace(writer, mounts=tuple(mounts))
