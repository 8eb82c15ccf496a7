"""What a node never runs, by its own settings, and what a service would use of its host. Pure.

A node publishes its policy, and members compare their services with it. So no path of a service has to travel (rule 2).
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

from gary.core.capabilities import GPU_RUNTIMES
from gary.spec import Mount, MountType, Service

_HOST_CAPABILITIES = frozenset({"ALL", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "DAC_READ_SEARCH"})
"""With any of them a container can reach past its own files."""
_NAMED_MAX = 120
"""So many characters of paths go into a reason, which travels in messages and promises."""
_FOREIGN_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "ceph", "tmpfs")
_HARMLESS_DEVICES = ("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom")


class Access(StrEnum):
    """What a node may keep containers from."""

    PRIVILEGED = "privileged"
    DEVICES = "devices"
    HOST_NAMESPACES = "host-namespaces"
    ENGINE_SOCKET = "engine-socket"
    BIND_MOUNTS = "bind-mounts"


@dataclass(frozen=True, slots=True)
class HostUse:
    """``access``: each with the key of the Compose file that asks for it. ``paths``: of the host, normalised."""

    access: tuple[tuple[Access, str], ...] = ()
    paths: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Policy:
    """``declines``: values of ``Access``, or words of a later Gary. ``bind_dirs``: within these, bind mounts are not
    declined. ``sockets``: where the engine can be commanded, if that is declined.
    """

    declines: tuple[str, ...] = ()
    bind_dirs: tuple[str, ...] = ()
    sockets: tuple[str, ...] = ()

    def objection(self, use: HostUse, *, is_process: bool = False) -> str | None:
        """Why the node does not run that; None if it does."""
        if not self.declines:
            return None
        if is_process:
            return f"the node declines {self.declines[0]} (a plain process has all of the host)"
        for access, cause in (*use.access, *self._access_by(use.paths)):
            if access in self.declines:
                has_exceptions = access is Access.BIND_MOUNTS and self.bind_dirs
                where = f" outside {', '.join(self.bind_dirs)}" if has_exceptions else ""
                return f"the node declines {access}{where[:_NAMED_MAX]} ({cause[:_NAMED_MAX]})"
        return None

    def _access_by(self, paths: tuple[str, ...]) -> Iterator[tuple[Access, str]]:
        for path in paths:
            if any(_is_within(socket, path) for socket in self.sockets):
                yield Access.ENGINE_SOCKET, f"it mounts {path}"
            if path == "/" or (_is_within(path, "/dev") and path not in _HARMLESS_DEVICES):
                yield Access.DEVICES, f"it mounts {path}"
            if not any(_is_within(path, directory) for directory in self.bind_dirs):
                yield Access.BIND_MOUNTS, f"it mounts {path}"


def host_use(service: Service) -> HostUse:
    return HostUse(tuple(_access(service)), tuple(map(normalised, host_paths(service))))


def host_paths(service: Service) -> list[str]:
    """The paths of the host that it mounts, as they are written."""
    return [path for mount in service.mounts if (path := _host_path(mount))]


def normalised(path: str) -> str:
    """Without ``.``, ``..`` and doubled slashes."""
    return posixpath.normpath("/" + path.lstrip("/"))


def _is_within(path: str, directory: str) -> bool:
    return path == directory or path.startswith(directory.rstrip("/") + "/")


def _host_path(mount: Mount) -> str:
    """Empty: none. The engine's own driver gives a volume's options to mount(2), so a volume can be any path."""
    if mount.type is MountType.BIND:
        return "" if mount.read_only and mount.payload else mount.source  # What goes along lies in Gary's directory.
    options = dict(mount.options)
    if mount.driver not in ("", "local") or not options.keys() & {"type", "device", "o"}:
        return ""
    device = options.get("device", "")
    if {"bind", "rbind"} & set(options.get("o", "").split(",")):
        return device if device.startswith("/") else "/"
    # A disk, an overlay or proc may hold anything of the host.
    return "" if options.get("type") in _FOREIGN_FILE_SYSTEMS else "/"


def _access(service: Service) -> Iterator[tuple[Access, str]]:
    if service.privileged:
        yield Access.PRIVILEGED, "privileged: true"
        yield Access.DEVICES, "privileged: true"
    if any(hook.privileged for hook in (*service.post_start, *service.pre_stop)):
        yield Access.PRIVILEGED, "a privileged post_start or pre_stop"
    for capability in service.cap_add:
        if capability.upper().removeprefix("CAP_") in _HOST_CAPABILITIES:
            yield Access.PRIVILEGED, f"cap_add: {capability}"
    for option in service.security_opt:
        # Any other one replaces a profile of the engine, and may allow everything.
        if not option.startswith("no-new-privileges"):
            yield Access.PRIVILEGED, "security_opt"
    if service.devices:
        yield Access.DEVICES, "devices"
    if service.device_cgroup_rules:
        yield Access.DEVICES, "device_cgroup_rules"
    if service.device_requests:
        yield Access.DEVICES, "gpus or reservations.devices"
    if service.engine_runtime in GPU_RUNTIMES:
        yield Access.DEVICES, f"runtime: {service.engine_runtime}"
    for key, mode in (
        ("network_mode", service.network_mode),
        ("pid", service.pid_mode),
        ("ipc", service.ipc_mode),
        ("uts", service.uts_mode),
        ("userns_mode", service.userns_mode),
        ("cgroup", service.cgroup_mode),
    ):
        if mode == "host" or mode.startswith("container:"):  # That container may be in the host's.
            yield Access.HOST_NAMESPACES, f"{key}: {mode}"
