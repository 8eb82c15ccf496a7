"""IO requests that the core sends to its driver, their result types, and the callbacks that wait for the results.

Every request is sent as the effect ``RequestIo``, and its result arrives through ``Agent.answered``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from gary.core.io.base import IoRequest, T, T_co
from gary.network.base import Peer, PrivateNetwork, Taken, Wanted
from gary.runtime.base import Attachment, Database, Volume
from gossip.transport import Credentials

if TYPE_CHECKING:
    from gary.network.cluster_socket.base import Listing


class AddressRequest(IoRequest[T_co]):
    """Base class of the requests about floating addresses. Their modules are loaded on first use."""

    __slots__ = ()


class ProjectRequest(IoRequest[T_co]):
    """Base class of the requests about projects of Docker Compose. Their modules are loaded on first use."""

    __slots__ = ()


class NotificationRequest(IoRequest[T_co]):
    """Base class of the requests for notifications. Their modules are loaded on first use."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class IoFailure:
    """The result of an IO request that failed, with the error in ``reason``."""

    reason: str


@dataclass(frozen=True, slots=True)
class SendJoinRequest(IoRequest[bytes]):
    """Request to send the join request ``frame`` to the node at ``address`` and return its response.

    The connection uses the temporary identity ``guest`` and its ``credentials``. The response is the frame that starts
    with ``addressee``; other frames are for other nodes that use the same invitation.
    """

    address: str
    guest: str
    credentials: Credentials = field(repr=False)
    frame: bytes
    addressee: bytes


@dataclass(frozen=True, slots=True)
class InstallCredentials(IoRequest[None]):
    """Request to use these TLS credentials for connections to peers from now on."""

    credentials: Credentials = field(repr=False)


@dataclass(frozen=True, slots=True)
class Dial(IoRequest[Sequence[str]]):
    """Request to test a connection to each port of the node at ``address``. Returns the error for each failed port."""

    address: str


@dataclass(frozen=True, slots=True)
class ProbePort(IoRequest[str]):
    """Request to test whether TCP reaches ``port`` on the host at ``address``.

    Returns the error, or an empty string if the port is reachable, even if nothing listens on it.
    """

    address: str
    port: int


@dataclass(frozen=True, slots=True)
class DiskFacts:
    """Free space and permissions of the state directory.

    ``free_files`` is None if the file system has no inode limit. ``exposed`` lists the directory, then its entries, if
    other users can access them. ``failure`` is the error if the directory cannot be inspected. ``silent_shares``
    has the mount points of the host's network shares that hang.
    """

    path: str
    free_bytes: int = 0
    free_files: int | None = None
    exposed: tuple[str, ...] = ()
    failure: str = ""
    silent_shares: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class InspectDisk(IoRequest[DiskFacts]):
    """Request to check the free space and permissions of this node's state directory."""


@dataclass(frozen=True, slots=True)
class FindKeptState(IoRequest[float | None]):
    """Request for the Unix time at which the state from before an upgrade expires. None if there is none (left)."""

    deletes: bool


@dataclass(frozen=True, slots=True)
class VolumesSeen:
    """The volumes on this host. ``found`` has the volumes by runtime, and ``failures`` the errors by runtime."""

    found: Mapping[str, Sequence[Volume]] = field(default_factory=dict)
    failures: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ListVolumes(IoRequest[VolumesSeen]):
    """Request to list the volumes on this host."""

    with_sizes: bool


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """The file system of ``path``. ``total_files`` is 0 if it has no limit on inodes."""

    path: str
    free_bytes: int
    total_bytes: int
    free_files: int = 0
    total_files: int = 0


@dataclass(frozen=True, slots=True)
class HostLoad:
    """What a host uses now. ``cpu_percent`` is 100 if all its ``cpus`` are busy.

    The disk is the fullest one of the agent and its engines. Blocks that are reserved for root count as used.
    """

    cpu_percent: float
    cpus: int
    memory_bytes: int
    memory_total_bytes: int
    disk_bytes: int = 0
    disk_total_bytes: int = 0


@dataclass(frozen=True, slots=True)
class ContainerLoad:
    """What a container uses now. ``cpu_percent`` is 100 for each busy CPU. The rest is as in ``Usage``."""

    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int
    pids: int


@dataclass(frozen=True, slots=True)
class UsageSeen:
    """The load of this host, and of each running container by id. A string says why there are no figures."""

    host: HostLoad | str
    containers: Mapping[str, ContainerLoad | str]


@dataclass(frozen=True, slots=True)
class MeasureUsage(IoRequest[UsageSeen]):
    """Request to measure this host for about a second, and the ``containers``, whose ids are grouped by runtime."""

    containers: Mapping[str, Sequence[str]]


