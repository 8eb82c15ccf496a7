"""The interface that a container runtime implements: create, start, list and stop containers, and read their logs.

A *container* is whatever runs one slot (one replica of a service): a Docker container or a plain process. The interface
is level-triggered: ``containers`` returns the current state. Every operation is idempotent, because a container is
identified by its name and its labels.

Gary finds an implementation by name in the entry point group ``gary.runtimes``. Every implementation must pass the
contract tests in ``gary.runtime.testing``. Methods raise only the errors in ``gary.runtime.errors``.
"""

from __future__ import annotations

import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from importlib.metadata import entry_points
from typing import Protocol, runtime_checkable

from gary.runtime.errors import UnknownRuntime
from gary.spec import Mount, MountType, Service
from gary.volumes.replication.snapshots import ReplicatedMounts

ENTRY_POINT_GROUP = "gary.runtimes"
LABEL_CONFINED = "gary.confined"
"""Another application gets a volume with this label only as an external one. The key could read what it writes."""
HELPER_VOLUME_PREFIX = "gary.replicated."
NO_FILES = "cannot mount secrets or configs: the container engine is on another machine; run the agent on that machine"
_CHECK_FAILED = "the health check failed"


def health_check_failed(output: str) -> str:
    """Return the reason that a runtime reports for an unhealthy container."""
    return _CHECK_FAILED + (f": {output}" if output else "")


def health_check_output(reason: str) -> str:
    """Return the check's output from a reason made by ``health_check_failed``."""
    return reason.removeprefix(_CHECK_FAILED).removeprefix(": ")


class ContainerState(StrEnum):
    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"


class Health(StrEnum):
    """The result of a container's health check. ``NONE`` if the container has no health check."""

    NONE = "none"
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


@dataclass(frozen=True, slots=True)
class VolumeLabels:
    """The owner of a volume: the deployment, slot (replica) and node that the volume was created for.

    These are the labels that all successive containers of a slot share.
    """

    deployment: str
    slot: str
    node: str


@dataclass(frozen=True, slots=True)
class Labels:
    """The metadata by which an agent finds and adopts its containers, stored as engine labels or on disk.

    - ``deployment``: the deployment's opaque id.
    - ``slot``: the replica, as ``service/index``.
    - ``generation``: the version of the deployment, as a string.
    - ``fingerprint``: a hash of the service's canonical spec. A container of an older generation is kept if the
      fingerprint is unchanged.
    - ``node``: the id of the node.
    - ``wiring``: a hash of the container's network attachments. Only a ``NetworkRuntime`` has to store it.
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
        """Whether ``other`` labels a container of the same deployment, slot and node, at any generation."""
        return self.of_volumes == other.of_volumes

    def satisfied_by(self, other: Labels) -> bool:
        """Whether an existing container labelled ``other`` is up to date, so that it need not be replaced."""
        return self.owns(other) and (self.generation == other.generation or self.fingerprint == other.fingerprint)


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """A container port and the host address on which it is published. ``host_ip`` may be ``0.0.0.0``."""

    container_port: int
    protocol: str
    host_ip: str
    host_port: int


@dataclass(frozen=True, slots=True)
class Container:
    """A snapshot of a container's state, as reported by the runtime.

    - ``exit_code``: None while the container runs, or if its exit was not observed.
    - ``reason``: why the container exited or is unhealthy, if known. For an unhealthy container it may quote the output
      of the health check. That output is never replicated in the deployment's document.
    - ``started_at_s``, ``finished_at_s``: Unix time on the runtime's clock, or 0 for never. Compare only times of the
      same container. ``id`` and ``started_at_s`` together identify one run.
    - ``anonymous_volumes``: the names of the anonymous volumes that the container can write to.
    - ``anonymous_targets``: the paths at which it has them, if the runtime knows those.
    - ``has_helper_volume``: one of its volumes, which may be one that its image declares, is in replicated storage.
    - ``warning``: a requested setting that is not in effect, such as a limit that the kernel cannot enforce.
    - ``is_paused``: the processes are frozen, as by ``docker pause``. ``state`` stays ``RUNNING``, and ``health`` keeps
      its value from before the pause.
    - ``exposed``: the ports that the service or its image declares, published or not, such as ``80/tcp``.
    - ``hostname``: the hostname inside the container, or empty if it has none of its own.
    - ``is_stopped_by_hand``: it has exited because a client asked the running engine to stop it, as ``docker stop``
      does. A runtime may forget that, or never know it.
    - ``signalled_at_s``: the Unix time at which that stop began, or an earlier one. It is 0 if that is unknown.
    - ``has_exited_by_itself``: the engine has seen it exit, and had not signalled it. A runtime may forget that too.
    - ``network_owner``: the ID of the container whose namespaces it joins at each start, if it is known to have one.
    - ``command``: its program and arguments, if they are known.
    - ``networks``: the IDs of the private networks that it is connected to now, or None if the runtime cannot tell.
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
    exposed: tuple[str, ...] = ()
    hostname: str = ""
    is_stopped_by_hand: bool = False
    command: tuple[str, ...] = field(default=(), repr=False)
    has_helper_volume: bool = False
    has_exited_by_itself: bool = field(default=False, compare=False)
    network_owner: str = ""
    networks: tuple[str, ...] | None = None
    signalled_at_s: float = field(default=0.0, compare=False)
    anonymous_targets: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Database:
    """The data of ``program`` in a container's ``directory``."""

    program: str
    directory: str


