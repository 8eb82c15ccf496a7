"""The values of secrets and configs, read where the command is given. No error quotes one."""

from __future__ import annotations

import os
import stat
from dataclasses import replace
from pathlib import Path
from typing import Final

from gary.cli.exits import BadInput
from gary.cli.mounts.payload_spool import PayloadSpool
from gary.cli.output.sizes import format_size
from gary.compose import Application
from gary.compose.errors import Problems, Wrong
from gary.compose.files import Declared
from gary.spec import File, Spec
from gary.spec.revisions import revised

VALUE_BYTES_MAX: Final = 16 << 20


def with_values(application: Application, artifacts: PayloadSpool) -> Spec:
    """Only those that a service uses are read. Raises ``BadInput`` with all that is wrong."""
    problems, declarations = Problems(), application.declarations
    used = {(one.kind, one.name) for service in application.spec.services for one in service.files if not one.external}
    payloads = {
        key: artifacts.add_value(" ".join(key), problems.read(value, declarations[key], b"")) for key in sorted(used)
    }
    if problems.errors:
        raise BadInput("a secret or config has no value; nothing was deployed", tuple(map(str, problems.errors)))

    def filled(file: File) -> File:
        key = file.kind, file.name
        # Compose mounts the file itself, so a script stays one.
        is_script = file.mode == 0o444 and os.access(declarations[key].path, os.X_OK)
        return replace(file, payload=payloads.get(key), mode=0o555 if is_script else file.mode)

    return revised(application.spec, lambda one: replace(one, files=tuple(map(filled, one.files))))


def value(declared: Declared) -> bytes:
    """Raises ``Wrong``."""
    if declared.path:
        return _of_file(Path(declared.path), declared)
    if declared.value is None:
        # It is not quoted: with "environment: $NAME" it is the value.
        hint = "Set it, or put it into .env; write its name here without $"
        raise Wrong(declared.place, "names a variable that is not set", hint)
    return declared.value.encode(errors="surrogateescape")


def _of_file(path: Path, declared: Declared) -> bytes:
    instead = "Mount it read-only, with volumes"
    try:
        mode = path.stat().st_mode
        if stat.S_ISDIR(mode):
            raise Wrong(declared.place, f"{path} is a directory", instead)
        if not stat.S_ISREG(mode) and str(path) != os.devnull:
            raise Wrong(declared.place, f"{path} is no plain file", "Name a file, or use environment")
        with path.open("rb") as file:
            data = file.read(VALUE_BYTES_MAX + 1)
    except OSError as error:
        reason = f"the file {path} cannot be read: {error.strerror}"
        raise Wrong(declared.place, reason, "It has to be where gary deploy is given") from error
    if len(data) > VALUE_BYTES_MAX:
        raise Wrong(declared.place, f"the file {path} is larger than {format_size(VALUE_BYTES_MAX)}", instead)
    return data
