"""The ``VolumeStore`` of Docker and Podman. It is imported only when data is copied."""

from __future__ import annotations

import secrets
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from posixpath import dirname, normpath
from typing import Any, Final
from urllib.parse import quote

from gary.runtime.base import LABEL_CONFINED, VolumeLabels
from gary.runtime.docker import volume_links
from gary.runtime.docker.connection import Connection
from gary.runtime.docker.container_config import LABEL_DEPLOYMENT, is_anonymous, summary_of
from gary.runtime.docker.volumes import Entry, owner_of, plain_path, reusable_volumes, volume_labels
from gary.runtime.errors import EngineUnavailable
from gary.runtime.volume_store import ContainerMount, EngineStorage, StoredVolume
from gary.spec import Mount
from gary.volumes.errors import DataError

_STOPPED: Final = ("created", "configured", "initialized", "exited", "stopped", "dead")
_HOLD_IMAGE: Final = "localhost/gary-hold:empty"
"""An image without files. A service's own image could add volumes to a container, or copy files into one."""
_HOLD_ATTEMPTS: Final = 5
_HOLD_LABEL: Final = "gary.hold"
_PROGRAM_DIRECTORIES: Final = ("/usr", "/bin", "/lib", "/lib64")


class DockerVolumeStore:
    """``previous`` is the runtime's record of the anonymous volumes that each slot's previous container had."""

    def __init__(self, connection: Connection, previous: Mapping[VolumeLabels, dict[str, str]]) -> None:
        self._connection = connection
        self._previous = previous

    async def storage(self) -> EngineStorage:
        info, listed = await self._connection.query("GET", "info"), await self._connection.all_volumes()
        links = await self._connection.links_among(listed)
        volumes = [volume for volume in listed if volume["Name"] not in links]
        containers = await self._connection.containers(all=True)
        if self._connection.is_podman:  # Podman 4.3 lists mounts without their sources.
            containers = [entry | {"Mounts": await self._inspected_mounts(entry["Id"])} for entry in containers]
        with self._connection.translated():
            stored = {str(volume["Name"]): _stored(volume) for volume in volumes}
            slots = {slot for entry in (*volumes, *containers) if (slot := owner_of(entry))} | self._previous.keys()
            plain = next((volume.path for volume in map(_stored, listed) if volume.path), "")
            return EngineStorage(
                root=str(info["DockerRootDir"]),
                volumes_dir=dirname(dirname(plain or await self._probe())),
                owner_offset=_owner_offset(info),
                volumes=stored,
                mounts=tuple(_mounts(containers, volumes)),
                anonymous={
                    slot: reusable_volumes(
                        slot, volumes, [c for c in containers if owner_of(c) == slot], self._previous.get(slot, {})
                    )
                    for slot in slots
                },
                labelled={slot: reusable_volumes(slot, volumes, (), {}) for slot in slots},
            )

    async def provide(self, slot: VolumeLabels, application: str, mount: Mount, root_owner: tuple[int, int]) -> str:
        name = mount.external_name
        volumes = await self._connection.volumes()
        volume = next((volume for volume in volumes if volume["Name"] == name), None)
        if volume is None:
            body: dict[str, object] = {"Name": name, "Labels": volume_labels(slot, application, mount)}
            if self._connection.is_podman:  # Otherwise the first start gives the root the image's owner and mode.
                body["DriverOpts"] = {"o": "uid={},gid={}".format(*root_owner)}
            volume = await volume_links.create_volume(self._connection, body)
        if is_anonymous(name):
            self._previous.get(slot, {}).pop(normpath(mount.target), None)
        return str(volume["Mountpoint"])

    async def remove(self, name: str) -> None:
        await self._connection.send("DELETE", f"volumes/{quote(name)}")

    async def links(self) -> dict[str, Path]:
        return await self._connection.links_among(await self._connection.all_volumes())

    async def remove_link(self, name: str, path: Path) -> None:
        await volume_links.remove_link(self._connection, name, path)

    async def stop_users(self, name: str) -> list[str]:
        return await volume_links.stop_users(self._connection, name)

    async def hold(self, name: str, volume: str) -> None:
        if (labels := await self._labels(volume)) is None:
            raise DataError(f"the volume {volume} was removed")
        try:
            await self._run_hold(name, volume)
        finally:
            if (found := await self._labels(volume)) != labels:
                await self.release(name)
                if found == {}:  # The engine has created an empty volume for the hold.
                    await self._connection.attempt("DELETE", f"volumes/{quote(volume)}", 404, 409)
                raise DataError(f"the volume {volume} was removed")

    async def _run_hold(self, name: str, volume: str) -> None:
        """Start the hold. Until it runs, a prune can remove it or its image, and so make any step fail."""
        for attempts_left in reversed(range(_HOLD_ATTEMPTS)):
            try:
                if not await self._connection.attempt("GET", f"containers/{name}/json", 404):
                    await self._create_hold(name, volume)
                await self._connection.send("POST", f"containers/{name}/start")
            except EngineUnavailable:
                if not attempts_left:
                    raise
                # An existing hold may be unable to start.
                await self._connection.attempt("DELETE", f"containers/{name}", 404, 409)
            else:
                return

    async def _create_hold(self, name: str, volume: str) -> None:
        if not await self._connection.attempt("GET", f"images/{_HOLD_IMAGE}/json", 404):
            source, headers = {"fromSrc": "-", "repo": _HOLD_IMAGE}, {"Content-Type": "application/x-tar"}
            archive = bytes(tarfile.RECORDSIZE)
            await self._connection.send("POST", "images/create", params=source, data=archive, headers=headers)
        await self._connection.query("POST", "containers/create", params={"name": name}, data=_hold_settings(volume))

    async def release(self, name: str) -> None:
        await self._connection.attempt("DELETE", f"containers/{name}", 404, params={"force": "1"})
        containers = await self._connection.containers(all=True)
        if all(entry.get("Image") != _HOLD_IMAGE for entry in containers):
            await self._connection.attempt("DELETE", f"images/{_HOLD_IMAGE}", 404, 409)

    async def _labels(self, volume: str) -> Mapping[str, str] | None:
        volumes = await self._connection.volumes()
        return next((entry.get("Labels") or {} for entry in volumes if entry["Name"] == volume), None)

    async def _probe(self) -> str:
        """Return the path of a temporary volume. The API has no other way to tell where volumes are."""
        volume = await self._connection.query("POST", "volumes/create", data={"Name": secrets.token_hex(32)})
        await self.remove(volume["Name"])
        return str(volume["Mountpoint"])

    async def _inspected_mounts(self, container_id: str) -> Any:
        return await self._connection.read_container(f"{container_id}/json", lambda body: body["Mounts"]) or ()


