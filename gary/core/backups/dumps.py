"""Decide whether a dump looks too small, which command loads it, and whether a failed load is repeated. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from gary.core.backups.planning import method_of
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.job_dependencies import dependencies_through_jobs
from gary.core.deployments.replication.replicated_groups import group_with
from gary.core.deployments.volumes.data_mounts import data_mounts, omitted_mounts
from gary.model.identity import Slot
from gary.spec import BackupPart, DumpRecipe, MountType, PartKind, Service
from gary.spec.files import FileKind

REPEAT_DELAYS_S = (10.0, 60.0)
"""How long each repeated load waits once its container is healthy. The check may pass on a temporary server."""
IGNORE_SMALL_DUMP = "gary.ignore-small-dump"
_SIZE_RATIO_MAX = 10_000
"""An empty PostgreSQL has 40 MB of files, and its dump has 1 to 3 kB."""
_AFTER_TEMPORARY_SERVER = (
    'for _ in $(seq 300); do pg_isready -q -h 127.0.0.1; case $? in 1|2) sleep 1;; *) break;; esac; done; exec "$@"'
)


def small_dumps(
    state: State, saved: Iterable[BackupPart], replaced_bytes: Mapping[Slot, int]
) -> Iterator[tuple[Slot, str]]:
    """Yield each slot whose dump is tiny beside the files that it replaces, with a warning. That is a guess.

    It does not apply to a recipe, which dumps all of its own server.
    """
    for dump in (part for part in saved if part.kind is PartKind.DUMP):
        service = state.service(dump.name)
        if service is None or service.backup.recipe:
            continue
        if dict(service.service_labels).get(IGNORE_SMALL_DUMP, "").lower() == "true":
            continue
        if (size_bytes := replaced_bytes.get(dump.name, 0)) > dump.size_bytes * _SIZE_RATIO_MAX:
            warning = (
                f"the dump of {dump.name} has only {dump.size_bytes:,} bytes, but its files have {size_bytes:,}, so "
                "this backup replaces no older one with a plausible dump: check that the dump command covers every "
                f"database; if it does, set '{IGNORE_SMALL_DUMP}: \"true\"' in the service's deploy.labels"
            )
            yield dump.name, warning


def load_command(state: State, slot: Slot) -> tuple[str, ...] | DumpRecipe:
    """Return the command that loads the slot's dump, which is empty if it has none.

    A backup may have a plain ``pg_restore`` command for PostgreSQL, and nobody can edit it there. With the
    official image, it must also wait for the final server, and replace what the init scripts have created.
    """
    method = method_of(state, slot)
    match command := method.load:
        case ("pg_restore", "-U", _, "-d", _, "--exit-on-error"):
            return ("sh", "-c", _AFTER_TEMPORARY_SERVER, "sh", *command, "--clean", "--if-exists")
    return method.recipe or command


def obstacle_to_repeat(state: State, slot: Slot, parts: Iterable[BackupPart], *, has_addresses: bool = True) -> str:
    """Return why the slot's ``parts`` must not be placed again for another load, or an empty string.

    ``has_addresses``: the slot is in a private network, where all its ports can be closed.
    """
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
    if service.network_mode == "host" or service.network_of or service.name in _network_owners(state):
        return "programs that share its network namespace may have written to it"
    if not has_addresses and any(port.host is None for port in service.ports):
        return "clients may have written to it through a port that the engine has chosen"
    return ""


def _network_owners(state: State) -> set[str]:
    """Return the services whose network namespace has another service that a restore keeps running."""
    return {
        each.network_of
        for each in state.services.values()
        if all(needed.service != each.network_of for needed in dependencies_through_jobs(state, each.name))
    }


def confidential_values(state: State, slot: Slot) -> tuple[str, ...]:
    """Return the variables and secrets of the slot's service, which a failing dump or load may print."""
    service = state.service(slot) or Service("")
    secrets = (file.payload.data for file in service.files if file.kind is FileKind.SECRET and file.payload)
    return *(value for _, value in service.environment), *(data.decode(errors="replace") for data in secrets if data)
