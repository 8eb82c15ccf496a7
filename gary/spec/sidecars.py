"""Validate the services that join a namespace of another service: its network, its processes or its IPC."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from gary.spec.model import Fault, RuntimeName, Service, Spec

NAMESPACES: Final = {"network_mode": "network", "pid": "processes", "ipc": "IPC namespace"}
"""What messages call the namespace of each Compose key."""


def joining(sidecar: Service, mode: str) -> Service:
    """Return ``sidecar`` with ``mode``, such as ``container:ID``, for each namespace that it shares."""
    shared = sidecar.shared_namespaces
    return replace(
        sidecar,
        network_mode=mode if "network_mode" in shared else sidecar.network_mode,
        pid_mode=mode if "pid" in shared else sidecar.pid_mode,
        ipc_mode=mode if "ipc" in shared else sidecar.ipc_mode,
    )


def sidecar_faults(spec: Spec) -> Iterator[Fault]:
    for service in spec.services:
        for key, name in service.shared_namespaces.items():
            keys, owner = ("services", service.name, key), spec.service(name)
            refusal = f"cannot use the {NAMESPACES[key]} of service {name!r}"
            if reason := _unfit_owner(service, owner):
                yield Fault(keys, f"{refusal}: {reason}", "Choose another service")
            elif key == "ipc" and owner and owner.ipc_mode not in ("shareable", "host"):
                yield Fault(keys, f"{refusal}: it is private", f"Set 'ipc: shareable' on {name}")


def _unfit_owner(sidecar: Service, owner: Service | None) -> str:
    if owner is None:
        return "the application has no such service"
    if owner.name != sidecar.namespace_owner:
        return f"this service is already a sidecar of {sidecar.namespace_owner}"
    for key in owner.shared_namespaces:
        return f"that service uses another service's {NAMESPACES[key]} itself"
    if RuntimeName.DOCKER is not owner.runtime:
        return "that service may run without a container"
    return "" if owner.mode is sidecar.mode else f"that service is {owner.mode}, but this one is {sidecar.mode}"
