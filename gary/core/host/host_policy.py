"""Check services against a node's policy, which can forbid privileged mode, devices, bind mounts and more. No IO.

Each node publishes its policy, and members check their services against it. A service's host paths therefore stay
private to its members (rule 2).
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from enum import StrEnum

from gary.core.host.capabilities import GPU_RUNTIMES
from gary.spec import Mount, MountType, Service
from gary.spec.floating_addresses import needs_local_replica
from gary.spec.host_data import is_application_path, is_within
from gary.text.host_and_port import split_address

ALL = "all"
"""In ``Policy.declines``: every kind of access, including the kinds that only a later Gary knows."""
SERVICES = "services"
"""In ``Policy.declines``: every service, whatever access it needs. ``ALL`` does not include this."""
ONLY_VOTES = "the node only votes"

_HOST_CAPABILITIES = frozenset({"ALL", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO", "DAC_READ_SEARCH"})
"""Linux capabilities that let a container escape its own file system."""
_PATHS_LENGTH_MAX = 120
"""The maximum length of paths in a reason, which is sent in messages and stored in promises."""
_NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "ceph")
_HARMLESS_DEVICES = ("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom")
_CONTAINER_CAPABILITIES = frozenset(
    {
        *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "NET_RAW"),
        *("SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
        *("IPC_LOCK", "IPC_OWNER", "LEASE", "NET_ADMIN", "NET_BROADCAST", "SYS_NICE", "SYS_PTRACE", "SYS_RESOURCE"),
    }
)
"""Docker's default Linux capabilities, and those that give access to nothing outside the container's namespaces."""
_TIME_ZONE_PATHS = ("/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo")
_PLAIN_RUNTIMES = ("", "runc", "crun")
_LOCAL_LOG_DRIVERS = ("", "json-file", "local", "journald", "none")
_LOCAL_LOG_OPTIONS = frozenset(
    {"compress", "env", "env-regex", "labels", "labels-regex", "max-buffer-size", "max-file", "max-size", "mode", "tag"}
)
"""Other log options can name a file or socket, which the engine opens as root on the host."""


class Access(StrEnum):
    """The kinds of host access that a node can deny to containers."""

    PRIVILEGED = "privileged"
    DEVICES = "devices"
    HOST_NAMESPACES = "host-namespaces"
    ENGINE_SOCKET = "engine-socket"
    BIND_MOUNTS = "bind-mounts"
    FOREIGN_RESOURCES = "foreign-resources"
    ADDRESSES = "addresses"


@dataclass(frozen=True, slots=True)
class HostUse:
    """The host access that a service needs.

    ``access``: each kind, with the Compose key that requests it. ``paths``: the normalised host paths that it mounts.
    ``resources``: what it uses on the engine that does not belong to its application, each as ``TYPE:NAME``.
    """

    access: tuple[tuple[Access, str], ...] = ()
    paths: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Policy:
    """The kinds of host access that a node denies to containers.

    - ``declines``: ``ALL``, ``SERVICES``, values of ``Access``, or values from a newer Gary.
    - ``bind_dirs``: directories in which bind mounts are still allowed.
    - ``sockets``: the paths of the engine's sockets, if access to them is denied.
    - ``allowed_resources``: foreign resources and floating addresses that are still allowed, each as ``TYPE:NAME``.
    """

    declines: tuple[str, ...] = ()
    bind_dirs: tuple[str, ...] = ()
    sockets: tuple[str, ...] = ()
    allowed_resources: tuple[str, ...] = ()

    def forbids(self, access: Access) -> bool:
        return ALL in self.declines or access in self.declines

    def forbids_address(self, address: str) -> bool:
        return self.forbids(Access.ADDRESSES) and f"address:{address}" not in self.allowed_resources

    def objection(self, use: HostUse, *, is_process: bool = False) -> str | None:
        """Return why the policy forbids a service that needs the host access ``use``, or None if it is allowed."""
        if not self.declines:
            return None
        if SERVICES in self.declines:
            return ONLY_VOTES
        if is_process:
            return f"the node declines {self.declines[0]} (a service that runs as a plain process has full host access)"
        for access, cause in self.needs(use):
            if self.forbids(access):
                has_exceptions = access is Access.BIND_MOUNTS and self.bind_dirs
                where = f" outside {', '.join(self.bind_dirs)}" if has_exceptions else ""
                return f"the node declines {access}{where[:_PATHS_LENGTH_MAX]} ({cause[:_PATHS_LENGTH_MAX]})"
        return None

    def needs(self, use: HostUse) -> Iterator[tuple[Access, str]]:
        """Yield each kind of access that ``use`` needs beyond the policy's exceptions, with its cause."""
        allowed = {(Access.ADDRESSES, f"the service uses {resource}") for resource in self.allowed_resources}
        yield from (each for each in use.access if each not in allowed)
        for path in use.paths:
            if any(is_within(socket, path) for socket in self.sockets):
                yield Access.ENGINE_SOCKET, f"the service mounts {path}"
            if path == "/" or (is_within(path, "/dev") and path not in _HARMLESS_DEVICES):
                yield Access.DEVICES, f"the service mounts {path}"
            if not any(is_within(path, directory) for directory in self.bind_dirs):
                yield Access.BIND_MOUNTS, f"the service mounts {path}"
        for resource in use.resources:
            if resource not in self.allowed_resources:
                yield Access.FOREIGN_RESOURCES, f"the service uses {resource}"


