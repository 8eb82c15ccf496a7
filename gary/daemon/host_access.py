"""What only this host's files can tell of a node's policy and abilities: where links lead, and what is installed."""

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
"""Docker hands out GPUs if it finds this program, and does not tell whether it has."""


def policy_of(config: AgentConfig) -> Policy:
    """The agent's own socket counts as the engine's: whoever has it can have containers started."""
    declines = {*config.declines, *([Access.BIND_MOUNTS.value] if config.bind_dirs else [])}
    sockets: set[str] = set()
    if Access.ENGINE_SOCKET in declines:
        scheme, _, path = config.docker_host.partition("://")
        named = (*_USUAL_SOCKETS, str(config.control.path), *([path] if scheme == "unix" else []))
        sockets = {*map(normalised, named), *map(os.path.realpath, named)}
    return Policy(tuple(sorted(declines)), tuple(map(normalised, config.bind_dirs)), tuple(sorted(sockets)))


def has_gpus(config: AgentConfig) -> bool | None:
    """None: the engine's runtimes tell."""
    is_local = config.docker_host.startswith("unix:")
    return True if config.gpus is None and is_local and shutil.which(_GPU_HOOK) else config.gpus


def check_links(policy: Policy, service: Service, own: MountDirs | None = None) -> None:
    """Raises ``StartRefused`` if a mount of ``service`` leads to what ``policy`` declines.

    What lies in ``own`` does not count, unless a link leads there or away.
    """
    resolved = replace(policy, bind_dirs=tuple(map(os.path.realpath, policy.bind_dirs)))
    for path in host_paths(service):
        # After a link, ".." means another thing to the kernel than to an engine that tidies the path first.
        targets = (os.path.realpath(path), os.path.realpath(normalised(path)))
        if own is not None and targets == (path, path) and own.holds(path):
            continue
        if reason := resolved.objection(HostUse(paths=targets)):
            raise StartRefused(f"{reason}: {path} leads there")
