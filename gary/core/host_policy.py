"""Check services against a node's policy, which can forbid privileged mode, devices, bind mounts and more. No IO.

Each node publishes its policy, and members check their services against it. A service's host paths therefore stay
private to its members (rule 2).
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

from gary.core.capabilities import GPU_RUNTIMES
from gary.spec import Mount, MountType, Service

_HOST_CAPABILITIES = frozenset({"ALL", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "DAC_READ_SEARCH"})
"""Linux capabilities that let a container escape its own file system."""
_PATHS_LENGTH_MAX = 120
"""The maximum length of paths in a reason, which is sent in messages and stored in promises."""
_FOREIGN_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "ceph", "tmpfs")
_HARMLESS_DEVICES = ("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom")


class Access(StrEnum):
    """The kinds of host access that a node can deny to containers."""

    PRIVILEGED = "privileged"
    DEVICES = "devices"
    HOST_NAMESPACES = "host-namespaces"
    ENGINE_SOCKET = "engine-socket"
    BIND_MOUNTS = "bind-mounts"


@dataclass(frozen=True, slots=True)
class HostUse:
    """The host access that a service needs.

    ``access``: each kind, with the Compose key that requests it. ``paths``: the normalised host paths that it mounts.
    """

    access: tuple[tuple[Access, str], ...] = ()
    paths: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Policy:
    """The kinds of host access that a node denies to containers.

    ``declines``: values of ``Access``, or values from a newer Gary. ``bind_dirs``: directories in which bind mounts are
    still allowed. ``sockets``: the paths of the engine's sockets, if access to them is denied.
    """

    declines: tuple[str, ...] = ()
    bind_dirs: tuple[str, ...] = ()
    sockets: tuple[str, ...] = ()

    def objection(self, use: HostUse, *, is_process: bool = False) -> str | None:
        """Return why the policy forbids a service that needs the host access ``use``, or None if it is allowed."""
        if not self.declines:
            return None
        if is_process:
            return f"the node declines {self.declines[0]} (a service that runs as a plain process has full host access)"
        for access, cause in (*use.access, *self._access_by(use.paths)):
            if access in self.declines:
                has_exceptions = access is Access.BIND_MOUNTS and self.bind_dirs
                where = f" outside {', '.join(self.bind_dirs)}" if has_exceptions else ""
                return f"the node declines {access}{where[:_PATHS_LENGTH_MAX]} ({cause[:_PATHS_LENGTH_MAX]})"
        return None

    def _access_by(self, paths: tuple[str, ...]) -> Iterator[tuple[Access, str]]:
        for path in paths:
            if any(_is_within(socket, path) for socket in self.sockets):
                yield Access.ENGINE_SOCKET, f"the service mounts {path}"
            if path == "/" or (_is_within(path, "/dev") and path not in _HARMLESS_DEVICES):
                yield Access.DEVICES, f"the service mounts {path}"
            if not any(_is_within(path, directory) for directory in self.bind_dirs):
                yield Access.BIND_MOUNTS, f"the service mounts {path}"


def host_use(service: Service) -> HostUse:
    return HostUse(tuple(_access(service)), tuple(map(normalised, host_paths(service))))


def host_paths(service: Service) -> list[str]:
    """Return the host paths that ``service`` mounts, without normalising them."""
    return [path for mount in service.mounts if (path := _host_path(mount))]


def normalised(path: str) -> str:
    """Return ``path`` as an absolute path without ``.``, ``..`` or repeated slashes."""
    return posixpath.normpath("/" + path.lstrip("/"))


def _is_within(path: str, directory: str) -> bool:
    return path == directory or path.startswith(directory.rstrip("/") + "/")


def _host_path(mount: Mount) -> str:
    """Return the host path that ``mount`` exposes, or an empty string if there is none.

    Docker's local volume driver passes its options to mount(2), so a volume can expose any path.
    """
    if mount.type is MountType.BIND:
        return "" if mount.read_only and mount.payload else mount.source  # Uploaded files are in Gary's directory.
    options = dict(mount.options)
    if mount.driver not in ("", "local") or not options.keys() & {"type", "device", "o"}:
        return ""
    device = options.get("device", "")
    if {"bind", "rbind"} & set(options.get("o", "").split(",")):
        return device if device.startswith("/") else "/"
    # A disk, an overlay or proc may expose any part of the host.
    return "" if options.get("type") in _FOREIGN_FILE_SYSTEMS else "/"


def _access(service: Service) -> Iterator[tuple[Access, str]]:
    if service.privileged:
        yield Access.PRIVILEGED, "privileged: true"
        yield Access.DEVICES, "privileged: true"
    if any(hook.privileged for hook in (*service.post_start, *service.pre_stop)):
        yield Access.PRIVILEGED, "a privileged post_start or pre_stop hook"
    for capability in service.cap_add:
        if capability.upper().removeprefix("CAP_") in _HOST_CAPABILITIES:
            yield Access.PRIVILEGED, f"cap_add: {capability}"
    for option in service.security_opt:
        # Any other option replaces one of the engine's security profiles, and may allow everything.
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
        if mode == "host" or mode.startswith("container:"):  # That container may use the host's namespace.
            yield Access.HOST_NAMESPACES, f"{key}: {mode}"