def declined_kinds(given: Collection[str]) -> tuple[str, ...]:
    """Return the sorted ``Policy.declines`` for the kinds that an operator has ``given``.

    ``ALL`` is followed by every kind that this version knows, because ``gary nodes`` lists the exceptions by kind.
    """
    return tuple(sorted({*given, *(access.value for access in Access if ALL in given)}))


VOTE_ONLY = Policy(declined_kinds([ALL, SERVICES]))
"""The policy of a node that only votes."""


def host_use(service: Service) -> HostUse:
    """Paths in the directories of applications are left out. The host checks that they are in the right one."""
    paths = (normalised(path) for path in host_paths(service) if not is_application_path(path))
    return HostUse(tuple(_access(service)), tuple(paths), tuple(_resources(service)))


def host_paths(service: Service) -> list[str]:
    """Return the host paths that ``service`` mounts, without normalising them.

    A restore or a failover writes to a mount in ``include_data``, even if the service only reads it.
    """
    mounts = (replace(m, read_only=False) if m.target in service.include_data else m for m in service.mounts)
    return [path for mount in mounts if (path := _host_path(mount))]


def is_time_zone_path(path: str) -> bool:
    return normalised(path) == path and any(is_within(path, known) for known in _TIME_ZONE_PATHS)


def agent_ports(address: str, content_port: int | None = None, tunnel_port: int = 0) -> set[tuple[int, str]]:
    """Return the ports and protocols of the agent at ``address``. Without ``content_port``, assume the default."""
    port = split_address(address)[1]
    tcp = (port, port + 1, port + 2 if content_port is None else content_port)
    return {*((number, "tcp") for number in tcp), (tunnel_port, "udp")}


def published_ports(service: Service, among: Collection[tuple[int, str]]) -> set[tuple[int, str]]:
    """Return the host ports in ``among`` that ``service`` publishes, or that the engine may choose for it."""
    found = set()
    for port in (*service.ports, *service.expose, *service.ingress):
        first, _, last = port.host_range.partition("-")
        numbers = [port.host] if port.host or not last else range(int(first), int(last) + 1)
        found |= {each for each in among if each[0] and each[0] in numbers and each[1] == port.protocol}
    return found


def normalised(path: str) -> str:
    """Return ``path`` as an absolute path without ``.``, ``..`` or repeated slashes."""
    return posixpath.normpath("/" + path.lstrip("/"))


