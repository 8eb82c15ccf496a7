"""Decide whether a spec is isolated, and which data belongs to a drill. No IO.

A service with ``is_isolated`` has the settings of another application, so it must never run with a way out. The mark
stays with the service, whichever spec it is copied into. A spec is valid only if none of its services has the mark, or
if all have it and their networks are internal.
"""

from __future__ import annotations

from gary.spec.drills import Drill
from gary.spec.host_data import application_directory
from gary.spec.model import Spec


def is_isolated(spec: Spec | None) -> bool:
    """Whether ``spec`` is that of a drill, or of a duplicate that has had no deploy."""
    if spec is None or not spec.services or not all(service.is_isolated for service in spec.services):
        return False
    closed = {network.name for network in spec.networks if network.internal and not network.external_name}
    on_bridges = (service for service in spec.services if service.network_mode != "none")
    return all(service.networks and closed.issuperset(service.networks) for service in on_bridges)


def exposed_services(spec: Spec) -> list[str]:
    """Return the services that need an isolation which ``spec`` does not give them."""
    return [] if is_isolated(spec) else [service.name for service in spec.services if service.is_isolated]


def path_prefix(drill: Drill) -> str:
    return f"{application_directory(drill.name)}/{drill.prefix}"


def owns(drill: Drill, name: str) -> bool:
    """Whether the host path, or the volume with this name in the engine, is the drill's."""
    return name.startswith((path_prefix(drill), f"{drill.name}_{drill.prefix}")) and ".." not in name.split("/")
