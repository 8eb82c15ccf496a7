"""Parse ``x-gary.docker_socket``, and replace a mount of the engine's socket with the cluster socket."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from gary.compose.errors import Problems
from gary.compose.readers import one_of
from gary.compose.tree import Entry
from gary.spec import Mount, MountType, RuntimeName, Service

_USUAL_PATH: Final = "/var/run/docker.sock"
_SOCKET_DIRECTORIES: Final = ("/run", "/var/run")


def with_docker_socket(service: Service, gary: Mapping[str, Entry], problems: Problems) -> Service:
    """Return ``service`` with the cluster socket in place of the engine's, if its ``x-gary`` section asks for it."""
    entry = gary.get("docker_socket")
    if entry is None or problems.read(one_of("cluster", "engine"), entry.value, "engine") == "engine":
        return service
    if service.network_mode != "bridge" or service.runtime is not RuntimeName.DOCKER:
        reason = "the socket lists the containers in the service's private networks, and this service is in none"
        problems.add_conflict(entry.place, reason, "Use a container without network_mode, and publish its ports")
    elif has_second_way(service):
        reason = "the service would still reach the engine's socket through another mount"
        problems.add_conflict(entry.place, reason, "Mount the socket once, and do not mount /run or /var/run")
    return with_cluster_socket(service)


def with_cluster_socket(service: Service) -> Service:
    sockets = _sockets(service)
    mounts = tuple(mount for mount in service.mounts if mount not in sockets)
    return replace(service, mounts=mounts, docker_socket=sockets[0].target if sockets else _USUAL_PATH)


def reaches_engine(service: Service) -> bool:
    """Whether the service mounts the engine's socket, or a directory with it."""
    return bool(_sockets(service)) or has_second_way(service)


def has_second_way(service: Service) -> bool:
    """Whether the service would reach the engine even with the cluster socket."""
    paths = (posixpath.normpath(mount.source) for mount in service.mounts if mount.type is MountType.BIND)
    return len(_sockets(service)) > 1 or any(path in _SOCKET_DIRECTORIES for path in paths)


def is_of_other_engine(service: Service) -> bool:
    """Whether the service mounts the socket of Podman or of a rootless Docker."""
    return any("podman" in mount.source or "/run/user/" in mount.source for mount in _sockets(service))


def _sockets(service: Service) -> list[Mount]:
    return [mount for mount in service.mounts if _is_engine_socket(mount)]


def _is_engine_socket(mount: Mount) -> bool:
    is_named = posixpath.basename(mount.source) in ("docker.sock", "podman.sock")
    return mount.type is MountType.BIND and (is_named or mount.target in (_USUAL_PATH, "/run/docker.sock"))
