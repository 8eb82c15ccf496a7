"""The parts of the node's access policy that depend on the host: sockets, symbolic links, volumes and GPU support."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

from gary.config import LISTED_MAX, AgentConfig, content_ports, with_bind
from gary.core.host.host_policy import (
    ALL,
    VOTE_ONLY,
    Access,
    HostUse,
    Policy,
    agent_ports,
    declined_kinds,
    host_paths,
    normalised,
    published_ports,
)
from gary.daemon.access import engine_sockets
from gary.daemon.work_threads import work_group
from gary.runtime.base import ContainerRuntime, StartRequest, VolumeRuntime, is_helper_volume, volume_names
from gary.runtime.errors import StartRefused
from gary.spec import Service
from gary.spec.host_data import APPLICATIONS_DIRECTORY, application_directory, is_application_path, is_within
from gary.system import shares
from gary.uploads.directories import MountDirs

_GPU_HOOK = "nvidia-container-runtime-hook"
"""Docker supports GPUs if it finds this program, but its API does not report whether it did."""


def policy_of(config: AgentConfig) -> Policy:
    """Build the policy that limits which host resources containers may use, from the agent's config.

    The agent's socket is treated like the Docker socket, because access to either allows starting containers.
    """
    if config.vote_only:
        return VOTE_ONLY
    implied = {Access.BIND_MOUNTS: config.bind_dirs, Access.FOREIGN_RESOURCES: config.allowed_resources}
    declines = declined_kinds([*config.declines, *(kind.value for kind, exceptions in implied.items() if exceptions)])
    sockets: set[str] = set()
    if Access.ENGINE_SOCKET in declines:
        scheme, _, path = config.docker_host.partition("://")
        # Any user can create sockets, and the policy is sent to other nodes. ``check_links`` finds those left out here.
        found = sorted(filter(str.isprintable, engine_sockets.by_name()))[:LISTED_MAX]
        named = (*engine_sockets.USUAL, str(config.control.path), *([path] if scheme == "unix" else []))
        sockets = {*map(normalised, (*named, *found)), *map(os.path.realpath, named)}
    return Policy(declines, tuple(map(normalised, config.bind_dirs)), tuple(sorted(sockets)), config.allowed_resources)


def has_gpus(config: AgentConfig) -> bool | None:
    """Whether this host offers GPUs. None means unknown: the engine's list of OCI runtimes decides."""
    is_local = config.docker_host.startswith("unix:")
    return True if config.gpus is None and is_local and shutil.which(_GPU_HOOK) else config.gpus


def ports_of(config: AgentConfig) -> set[tuple[int, str]]:
    """Return the ports and protocols on which the agent listens."""
    config = with_bind(config)
    return agent_ports(config.bind, content_ports(config)[0], config.network_port)


async def check_paths(policy: Policy, application: str, service: Service, own: MountDirs | None = None) -> None:
    """Prepare for the bind mounts of a container, and raise ``StartRefused`` if one must not or cannot be used."""
    if paths := host_paths(service):
        with work_group(check_paths, application, service.name):
            await asyncio.to_thread(_check_paths, policy, application, service, own, paths)


def _check_paths(policy: Policy, application: str, service: Service, own: MountDirs | None, paths: list[str]) -> None:
    try:
        for path in paths:  # The engine would wait for the share too, and give no reason.
            shares.reach(path)
            shares.reach(normalised(path))
    except shares.ShareSilent as error:
        raise StartRefused(f"the file system of {path} does not answer; check its server") from error
    if (strictest := Policy((ALL,)) if service.is_confined else policy).declines:
        check_links(strictest, service, own, application)
    if service.is_isolated:
        from gary.daemon.drills.isolated_paths import check_isolated_paths

        check_isolated_paths(application, service, own)
    if any(map(is_application_path, paths)):
        close_applications_directory()


def close_applications_directory() -> None:
    """Keep the host's users from running a setuid program that a container has written. Raises ``StartRefused``."""
    try:
        Path(APPLICATIONS_DIRECTORY).mkdir(0o700, exist_ok=True)
        Path(APPLICATIONS_DIRECTORY).chmod(0o700)
    except OSError as error:
        hint = "run the agent as root, or give that directory to its user"
        raise StartRefused(f"cannot create {APPLICATIONS_DIRECTORY}: {error.strerror}; {hint}") from error


