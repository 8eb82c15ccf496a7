"""Read the values of secrets and configs on the machine that runs ``gary deploy``. Errors never include a value."""

from __future__ import annotations

import os
import stat
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from gary.cli.exit_codes import BadInput
from gary.cli.output.sizes import format_size
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.compose import Application
from gary.compose.errors import InvalidValue, Problems
from gary.compose.secrets_and_configs import Declared
from gary.spec import File, FileKind, Spec
from gary.spec.repositories import repository, secret_file
from gary.spec.revisions import revised

VALUE_BYTES_MAX: Final = 16 << 20


def with_values(application: Application, artifacts: PayloadSpool) -> Spec:
    """Return the application's spec with the values of the secrets and configs that its services use.

    Raises ``BadInput`` with all errors at once.
    """
    problems, declarations = Problems(), application.declarations
    used = {
        (file.kind, file.name) for service in application.spec.services for file in service.files if not file.external
    }
    payloads = {
        key: artifacts.add_value(" ".join(key), problems.read(value, declarations[key], b"")) for key in sorted(used)
    }
    spec = application.spec
    if spec.backup is not None and not spec.backup.secret.external:
        name = spec.backup.secret.name
        data = problems.read(partial(_backup_secret, spec.backup.repository), declarations[FileKind.SECRET, name], b"")
        spec = replace(spec, backup=replace(spec.backup, secret=secret_file(name, value=data)))
    if problems.errors:
        raise BadInput(
            "cannot read the value of a secret or config; nothing was deployed", tuple(map(str, problems.errors))
        )

    def filled(file: File) -> File:
        key = file.kind, file.name
        # Docker Compose bind-mounts the file, so an executable file stays executable.
        is_script = file.mode == 0o444 and os.access(declarations[key].path, os.X_OK)
        return replace(file, payload=payloads.get(key), mode=0o555 if is_script else file.mode)

    return revised(spec, lambda service: replace(service, files=tuple(map(filled, service.files))))


def _backup_secret(address: str, declared: Declared) -> bytes:
    data = value(declared)
    try:
        repository(address, data)
    except ValueError as error:
        raise InvalidValue(declared.place, str(error)) from error
    return data


def value(declared: Declared) -> bytes:
    """Return the value of a secret or config from its file, variable or inline content. Raises ``InvalidValue``."""
    if declared.path:
        return _read_file(Path(declared.path), declared)
    if declared.value is None:
        # Do not print the variable's name: with "environment: $NAME" it would be the secret value.
        hint = "Set the variable or add it to .env, and write its name without $"
        raise InvalidValue(declared.place, "refers to an environment variable that is not set", hint)
    return declared.value.encode(errors="surrogateescape")


def _read_file(path: Path, declared: Declared) -> bytes:
    instead = "Use a read-only bind mount under 'volumes' instead"
    try:
        mode = path.stat().st_mode
        if stat.S_ISDIR(mode):
            raise InvalidValue(declared.place, f"{path} is a directory", instead)
        if not stat.S_ISREG(mode) and str(path) != os.devnull:
            raise InvalidValue(
                declared.place, f"{path} is not a regular file", "Specify a regular file, or use 'environment'"
            )
        with path.open("rb") as file:
            data = file.read(VALUE_BYTES_MAX + 1)
    except OSError as error:
        reason = f"the file {path} cannot be read: {error.strerror}"
        raise InvalidValue(declared.place, reason, "The file must be on the machine that runs 'gary deploy'") from error
    if len(data) > VALUE_BYTES_MAX:
        raise InvalidValue(declared.place, f"the file {path} is larger than {format_size(VALUE_BYTES_MAX)}", instead)
    return data
