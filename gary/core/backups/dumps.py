"""Decide whether a dump looks too small, which command loads it, and whether a failed load is repeated. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from gary.core.backups.planning import PlannedPart, method_of
from gary.core.deployments.data.data_mounts import data_mounts, omitted_mounts
from gary.core.deployments.data.replicated_groups import group_with
from gary.core.deployments.data.restores import is_named_in
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.job_dependencies import dependencies_through_jobs
from gary.core.io.backup_requests import Reading
from gary.identity import Slot
from gary.spec import BackupPart, MountType, PartKind, Service

REPEAT_DELAYS_S = (10.0, 60.0)
"""How long each repeated load waits once its container is healthy. The check may pass on a temporary server."""
IGNORE_SMALL_DUMP = "gary.ignore-small-dump"
_SIZE_RATIO_MAX = 10_000
"""An empty PostgreSQL has 40 MB of files, and its dump has 1 to 3 kB."""
_AFTER_TEMPORARY_SERVER = (
    'for _ in $(seq 300); do pg_isready -q -h 127.0.0.1; case $? in 1|2) sleep 1;; *) break;; esac; done; exec "$@"'
)


def small_dump_warnings(state: State, saved: Iterable[BackupPart], planned: Sequence[PlannedPart]) -> Iterator[str]:
    """Yield a warning for each dump that is tiny beside the files that it replaces. That it lacks data is a guess."""
    for dump in (part for part in saved if part.kind is PartKind.DUMP):
        service = state.service(dump.name)
        if service is None or dict(service.service_labels).get(IGNORE_SMALL_DUMP, "").lower() == "true":
            continue
        replaced = (item for item in planned if item.reading is Reading.ROOT and dump.name in item.part.slots)
        if (size_bytes := sum(item.data.size_bytes for item in replaced)) > dump.size_bytes * _SIZE_RATIO_MAX:
            yield (
                f"the dump of {dump.name} has only {dump.size_bytes:,} bytes, but its files have {size_bytes:,}: check "
                f"that the dump command covers every database; if it does, set '{IGNORE_SMALL_DUMP}: \"true\"' in the "
                "service's deploy.labels"
            )


def load_command(state: State, slot: Slot) -> tuple[str, ...]:
    """Return the command that loads the slot's dump, which is empty if it has none.

    Backups have the command that the guide of Gary 0.16 gave for PostgreSQL, and nobody can edit it there. With the
    official image, it must also wait for the final server, and replace what the init scripts have created.
    """
    command = method_of(state, slot).load
    match command:
        case ("pg_restore", "-U", _, "-d", _, "--exit-on-error"):
            return ("sh", "-c", _AFTER_TEMPORARY_SERVER, "sh", *command, "--clean", "--if-exists")
    return command


def obstacle_to_repeat(state: State, slot: Slot, parts: Iterable[BackupPart]) -> str:
    """Return why the slot's ``parts`` must not be placed again for another load, or an empty string."""
    service, files = state.service(slot), [part for part in parts if part.kind is not PartKind.DUMP]
    if service is None or not files:
        return "it has no volume that the restore created"
    written = {mount.name for mount in data_mounts(state, (slot,))}
    written |= {mount.name for mount in omitted_mounts(state, (slot,))}
    in_memory = {mount.target for mount in service.mounts if mount.type is MountType.TMPFS}
    if others := written - in_memory - {part.name for part in files}:
        return f"the restore did not create {min(others)}"
    group = group_with(state, slot)
    users = {*(user for part in files for user in part.slots), *(() if group is None else group.writers)}
    if others := users - {slot}:
        return f"it shares its data with {min(others)}"
    if service.ports or service.network_mode == "host" or service.network_of:
        return "clients may have written to it through its ports"
    clients = [other.name for other in state.services.values() if _may_write_to(state, other, service)]
    return f"{clients[0]} may have written to it" if clients else ""


def _may_write_to(state: State, client: Service, server: Service) -> bool:
    """Whether ``client`` is set up to connect to ``server``, and the restore does not keep it stopped."""
    if client is server or any(each.service == server.name for each in dependencies_through_jobs(state, client.name)):
        return False
    settings = (*(value for _, value in client.environment), *(client.command or ()), client.network_of)
    return is_named_in(server, settings)
