"""Turn the spec that restores an application into that of a duplicate with another name. No IO.

A duplicate is an ordinary application, and a deploy ends its isolation.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.isolation.isolated_spec import isolate
from gary.core.isolation.renamed_data import renamed_parts
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Backup, Spec


def duplicate(spec: Spec, name: str) -> tuple[Spec, list[str]]:
    """Return the duplicate of a ``spec`` with a restore, and notes. Raises ``CommandError`` if it would lack data."""
    assert spec.backup is not None
    assert spec.restore is not None
    isolated = isolate(spec, name)
    renamed = renamed_parts(spec, isolated, spec.restore.parts)
    notes = [*map(str, isolated.left_out), *renamed.notes]
    if renamed.left_out or not isolated.spec.services:
        message = f"cannot restore {spec.name} under another name: {(renamed.left_out or notes)[0]}"
        raise CommandError(ErrorCode.REFUSED, message, "restore the backup under its own name on another cluster")
    source = Backup(spec.backup.repository, replace(spec.backup.secret, external="", origin=""))
    restore = replace(spec.restore, parts=tuple(renamed.origins), source=source)
    return replace(isolated.spec, restore=restore, copy_of=spec.name), notes