@dataclass(frozen=True, slots=True)
class Volume:
    """A snapshot of a volume, as reported by the runtime.

    - ``labels``: the slot (replica) that the volume was created for, or else the slot of a Gary container that mounts
      it. None if neither is known. Several slots may share a named volume.
    - ``application``: the deployment's name, or empty if unknown. For a volume without labels, it is
      the part of the volume's name before the first underscore.
    - ``target``: the path at which the volume was first mounted, or empty if unknown.
    - ``in_use``: a running or stopped container mounts the volume.
    - ``size_bytes``: None if sizes were not requested, or if the engine does not know the size.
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
        """Whether the volume belongs to Gary, judging by its labels, its name or the containers that mount it."""
        return self.labels is not None or self.application != ""


def is_helper_volume(name: str) -> bool:
    """Whether a volume only binds a directory of replicated data. It has no data itself, and is never listed."""
    return name.startswith(HELPER_VOLUME_PREFIX)


def volume_name(application: str, mount: Mount) -> str:
    """Return the name of a mount's volume on the host. Empty for an anonymous volume, which is named on creation."""
    if mount.external_name or not mount.source:
        return mount.external_name
    return f"{application}_{mount.source}"


def volume_names(application: str, service: Service) -> list[str]:
    """Return the names that the service's named volumes have on the host."""
    volumes = (mount for mount in service.mounts if mount.type is MountType.VOLUME)
    return [name for mount in volumes if (name := volume_name(application, mount))]


def with_confined_label(application: str, service: Service, mount: Mount) -> Mount:
    """Return ``mount`` with ``LABEL_CONFINED`` if a key with the role ``deploy`` has chosen the name of its volume."""
    is_chosen = service.is_confined and volume_name(application, mount) not in ("", *service.approved_volumes)
    return replace(mount, labels=(*mount.labels, (LABEL_CONFINED, "true"))) if is_chosen else mount


def taken_volume_reason(name: str) -> str:
    return (
        f"the volume {name} belongs to another application, for which a key with the role deploy created it; give this "
        "volume another name"
    )


