"""Check that a service's keys suit its runtime: a container needs an image, and a plain process needs a command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from gary.compose.errors import Place, Problems
from gary.compose.tree import Entry, Table
from gary.spec.engine_settings import SETTINGS
from gary.spec.model import RuntimeName, Service

CONTAINER_ONLY: Final[Mapping[str, str]] = {
    "volumes": "a process uses the host's file system directly",
    "read_only": "a process uses the host's file system directly",
    "cap_add": "a process has the privileges of its user",
    "cap_drop": "a process has the privileges of its user",
    "init": "the process runtime manages child processes itself",
    "shm_size": "a process uses the host's own /dev/shm",
    "tmpfs": "a process uses the host's file system directly",
    "devices": "a process uses the host's file system directly",
    "privileged": "a process has the privileges of its user",
    "security_opt": "a process has the privileges of its user",
    "group_add": "a process has the groups of its user",
    "ulimits": "a process inherits the agent's limits",
    "sysctls": "a process uses the host's kernel settings",
    "pid": "a process runs in the host's namespaces",
    "ipc": "a process runs in the host's namespaces",
    "runtime": "a process does not run in a container engine",
    "logging": "the process runtime stores logs itself",
    "tty": "a process has no terminal",
    "stdin_open": "a process has no standard input",
    "container_name": "a process has no container",
    "networks": "a process uses the host's network",
    "links": "a process uses the host's network",
    "hostname": "a process uses the host's own host name and domain",
    "domainname": "a process uses the host's own host name and domain",
    "extra_hosts": "a process uses the host's DNS settings",
    "dns": "a process uses the host's DNS settings",
    "dns_search": "a process uses the host's DNS settings",
    "dns_opt": "a process uses the host's DNS settings",
    "mac_address": "a process uses the host's network",
    **dict.fromkeys(("secrets", "configs"), "a process uses the host's file system directly"),
    **dict.fromkeys(("volumes_from", "gpus", "device_cgroup_rules"), "a process uses the host's file system directly"),
    **dict.fromkeys(("uts", "userns_mode", "cgroup"), "a process runs in the host's namespaces"),
    **dict.fromkeys(("post_start", "pre_stop"), "a process has no container"),
    **{key.partition(".")[0]: "a process does not run in a container engine" for key in SETTINGS},
}
"""The keys that only work for containers, each with the reason why a plain process cannot use it."""


def check_runtime(service: Service, place: Place, entries: Mapping[str, Entry], problems: Problems) -> None:
    """Record an error for each setting that ``service.runtime`` does not support. ``any`` must suit every runtime."""
    imageless = "image" not in entries and "build" not in entries
    if service.runtime is not RuntimeName.PROCESS and imageless:
        # If the service has x-gary, the real cause may be an invalid runtime value.
        add = problems.add_conflict if "x-gary" in entries else problems.add
        hint = "Add image or build. To run a command on the host without isolation, set x-gary: {runtime: process}"
        add(place, "the service has no image", hint)
    if service.runtime is not RuntimeName.DOCKER:
        _check_process(service, place, entries, problems)


def _check_process(service: Service, place: Place, entries: Mapping[str, Entry], problems: Problems) -> None:
    runtime = f"x-gary.runtime: {service.runtime}"
    hint = "Use x-gary.runtime: docker, or remove the key if you do not need its effect"
    if not service.command and not service.entrypoint and "command" not in entries and "entrypoint" not in entries:
        problems.add(place, f"the service has no command, which {runtime} requires", "Add command")
    for key, instead in CONTAINER_ONLY.items():
        if key in entries:
            problems.add(entries[key].place, f"cannot be used with {runtime}, because {instead}", hint)
    if "network_mode" in entries and service.network_mode != "host":
        reason = f"this network mode cannot be used with {runtime}, because a process uses the host's network"
        problems.add_conflict(
            entries["network_mode"].place,
            reason,
            "Use x-gary.runtime: docker, or set network_mode: host if the program may use the host's network",
        )
    if service.device_requests and not {"gpus", "devices"} & entries.keys():
        problems.add(entries["deploy"].place, f"cannot reserve devices with {runtime}", hint)
    _check_process_limits(service, entries, runtime, problems)
    if any(port.host != port.container for port in service.ports):
        reason = f"cannot map ports with {runtime}, because a process listens directly on the host's ports"
        problems.add(entries["ports"].place, reason, "Use the same host port and container port, such as 8080:8080")
    if any(port.protocol not in ("tcp", "udp") for port in service.ports):
        problems.add(entries["ports"].place, f"only tcp and udp ports can be published with {runtime}", hint)
    for name, _ in service.environment:
        if not (name.isascii() and name.isidentifier()):
            source = entries["environment" if "environment" in entries else "env_file"]
            problems.add(
                source.place, f"invalid variable name {name[:64]!r}: {runtime} allows only letters, digits and _"
            )


def _check_process_limits(service: Service, entries: Mapping[str, Entry], runtime: str, problems: Problems) -> None:
    limits = service.resources
    if not (limits.limit_cpus or limits.limit_memory_bytes or limits.limit_pids):
        return
    reason = f"cannot set resource limits with {runtime}, because only containers can be limited"
    hint = "Use x-gary.runtime: docker, or use deploy.resources.reservations, which are not enforced as limits"
    for key in ("cpus", "mem_limit", "pids_limit"):
        if key in entries:
            problems.add(entries[key].place, reason, hint)
    nested = entries.get("deploy")
    for key in ("resources", "limits"):
        nested = nested.value.entries.get(key) if nested and isinstance(nested.value, Table) else None
    if nested:
        problems.add(nested.place, reason, hint)
