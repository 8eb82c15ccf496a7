"""The files that containers mount on one simulated host. Each file is represented only by its digest."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from gary.core.images.io_requests import PrepareMounts
from gary.model.identity import DeploymentId
from gary.runtime.base import Labels
from gary.spec import FileKind, Mount, MountType, Payload
from gary.spec.host_data import EMPTY, UNKNOWN, has_initial_contents, is_within
from gary.transfer.base import Blob
from gary.uploads.retention import retained_fingerprints
from simulations.content.host_content import HostContent
from simulations.content.images import ContentFailed

IN_MEMORY: Final = "/run/gary-secrets"
ON_DISK: Final = "/var/lib/gary/files"


class PreparedFile(NamedTuple):
    deployment: DeploymentId
    fingerprint: str
    digest: str


@dataclass(eq=False)
class Files:
    """The mountable files of one simulated host.

    - ``laid``: the files that Gary has prepared, by path.
    - ``own``: the content hash of each path that services write to.
    - ``mounted``: the mounts that each container was created with.
    - ``network_mounts``: the mount points of network file systems.
    """

    laid: dict[str, PreparedFile] = field(default_factory=dict)
    own: dict[str, str] = field(default_factory=dict)
    mounted: dict[str, tuple[Mount, ...]] = field(default_factory=dict)
    network_mounts: set[str] = field(default_factory=set)

    def prepare_mounts(
        self,
        question: PrepareMounts,
        content_store: HostContent,
        imprints_for: Callable[[str], dict[str, str]],
        *,
        has_room: bool,
    ) -> tuple[Mount, ...]:
        """Prepare a service's secrets, configs and bind mounts, and return the mounts. Raises ``ContentFailed``.

        ``imprints_for`` returns the content hashes among which a path belongs: ``own``, or those of replicated data.
        """
        id, service = question.deployment, question.service

        def copy(payload: Payload | None, to: str) -> None:
            if payload and payload.data is None and not content_store.has(id, Blob(payload.digest, payload.size_bytes)):
                raise ContentFailed(f"cannot prepare {to}: its content is not in the blob store")
            if not has_room and not is_within(to, IN_MEMORY):
                raise ContentFailed("no space left on device")

        def prepare(payload: Payload | None, root: str, target: str) -> str:
            path = f"{root}/{id}/{question.fingerprint}{target}"
            if path not in self.laid:
                if payload is None:
                    raise ContentFailed(f"cannot prepare {target}: it has no value")
                copy(payload, path)
                self.laid[path] = PreparedFile(id, question.fingerprint, payload.digest)
            return path

        mounts = []
        for mount in service.mounts:
            imprints = imprints_for(mount.source)
            is_code = any(each.is_code and each.source == mount.source for each in question.edited)
            if has_initial_contents(service, mount) and (
                self._needs_initial_contents(mount, imprints, question.seedable) or is_code
            ):
                copy(mount.payload, mount.source)
                imprints[mount.source] = mount.imprint or EMPTY
            source = (
                prepare(mount.payload, ON_DISK, mount.target) if mount.read_only and mount.payload else mount.source
            )
            mounts.append(replace(mount.of_the_host(), source=source))
        for path, base in question.creatable:
            if path not in self.own and base != "/" and base not in self.own:
                raise ContentFailed(f"{base} is missing on this host")
            self.own.setdefault(path, EMPTY)
        for file in service.files:
            source = prepare(file.payload, IN_MEMORY if file.kind is FileKind.SECRET else ON_DISK, file.target)
            mounts.append(Mount(MountType.BIND, source, file.target, read_only=True))
        return tuple(mounts)

    def _needs_initial_contents(self, mount: Mount, imprints: Mapping[str, str], seedable: Collection[str]) -> bool:
        if mount.source in imprints:
            is_outdated = mount.imprint != imprints[mount.source] and imprints[mount.source] in mount.replaces
            return is_outdated and mount.payload is not None
        may_seed = mount.source in seedable or imprints is not self.own  # Replicated data can be older than the mount.
        if not may_seed or (mount.payload is None and mount.imprint == UNKNOWN):
            raise ContentFailed(f"{mount.source} is missing on this host")
        return True

    def keep(self, needed: Mapping[DeploymentId, Collection[str] | None], containers: Collection[Labels]) -> set[str]:
        """Remove the prepared files that the daemon would remove, and return their paths."""
        deployments = {file.deployment for file in self.laid.values()}
        retained = {id: retained_fingerprints(id, needed, containers) for id in deployments}
        removed = {
            path
            for path, file in self.laid.items()
            if (fingerprints := retained[file.deployment]) is not None and file.fingerprint not in fingerprints
        }
        self.laid = {path: file for path, file in self.laid.items() if path not in removed}
        return removed

    def lose(self, root: str) -> None:
        """Delete the prepared files under ``root``: ``IN_MEMORY`` after a power loss, ``ON_DISK`` after a disk loss."""
        self.laid = {path: laid_file for path, laid_file in self.laid.items() if not is_within(path, root)}
