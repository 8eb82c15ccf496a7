"""Check the host's file system for the node's access policy: socket paths, symbolic links and GPU support."""

from __future__ import annotations

import os
import shutil
from dataclasses import replace

from gary.config import AgentConfig
from gary.core.host_policy import Access, HostUse, Policy, host_paths, normalised
from gary.mounts.directories import MountDirs
from gary.runtime.errors import StartRefused
from gary.spec import Service

_USUAL_SOCKETS = ("/var/run/docker.sock", "/var/run/containerd/containerd.sock")
_GPU_HOOK = "nvidia-container-runtime-hook"
"""Docker supports GPUs if it finds this program, but its API does not report whether it did."""


def policy_of(config: AgentConfig) -> Policy:
    """Build the policy that limits which host resources containers may use, from the agent's config.

    The agent's socket is treated like the Docker socket, because access to either allows starting containers.
    """
    declines = {*config.declines, *([Access.BIND_MOUNTS.value] if config.bind_dirs else [])}
    sockets: set[str] = set()
    if Access.ENGINE_SOCKET in declines:
        scheme, _, path = config.docker_host.partition("://")
        named = (*_USUAL_SOCKETS, str(config.control.path), *([path] if scheme == "unix" else []))
        sockets = {*map(normalised, named), *map(os.path.realpath, named)}
    return Policy(tuple(sorted(declines)), tuple(map(normalised, config.bind_dirs)), tuple(sorted(sockets)))


def has_gpus(config: AgentConfig) -> bool | None:
    """Whether this host offers GPUs. None means unknown: the engine's list of OCI runtimes decides."""
    is_local = config.docker_host.startswith("unix:")
    return True if config.gpus is None and is_local and shutil.which(_GPU_HOOK) else config.gpus


def check_links(policy: Policy, service: Service, own: MountDirs | None = None) -> None:
    """Raise ``StartRefused`` if a bind mount of ``service`` resolves to a path that ``policy`` forbids.

    Paths in the agent's ``own`` directories are exempt, unless a symbolic link leads into or out of them.
    """
    resolved = replace(policy, bind_dirs=tuple(map(os.path.realpath, policy.bind_dirs)))
    for path in host_paths(service):
        # After a symbolic link, the kernel resolves ".." differently from an engine that normalizes the path first.
        targets = (os.path.realpath(path), os.path.realpath(normalised(path)))
        if own is not None and targets == (path, path) and own.holds(path):
            continue
        if reason := resolved.objection(HostUse(paths=targets)):
            raise StartRefused(f"{reason}: the bind mount {path} resolves to that path")
