"""Where the data of a mount or of a backup's part is on a host. The client loads this too, so it needs no document."""

from __future__ import annotations

from gary.runtime.base import volume_name
from gary.spec import BackupPart, Mount
from gary.spec.host_data import host_path_of
from gary.volumes.base import DataKind, DataMount, FoundData


def place_of(application: str, mount: Mount) -> tuple[DataKind, str]:
    """Return where a mount's data is on its host. The name is empty for an anonymous volume."""
    path = host_path_of(mount)
    return (DataKind.PATH, path) if path else (DataKind.VOLUME, volume_name(application, mount))


def data_of(part: BackupPart) -> FoundData:
    """Return the volume or path that a restore of ``part`` creates."""
    mount = DataMount(DataKind(part.kind), part.name, part.slots[0])
    volume = part.name if mount.kind is DataKind.VOLUME else ""
    return FoundData(mount, volume, part.size_bytes, part.files, part.is_file, part.owner_offset)
