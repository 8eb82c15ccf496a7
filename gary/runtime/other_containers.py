"""The containers and volumes that an application has outside Gary, usually under Docker Compose. No IO.

Two servers that write to one directory destroy its data. But users also share directories on purpose, between different
programs. ``is_instance`` tells the two cases apart.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from posixpath import normpath
from typing import Any, Final

from gary.model.identity import normalized_name
from gary.runtime.base import Database, volume_name
from gary.spec import Mount, MountType, Service
from gary.spec.host_data import host_path_of, written_data
from gary.transfer.images.image_identity import source_of

COMPOSE_PROJECT: Final = "com.docker.compose.project"
COMPOSE_SERVICE: Final = "com.docker.compose.service"
SWARM_STACK: Final = "com.docker.stack.namespace"
SHARES_DATA: Final = "gary.shares-data"
"""The label of a container that shares a service's data on purpose."""
_RETRIES_DEFAULT: Final = 3


@dataclass(frozen=True, slots=True)
class OtherMount:
    """A volume, or else a host path. ``real_path`` is ``path`` without symbolic links, if the host can tell."""

    target: str
    volume: str = ""
    path: str = ""
    real_path: str = ""
    is_writable: bool = True

    def has_source_of(self, application: str, mount: Mount) -> bool:
        if mount.type is MountType.VOLUME and self.volume:
            return self.volume == volume_name(application, mount)
        return bool(self.path) and host_path_of(mount) in (self.path, self.real_path or self.path)


@dataclass(frozen=True, slots=True)
class OtherContainer:
    """A container that is not part of the deployment in question.

    - ``project``, ``service``: as Compose or a Swarm stack has labelled it. ``service`` is normalized.
    - ``number``: Compose's number of the replica, or 0 for a container of ``docker compose run``.
    - ``repository``: the name of its image without a tag, as ``source_of`` returns it.
    - ``directory``: the one in which Compose has run.
    - ``deployment``: its ID, if the container is Gary's.
    - ``starts_at_boot``: the engine starts it after a reboot, even if it was stopped.
    - ``has_succeeded``: it has exited with 0, and the engine remembers no request to stop it.
    - ``has_exited_by_itself``: the engine remembers that exit, and had not signalled it.
    - ``is_crashing``: the engine waits to restart it after a failure.
    - ``fails_health_check``: it is not healthy, and its last check has failed.
    """

    id: str
    name: str
    project: str = ""
    service: str = ""
    number: int = 0
    repository: str = ""
    image_id: str = ""
    hostname: str = ""
    directory: str = ""
    deployment: str = ""
    is_in_stack: bool = False
    is_running: bool = False
    starts_at_boot: bool = False
    mounts: tuple[OtherMount, ...] = ()
    has_succeeded: bool = False
    has_exited_by_itself: bool = False
    is_crashing: bool = False
    fails_health_check: bool = False

    @property
    def may_run(self) -> bool:
        return self.is_running or self.starts_at_boot

    def is_of(self, application: str, services: Iterable[str]) -> bool:
        """Whether Compose or Swarm has created the container for one of these services of ``application``."""
        return self.project == application and self.service in services

    def shared_with(self, application: str, mounts: Iterable[Mount]) -> list[Mount]:
        """Return those of ``mounts`` to whose data this container can write."""
        own = [mount for mount in self.mounts if mount.is_writable]
        return [mount for mount in mounts if any(each.has_source_of(application, mount) for each in own)]


@dataclass(frozen=True, slots=True)
class OtherWriter(OtherContainer):
    """A running container with its program and arguments. These may have secrets, so they stay on its host."""

    command: tuple[str, ...] = field(default=(), repr=False)

    @classmethod
    def of(cls, container: OtherContainer) -> OtherWriter:
        return cls(**{each.name: getattr(container, each.name) for each in fields(container)})


@dataclass(frozen=True, slots=True)
class OtherVolume:
    """A named volume. ``key`` is its name in the Compose file of ``project``. ``is_empty`` is false if unknown."""

    name: str
    project: str = ""
    key: str = ""
    deployment: str = ""
    is_empty: bool = False


@dataclass(frozen=True, slots=True)
class OtherAttachment:
    """A running container of ``project``, outside Gary, is in the engine's ``network``."""

    network: str
    container: str
    project: str = ""


