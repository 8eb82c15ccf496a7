"""What Gary asks of something that runs containers.

A runtime starts, lists and stops *containers*: whatever it is that keeps one slot. It is level-triggered:
``containers`` says what is there, and every operation can be repeated without harm, because a container is known by
its name and its labels.

An implementation is found by name through the entry point group ``gary.runtimes``. ``gary.runtime.testing`` holds the
contract suite that every implementation passes. All methods raise only the errors of ``gary.runtime.errors``.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from importlib.metadata import entry_points
from typing import Protocol, runtime_checkable

from gary.runtime.errors import RegistryTrouble as RegistryTrouble
from gary.runtime.errors import UnknownRuntime
from gary.spec import Mount, Service

ENTRY_POINT_GROUP = "gary.runtimes"
NO_FILES = "its engine is on another machine, where secrets and configs cannot be laid down; run the agent there"


class ContainerState(StrEnum):
    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"


class Health(StrEnum):
    """What the container's health check says; ``NONE`` when it has none."""

    NONE = "none"
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


@dataclass(frozen=True, slots=True)
class VolumeLabels:
    """The slot and the node that a volume was made for: what all of its containers have in common."""

    deployment: str
    slot: str
    node: str


@dataclass(frozen=True, slots=True)
class Labels:
    """What a container carries to be found and adopted again, in engine labels or on disk.

    ``deployment``: opaque id; ``slot``: ``service/index``; ``generation``: text form; ``fingerprint``: of the service's
    canonical spec, so that a container of an older generation with the same service spec stays; ``node``: NodeId.
    ``wiring``: a hash of how it is connected to others; a runtime that is no ``NetworkRuntime`` need not keep it.
    """

    deployment: str
    slot: str
    generation: str
    fingerprint: str
    node: str
    wiring: str = ""

    @property
    def of_volumes(self) -> VolumeLabels:
        return VolumeLabels(self.deployment, self.slot, self.node)

    def owns(self, other: Labels) -> bool:
        """Whether ``other`` marks a container of the same deployment, slot and node, at any generation."""
        return self.of_volumes == other.of_volumes

    def satisfied_by(self, other: Labels) -> bool:
        """Whether a container marked ``other`` is what these labels ask for."""
        return self.owns(other) and (self.generation == other.generation or self.fingerprint == other.fingerprint)


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """A container's port and where the host answers for it. ``host_ip`` may be ``0.0.0.0``."""

    container_port: int
    protocol: str
    host_ip: str
    host_port: int


@dataclass(frozen=True, slots=True)
class Container:
    """A container as the runtime sees it now.

    ``exit_code`` is None while it runs or when nobody saw it end. ``reason``: why it ended or is unhealthy, where the
    runtime knows. ``started_at_s`` and ``finished_at_s``: the runtime's clock, seconds since 1970, 0 if never; only
    differences between two of the same container mean anything. ``id`` and ``started_at_s`` together name one run.
    ``anonymous_volumes``: names of those that it may write to. ``warning``: what it runs without, though its service
    asks for it, such as a limit that the kernel cannot keep. ``is_paused``: its processes are frozen, as by ``docker
    pause``. Its state is still ``RUNNING``, and its ``health`` is what it was before the pause.

    The ``reason`` of an unhealthy container may quote its health check's output. It never enters the document.
    """

    id: str
    name: str
    labels: Labels
    state: ContainerState
    health: Health = Health.NONE
    exit_code: int | None = None
    reason: str = ""
    started_at_s: float = 0.0
    finished_at_s: float = 0.0
    ports: tuple[PublishedPort, ...] = ()
    anonymous_volumes: tuple[str, ...] = ()
    warning: str = ""
    is_paused: bool = False