def _hold_settings(volume: str) -> dict[str, object]:
    """Return a container that runs the host's ``sleep`` without privileges, also after a restart of the engine."""
    mounts: list[Mapping[str, object]] = [
        {"Type": "volume", "Source": volume, "Target": "/held", "VolumeOptions": {"NoCopy": True}},
        *({"Type": "bind", "Source": path, "Target": path} for path in _PROGRAM_DIRECTORIES if Path(path).is_dir()),
    ]
    return {
        "Image": _HOLD_IMAGE,
        "Cmd": ["/bin/sleep", str(2**31 - 1)],
        "User": "65533:65533",  # A reserved ID. A user of the host with the same ID could read the volume.
        "StopSignal": "SIGKILL",
        "Labels": {_HOLD_LABEL: volume},
        "NetworkDisabled": True,
        "HostConfig": {
            "Mounts": [{**mount, "ReadOnly": True} for mount in mounts],
            "NetworkMode": "none",
            "CapDrop": ["ALL"],
            "SecurityOpt": ["no-new-privileges"],
            "LogConfig": {"Type": "none"},
            "RestartPolicy": {"Name": "always"},
        },
    }


def _stored(volume: Entry) -> StoredVolume:
    labels, path = volume.get("Labels") or {}, plain_path(volume)
    return StoredVolume(path, str(labels.get(LABEL_DEPLOYMENT) or ""), _bound_path(volume), LABEL_CONFINED in labels)


def _owner_offset(info: Entry) -> int | None:
    options = {part for option in info.get("SecurityOptions") or () for part in option.split(",")}
    if "name=rootless" in options:
        return None
    # With userns-remap, Docker appends UID.GID of the containers' root to its directory.
    return int(str(info["DockerRootDir"]).rpartition("/")[2].partition(".")[0]) if "name=userns" in options else 0


def _mounts(containers: Sequence[Entry], volumes: Sequence[Entry]) -> Iterator[ContainerMount]:
    sources = {volume["Name"]: _bound_path(volume) or volume.get("Mountpoint") for volume in volumes}
    for entry in containers:
        if _HOLD_LABEL in (entry.get("Labels") or {}):
            continue
        summary = summary_of(entry)
        for mount in entry.get("Mounts") or ():
            volume = str(mount.get("Name")) if mount.get("Type") == "volume" else ""
            if (source := str(sources.get(volume) or mount.get("Source") or "")).startswith("/"):
                yield ContainerMount(
                    container=str(min(entry["Names"] or [entry["Id"]], key=len)).lstrip("/"),
                    slot=None if summary is None else summary.labels.of_volumes,
                    is_running=entry["State"] not in _STOPPED,
                    source=source,
                    volume=volume,
                    target=normpath(mount["Destination"]),
                    is_writable=bool(mount.get("RW")),
                )


def _bound_path(volume: Entry) -> str:
    options = volume.get("Options") or {}
    is_bind = not {"bind", "rbind"}.isdisjoint((*options.get("o", "").split(","), options.get("type")))
    return str(options.get("device", "")) if is_bind else ""
