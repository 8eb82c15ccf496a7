"""Tell from a spec what its backups leave out, and which services they stop."""

from __future__ import annotations

from gary.core.deployments.data.data_mounts import data_mounts, omitted_mounts
from gary.core.deployments.data.data_places import stored_data
from gary.core.deployments.documents.state import State
from gary.identity import service_of
from gary.spec import BackupMethod, Mode, RuntimeName, sources


def left_out(state: State) -> tuple[str, ...]:
    """Return a sentence about each writable mount, leftover data and image that a backup does not contain."""
    replicated = [name for name, service in state.services.items() if service.mode is Mode.REPLICATED]
    omitted = omitted_mounts(state, (f"{name}/1" for name in replicated))
    lines = [f"{mount.name} of {service_of(mount.slot)}: {mount.reason}" for mount in omitted]
    for name, service in state.services.items():
        if name not in replicated:
            lines += [f"{source} of {name}: the service is global" for source in sources(service)]
        if service.pin is None and service.runtime is RuntimeName.DOCKER:
            lines.append(f"the image {service.image} of {name}: it is not pinned, so each host must find it by name")
    lines += [
        f"the data of {slot}: it is scaled down or removed" for slot in stored_data(state) if not state.wants(slot)
    ]
    return tuple(lines)


def stopping_services(state: State) -> list[str]:
    """Return the services that a backup stops, apart from those that only have anonymous volumes."""
    return [
        name
        for name, service in state.services.items()
        if service.mode is Mode.REPLICATED and service.backup == BackupMethod() and data_mounts(state, (f"{name}/1",))
        if service.replicate is None
    ]