@dataclass(frozen=True, slots=True)
class Volume:
    """A volume as the runtime sees it now.

    ``labels``: whom it was made for, else the container of Gary's that has it; None: neither is known. Several slots
    may use one that has a name. ``application``: the name of the deployment; empty if it is not known. Gary 0.1 gave
    volumes no labels; of them it is what stands before the first underscore of their names. ``target``: where it was
    first mounted; empty if that is not known. ``in_use``: a container has it, running or not. ``size_bytes``: None if
    it was not asked for, or if the engine does not know.
    """

    name: str
    labels: VolumeLabels | None = None
    application: str = ""
    target: str = ""
    is_anonymous: bool = False
    in_use: bool = False
    size_bytes: int | None = None

    @property
    def is_garys(self) -> bool:
        """Whether it is Gary's, as far as anything tells."""
        return self.labels is not None or self.application != ""


def volume_name(application: str, mount: Mount) -> str:
    """What a volume is called on its host; empty for an anonymous one, which gets a name when it is made."""
    if mount.external_name or not mount.source:
        return mount.external_name
    return f"{application}_{mount.source}"


@dataclass(frozen=True, slots=True)
class Attachment:
    """A private network, and a container's place in it.

    ``network``: eight hexadecimal digits. ``addresses``: the range of the whole network; ``subnet``: this host's part.
    Its first address is the engine's gateway, and the second one the host's router, which answers questions for
    names. ``search``: the domain that makes a short name a whole one. ``is_internal``: the network has no way out.
    ``reserved_names``: the engine must pass this container's queries for these names on to the router, even if another
    container in this network has one of them as its hostname.
    """

    network: str
    addresses: str
    subnet: str
    address: str
    search: str
    mtu: int
    is_internal: bool = False
    reserved_names: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class StartRequest:
    """All that is needed to start one container.

    ``name`` is the container's name on this host; ``application`` the deployment's name (volumes are named after it);
    ``index`` the slot's last part. ``service`` is the spec to honour in full. ``attachments``: one for each private
    network; a runtime that is no ``NetworkRuntime`` may pass over them.
    """

    name: str
    application: str
    labels: Labels
    service: Service
    index: str
    attachments: tuple[Attachment, ...] = ()


def unread_reason(service: Service) -> str:
    """Why a service with ``unread`` entries is refused: a container without them would not be what was asked for."""
    keys = ", ".join(key[:64] for key, _ in service.unread)
    return f"this Gary cannot read {keys} of the service, which a later one wrote; install that on this node"


@dataclass(frozen=True, slots=True)
class Capacity:
    """What the host can give: ``cpus`` (logical), ``memory_bytes``, ``architecture`` (``x86_64``, ``aarch64``).

    What its engine says of itself: ``os`` (``linux``), ``labels``, and ``runtimes`` (such as ``runc``), both sorted.
    Empty: it is not known. ``is_remote``: the engine is known not to see the agent's files.
    """

    cpus: float
    memory_bytes: int
    architecture: str
    ports_in_use: frozenset[int] = field(default_factory=frozenset)
    os: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    runtimes: tuple[str, ...] = ()
    is_remote: bool = False


@dataclass(frozen=True, slots=True)
class LogChunk:
    """Some bytes that the container wrote. ``stream`` is ``stdout`` or ``stderr``."""

    stream: str
    data: bytes


