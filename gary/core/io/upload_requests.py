"""IO requests that compare a writable relative bind mount with its uploads.

Files are listed as ``gary.spec.upload_modes`` describes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from gary.core.io.base import IoRequest
from gary.model.identity import DeploymentId
from gary.spec import Payload
from gary.volumes.replication.snapshots import Store

DIRECTORY: Final = "directory"
INSPECTION_S: Final = 6.0
COMPARING_FILES_S: Final = 1.5
"""After this time, the remaining single files count as ``OTHER`` without being read."""
LISTED_BYTES_MAX: Final = 200 * 2**20
"""The edits of a larger path are not named, because each deploy would have to read it again."""


@dataclass(frozen=True, slots=True)
class UploadedPath:
    """The host path of a writable relative bind mount, and what is needed to compare it with its uploads.

    - ``inner``: the writable mounts inside it, which have uploads of their own. They are relative to ``source``.
    - ``mount_points``: likewise, where the engine may have created an empty file for another mount.
    - ``size_bytes_max``: a path with more contents cannot be an upload, and is not read.
    - ``uploads``: the known uploads. A mode that differs between them is one that the user has changed.
    - ``is_code``: the file lists it under ``code``, so each file that is as in one of the ``uploads`` may be edited.
    """

    source: str
    inner: frozenset[str] = frozenset()
    mount_points: frozenset[str] = frozenset()
    size_bytes_max: int = 0
    uploads: tuple[Payload, ...] = ()
    is_code: bool = False


@dataclass(frozen=True, slots=True)
class InspectedUpload:
    """What a host has at an uploaded path.

    - ``version``: one of the requested content hashes, ``OTHER``, or an empty string if the path is missing. It is
      ``UNKNOWN`` if the path is a symbolic link or cannot be read in time.
    - ``identity``: tells the file or directory from all others on any machine.
    - ``files``: for each requested name that exists, one of its requested digests, ``DIRECTORY`` or ``OTHER``, with
      its mode.
    - ``modes``: the hash of the modes, if the path has the first of the requested content hashes.
    - ``applied``: the ``upload_id`` of the last edit that the path has got, if that is known.
    """

    version: str
    identity: str = ""
    files: dict[str, str] = field(default_factory=dict)
    modes: str = ""
    applied: str = ""


@dataclass(frozen=True, slots=True)
class InspectUpload(IoRequest[InspectedUpload]):
    """Request to find the first of ``versions`` that ``path`` has, in the live data of ``stores`` or else on the host.

    The first version is the user's. Any other counts only if no edit has replaced it on this host.
    ``files``: the digests with which to compare single files.
    """

    path: UploadedPath
    versions: tuple[str, ...]
    files: Mapping[str, Collection[str]]
    stores: tuple[Store, ...]


@dataclass(frozen=True, slots=True)
class ListUpload(IoRequest[Mapping[str, str]]):
    """Request to list the files of an archive. It fails if this host lacks the archive, or if that has too many.

    ``inner``: as in ``UploadedPath``.
    """

    deployment: DeploymentId
    payload: Payload
    inner: frozenset[str]
