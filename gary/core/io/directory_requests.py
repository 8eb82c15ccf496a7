"""The IO request that looks at the directories in which services keep their data."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from gary.core.io.base import IoRequest
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.volumes.base import DataMount
from gary.volumes.replication.snapshots import Store

QUIET_S: Final = 5.0
"""Data that is being copied back counts as complete when no file has changed for this long."""


class Contents(Enum):
    MISSING = auto()
    EMPTY = auto()
    """It has no files, except perhaps empty directories."""
    FILLED = auto()
    CHANGING = auto()
    """It is another directory than the awaited one, and a file in it has changed within ``QUIET_S``."""
    SILENT = auto()
    """Its file system has not answered in time."""


@dataclass(frozen=True, slots=True)
class Directory:
    """What a host has for a data mount.

    - ``path``: where it is, or would be, without links. ``disk``: the mount point of the file system there.
    - ``identity``: tells it from any other directory, also after a reboot. It is empty if the agent cannot read it.
    - ``volume``: the engine's name of an anonymous volume.
    - ``is_from_image``: all files of that volume are as the engine has copied them from the image.
    - ``is_replicated``: services get this host path from a store's live data, and not from here.
    """

    contents: Contents
    path: str
    disk: str = ""
    identity: str = ""
    volume: str = ""
    is_replicated: bool = False
    is_from_image: bool = False


@dataclass(frozen=True, slots=True)
class InspectDirectories(IoRequest[Mapping[DataMount, Directory]]):
    """Request to look at named volumes and paths, which have no ``slot``, and at the anonymous volumes of slots.

    ``anonymous``: the volumes that each slot is known to have, by mount path. If the engine no longer knows that one
    of them is the slot's, it is told again. ``awaited``: the former identity of each directory that has been missing.

    The result omits what needs no check: volumes in the live data of ``stores``, data in memory or behind a volume
    driver, and anonymous volumes that the slot's running container does not mount.
    """

    deployment: DeploymentId
    application: str
    node: NodeId
    mounts: tuple[DataMount, ...]
    anonymous: Mapping[Slot, Mapping[str, str]]
    awaited: Mapping[DataMount, str]
    stores: tuple[Store, ...]