@dataclass(frozen=True, slots=True)
class EngineSurvey:
    containers: tuple[OtherContainer, ...] = ()
    volumes: tuple[OtherVolume, ...] = ()
    attachments: tuple[OtherAttachment, ...] = ()


@dataclass(frozen=True, slots=True)
class LayerFiles:
    """The ``count`` files that a container has written outside its mounts. Each is at or below one of ``paths``."""

    count: int = 0
    paths: tuple[str, ...] = ()
    databases: tuple[Database, ...] = ()


def is_instance(container: OtherContainer, application: str, service: Service) -> bool:
    """Whether ``container`` is another instance of ``service`` that writes to its data, now or after a reboot."""
    written = written_data(service)
    if not container.may_run or not (shared := container.shared_with(application, written)):
        return False
    # The project may have another name. A directory inside it is still meant for this service alone.
    is_in_project_directory = any(mount.beside and not mount.beside.startswith("..") for mount in shared)
    if container.service == service.name and (container.project == application or is_in_project_directory):
        return True
    # Two instances of one program that share a library on purpose also have data of their own.
    targets = {mount.target for mount in container.mounts}
    has_same_data = shared == written and targets.issuperset(normpath(mount.target) for mount in written)
    return has_same_data and container.repository == source_of(service.image)


def parse_container(inspected: Mapping[str, Any]) -> OtherContainer:
    """Convert the result of ``docker inspect``. Raises ``LookupError``, ``TypeError`` or ``ValueError``."""
    config, state = inspected["Config"], inspected["State"]
    labels = {name: str(value) for name, value in (config.get("Labels") or {}).items()}
    stack, number = labels.get(SWARM_STACK, ""), labels.get("com.docker.compose.container-number", "")
    service = labels.get(COMPOSE_SERVICE, "")
    if stack:
        service = labels.get("com.docker.swarm.service.name", "").removeprefix(f"{stack}_")
    is_replica = number.isdecimal() and labels.get("com.docker.compose.oneoff") != "True"
    restart = (inspected["HostConfig"].get("RestartPolicy") or {}).get("Name")
    return OtherContainer(
        id=str(inspected["Id"]),
        name=str(inspected["Name"]).lstrip("/"),
        project=stack or labels.get(COMPOSE_PROJECT, ""),
        service=normalized_name(service),
        number=int(number) if is_replica else 0,
        repository=source_of(str(config["Image"])),
        image_id=str(inspected["Image"]),
        hostname=str(config.get("Hostname") or ""),
        directory=labels.get(f"{COMPOSE_PROJECT}.working_dir", ""),
        is_in_stack=bool(stack),
        is_running=bool(state.get("Running") or state.get("Restarting")),
        starts_at_boot=restart == "always" or (restart == "on-failure" and bool(state.get("ExitCode"))),
        mounts=parse_mounts(inspected),
        has_succeeded=state.get("Status") == "exited" and state.get("ExitCode") == 0,
        is_crashing=bool(state.get("Restarting") and state.get("ExitCode")),
        fails_health_check=_fails_health_check(config.get("Healthcheck") or {}, state),
    )


def _fails_health_check(check: Mapping[str, Any], state: Mapping[str, Any]) -> bool:
    """Docker also calls each paused or stopped container unhealthy. Such a one must have used up its retries."""
    health = state.get("Health") or {}
    if state.get("Status") != "running":
        return bool(health.get("FailingStreak", 0) >= (check.get("Retries") or _RETRIES_DEFAULT))
    return health.get("Status") != "healthy" and any(each["ExitCode"] for each in (health.get("Log") or [])[-1:])


def parse_mounts(container: Mapping[str, Any]) -> tuple[OtherMount, ...]:
    """Return the volumes and bind mounts of a listed or inspected container."""
    return tuple(
        OtherMount(
            normpath(mount["Destination"]),
            volume=str(mount["Name"]) if mount["Type"] == "volume" else "",
            path=normpath(mount["Source"]) if mount["Type"] == "bind" else "",
            is_writable=bool(mount.get("RW")),
        )
        for mount in container.get("Mounts") or ()
        if mount.get("Type") in ("volume", "bind")
    )