@dataclass(frozen=True, slots=True)
class Attachment:
    """A container's attachment to a private network: the network's settings and the container's IP address.

    - ``network``: the network's id, eight hexadecimal digits.
    - ``addresses``: the IP range of the whole network.
    - ``subnet``: this host's part of that range. Its first address is the engine's gateway. The second is the host's
      router, which also serves DNS.
    - ``search``: the DNS search domain.
    - ``is_internal``: the network has no external connectivity.
    - ``reserved_names``: the engine must forward this container's DNS queries for these names to the router, even if
      another container in the network has one of them as its hostname.
    - ``ipv6``, ``ipv6_subnet``: as in ``gary.spec.Network``.
    - ``ipv6_address``: the container's, if the file has chosen it or its subnet. Otherwise the runtime derives it.
    """

    network: str
    addresses: str
    subnet: str
    address: str
    search: str
    mtu: int
    is_internal: bool = False
    reserved_names: tuple[str, ...] = ()
    ipv6: bool | None = False
    ipv6_subnet: str = ""
    ipv6_address: str = ""


@dataclass(frozen=True, slots=True)
class StartRequest:
    """The parameters for creating and starting one container.

    - ``name``: the container's name on this host.
    - ``application``: the deployment's name, which is the prefix of volume names.
    - ``service``: the service's spec. The runtime must apply all of it.
    - ``index``: the replica's index, such as ``1`` for the slot ``web/1``.
    - ``attachments``: one for each private network. Only a ``NetworkRuntime`` has to apply them.
    - ``replicated``: the mounts whose data is replicated. The agent redirects them before it calls a runtime.
    - ``image_volume``: set by the agent for such a container. It returns the mount to use for a volume that only the
      image declares, given its path, or raises ``StartRefused``.
    - ``hostname``: the hostname of a replica that keeps it, if the service sets none. Empty means the default.
    - ``data_targets``: the targets of the mounts to which no other instance of the service may write meanwhile.
    - ``is_oom_victim``: the agent will raise this run's OOM score to 999. A ``LocalRuntime`` may do so earlier.
    """

    name: str
    application: str
    labels: Labels
    service: Service
    index: str
    attachments: tuple[Attachment, ...] = ()
    replicated: ReplicatedMounts | None = None
    image_volume: Callable[[str], Awaitable[Mount]] | None = field(default=None, compare=False, repr=False)
    hostname: str = ""
    data_targets: tuple[str, ...] = ()
    is_oom_victim: bool = False


def unread_reason(service: Service) -> str:
    """Return the error message for a service that has settings which this version of Gary does not know.

    A runtime refuses such a service, because its container would silently lack the settings in ``service.unread``.
    """
    keys = ", ".join(key[:64] for key, _ in service.unread)
    return f"the service uses {keys}, which needs a newer version of Gary; upgrade Gary on this node"


class NetworkLimit(StrEnum):
    """A setting of the engine or its host that rules out a feature of private networks."""

    PORTS_ON_ONE_ADDRESS = "ports"
    SEPARATED_CONTAINERS = "icc"
    NO_IPV6 = "ipv6"


@dataclass(frozen=True, slots=True)
class Capacity:
    """A host's resources and the properties of its container engine.

    ``cpus`` counts logical CPUs. ``architecture`` is a name such as ``x86_64`` or ``aarch64``. The engine reports
    ``os`` (such as ``linux``), ``labels`` and ``runtimes`` (such as ``runc``). The last two are sorted, and each is
    empty if unknown. ``is_remote`` means that the engine is known to have no access to the agent's files.
    ``ignores_networks``: its containers join no private network. ``socket``: the ``socket_identity`` of a local Docker.
    ``api_version``: the newest version of Docker's API that it has, or zeros if that does not apply.
    """

    cpus: float
    memory_bytes: int
    architecture: str
    ports_in_use: frozenset[int] = field(default_factory=frozenset)
    os: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    runtimes: tuple[str, ...] = ()
    is_remote: bool = False
    ignores_networks: bool = False
    socket: str = field(default="", compare=False)
    api_version: tuple[int, int] = (0, 0)
    network_limits: tuple[NetworkLimit, ...] = ()