@dataclass(frozen=True, slots=True)
class MeasureLogs(IoRequest[Mapping[str, int | None]]):
    """Request for the log sizes of those ``containers`` whose logs are not rotated, by id. None means unknown."""

    containers: Mapping[str, Sequence[str]]


@dataclass(frozen=True, slots=True)
class SetOomVictims(IoRequest[None]):
    """Request to make each container the kernel's first victim when memory runs out (True), or to undo that."""

    containers: Mapping[str, bool]


@dataclass(frozen=True, slots=True)
class FindOutsideWrites(IoRequest[Sequence[str]]):
    """Request for the directories outside a container's mounts in which files have changed in the last ``within_s``."""

    runtime: str
    container_id: str
    within_s: float
    ignored: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FindDatabases(IoRequest[Mapping[str, tuple[Database, ...]]]):
    """Request for the databases that each of these containers has outside its mounts, by its ID."""

    runtime: str
    container_ids: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RemoveVolume(IoRequest[None]):
    """Request to delete the volume ``name`` and all its data."""

    runtime: str
    name: str


@dataclass(frozen=True, slots=True)
class TakenPorts:
    """The result of applying a network configuration if other programs use these ingress ports."""

    ports: tuple[tuple[str, int], ...]
    reason: str


@dataclass(frozen=True, slots=True)
class ApplyNetwork(IoRequest[TakenPorts | None]):
    """Request to configure this host's private networks to match ``wanted``."""

    wanted: Wanted


@dataclass(frozen=True, slots=True)
class AnswerNames(IoRequest[None]):
    """Request to serve DNS for these networks, without changing the rest of their configuration."""

    networks: tuple[PrivateNetwork, ...]


@dataclass(frozen=True, slots=True)
class ReconnectContainer(IoRequest[None]):
    """Request to connect a running Docker container to those of its networks that it has lost."""

    container_id: str
    attachments: tuple[Attachment, ...]
    mac_address: str


@dataclass(frozen=True, slots=True)
class ServeSockets(IoRequest[Mapping[str, str | IoFailure]]):
    """Request to serve exactly these cluster sockets, by key. One without a listing keeps the one that it has, if any.

    Returns each socket's identity, which changes whenever the socket had to be created again.
    """

    listings: Mapping[str, Listing | None] = field(repr=False)


@dataclass(frozen=True, slots=True)
class ProbeTunnel(IoRequest[Mapping[bytes, int]]):
    """Request to measure the path MTU to each WireGuard peer. Returns sizes by peer key; 0 if no packet got through."""

    wanted: Wanted


@dataclass(frozen=True, slots=True)
class FindRouteLimits(IoRequest[Mapping[bytes, int]]):
    """Request for the largest packet that the host's route to a peer allows, by key, where that is below the MTU."""

    peers: tuple[Peer, ...]


@dataclass(frozen=True, slots=True)
class WatchPaths(IoRequest[Mapping[str, int] | None]):
    """Request for ``ProbingNetwork.watch_paths``, which may take for ever. Returns None if the driver cannot probe."""

    known: Mapping[str, int] | None


@dataclass(frozen=True, slots=True)
class FindClients(IoRequest[bool]):
    """Request for ``TrackingNetwork.has_clients``. Returns True if the driver cannot tell."""

    networks: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ListRoutes(IoRequest[Sequence[Taken]]):
    """Request to list the IP ranges that this host already uses or has routes to."""


@dataclass(frozen=True, slots=True)
class RequestIo:
    """Effect that performs the IO request ``question``, then calls ``Agent.answered`` with the result or failure."""

    number: int
    question: IoRequest[Any]


def _unexpected_failure(reason: str) -> None:
    raise AssertionError(f"an IO request that should never fail has failed: {reason}")


class IoRequests:
    """The pending IO requests, with the callbacks that wait for their results."""

    def __init__(self, next_number: Callable[[], int], emit: Callable[[Sequence[RequestIo]], None]) -> None:
        self._next_number = next_number
        self._emit = emit
        self._open: dict[int, tuple[Callable[[Any], None], Callable[[str], None]]] = {}

    def ask(
        self, question: IoRequest[T], answered: Callable[[T], None], failed: Callable[[str], None] = _unexpected_failure
    ) -> None:
        """Send an IO request. Later, either ``answered`` is called with the result, or ``failed`` with the error."""
        number = self._next_number()
        self._open[number] = answered, failed
        self._emit([RequestIo(number, question)])

    def answered(self, number: int, answer: object) -> None:
        answered, failed = self._open.pop(number)
        if isinstance(answer, IoFailure):
            failed(answer.reason)
        else:
            answered(answer)