class ContainerRuntime(Protocol):
    """One host's engine. Methods may run at the same time; those for one container name should not."""

    @property
    def name(self) -> str:
        """The name by which specs ask for it: ``docker``, ``process``, ``memory``."""

    async def capacity(self) -> Capacity:
        """What this host can give. Raises ``EngineUnavailable``."""

    async def containers(self, node: str | None) -> Sequence[Container]:
        """Every container labelled with ``node``, in any state, sorted by name; None: with any node's labels.

        Cheap enough to be called on every change. Raises ``EngineUnavailable``; never answers with a part.
        """

    async def create(self, request: StartRequest) -> Container:
        """Make sure that the container ``request.name`` is there, whether it runs or not: all that ``start`` would have
        to wait for, as an image that is to be pulled, and most of what it would refuse. Its ports may still be taken.

        Raises what ``start`` raises, but for ``PortTaken``.
        """

    async def start(self, request: StartRequest) -> Container:
        """Make the container ``request.name`` run, and give it as it then is.

        The one of that name is returned when it already runs for the same deployment, slot and node with the same
        generation or fingerprint, is started when it stands still, and is replaced when it cannot be started or is of
        another generation and fingerprint.

        Raises ``ImageMissing`` (neither here nor to be pulled), ``NameTaken`` (the name belongs to a container that is
        not of this deployment, slot and node; it is not touched), ``PortTaken``, ``StartRefused`` (the engine says no,
        with its words) or ``EngineUnavailable``.
        """

    async def stop(self, container_id: str, grace_s: float) -> None:
        """Ask it to end, kill it after ``grace_s`` seconds, remove it. Its volumes stay; repeating it is no error.

        Raises ``StopFailed`` or ``EngineUnavailable``.
        """

    def logs(
        self, container_id: str, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        """What it wrote: the last ``tail`` lines (None: all), and with ``follow`` what it will write until it ends.
        ``since_s``: the ``started_at_s`` of its last run, to have nothing of those before.

        Close the generator (``aclose``) when it is not read to its end. Raises ``ContainerMissing``,
        ``LogUnreadable`` or ``EngineUnavailable``.
        """

    def changes(self) -> AsyncGenerator[None, None]:
        """Yields once when it has begun to listen, and then when something may have changed; repeats are fine.

        It never ends by itself: it raises ``EngineUnavailable`` when the engine goes away. Close the generator
        (``aclose``) when it is not wanted any more.
        """

    async def close(self) -> None:
        """Let go of connections. Containers run on."""


@runtime_checkable
class VolumeRuntime(Protocol):
    """What a runtime may have in addition, if it has volumes. Ask with ``isinstance``.

    An anonymous volume belongs to a slot on this host, and to a place in its container. Whatever container keeps that
    slot here gets it again: from the one that it replaces, or if that is gone, as it was left. Nothing but
    ``remove_volume`` removes a volume.
    """

    async def volumes(self, *, with_sizes: bool = False) -> Sequence[Volume]:
        """Every volume on this host, sorted by name; ``Volume.is_garys`` tells whose it is.

        With sizes it may take minutes, because the engine counts what is in them. Raises ``EngineUnavailable``.
        """

    async def remove_volume(self, name: str) -> None:
        """Delete a volume and what is in it, because an operator says so; repeating it is no error.

        Raises ``VolumeKept`` for one that a container has, or that is not Gary's, and ``EngineUnavailable``.
        """


@runtime_checkable
class NetworkRuntime(Protocol):
    """What a runtime may have in addition, if its containers can be on private networks. Ask with ``isinstance``.

    The network ``ID`` is a bridge of the host called ``gary-ID``. ``start`` and ``create`` make it if it is missing.
    """

    async def keep_networks(self, wanted: Collection[str]) -> None:
        """Remove Gary's networks on this host but those ``wanted`` and those that containers still use.

        Raises ``EngineUnavailable``.
        """


@runtime_checkable
class ProgramRuntime(Protocol):
    """What a runtime may have in addition, if it sees programs live while its engine does not answer. Ask with
    ``isinstance``.
    """

    async def living(self) -> Collection[str]:
        """The ids of the containers that were last seen running, and whose programs live now.

        It asks no engine, answers at once, and leaves out what it does not know. It raises nothing.
        """


@runtime_checkable
class PathRuntime(Protocol):
    """What a runtime may have in addition, if its engine may not see the agent's files. Ask with ``isinstance``."""

    async def sees(self, path: str) -> bool:
        """Whether a container could mount this file, which the agent has just made. Raises ``EngineUnavailable``."""


RuntimeFactory = Callable[[str], ContainerRuntime]
"""Makes a runtime from the one string that says where it works: an engine's URL, or a directory."""


def load_runtime(name: str) -> RuntimeFactory:
    """Find the installed runtime called ``name``; raises ``UnknownRuntime`` naming those that are installed."""
    found = {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}
    if name not in found:
        raise UnknownRuntime(name, sorted(found))
    factory: RuntimeFactory = found[name].load()
    return factory
