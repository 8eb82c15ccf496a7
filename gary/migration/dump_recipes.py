"""Migrate ``dump: postgres``, ``mariadb`` and ``mysql``. No IO.

Gary 0.18 stored them as whole scripts whose last word was ``gary-dump-NAME``. Its backups have all volumes and
directories of such a service empty, not only the database's.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from gary.core.deployments.volumes.mount_places import place_of
from gary.model.identity import service_of
from gary.spec import BackupPart, DumpRecipe, PartKind, Spec
from gary.spec.dump_recipes import data_directory
from gary.spec.host_data import is_within

_MARKS = {f"gary-dump-{recipe}": recipe.value for recipe in DumpRecipe}


def name_recipes(spec: dict[str, Any]) -> None:
    """Replace the scripts of each recipe with its name."""
    for service in spec["services"].values():
        match service:
            case {"backup": {"dump": [*_, str(mark)]}} if mark in _MARKS:
                service["backup"] = {"recipe": _MARKS[mark]}


def emptied_mounts(spec: Spec, parts: Sequence[BackupPart]) -> Iterator[str]:
    """Yield a line for ``Manifest.left_out`` about each part that is empty, but is not the data directory.

    The parts stay, because a load needs those with tablespaces empty. A restore sets the present files aside.
    """
    dumped = {part.name for part in parts if part.kind is PartKind.DUMP}
    for part in parts:
        service = spec.service(service_of(part.slots[0]))
        is_emptied = part.kind is not PartKind.DUMP and part.slots[0] in dumped and not (part.files or part.is_file)
        if not is_emptied or service is None or service.backup.recipe is None:
            continue
        targets = [each.target for each in service.mounts if is_within(place_of(spec.name, each)[1], part.name)]
        directory = data_directory(service.backup.recipe, service)
        if not any(re.fullmatch(rf"{directory}|/var/lib/postgresql", each) for each in targets or [part.name]):
            yield f"the files in {part} of {service.name}, unless they are the database's: Gary 0.18 did not save them"
