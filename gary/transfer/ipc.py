"""Messages between an agent and its transfer worker process. They travel only over the pipes between the two.

The agent sends a ``Setup`` and then pairs of a request number and a request. The worker sends ``WorkerReport``
messages.
"""

from __future__ import annotations

import pickle
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from gary.transfer.base import CONTAINER_KEY, Content, Source, StreamKind, Ticket

if TYPE_CHECKING:
    from gary.transfer.containers.saved_files import SavedTree

LENGTH_BYTES = 4


class Setup(NamedTuple):
    """The transfer worker's settings: blob store directory, disk reserve, listen address and engine address.

    ``engine_url`` is empty on a host without a container engine.
    """

    root: Path
    free_bytes: int
    host: str
    ports: tuple[int, ...]
    engine_url: str


class OfferedMount(NamedTuple):
    """A directory or file that a client may copy. ``path`` is resolved, and must keep its ``inode`` if one is given."""

    name: str
    path: Path
    volume: str
    inode: int | None


class DataOffer(NamedTuple):
    """The data of services that a ticket is for. ``key`` identifies the whole set of ``mounts``."""

    copy: str
    key: str
    mounts: Mapping[str, OfferedMount]
    is_final: bool


SMALL_BYTES_MAX = 2**24


class SnapshotOffer(NamedTuple):
    """The snapshot that a ticket is for. With a ``parent``, only the differences from that snapshot are sent.

    ``is_small``: those are expected to have at most ``SMALL_BYTES_MAX``.
    """

    key: str
    path: Path
    parent: Path | None
    is_small: bool = False


class ContainerOffer(NamedTuple):
    """The container that a ticket is for, by its ID, and what the client may do with it.

    With ``saved``, the client reads those files instead of a container's.
    """

    container: str
    kind: StreamKind
    is_privileged: bool
    saved: Mapping[str, SavedTree] | None = None
    key: str = CONTAINER_KEY


@dataclass(frozen=True, slots=True)
class Admit:
    """A request for a ticket (access token) for ``contents`` or ``data``. The TLS certificate and key are PEM."""

    deployment: str
    contents: tuple[Content, ...]
    to_upload: bool
    certificate: str
    key: str = field(repr=False)
    owner: str = ""
    data: DataOffer | SnapshotOffer | ContainerOffer | None = None


class Revoke(NamedTuple):
    """A request to revoke the tickets that were issued to ``owner`` for a deployment, and to end their transfers."""

    deployment: str
    owner: str


class Get(NamedTuple):
    """A request to download an image or file from ``sources``. See ``Downloads.fetch``."""

    deployment: str
    content: Content
    sources: tuple[Source, ...]
    loads: bool


class Sweep(NamedTuple):
    """A request to delete all stored blobs except the ``needed`` ones. See ``Downloads.keep``."""

    needed: Mapping[str, tuple[Content, ...] | None]


class StagedMount(NamedTuple):
    """The directory that receives an ``OfferedMount``. ``name`` is used only in messages."""

    name: str
    path: Path
    has_hard_links: bool


class PullData(NamedTuple):
    """A request to copy the data of a ``DataOffer`` into ``stages``, which has the same keys as its mounts."""

    copy: str
    key: str
    source: Source
    stages: Mapping[str, StagedMount]
    is_final: bool


class EndCopy(NamedTuple):
    """A request to revoke a copy's tickets and cancel its passes. It is answered when their processes have ended."""

    copy: str


class ReceiveSnapshot(NamedTuple):
    """A request to receive a ``SnapshotOffer`` into the empty ``directory``, which is beside the store's snapshots.

    It fails if it takes more than ``size_bytes_max``, or leaves less than ``reserve_bytes`` free. With ``resumes``, it
    continues the interrupted request for the same directory instead. ``expected_bytes`` is its announced size.
    """

    key: str
    source: Source
    directory: Path
    size_bytes_max: int
    reserve_bytes: int
    resumes: bool = False
    expected_bytes: int = 0


class DropSnapshot(NamedTuple):
    """A request to give up an interrupted ``ReceiveSnapshot``. It is answered when its processes have ended."""

    directory: Path


WorkerRequest = Admit | Revoke | Get | Sweep | PullData | EndCopy | ReceiveSnapshot | DropSnapshot


class WorkerReport(NamedTuple):
    """A message from the transfer worker to the agent, with metrics and optionally the result of a request.

    ``counted`` has the counter increments since the last report. ``number`` identifies the finished request, or is 0.
    ``is_idle`` means that the worker has had no work for a while. ``copied`` has the progress of each ``PullData``.
    ``received_bytes`` is the result of a ``ReceiveSnapshot``, or what a copy keeps if it ``is_interrupted``.
    """

    counted: Mapping[str, int]
    number: int = 0
    ticket: Ticket | None = None
    failure: str | None = None
    is_idle: bool = False
    copied: Mapping[str, int] | None = None
    received_bytes: int = 0
    is_interrupted: bool = False


def framed(value: Setup | tuple[int, WorkerRequest] | WorkerReport) -> bytes:
    """Pickle ``value`` and prefix it with its length."""
    data = pickle.dumps(value)
    return len(data).to_bytes(LENGTH_BYTES) + data
