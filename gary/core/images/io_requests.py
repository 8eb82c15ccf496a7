"""IO requests for images and files: pull, transfer, mount and clean up. Each may take minutes, or fail."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gary.core.io.base import IoRequest
from gary.core.io.upload_requests import UploadedPath
from gary.model.identity import DeploymentId
from gary.runtime.base import StartRequest
from gary.spec import Mount, Pin, Service
from gary.transfer.base import Blob, Content, Image, RegistryCredentials, Source, StreamKind, Ticket


@dataclass(frozen=True, slots=True)
class InspectImage(IoRequest[Pin | None]):
    """Request to look up the image ``name`` in this host's engine.

    The result has a digest if the image came from a registry. It then counts as private, because the engine does not
    know whether others may pull it.
    """

    name: str


@dataclass(frozen=True, slots=True)
class IdentifyImage(IoRequest[Pin | None]):
    """Request to look up an image by this host's engine's ``id``. It has a digest if it came from ``repository``."""

    repository: str
    id: str


@dataclass(frozen=True, slots=True)
class QueryRegistry(IoRequest[Pin]):
    """Request to resolve the image ``name`` at its registry. An anonymous attempt shows whether it is public."""

    name: str
    login: RegistryCredentials | None = None


@dataclass(frozen=True, slots=True)
class Pull(IoRequest[Pin]):
    """Request to pull an image by digest. Returns its pin, with the id and size of the pulled platform variant."""

    deployment: DeploymentId
    image: Image
    login: RegistryCredentials | None = None


@dataclass(frozen=True, slots=True)
class Presence:
    """Whether an image or file is on this host.

    ``is_loaded``: the engine has it. ``is_stored``: Gary's content store has all of it. In either case peers can fetch
    it from here. ``stored_bytes``: the progress of a transfer. ``engine_id``: the id shown by ``docker images``, or
    empty if unknown.
    """

    is_loaded: bool = False
    is_stored: bool = False
    stored_bytes: int = 0
    engine_id: str = ""


@dataclass(frozen=True, slots=True)
class Find(IoRequest[Presence]):
    """Request to check whether an image or file is on this host. It completes quickly."""

    deployment: DeploymentId
    content: Content


@dataclass(frozen=True, slots=True)
class IssueTicket(IoRequest[Ticket]):
    """Request for an access ticket to download ``contents`` from this host, or, with ``to_upload``, to upload them.

    A download may begin while the contents are still arriving here. ``owner`` names the ticket in ``RevokeTickets``.
    """

    deployment: DeploymentId
    contents: tuple[Content, ...]
    to_upload: bool = False
    owner: str = ""


@dataclass(frozen=True, slots=True)
class OfferContainer(IoRequest[Ticket]):
    """Request for a ticket for one stream to the container with the ID ``container``. ``owner`` is as above."""

    deployment: DeploymentId
    container: str
    kind: StreamKind
    is_privileged: bool
    owner: str


@dataclass(frozen=True, slots=True)
class RevokeTickets(IoRequest[None]):
    """Request to revoke the tickets that ``owner`` has for a deployment, and to end the transfers that use them."""

    deployment: DeploymentId
    owner: str


@dataclass(frozen=True, slots=True)
class Fetch(IoRequest[None]):
    """Request to get an image or file into this host's content store, and with ``loads`` also into the engine.

    Missing data comes from the local engine, or else from ``sources`` in order of preference.
    """

    deployment: DeploymentId
    content: Content
    sources: tuple[Source, ...] = ()
    loads: bool = False


@dataclass(frozen=True, slots=True)
class Keep(IoRequest[None]):
    """Request to garbage-collect all images and files that Gary brought to this host, except those in ``needed``.

    Deployments that are not listed lose their content, transfers and tickets at once. A value of None means that the
    deployment's needs are unknown, so all its content stays.

    ``left``: the images of just removed applications whose data is on this host. No registry has them, so they first
    get their names from the Compose file, and stay in the engine for Docker Compose.

    ``earlier``: the needed files that only a deployment's earlier versions use. They may be stored as deltas.
    """

    needed: Mapping[DeploymentId, tuple[Content, ...] | None]
    left: tuple[tuple[DeploymentId, Image], ...] = ()
    earlier: Mapping[DeploymentId, frozenset[Blob]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PrepareMounts(IoRequest[tuple[Mount, ...]]):
    """Request to create the files and directories that a container of ``service`` mounts, from the content store.

    Returns all of the container's mounts as ordinary ones: those of ``service``, then one per secret or config.
    ``seedable``: the sources of writable mounts that may be created if missing; any other relative bind mount must
    exist. ``creatable``: absolute paths to create as empty directories if missing, each with a parent that must exist.
    ``replicated``: the container's request, if it uses replicated data. Initial contents then go into the live data.
    ``edited``: the paths that get their mount's upload if they still have a version that it ``replaces``.
    """

    deployment: DeploymentId
    fingerprint: str
    runtime: str
    service: Service
    seedable: frozenset[str] = frozenset()
    creatable: tuple[tuple[str, str], ...] = ()
    replicated: StartRequest | None = None
    application: str = ""
    edited: tuple[UploadedPath, ...] = ()


@dataclass(frozen=True, slots=True)
class CountUnpacked(IoRequest[Mapping[str, int]]):
    """Request for the bytes unpacked so far from each archive of a ``PrepareMounts``, by digest. It is quick."""

    deployment: DeploymentId


@dataclass(frozen=True, slots=True)
class GuardFiles(IoRequest[None]):
    """Request to restore and maintain the modes and owners of mounted files created before this agent started.

    ``PrepareMounts`` does this too. Files that services write are left alone.
    """

    deployment: DeploymentId
    fingerprint: str
    service: Service


@dataclass(frozen=True, slots=True)
class KeepFiles(IoRequest[None]):
    """Request to delete the mount files prepared for container versions whose fingerprints are not in ``needed``.

    A value of None keeps all files of that deployment. Data that services write is never deleted, nor are the files of
    any container that exists by then.
    """

    needed: Mapping[DeploymentId, frozenset[str] | None]
