"""Parse ``x-gary.docker_socket``, and warn of a reverse proxy that would see only its own host."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from gary.compose.errors import Place, Problems
from gary.compose.readers import one_of
from gary.compose.tree import Entry
from gary.spec import Mount, MountType, RuntimeName, Service

_USUAL_PATH: Final = "/var/run/docker.sock"
_SOCKET_DIRECTORIES: Final = ("/run", "/var/run")
_PROXY_NAME: Final = re.compile(r"traefik|caddy|proxy", re.IGNORECASE)
_PROXY_SETTING: Final = re.compile(r"providers[._](docker|swarm)|docker-proxy", re.IGNORECASE)


def with_docker_socket(
    service: Service,
    entries: Mapping[str, Entry],
    gary: Mapping[str, Entry],
    problems: Problems,
    warn: Callable[[Place, str], None],
) -> Service:
    """Return ``service`` with the cluster socket in place of the engine's, if its ``x-gary`` section asks for it."""
    sockets = [mount for mount in service.mounts if _is_engine_socket(mount)]
    if "docker_socket" not in gary:
        if sockets and _is_proxy(service):
            warn(
                entries.get("volumes", next(iter(entries.values()))).place,
                "a proxy sees only the containers of its own host through the engine's socket: add "
                "'x-gary: {docker_socket: cluster}' to show it all hosts, or 'docker_socket: engine' to keep this",
            )
        return service
    entry = gary["docker_socket"]
    if problems.read(one_of("cluster", "engine"), entry.value, "engine") == "engine":
        return service
    if service.network_mode != "bridge" or service.runtime is not RuntimeName.DOCKER:
        reason = "the socket lists the containers in the service's private networks, and this service is in none"
        problems.add_conflict(entry.place, reason, "Use a container without network_mode, and publish its ports")
    elif len(sockets) > 1 or any(_is_host_path(mount, _SOCKET_DIRECTORIES) for mount in service.mounts):
        reason = "the service would still reach the engine's socket through another mount"
        problems.add_conflict(entry.place, reason, "Mount the socket once, and do not mount /run or /var/run")
    mounts = tuple(mount for mount in service.mounts if mount not in sockets)
    return replace(service, mounts=mounts, docker_socket=sockets[0].target if sockets else _USUAL_PATH)


def _is_engine_socket(mount: Mount) -> bool:
    is_named = posixpath.basename(mount.source) in ("docker.sock", "podman.sock")
    return mount.type is MountType.BIND and (is_named or mount.target in (_USUAL_PATH, "/run/docker.sock"))


def _is_host_path(mount: Mount, paths: tuple[str, ...]) -> bool:
    return mount.type is MountType.BIND and posixpath.normpath(mount.source) in paths


def _is_proxy(service: Service) -> bool:
    settings = (*(service.command or ()), *(name for name, _ in service.environment))
    return bool(_PROXY_NAME.search(f"{service.name} {service.image}")) or any(map(_PROXY_SETTING.search, settings))
