"""What the core asks its driver about images and other content. Each may take minutes, or stay ``IoFailure``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gary.core.io_requests import IoRequest
from gary.identity import DeploymentId
from gary.spec import Mount, Pin, Service
from gary.transfer.base import Content, Image, Login, Source, Ticket


@dataclass(frozen=True, slots=True)
class InspectImage(IoRequest[Pin | None]):
    """What does this name mean in this host's engine? It has a digest if it came from a registry, and then counts as
    private: the engine does not know whether others may pull it.
    """

    name: str


@dataclass(frozen=True, slots=True)
class QueryRegistry(IoRequest[Pin]):
    """What does this name mean at its registry? It is asked without ``login`` first, to know whether it is public."""

    name: str
    login: Login | None = None


@dataclass(frozen=True, slots=True)
class Pull(IoRequest[Pin]):
    """Have the engine pull it by its digest. The answer is its pin, with the id and size of that variant."""

    deployment: DeploymentId
    image: Image
    login: Login | None = None


@dataclass(frozen=True, slots=True)
class Presence:
    """``is_loaded``: the engine has it. ``is_stored``: the store has all of it. Either way others can fetch it here.

    ``stored_bytes``: how far a transfer is. ``engine_id``: what ``docker images`` shows for it here; empty if unknown.
    """

    is_loaded: bool = False
    is_stored: bool = False
    stored_bytes: int = 0
    engine_id: str = ""


@dataclass(frozen=True, slots=True)
class Find(IoRequest[Presence]):
    """Is it on this host? Quickly answered."""

    deployment: DeploymentId
    content: Content


@dataclass(frozen=True, slots=True)
class IssueTicket(IoRequest[Ticket]):
    """Let somebody fetch these here, also while they are still arriving; or, with ``to_upload``, bring them here."""

    deployment: DeploymentId
    contents: tuple[Content, ...]
    to_upload: bool = False


@dataclass(frozen=True, slots=True)
class Fetch(IoRequest[None]):
    """Have all of it in the store. What is missing comes from this host's engine, else from ``sources``, the first
    of which are preferred. ``loads``: have it in the engine, too.
    """

    deployment: DeploymentId
    content: Content
    sources: tuple[Source, ...] = ()
    loads: bool = False


@dataclass(frozen=True, slots=True)
class Keep(IoRequest[None]):
    """Keep this, and let go of all else that Gary has brought here: at once of what belongs to deployments that are
    not named, transfers and tickets included. None: it is not known what that deployment needs, so all of it stays.
    """

    needed: Mapping[DeploymentId, tuple[Content, ...] | None]


@dataclass(frozen=True, slots=True)
class PrepareMounts(IoRequest[tuple[Mount, ...]]):
    """Put on this host what a container of ``service`` mounts. Its blobs are in the store.

    The answer is all mounts of that container, as ordinary ones: those of ``service``, then one for each of its files.
    ``seedable``: the sources of the writable mounts that may be made if they are missing. Any other that lay beside the
    Compose file has to be there. ``creatable``: absolute paths that become empty directories if they are missing, each
    with a directory above it that has to exist.
    """

    deployment: DeploymentId
    fingerprint: str
    runtime: str
    service: Service
    seedable: frozenset[str] = frozenset()
    creatable: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class CountUnpacked(IoRequest[Mapping[str, int]]):
    """How many bytes are done of each archive that a ``PrepareMounts`` is unpacking, by digest. Quickly answered."""

    deployment: DeploymentId


@dataclass(frozen=True, slots=True)
class GuardFiles(IoRequest[None]):
    """Restore the modes and owners of what was laid down before this agent started, and keep them so.

    ``PrepareMounts`` includes that. What services write is left alone.
    """

    deployment: DeploymentId
    fingerprint: str
    service: Service


@dataclass(frozen=True, slots=True)
class KeepFiles(IoRequest[None]):
    """Remove what was laid down for other fingerprints than these, but nothing that services write.

    None: all of that deployment stays. So do the files of every container that an engine has by then.
    """

    needed: Mapping[DeploymentId, frozenset[str] | None]
