"""Converts bind, volume and tmpfs mounts into Docker API settings. No IO.

Most mounts go into ``Mounts``. Only the older ``Binds`` supports SELinux relabelling, and only ``Tmpfs`` supports all
tmpfs options.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from gary.runtime.base import is_helper_volume, volume_name
from gary.spec import Mount, MountType
from gary.spec.limits import CREATE_HOST_PATH, PROPAGATIONS, SELINUX_MODES

_RECURSIONS: Final = {
    "recursive=disabled": "NonRecursive",
    "recursive=writable": "ReadOnlyNonRecursive",  # Older engines always behave this way.
    "recursive=readonly": "ReadOnlyForceRecursive",
}


def configuration(mounts: Sequence[Mount], application: str) -> dict[str, Any]:
    """Return the ``Mounts``, ``Binds`` and ``Tmpfs`` entries of a container's ``HostConfig``."""
    body: dict[str, Any] = {"Mounts": []}
    for mount in mounts:
        options = [flag for flag in mount.flags if flag != CREATE_HOST_PATH] + ["ro"] * mount.read_only
        if mount.type is MountType.TMPFS and mount.flags:
            size = [f"size={mount.size_bytes}"] if mount.size_bytes else []
            body.setdefault("Tmpfs", {})[mount.target] = ",".join(options + size)
        elif is_in_binds(mount):
            body.setdefault("Binds", []).append(f"{mount.source}:{mount.target}:{','.join(options) or 'rw'}")
        else:
            body["Mounts"].append(_entry(mount, application))
    return body


def is_in_binds(mount: Mount) -> bool:
    """Whether the mount must be passed in ``HostConfig.Binds``, where Docker creates a missing source path."""
    return mount.type is MountType.BIND and not {*SELINUX_MODES, CREATE_HOST_PATH}.isdisjoint(mount.flags)


def needs_path(mount: Mount) -> bool:
    """Whether the mount is a bind mount whose source path must already exist on the host."""
    return mount.type is MountType.BIND and CREATE_HOST_PATH not in mount.flags


def probe(image: str, path: str) -> dict[str, Any]:
    """Return a ``containers/create`` body that tests whether ``path`` exists on the engine's host.

    Docker always rejects it. The error is about ``path`` if that is missing, or else about the invalid second mount.
    """
    mounts = [{"Type": "bind", "Source": path, "Target": "/probe"}, {"Type": "bind"}]
    return {"Image": image, "HostConfig": {"Mounts": mounts}}


def _entry(mount: Mount, application: str) -> dict[str, Any]:
    bind: dict[str, Any] = _non_empty(Propagation=next((flag for flag in mount.flags if flag in PROPAGATIONS), ""))
    bind |= {_RECURSIONS[flag]: True for flag in mount.flags if flag in _RECURSIONS}
    # If the volume was pruned just now, the engine creates it again. Without its options it would be empty.
    driver = {"Name": "local", "Options": dict(mount.options)} if is_helper_volume(mount.external_name) else {}
    own = {
        MountType.BIND: _non_empty(Source=mount.source, BindOptions=bind),
        MountType.VOLUME: _non_empty(
            Source=volume_name(application, mount),
            VolumeOptions=_non_empty(NoCopy="nocopy" in mount.flags, Subpath=mount.subpath, DriverConfig=driver),
        ),
        MountType.TMPFS: _non_empty(TmpfsOptions=_non_empty(SizeBytes=mount.size_bytes)),
    }
    return {"Type": str(mount.type), "Target": mount.target, "ReadOnly": mount.read_only, **own[mount.type]}


def _non_empty(**fields: object) -> dict[str, object]:
    return {name: value for name, value in fields.items() if value}
