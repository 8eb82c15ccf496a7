"""Small Compose files whose services only mount volumes, and Hypothesis strategies that edit them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any

from hypothesis import strategies as st

APP = "shop"
SERVICES = ("web", "db", "media", "api")
PATH = "path"
VOLUMES = ("state", "uploads", PATH)
"""Two named volumes and a host directory. Containers mount each at ``/mnt/NAME``."""
ANONYMOUS, QUEUE = "anonymous", "queue"
"""An anonymous volume, and the only service that may have it. As under Compose, the volume ends with that service."""
WITH_VOLUME = "-with-volume"
"""Added to the name of an image, for the one that declares the anonymous volume."""
MODES = ("failover", "off", "hold", "heal")
"""``off`` means no replication. The others are values of ``partition``, with replication."""
EVERY_S = 5


@dataclass(frozen=True)
class File:
    """``services`` has each service's mounts, such as ``"state uploads:ro"``. ``exempt`` ones are not replicated.

    ``groups`` has the ``x-gary.group`` of the services that set it. ``renamed``: another name than ``APP``. The volumes
    then keep their names. ``version`` is in the environment of all services. ``shared`` ones have ``share_data``.
    ``in_image``: only its image declares the anonymous volume.
    """

    mode: str
    services: Mapping[str, str]
    exempt: tuple[str, ...] = ()
    groups: Mapping[str, str] = field(default_factory=dict)
    renamed: str = ""
    version: int = 0
    replicas: Mapping[str, int] = field(default_factory=dict)
    shared: tuple[str, ...] = ()
    in_image: bool = False
    has_backups: bool = False

    def __repr__(self) -> str:
        options = (f", {each.name}={value!r}" for each in fields(self)[2:] if (value := getattr(self, each.name)))
        return f"File({self.mode!r}, {self.services}{''.join(options)})"

    def mounts(self) -> list[tuple[str, str]]:
        """Return all pairs of a service and one of its mounts."""
        return [(service, mount) for service, mounts in self.services.items() for mount in mounts.split()]

    def replicas_of(self, service: str) -> int:
        return self.replicas.get(service, 1)

    def scaled(self, service: str, count: int) -> File:
        return replace(self, replicas={name: n for name, n in {**self.replicas, service: count}.items() if n != 1})

    def written(self, services: Collection[str]) -> set[str]:
        """Return the volumes that the replicas of ``services`` write to."""
        mounts = (mount for service, mount in self.mounts() if service in services and self.replicas_of(service))
        return {mount for mount in mounts if mount == volume_of(mount)}

    def failing_over(self) -> set[str]:
        """Return the volumes that may continue from a copy without an operator."""
        covered = {volume_of(mount) for service, mount in self.mounts() if service not in self.exempt}
        return covered if self.mode in ("failover", "heal") else set()

    def with_mount(self, service: str, mount: str) -> File:
        mounts = [*self.without_mount(service, mount).services[service].split(), mount]
        return replace(self, services={**self.services, service: " ".join(sorted(mounts))})

    def without_mount(self, service: str, mount: str) -> File:
        mounts = (other for other in self.services.get(service, "").split() if volume_of(other) != volume_of(mount))
        return replace(self, services={**self.services, service: " ".join(mounts)})

    def compose(self, image: str, path: str, repository: str = "") -> dict[str, Any]:
        """Return the contents of the Compose file. ``path`` is the host directory. Backups need a ``repository``."""
        idle = {"image": image, "command": "sleep 100000", "stop_signal": "SIGKILL", "restart": "always"}
        idle |= {"environment": {"VERSION": str(self.version)}} if self.version else {}
        services: dict[str, Any] = {name: {**idle, "volumes": []} for name in self.services}
        for name, mount in self.mounts():
            source = {PATH: f"{path}:", ANONYMOUS: ""}.get(volume_of(mount), f"{volume_of(mount)}:")
            if mount == ANONYMOUS and self.in_image:
                services[name]["image"] += WITH_VOLUME
            else:
                services[name]["volumes"].append(f"{source}/mnt/{mount}")
            if name in self.exempt and mount in VOLUMES:
                services[name]["x-gary"] = {"replicate": False, "partition": "hold"}
        for name in self.groups.keys() & services.keys():
            services[name].setdefault("x-gary", {})["group"] = self.groups[name]
        for name in services.keys() & self.shared:
            services[name].setdefault("x-gary", {})["share_data"] = True
        for name in services.keys() & self.replicas:
            services[name]["deploy"] = {"replicas": self.replicas[name]}
        named = sorted({volume_of(mount) for _, mount in self.mounts()} - {PATH, ANONYMOUS})
        settings = {} if self.mode == "off" else {"replicate": {"every": f"{EVERY_S}s"}, "partition": self.mode}
        volumes = {name: {"name": f"{APP}_{name}"} if self.renamed else {} for name in named}
        file = {"name": self.renamed or APP, "x-gary": settings, "services": services, "volumes": volumes}
        if self.has_backups and repository:
            settings["backup"] = {"repository": repository, "secret": "backup"}
            file["secrets"] = {"backup": {"content": "RESTIC_PASSWORD=one"}}
        return file


def volume_of(mount: str) -> str:
    return mount.removesuffix(":ro")


def volume_named(text: str) -> str:
    """Return the volume that a message of Gary is about."""
    return next((each for each in (ANONYMOUS, *VOLUMES[:-1]) if each in text), PATH)


def _move_mount(file: File) -> Iterator[File]:
    for old, mount in file.mounts():
        yield from (file.without_mount(old, mount).with_mount(new, mount) for new in SERVICES)


def _add_writer(file: File) -> Iterator[File]:
    return (file.with_mount(service, volume) for service in SERVICES for volume in VOLUMES)


def _add_reader(file: File) -> Iterator[File]:
    return (file.with_mount(service, f"{volume}:ro") for service in SERVICES for volume in VOLUMES)


def _drop_mount(file: File) -> Iterator[File]:
    return (file.without_mount(service, mount) for service, mount in file.mounts())


def _remove_service(file: File) -> Iterator[File]:
    for old in file.services:
        yield replace(file, services={name: mounts for name, mounts in file.services.items() if name != old})


def _rename_service(file: File) -> Iterator[File]:
    """If the new name is taken, the two services swap names."""
    for swap in ({old: new, new: old} for old in file.services for new in SERVICES):
        yield replace(file, services={swap.get(name, name): mounts for name, mounts in file.services.items()})


def _toggle_replication(file: File) -> Iterator[File]:
    return (replace(file, mode=mode) for mode in MODES if "off" in (mode, file.mode))


def _change_mode(file: File) -> Iterator[File]:
    return (replace(file, mode=mode) for mode in MODES)


def _toggle_exemption(file: File) -> Iterator[File]:
    return (replace(file, exempt=tuple(sorted({*file.exempt} ^ {service}))) for service in file.services)


def _upgrade(file: File) -> Iterator[File]:
    yield replace(file, version=file.version + 1)


def _toggle_mount_of_queue(file: File) -> Iterator[File]:
    for volume in VOLUMES if QUEUE in file.services else ():
        yield from (file.with_mount(QUEUE, volume), file.without_mount(QUEUE, volume))


EDITS: tuple[Callable[[File], Iterator[File]], ...] = (
    _move_mount,
    _toggle_replication,
    _add_writer,
    _add_reader,
    _drop_mount,
    _remove_service,
    _rename_service,
    _change_mode,
    _toggle_exemption,
    _upgrade,
    _toggle_mount_of_queue,
)


def is_allowed(old: File, new: File) -> bool:
    before, after = ([service for service, mount in file.mounts() if mount == ANONYMOUS] for file in (old, new))
    return bool(new.services.keys() - {QUEUE}) and after == before


@st.composite
def first_files(draw: st.DrawFn) -> File:
    """Draw a file in which each of two or three volumes has one writer."""
    file = File(draw(st.sampled_from(MODES)), {})
    for volume in draw(st.permutations(VOLUMES))[: draw(st.integers(2, 3))]:
        file = file.with_mount(draw(st.sampled_from(SERVICES[:2])), volume)
    if draw(st.integers(0, 2)) == 2:
        file = replace(file.with_mount(QUEUE, ANONYMOUS), in_image=draw(st.booleans()))
    return file


@st.composite
def edited(draw: st.DrawFn, file: File) -> File:
    """Draw the result of up to three edits of ``file``."""
    for _ in range(draw(st.sampled_from((1, 1, 2, 3)))):
        results = [new for new in draw(st.sampled_from(EDITS))(file) if new != file and is_allowed(file, new)]
        file = draw(st.sampled_from(results or [file]))
    return file
