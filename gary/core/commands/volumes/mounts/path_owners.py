"""Judge whether a host path belongs to a service alone, so that replication may rename it. No IO."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.volumes.path_search import NETWORK, PROJECT
from gary.model.identity import NodeId
from gary.spec import Mount
from gary.spec.host_data import host_path_of, is_among_system_files, relative_path_suffix

_KNOWN_DATA: Final = re.compile(r"(/etc/letsencrypt|/usr/local/[^/]*(data|db)|/usr/local/[^/]+/data)(/.*)?")
_SHARED: Final = re.compile(
    r"/(home|srv|opt|mnt|media|var|var/(lib|cache|spool|mail|tmp))|/(s?bin|lib\d+)(/.*)?"
    r"|/var/lib/(docker|containerd|containers|gary)(/.*)?"
    r"|(/root|/home/[^/]+)(/(\.config|\.cache|\.local|\.local/share|Desktop|Documents|Downloads|Music|Pictures|Videos"
    r"|\.docker|\.(ssh|gnupg|aws|kube)(/.*)?))?"
)
_DROP_FOLDER: Final = re.compile(r".*/(consume|import|watch)")


def is_drop_folder(path: str) -> bool:
    """Whether the name says that people put files there, for a service to pick up."""
    return bool(_DROP_FOLDER.fullmatch(path))


@dataclass(frozen=True, slots=True)
class PathOwners:
    """What a search has ``found`` on the ``nodes``, which include those that did not answer."""

    found: PathSearchResult
    nodes: Collection[NodeId]

    def is_nowhere(self, mount: Mount) -> bool:
        """Whether no host has the path, so that nobody else can be using it."""
        path = host_path_of(mount)
        is_relocated = self.found.former.get(mount.beside, {path}) != {path}
        return not is_relocated and self.found.lacking.get(path, set()).issuperset(self.nodes)

    def why_shared(self, mount: Mount) -> str:
        """Return why others probably use the path too, or an empty string."""
        path = host_path_of(mount)
        signs = self.found.shared.get(path, ())
        if NETWORK in signs:
            return "is on network storage (if all hosts mount it, list it in x-gary.same_everywhere)"
        if PROJECT in signs or (mount.beside and not relative_path_suffix(mount) and not self.is_nowhere(mount)):
            return "holds a Compose project"
        if is_among_system_files(mount) and not _KNOWN_DATA.fullmatch(path) and not self.is_nowhere(mount):
            return "may hold files of the host"
        return "belongs to the host or its users" if _SHARED.fullmatch(path) else ""