@dataclass(frozen=True, slots=True)
class LogChunk:
    """A piece of a container's log output. ``stream`` is ``stdout`` or ``stderr``.

    ``at_ns`` is the Unix time at which it was written, or 0 if unknown. A chunk with a time has at most one line.
    """

    stream: str
    data: bytes
    at_ns: int = 0


@dataclass(frozen=True, slots=True)
class LogWindow:
    """A range of Unix times, including both ends. By default it is unlimited."""

    since_s: float = 0.0
    until_s: float = math.inf

    @property
    def is_limited(self) -> bool:
        return self.since_s > 0 or self.until_s < math.inf

    def includes(self, at_ns: int) -> bool:
        return self.since_s <= at_ns / 10**9 <= self.until_s


def format_timestamp(at_ns: int) -> str:
    """Format a Unix time as ``docker logs --timestamps`` does: RFC 3339 in UTC, with nine decimals."""
    seconds, fraction = divmod(at_ns, 10**9)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{fraction:09}Z"


@dataclass(frozen=True, slots=True)
class Usage:
    """One sample of the resources that a running container uses.

    - ``at_s``: when the sample was taken, on any clock that all samples of the container share.
    - ``cpu_s``: the CPU time of all its processes since it started.
    - ``memory_bytes``: without the file cache that the kernel can drop.
    - ``memory_limit_bytes``: its limit, or the host's memory if it has none.
    - ``pids``: the number of its processes and threads.
    """

    at_s: float
    cpu_s: float
    memory_bytes: int
    memory_limit_bytes: int
    pids: int