def check_links(policy: Policy, service: Service, own: MountDirs | None = None, application: str = "") -> None:
    """Raise ``StartRefused`` if a bind mount of ``service`` resolves to a path that ``policy`` forbids.

    Paths in the agent's ``own`` directories are exempt, unless a symbolic link leads into or out of them. So are those
    that stay in the directory of ``application``.
    """
    home = shares.real_path(application_directory(application)) if application else ""
    resolved = replace(policy, bind_dirs=tuple(map(shares.real_path, policy.bind_dirs)))
    sockets: set[tuple[int, int]] | None = None
    for path in host_paths(service):
        # After a symbolic link, the kernel resolves ".." differently from an engine that normalizes the path first.
        targets = (os.path.realpath(path), os.path.realpath(normalised(path)))
        if own is not None and targets == (path, path) and own.holds(path):
            continue
        if home and all(is_within(target, home) for target in targets):
            continue
        if policy.forbids(Access.ENGINE_SOCKET):
            sockets = _sockets_and_parents(policy) if sockets is None else sockets
            exposing = (target for target in targets if _file_ids([Path(target)]) & sockets)
            resolved = replace(resolved, sockets=(*policy.sockets, *exposing))
        if reason := resolved.objection(HostUse(paths=targets)):
            raise StartRefused(f"the bind mount {path} resolves to a forbidden path: {reason}")


def _sockets_and_parents(policy: Policy) -> set[tuple[int, int]]:
    """Return the file IDs of the engines' current sockets and of the directories above them.

    Unlike a path, an ID also matches a hard link, and a directory that is mounted in a second place.
    """
    sockets = {*policy.sockets, *engine_sockets.by_name(), *engine_sockets.by_program()}
    paths = [Path(shares.real_path(socket)) for socket in sockets]
    return _file_ids([file for path in paths for file in (path, *path.parents)])


def _file_ids(paths: Sequence[Path]) -> set[tuple[int, int]]:
    """Return the device and inode numbers of those ``paths`` that exist and that this user can reach."""
    found = set()
    for path in set(paths):
        with suppress(OSError):
            shares.reach(path, shares.GLANCE_S)
            status = path.stat()
            found.add((status.st_dev, status.st_ino))
    return found


class StartGuard:
    """Checks each container against the policy and the host's current state, just before it is created or started."""

    def __init__(self, policy: Policy, own: MountDirs, ports: Collection[tuple[int, str]] = ()) -> None:
        self._policy = policy
        self._own = own
        self._ports = ports
        self._starting: list[StartRequest] = []

    @asynccontextmanager
    async def admit(self, runtime: ContainerRuntime, request: StartRequest) -> AsyncIterator[None]:
        """Raise ``StartRefused`` if the policy forbids ``request``. May raise ``EngineUnavailable``.

        Create the container inside the context. Until it ends, no other application may create the same volumes.
        """
        service = request.service
        await check_paths(self._policy, request.application, service, self._own)
        for port, protocol in published_ports(service, self._ports if service.is_confined else ()):
            raise StartRefused(f"a key with the role deploy cannot publish port {port}/{protocol}, which Gary uses")
        earlier = list(self._starting)
        self._starting.append(request)
        try:
            if (self._policy.forbids(Access.FOREIGN_RESOURCES) or service.is_confined) and isinstance(
                runtime, VolumeRuntime
            ):
                await self._check_volumes(runtime, request, earlier)
            yield
        finally:
            self._starting.remove(request)

    async def _check_volumes(
        self, runtime: VolumeRuntime, request: StartRequest, earlier: Sequence[StartRequest]
    ) -> None:
        """Judge volumes by their labels. Names prove nothing: ``a_b_c`` is ``b_c`` of ``a``, and ``c`` of ``a_b``."""
        if not (names := _volume_names(request)):
            return
        owners = {name: other.labels.deployment for other in reversed(earlier) for name in _volume_names(other)}
        owners |= {volume.name: volume.labels.deployment if volume.labels else "" for volume in await runtime.volumes()}
        own = request.labels.deployment
        foreign = [name for name in names if owners.get(name, own) != own or is_helper_volume(name)]
        if reason := volume_objection(self._policy, [request.service], foreign):
            raise StartRefused(reason)


def volume_objection(policy: Policy, services: Iterable[Service], foreign: Sequence[str]) -> str:
    """Return why ``services`` may not use the volumes ``foreign``, which are not their application's, or else ""."""
    if reason := policy.objection(HostUse(resources=tuple(f"volume:{name}" for name in foreign))):
        return f"{reason}: that volume was not created for this application"
    refused = (name for each in services if each.is_confined for name in foreign if name not in each.approved_volumes)
    return next((f"the volume {name} is not this application's, so only an admin can add it" for name in refused), "")


def _volume_names(request: StartRequest) -> list[str]:
    return volume_names(request.application, request.service)
