"""Parse ``x-gary.backup`` of the application and of its services."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from gary.compose import keys, values
from gary.compose.errors import InvalidValue, Problems
from gary.compose.mounts import table_of
from gary.compose.readers import arguments, parsed, table, text
from gary.compose.schedules import schedule_fields
from gary.compose.secrets_and_configs import Declarations
from gary.compose.tree import Entry, Node
from gary.spec import Backup, BackupMethod, DumpRecipe, FileKind, Retention, RuntimeName, Service
from gary.spec.dump_recipes import recipe_obstacles
from gary.spec.limits import BACKUPS_KEPT_MAX
from gary.spec.repositories import checked_address, secret_file


def read_backup(gary: Mapping[str, Entry], declarations: Declarations, problems: Problems) -> Backup | None:
    """Return the application's backup settings from the top-level ``x-gary``, without the value of their secret."""
    if "backup" not in gary:
        return None
    return problems.read(lambda node: _backup(node, declarations, problems), gary["backup"].value, None)


def _backup(node: Node, declarations: Declarations, problems: Problems) -> Backup:
    entries = keys.supported_entries(table(node), keys.BACKUP, problems)
    for key, meaning in (("repository", "the address of a restic repository"), ("secret", "the name of a secret")):
        if key not in entries:
            raise InvalidValue(node.place, f"missing required key {key}", f"Add {key}, with {meaning}")
    address = problems.read(parsed(checked_address), entries["repository"].value, "/unknown")
    name = text(entries["secret"].value)
    if (FileKind.SECRET, name) not in declarations:
        # The name is not quoted, because it may be the password itself.
        hint = "Declare a secret with the line RESTIC_PASSWORD=... in the top-level secrets section, and name it here"
        raise InvalidValue(entries["secret"].value.place, "refers to an undeclared secret", hint)
    backup = Backup(address, secret_file(name, external=declarations[FileKind.SECRET, name].external))
    backup = replace(backup, **schedule_fields(entries, problems))
    if "max_downtime" in entries:
        backup = replace(backup, max_downtime_s=problems.read(parsed(_downtime_s), entries["max_downtime"].value, 1.0))
    if "keep" in entries:
        count = parsed(lambda written: values.integer(written, 1, BACKUPS_KEPT_MAX))
        counts = table_of(entries["keep"].value, keys.BACKUP_KEEP, problems)
        keep = Retention(**{key: problems.read(count, entry.value, 1) for key, entry in counts.items()})
        backup = replace(backup, keep=keep)
    return backup


def _downtime_s(written: str) -> float:
    if (seconds := values.duration_s(written)) < 1:
        raise ValueError(f"invalid duration {written[:64]!r}: must be at least 1s")
    return seconds


def read_method(gary: Mapping[str, Entry], service: Service, problems: Problems) -> BackupMethod:
    """Return the backup method from a service's ``x-gary``. ``service`` has all its other settings."""
    if "backup" not in gary:
        return BackupMethod()
    return problems.read(lambda node: _method(node, service, problems), gary["backup"].value, BackupMethod())


def _method(node: Node, service: Service, problems: Problems) -> BackupMethod:
    entries = keys.supported_entries(table(node), keys.SERVICE_BACKUP, problems)
    live = "live" in entries and parsed(values.flag)(entries["live"].value)
    dump, load = ((arguments(entries[key].value) or ()) if key in entries else () for key in ("dump", "load"))
    if not entries.keys() & {"dump", "load"}:
        return BackupMethod(live)
    recipe = next((each for each in DumpRecipe if dump == (each,)), None)
    if recipe and "load" in entries:
        raise InvalidValue(entries["load"].place, f"dump: {dump[0]} has its own load command", "Remove load")
    if not recipe and not (dump and load):
        hint = f"Add the missing command, or set only dump, to one of {', '.join(DumpRecipe)}"
        raise InvalidValue(node.place, "dump and load must both name a command", hint)
    if live:
        raise InvalidValue(entries["live"].place, "cannot be combined with dump and load", "Remove live")
    if service.runtime is not RuntimeName.DOCKER or service.is_job:
        raise InvalidValue(node.place, "dump and load need a container that keeps running", "Remove them")
    if recipe:
        for reason, hint in recipe_obstacles(recipe, service):
            raise InvalidValue(entries["dump"].place, f"cannot use dump: {recipe}, because {reason}", hint)
        return BackupMethod(recipe=recipe)
    if service.healthcheck is None or service.healthcheck.test[:1] == ("NONE",):
        hint = "Add a healthcheck that passes once the service accepts connections"
        raise InvalidValue(node.place, "load needs a health check, because it runs when the service is ready", hint)
    return BackupMethod(dump=dump, load=load)
