"""Find, and take over, the containers and volumes that Docker Compose has created. It is imported on first use."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_network
from posixpath import normpath
from typing import Any, Final

from gary.model.identity import service_of
from gary.runtime.base import ContainerState, VolumeLabels
from gary.runtime.docker import container_config
from gary.runtime.docker.connection import Connection, Refused
from gary.runtime.docker.container_config import ExitCause
from gary.runtime.docker.errors import shorten_error
from gary.runtime.docker.stops import causes_of_exits
from gary.runtime.docker.volumes import (
    ADOPTION_PREFIX,
    Entry,
    owner_of,
    plain_path,
    reusable_volumes,
    slot_filters,
    volume_labels,
)
from gary.runtime.errors import StartRefused, StopFailed
from gary.runtime.layer_files import layer_files
from gary.runtime.other_containers import (
    COMPOSE_PROJECT,
    SWARM_STACK,
    EngineSurvey,
    LayerFiles,
    OtherAttachment,
    OtherContainer,
    OtherVolume,
    parse_container,
    parse_mounts,
)
from gary.runtime.projects import VolumePath
from gary.spec import Mount, MountType, Service
from gary.system import shares
from gary.text.shell_commands import shell_command
from gary.transfer.images.image_identity import source_of
from gary.volumes.base import DataKind, DataMount

_INSPECTIONS_MAX: Final = 16
_CAUSES_MAX: Final = 256
"""Docker remembers no more events than this."""
_DELETED: Final = 2
"""The kind of a change in ``docker diff``."""
_STOP_MARGIN_S: Final = 120.0
_POLICY_THAT_STAYS_STOPPED: Final = {"always": "unless-stopped", "on-failure": "no"}
"""The restart policies with which Docker starts a stopped container at boot, and the nearest one without that."""


class DockerProjects:
    """``previous`` is the runtime's record of the anonymous volumes that each slot's previous container had.

    ``root`` is the engine's directory.
    """

    def __init__(
        self, connection: Connection, previous: Mapping[VolumeLabels, dict[str, str]], root: str, *, is_remote: bool
    ) -> None:
        self._connection = connection
        self._previous = previous
        self._root = root
        self._is_remote = is_remote

    async def survey(self) -> EngineSurvey:
        entries, volumes = await asyncio.gather(self._connection.containers(all=True), self._connection.volumes())
        with self._connection.translated():
            ours = [each for entry in entries if (each := _of_gary(entry))]
            others = {str(entry["Id"]) for entry in entries} - {container.id for container in ours}
            named = [volume for volume in volumes if not container_config.is_anonymous(str(volume["Name"]))]
            found = [*await self._with_causes_of_exits(await self._inspected(sorted(others))), *ours]
            attached = tuple(each for entry in entries if entry["Id"] in others for each in _attachments(entry))
            return await asyncio.to_thread(
                lambda: EngineSurvey(tuple(map(self._resolved, found)), tuple(map(self._volume, named)), attached)
            )

    async def _with_causes_of_exits(self, containers: Sequence[OtherContainer]) -> list[OtherContainer]:
        ids = [each.id for each in containers if each.has_succeeded and each.number]
        causes = await causes_of_exits(self._connection, ids[:_CAUSES_MAX])
        return [
            replace(each, has_succeeded=cause is not ExitCause.STOP, has_exited_by_itself=cause is ExitCause.PROGRAM)
            if (cause := causes.get(each.id))
            else each
            for each in containers
        ]

    async def layer_files(self, project: str) -> Mapping[str, LayerFiles]:
        entries = await self._connection.containers(all=True, filters={"label": [f"{COMPOSE_PROJECT}={project}"]})
        with self._connection.translated():
            ids = [str(entry["Id"]) for entry in entries if not _of_gary(entry)]
        return dict(zip(ids, await asyncio.gather(*map(self.files_in_layer, ids)), strict=True))

    async def files_in_layer(self, id: str) -> LayerFiles:
        def targets(body: Any) -> list[str]:
            mounts = (mount["Destination"] for mount in body.get("Mounts") or ())
            return list(map(normpath, (*mounts, *(body["HostConfig"].get("Tmpfs") or ()))))

        def written(changes: Any) -> list[str]:
            return [str(change["Path"]) for change in changes or () if change["Kind"] != _DELETED]

        mounted = await self._connection.read_container(f"{id}/json", targets)
        changed = await self._connection.read_container(f"{id}/changes", written)
        return await asyncio.to_thread(layer_files, changed or (), mounted or ())

    async def volume_directories(self) -> Mapping[str, tuple[str, str]]:
        volumes = await self._connection.volumes()
        with self._connection.translated():
            return {
                str(each["Name"]): (
                    str(each["Mountpoint"]),
                    (each.get("Labels") or {}).get(container_config.LABEL_DEPLOYMENT, ""),
                )
                for each in filter(self._is_plain, volumes)
            }

    async def check_no_instance(self, application: str, service: str, mounts: Sequence[Mount]) -> None:
        """Raise ``StartRefused`` if Compose or Swarm runs ``service`` on the data of one of ``mounts``."""
        filters = ({"label": [f"{label}={application}"]} for label in (COMPOSE_PROJECT, SWARM_STACK))
        listings = await asyncio.gather(*(self._connection.containers(filters=each) for each in filters))
        with self._connection.translated():
            ids = [str(entry["Id"]) for entries in listings for entry in entries if not _of_gary(entry)]
        if not (containers := [each for each in await self._inspected(ids) if each.is_of(application, (service,))]):
            return
        for container in await asyncio.to_thread(self._sharing, application, containers, mounts):
            fix = shell_command("docker stop {}", container.name)
            if container.is_in_stack:
                fix = shell_command("docker stack rm {}", application)
            raise StartRefused(f"the container {container.name} writes to the same data; to stop it, run: {fix}")

    def _sharing(
        self, application: str, containers: Iterable[OtherContainer], mounts: Iterable[Mount]
    ) -> list[OtherContainer]:
        real = [replace(m, source=self._real_path(m.source)) if m.type is MountType.BIND else m for m in mounts]
        return [each for each in map(self._resolved, containers) if each.shared_with(application, real)]

    async def locate(
        self, application: str, names: Sequence[str], anonymous: Mapping[VolumeLabels, Mapping[str, str]]
    ) -> Mapping[DataMount, VolumePath]:
        volumes = await self._connection.volumes()
        wanted = {DataMount(DataKind.VOLUME, name, ""): name for name in names}
        for slot, known in anonymous.items():
            own = await self._anonymous_volumes(slot, application, known, volumes)
            wanted |= {DataMount(DataKind.ANONYMOUS, target, slot.slot): name for target, name in own.items()}
        with self._connection.translated():
            paths = {str(volume["Name"]): plain_path(volume) for volume in volumes}
        return {
            mount: VolumePath(
                paths.get(name, f"{self._root}/volumes/{name}"), name in paths, name if mount.slot else ""
            )
            for mount, name in wanted.items()
            if paths.get(name) != ""
        }

    async def _anonymous_volumes(
        self, slot: VolumeLabels, application: str, known: Mapping[str, str], volumes: Sequence[Entry]
    ) -> Mapping[str, str]:
        containers = await self._connection.containers(all=True, filters=slot_filters(slot))
        with self._connection.translated():
            labelled = reusable_volumes(slot, volumes, (), {})
            found = reusable_volumes(slot, volumes, containers, self._previous.get(slot, {}))
            unlabelled = {volume["Name"] for volume in volumes if owner_of(volume) is None}
            running = [
                container_config.anonymous_mounts(each)
                for each in containers
                if (own := _of_gary(each)) and own.is_running
            ]
        kept = ((target, name) for target, name in known.items() if found.get(target, name) == name)
        await self.adopt(
            slot, application, {at: name for at, name in kept if name in unlabelled and at not in labelled}
        )
        return running[0] if running else {**known, **found}

    async def adopt(self, slot: VolumeLabels, application: str, volumes: Mapping[str, str]) -> None:
        for target, name in volumes.items():
            labels = volume_labels(slot, application, Mount(MountType.VOLUME, "", target))
            # An existing volume would keep its labels.
            await self._connection.attempt("DELETE", f"volumes/{ADOPTION_PREFIX}{name}", 404)
            await self._connection.send(
                "POST", "volumes/create", data={"Name": ADOPTION_PREFIX + name, "Labels": labels}
            )
            self._previous.get(slot, {}).pop(normpath(target), None)

    async def stop(self, container_id: str, service: Service) -> None:
        path, grace_s = f"containers/{container_id}", service.stop_grace_period_s
        try:
            inspected = await self._connection.query("GET", f"{path}/json")
            with self._connection.translated():
                restart = inspected["HostConfig"].get("RestartPolicy") or {}
                policy = _POLICY_THAT_STAYS_STOPPED.get(str(restart.get("Name")))
                is_running = bool(inspected["State"].get("Running"))
            if policy and not self._connection.is_podman:
                await self._connection.send("POST", f"{path}/update", data={"RestartPolicy": {"Name": policy}})
            if service.pre_stop and is_running:
                from gary.runtime.docker import hooks

                # As under Compose, a hook that fails leaves the container running.
                if error := await hooks.run(
                    self._connection, container_id, container_config.executions(service.pre_stop), grace_s
                ):
                    raise StopFailed(f"pre_stop failed: {error}")
            await self._connection.send("POST", f"{path}/stop", limit_s=grace_s + _STOP_MARGIN_S)
        except Refused as error:
            if error.status != 404:
                raise StopFailed(shorten_error(error.detail)) from error

    async def remove_networks(self, project: str, subnets: Sequence[str]) -> None:
        filters = {"label": [f"{COMPOSE_PROJECT}={project}"]}
        for network in await self._connection.query("GET", "networks", params={"filters": filters}):
            with self._connection.translated():
                own = [ip_network(each["Subnet"], strict=False) for each in network["IPAM"].get("Config") or ()]
            if any(each.overlaps(ip_network(subnet)) for each in own for subnet in subnets):
                await self._connection.attempt("DELETE", f"networks/{network['Id']}", 404)

    async def _inspected(self, ids: Iterable[str]) -> list[OtherContainer]:
        turn = asyncio.Semaphore(_INSPECTIONS_MAX)

        async def inspect(id: str) -> OtherContainer | None:
            async with turn:
                container = await self._connection.read_container(f"{id}/json", parse_container)
            # Podman has no daemon that starts containers at boot, and cannot change their restart policy.
            return replace(container, starts_at_boot=False) if container and self._connection.is_podman else container

        return [container for container in await asyncio.gather(*map(inspect, ids)) if container]

    def _real_path(self, path: str) -> str:
        return path if self._is_remote or not path else shares.real_path(path)

    def _resolved(self, container: OtherContainer) -> OtherContainer:
        return replace(container, mounts=tuple(replace(m, real_path=self._real_path(m.path)) for m in container.mounts))

    def _is_plain(self, volume: Entry) -> bool:
        """The directory of a volume with a driver or options is empty while it is not mounted."""
        return volume.get("Driver") == "local" and not volume.get("Options") and not self._is_remote

    def _volume(self, volume: Entry) -> OtherVolume:
        name, labels = str(volume["Name"]), volume.get("Labels") or {}
        project = str(labels.get(COMPOSE_PROJECT) or labels.get(SWARM_STACK) or "")
        key = str(labels.get("com.docker.compose.volume") or name.removeprefix(f"{project}_")) if project else ""
        is_empty = self._is_plain(volume) and _is_empty(str(volume["Mountpoint"]))
        return OtherVolume(name, project, key, str(labels.get(container_config.LABEL_DEPLOYMENT) or ""), is_empty)


def _of_gary(entry: Mapping[str, Any]) -> OtherContainer | None:
    """Describe a listed container of Gary. Its name would reveal its application (rule 2), so it gets its short ID."""
    if (summary := container_config.summary_of(entry)) is None:
        return None
    return OtherContainer(
        summary.id,
        summary.id[:12],
        service=service_of(summary.labels.slot),
        repository=source_of(str(entry["Image"])),
        deployment=summary.labels.deployment,
        is_running=summary.state is ContainerState.RUNNING,
        mounts=parse_mounts(entry),
    )


def _attachments(entry: Mapping[str, Any]) -> list[OtherAttachment]:
    labels, name = entry.get("Labels") or {}, str(min(entry.get("Names") or [entry["Id"]], key=len)).lstrip("/")
    project = str(labels.get(COMPOSE_PROJECT) or labels.get(SWARM_STACK) or "")
    networks = (entry.get("NetworkSettings") or {}).get("Networks") or ()
    return [OtherAttachment(str(network), name, project) for network in networks if entry.get("State") == "running"]


def _is_empty(path: str) -> bool:
    try:
        shares.reach(path, shares.GLANCE_S)
        with os.scandir(path) as entries:
            return next(entries, None) is None
    except OSError:  # An agent without root cannot look, so the volume may have data.
        return False
