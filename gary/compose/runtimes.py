"""What a service must have, and may not have, for the runtime that it asks for."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from gary.compose.errors import Place, Problems
from gary.compose.tree import Entry, Table
from gary.spec.model import RuntimeName, Service
from gary.spec.settings import SETTINGS

CONTAINER_ONLY: Final[Mapping[str, str]] = {
    "volumes": "a process sees the host's own files",
    "read_only": "a process sees the host's own files",
    "cap_add": "a process has the rights of its user",
    "cap_drop": "a process has the rights of its user",
    "init": "the process runtime looks after child processes itself",
    "shm_size": "a process uses the host's own /dev/shm",
    "tmpfs": "a process sees the host's own files",
    "devices": "a process sees the host's own files",
    "privileged": "a process has the rights of its user",
    "security_opt": "a process has the rights of its user",
    "group_add": "a process has the groups of its user",
    "ulimits": "a process has the limits of the agent",
    "sysctls": "a process has the settings of the host",
    "pid": "a process is in the host's namespaces",
    "ipc": "a process is in the host's namespaces",
    "runtime": "a process needs no engine",
    "logging": "the process runtime keeps logs itself",
    "tty": "a process has no terminal",
    "stdin_open": "a process has no standard input",
    "container_name": "a process has no container",
    "networks": "a process is on the host's network",
    "links": "a process is on the host's network",
    "hostname": "a process has the names of the host",
    "domainname": "a process has the names of the host",
    "extra_hosts": "a process asks for names as the host does",
    "dns": "a process asks for names as the host does",
    "dns_search": "a process asks for names as the host does",
    "dns_opt": "a process asks for names as the host does",
    "mac_address": "a process is on the host's network",
    **dict.fromkeys(("secrets", "configs"), "a process sees the host's own files"),
    **dict.fromkeys(("volumes_from", "gpus", "device_cgroup_rules"), "a process sees the host's own files"),
    **dict.fromkeys(("uts", "userns_mode", "cgroup"), "a process is in the host's namespaces"),
    **dict.fromkeys(("post_start", "pre_stop"), "a process has no container"),
    **{key.partition(".")[0]: "a process needs no engine" for key in SETTINGS},
}
"""Keys that only a container can honour, and what a process has instead."""


def check_runtime(service: Service, place: Place, entries: Mapping[str, Entry], problems: Problems) -> None:
    """Note what does not fit ``service.runtime``: ``any`` must fit each runtime."""
    imageless = "image" not in entries and "build" not in entries
    if service.runtime is not RuntimeName.PROCESS and imageless:
        # With x-gary, a wrong runtime may be the cause.
        add = problems.add_conflict if "x-gary" in entries else problems.add
        hint = "Add image or build. x-gary: {runtime: process} runs a command on the host, without isolation"
        add(place, "has no image to run", hint)
    if service.runtime is not RuntimeName.DOCKER:
        _check_process(service, place, entries, problems)


def _check_process(service: Service, place: Place, entries: Mapping[str, Entry], problems: Problems) -> None:
    runtime = f"x-gary.runtime: {service.runtime}"
    hint = "Use x-gary.runtime: docker, or remove it and do without its effect"
    if not service.command and not service.entrypoint and "command" not in entries and "entrypoint" not in entries:
        problems.add(place, f"has no command, which {runtime} needs", "Add command")
    for key, instead in CONTAINER_ONLY.items():
        if key in entries:
            problems.add(entries[key].place, f"does not go with {runtime}: {instead}", hint)
    if "network_mode" in entries and service.network_mode != "host":
        reason = f"does not go with {runtime}: a process is on the host's network"
        problems.add_conflict(
            entries["network_mode"].place,
            reason,
            "Use x-gary.runtime: docker, or write host if the program may use that network",
        )
    if service.device_requests and not {"gpus", "devices"} & entries.keys():
        problems.add(entries["deploy"].place, f"reserves devices, which does not go with {runtime}", hint)
    _check_process_limits(service, entries, runtime, problems)
    if any(port.host != port.container for port in service.ports):
        reason = f"do not go with {runtime}: a process opens its ports on the host itself"
        problems.add(entries["ports"].place, reason, "Give the same number for host and container, such as 8080:8080")
    if any(port.protocol not in ("tcp", "udp") for port in service.ports):
        problems.add(entries["ports"].place, f"do not go with {runtime}: only tcp and udp ports do", hint)
    for name, _ in service.environment:
        if not (name.isascii() and name.isidentifier()):
            source = entries["environment" if "environment" in entries else "env_file"]
            problems.add(
                source.place, f"has the variable {name[:64]!r}; with {runtime} names are letters, digits and _"
            )


def _check_process_limits(service: Service, entries: Mapping[str, Entry], runtime: str, problems: Problems) -> None:
    limits = service.resources
    if not (limits.limit_cpus or limits.limit_memory_bytes or limits.limit_pids):
        return
    reason = f"does not go with {runtime}: only a container can be limited"
    hint = "Use deploy.resources.reservations, which limit nothing, or x-gary.runtime: docker"
    for key in ("cpus", "mem_limit", "pids_limit"):
        if key in entries:
            problems.add(entries[key].place, reason, hint)
    nested = entries.get("deploy")
    for key in ("resources", "limits"):
        nested = nested.value.entries.get(key) if nested and isinstance(nested.value, Table) else None
    if nested:
        problems.add(nested.place, reason, hint)