class ContainerRuntime(Protocol):
    """The container engine of one host. Calls may run concurrently, except for calls about the same container name."""

    @property
    def name(self) -> str:
        """The name by which a service selects this runtime: ``docker``, ``process`` or ``memory``."""

    async def capacity(self) -> Capacity:
        """Return the host's CPUs, memory, architecture and used ports. Raises ``EngineUnavailable``."""

    async def containers(self, node: str | None) -> Sequence[Container]:
        """List the containers of ``node`` in any state, sorted by name. If ``node`` is None, list those of all nodes.

        Must be cheap enough to call after every change. Raises ``EngineUnavailable`` instead of returning a partial
        list.
        """

    async def create(self, request: StartRequest) -> Container:
        """Create the container ``request.name`` unless it exists, and do not start it.

        This does the slow part of ``start``, such as pulling the image, and finds most of its errors. The host ports
        may still be in use. Raises the same errors as ``start``, except ``PortTaken``.
        """

    async def start(self, request: StartRequest) -> Container:
        """Ensure that the container ``request.name`` runs, and return its state.

        An existing container of the same deployment, slot and node is reused if its generation or its fingerprint
        matches, and is started if it is stopped. It is replaced if neither matches. If it has run before and cannot
        be started, it is kept with its files, unless the engine has lost a part of it. The container of a one-off slot
        (``identity.is_one_off``) has been created before, and must not be replaced.

        Raises ``ImageMissing`` (the image is absent and cannot be pulled), ``NameTaken`` (a container of another
        deployment, slot or node has the name, and is left untouched), ``PortTaken``, ``StartRefused`` (with the
        engine's error message) or ``EngineUnavailable``.
        """

    async def stop(self, container_id: str, grace_s: float) -> None:
        """Send the container its stop signal, kill it after ``grace_s`` seconds, and remove it.

        Its volumes are kept. Idempotent. Raises ``StopFailed`` or ``EngineUnavailable``.
        """

    def logs(
        self, container_id: str, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        """Yield the last ``tail`` lines of the container's log, or all lines if ``tail`` is None.

        With ``follow``, continue until the container exits. To skip the output of earlier runs, pass the container's
        current ``started_at_s`` as ``since_s``.

        A caller that stops reading early must close the generator with ``aclose``. Raises ``ContainerMissing``,
        ``LogUnreadable`` or ``EngineUnavailable``.
        """

    def changes(self) -> AsyncGenerator[None, None]:
        """Yield once after subscribing to container events, and then whenever a container may have changed.

        Spurious notifications are allowed. The generator never finishes normally: it raises ``EngineUnavailable`` if
        the engine goes down. The caller must close it with ``aclose``.
        """

    async def close(self) -> None:
        """Close the connections to the engine. Containers keep running."""


@runtime_checkable
class VolumeRuntime(Protocol):
    """Optional interface for a runtime that supports volumes. Test for it with ``isinstance``.

    An anonymous volume belongs to a slot (replica) on this host and a mount path. Every later container of that slot on
    this host gets the same volume, whether or not the previous container still exists. Only ``remove_volume`` removes a
    volume.
    """

    async def volumes(self, *, with_sizes: bool = False) -> Sequence[Volume]:
        """List all volumes on this host, sorted by name. ``Volume.is_garys`` identifies those that belong to Gary.

        With ``with_sizes`` this may take minutes, because the engine scans the files. Raises ``EngineUnavailable``.
        """

    async def remove_volume(self, name: str) -> None:
        """Delete a volume and its data. Called only on an operator's request. Idempotent.

        Raises ``VolumeKept`` if the volume is in use or does not belong to Gary, or ``EngineUnavailable``.
        """


@runtime_checkable
class NetworkRuntime(Protocol):
    """Optional interface for a runtime that supports private networks. Test for it with ``isinstance``.

    The network ``ID`` is a bridge named ``gary-ID`` on the host. ``start`` and ``create`` create it if it is missing.
    """

    async def keep_networks(self, wanted: Collection[str]) -> None:
        """Remove Gary's networks from this host, except those in ``wanted`` and those that containers still use.

        Raises ``EngineUnavailable``.
        """


@runtime_checkable
class NetworkPreparer(Protocol):
    """Optional interface for a ``NetworkRuntime`` that can create a network while the host's router is being set up."""

    async def prepare_network(self, attachment: Attachment) -> None:
        """Create the network as ``start`` would, which may be called meanwhile. Raises ``EngineUnavailable``."""


@runtime_checkable
class ProgramRuntime(Protocol):
    """Optional interface for a runtime that can check container processes while its engine is unresponsive.

    Test for it with ``isinstance``.
    """

    async def living(self) -> Collection[str]:
        """Return the ids of the containers that were last seen running and whose main process is still alive.

        Must return immediately, without calling the engine, and never raise. Omits containers that it cannot check.
        """


@runtime_checkable
class LocalRuntime(Protocol):
    """Optional interface for a runtime whose processes the agent can measure. Test for it with ``isinstance``."""

    async def main_processes(self, container_ids: Collection[str] | None = None) -> Mapping[str, int]:
        """Return the pid on the agent's host of each of these containers, or of all. Must not call the engine.

        Omits containers that are not running, or that it cannot see. Raises ``RuntimeFailure``.
        """


@runtime_checkable
class KeepingRuntime(Protocol):
    """Optional interface for a runtime that can stop a container and keep it. Test for it with ``isinstance``."""

    async def halt(self, container_id: str, grace_s: float) -> Container | None:
        """Like ``ContainerRuntime.stop``, but keep the container for ``start``. Return it, or None if it is gone."""


@runtime_checkable
class FreezingRuntime(Protocol):
    """Optional interface for a runtime that can freeze a container's processes. Test for it with ``isinstance``.

    A frozen container is listed with ``is_paused``, stays frozen when the agent exits, and can still be stopped.
    """

    async def set_frozen(self, container_id: str, *, is_frozen: bool) -> bool:
        """Freeze or thaw a running container, and return whether it is in that state now. Idempotent.

        Raises ``EngineUnavailable``.
        """


@runtime_checkable
class SuspendingRuntime(Protocol):
    """Optional interface for a ``FreezingRuntime`` whose engine may thaw a container, as Docker does at a shutdown."""

    async def set_suspended(self, container_id: str, *, is_suspended: bool) -> bool:
        """Keep a frozen container from running after a thaw, or end that. Return whether it was possible. Idempotent.

        Raises ``EngineUnavailable``.
        """


@runtime_checkable
class CheckedRuntime(Protocol):
    """Optional interface for a runtime whose engine can fail while its host is up. Test for it with ``isinstance``."""

    @property
    def data_root(self) -> str:
        """The directory on this host in which the engine keeps containers and volumes. Empty if it is unknown."""

    async def ping(self) -> None:
        """Wait for the answer to a request that even a busy engine answers at once. Raises ``EngineUnavailable``."""

    async def start_canary(self, name: str) -> str:
        """Start and remove a container that depends on no application. Return the error, or an empty string.

        Raises ``EngineUnavailable`` if the test cannot be made.
        """


@runtime_checkable
class PathRuntime(Protocol):
    """Optional interface for a runtime whose engine may not share the agent's file system.

    Test for it with ``isinstance``.
    """

    async def sees(self, path: str) -> bool:
        """Whether a container could bind-mount ``path``, a file that the agent has just created.

        Raises ``EngineUnavailable``.
        """


@runtime_checkable
class TimedLogRuntime(Protocol):
    """Optional interface for a runtime that knows when each log line was written. Test for it with ``isinstance``."""

    def timed_logs(
        self, container_id: str, window: LogWindow, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        """Like ``ContainerRuntime.logs``, but yield only the lines in ``window``, and set ``LogChunk.at_ns``.

        ``tail`` counts only those lines. With ``follow``, also finish when the window ends.
        """


@runtime_checkable
class RemovalRuntime(TimedLogRuntime, Protocol):
    """Optional interface for a runtime whose logs the agent can keep. Test for it with ``isinstance``.

    A log that has yielded its first chunk should be readable to its end, even if the container is removed meanwhile.
    """

    def before_removal(self, hook: Callable[[Container], Awaitable[None]]) -> None:
        """From now on, await ``hook`` between the exit of a container that has run and its removal by this runtime."""


@runtime_checkable
class LogFileRuntime(Protocol):
    """Optional interface for a runtime whose logs can grow without limit. Test for it with ``isinstance``."""

    async def unrotated_logs(self, container_ids: Collection[str]) -> Mapping[str, int | None]:
        """Return the size in bytes of each of these containers' logs that has no limit, or None if it is unknown.

        Raises ``EngineUnavailable``.
        """


@runtime_checkable
class LayeredRuntime(Protocol):
    """Optional interface for a runtime whose containers have a writable layer. Test for it with ``isinstance``."""

    async def changed_directories(
        self, container_id: str, within_s: float, ignored: Collection[str]
    ) -> list[str] | None:
        """Return the layer's directories with recently changed files, or None if the layer cannot be seen.

        Temporary files, logs and the ``ignored`` paths do not count. Raises ``OSError``.
        """


@runtime_checkable
class DatabaseRuntime(Protocol):
    """Optional interface for a runtime that can list a container's own files. Test for it with ``isinstance``."""

    async def databases(self, container_id: str) -> tuple[Database, ...]:
        """Return the databases that have files outside the mounts. Raises ``OSError`` or ``EngineUnavailable``."""


@runtime_checkable
class UsageRuntime(Protocol):
    """Optional interface for a runtime that measures CPU and memory usage. Test for it with ``isinstance``."""

    async def usage(self, container_ids: Collection[str]) -> Mapping[str, Usage]:
        """Take one sample of each container. Omit those that are not running. Raises ``EngineUnavailable``."""


RuntimeFactory = Callable[[str], ContainerRuntime]
"""Creates a runtime from its location: an engine's URL, or a directory."""


def load_runtime(name: str) -> RuntimeFactory:
    """Return the factory of the installed runtime ``name``. Raises ``UnknownRuntime`` if there is none."""
    found = {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}
    if name not in found:
        raise UnknownRuntime(name, sorted(found))
    factory: RuntimeFactory = found[name].load()
    return factory
