"""Tell from a spec what its backups leave out, and which services they stop."""

from __future__ import annotations

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_mounts import data_mounts, omitted_mounts
from gary.core.deployments.volumes.data_places import stopped_slots, stored_data, where
from gary.core.deployments.volumes.layer_data import listed_databases
from gary.model.identity import NodeId, Slot, index_of, service_of, slot_order
from gary.spec import BackupMethod, Mode, RuntimeName, sources
from gary.spec.stops import as_started


def stopped_slots_with_data(state: State) -> dict[Slot, NodeId]:
    """Return the slots that ``gary stop`` has stopped, and the nodes with their data. Backups include them."""
    services = {name: as_started(state.services[name]) for name in state.stopped_services}
    return {
        slot: where(state, slot)[0]
        for slot in sorted({*stored_data(state), *stopped_slots(state)}, key=slot_order)
        if (service := services.get(service_of(slot))) and service.mode is Mode.REPLICATED and where(state, slot)
        if index_of(slot).isdecimal() and int(index_of(slot)) <= service.replicas
    }


def unsaved_services(state: State) -> list[str]:
    """Return the services that have data and are scaled to 0. Older backups may be the only ones with that data."""
    names = {service_of(slot) for slot in (*stored_data(state), *stopped_slots(state)) if where(state, slot)}
    return sorted(name for name in names & state.services.keys() if not as_started(state.services[name]).replicas)


def left_out(state: State) -> tuple[str, ...]:
    """Return a sentence about each writable mount, database, leftover data and image that a backup does not contain."""
    replicated = [name for name, service in state.services.items() if service.mode is Mode.REPLICATED]
    omitted = omitted_mounts(state, (f"{name}/1" for name in replicated))
    lines = [f"{mount.name} of {service_of(mount.slot)}: {mount.reason}" for mount in omitted]
    for name, service in state.services.items():
        if name not in replicated:
            lines += [f"{source} of {name}: the service is global" for source in sources(service)]
        if service.pin is None and service.runtime is RuntimeName.DOCKER:
            lines.append(f"the image {service.image} of {name}: it is not pinned, so each host must find it by name")
    dumped = {name for name in replicated if state.services[name].backup.has_dump} - state.stopped_services
    databases = listed_databases(state).items()
    lines += [f"{name}: it is in no volume" for name, slot in databases if service_of(slot) not in dumped]
    saved = stopped_slots_with_data(state)
    lines += [
        f"the data of {slot}: it is scaled down or removed"
        for slot in stored_data(state)
        if not state.wants(slot) and slot not in saved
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