def _host_path(mount: Mount) -> str:
    """Return the host path that ``mount`` exposes, or an empty string if there is none.

    Docker's local volume driver passes its options to mount(2), so a volume can expose any path.
    """
    if mount.type is MountType.BIND:
        # Uploaded files are in Gary's directory. A flag could create or relabel a time zone file.
        is_harmless = mount.payload or (is_time_zone_path(mount.source) and not mount.flags)
        return "" if mount.read_only and is_harmless else mount.source
    options = dict(mount.options)
    if mount.driver not in ("", "local") or not options.keys() & {"type", "device", "o"}:
        return ""
    device = options.get("device", "")
    if {"bind", "rbind"} & set(options.get("o", "").split(",")):
        return device if device.startswith("/") else "/"
    # A disk, an overlay or proc may expose any part of the host.
    return "" if options.get("type") in (*_NETWORK_FILE_SYSTEMS, "tmpfs") else "/"


def _access(service: Service) -> Iterator[tuple[Access, str]]:
    if needs_local_replica(service):
        yield from ((Access.ADDRESSES, f"the service uses address:{each}") for each in service.floating_addresses)
    if service.privileged:
        yield Access.PRIVILEGED, "privileged: true"
        yield Access.DEVICES, "privileged: true"
    if any(hook.privileged for hook in (*service.post_start, *service.pre_stop)):
        yield Access.PRIVILEGED, "a privileged post_start or pre_stop hook"
    for capability in service.cap_add:
        if _capability_name(capability) in _HOST_CAPABILITIES:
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
    for key, mode in _namespaces(service).items():
        # Another container may use the host's namespace, and Podman's ns:PATH may name it.
        if mode == "host" or mode.startswith(("container:", "ns:")):
            yield Access.HOST_NAMESPACES, f"{key}: {mode}"


def _resources(service: Service) -> Iterator[str]:
    """Yield the foreign resources that the spec alone shows. Only the host knows who created a volume that it has."""
    for mount in service.mounts:
        if mount.is_external:
            yield f"volume:{mount.external_name}"
        if mount.driver not in ("", "local"):
            yield f"volume-driver:{mount.driver}"
        elif (file_system := dict(mount.options).get("type")) in _NETWORK_FILE_SYSTEMS:
            yield f"volume-driver:{file_system}"
    yield from (mode for mode in _namespaces(service).values() if mode.startswith("container:"))
    for capability in map(_capability_name, service.cap_add):
        if capability not in _CONTAINER_CAPABILITIES and capability not in _HOST_CAPABILITIES:
            yield f"capability:{capability}"  # BPF and PERFMON, for example, can read the memory of any process.
    if service.engine_runtime not in _PLAIN_RUNTIMES:
        yield f"runtime:{service.engine_runtime}"
    if service.log_driver not in _LOCAL_LOG_DRIVERS or not _LOCAL_LOG_OPTIONS.issuperset(dict(service.log_options)):
        yield f"log-driver:{service.log_driver or 'default'}"
    for key, value in service.settings:
        if key == "cgroup_parent":
            yield f"cgroup:{value}"
        elif key == "annotations" and isinstance(value, tuple):  # They can give runtimes devices and systemd settings.
            yield from (f"annotation:{name}" for name, _ in value)
    if (
        service.image and service.pin is None
    ):  # The engine would run any image that it has under this name or ID prefix.
        yield f"image:{service.image}"


def _capability_name(capability: str) -> str:
    return capability.upper().removeprefix("CAP_")


def _namespaces(service: Service) -> dict[str, str]:
    return {
        "network_mode": service.network_mode,
        "pid": service.pid_mode,
        "ipc": service.ipc_mode,
        "uts": service.uts_mode,
        "userns_mode": service.userns_mode,
        "cgroup": service.cgroup_mode,
    }
