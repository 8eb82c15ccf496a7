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
from gary.compose.secrets_and_configs import Declarations, Declared
from gary.spec import File, FileKind, Mount, MountType, Service, Spec
from gary.spec.limits import FILE_MODE_MAX
from gary.spec.repositories import repository, secret_file
from gary.spec.revisions import revised

VALUE_BYTES_MAX: Final = 16 << 20


def with_values(application: Application, artifacts: PayloadSpool) -> Spec:
    """Return the application's spec with the values of the secrets and configs that its services use.

    Raises ``BadInput`` with all errors at once.
    """
    problems, declarations = Problems(), application.declarations
    spec = revised(application.spec, partial(_with_directories, declarations))
    used = {(file.kind, file.name) for service in spec.services for file in service.files if not file.external}
    payloads = {
        key: artifacts.add_value(" ".join(key), problems.read(value, declarations[key], b"")) for key in sorted(used)
    }
    if spec.backup is not None and not spec.backup.secret.external:
        name = spec.backup.secret.name
        data = problems.read(partial(_backup_secret, spec.backup.repository), declarations[FileKind.SECRET, name], b"")
        spec = replace(spec, backup=replace(spec.backup, secret=secret_file(name, value=data)))
    if problems.errors:
        raise BadInput(
            "cannot read the value of a secret or config; nothing was deployed", tuple(map(str, problems.errors))
        )

    def filled(file: File, user: str) -> File:
        key = file.kind, file.name
        return replace(_like_source(file, declarations[key].path, user), payload=payloads.get(key))

    return revised(spec, lambda each: replace(each, files=tuple(filled(file, each.user) for file in each.files)))


def _with_directories(declarations: Declarations, service: Service) -> Service:
    """Turn each secret or config whose ``file`` is a directory into a read-only bind mount, as Compose does."""
    declared = {file: declarations[file.kind, file.name] for file in service.files}
    mounts = {
        file: Mount(MountType.BIND, each.path, file.target, read_only=True, beside=_relative_path(each))
        for file, each in declared.items()
        if os.path.isdir(each.path)  # noqa: PTH112 - this does not raise for a directory without permission
    }
    files = tuple(file for file in service.files if file not in mounts)
    return replace(service, mounts=(*service.mounts, *mounts.values()), files=files)


def _relative_path(declared: Declared) -> str:
    return os.path.relpath(declared.path, declared.place.directory or Path(declared.place.file).parent)


def _like_source(file: File, path: str, user: str) -> File:
    """Give a file without its own permissions those of its source that matter. Compose mounts the source itself.

    A private source keeps its owner and mode if it belongs to the container's user, or was given to some third user.
    If it merely belongs to the user who deploys, the container could not read it, so it gets the defaults of Swarm.
    """
    if not path or file.mode != 0o444:
        return file
    found = Path(path).stat()
    deployers = (0, os.getuid(), int(os.environ["SUDO_UID"]) if os.environ.get("SUDO_UID", "").isdecimal() else 0)
    is_intended = found.st_uid not in deployers or user.partition(":")[0] == str(found.st_uid)
    if is_intended and not found.st_mode & stat.S_IROTH and (file.uid, file.gid) == (0, 0):
        return replace(file, uid=found.st_uid, gid=found.st_gid, mode=found.st_mode & FILE_MODE_MAX)
    return replace(file, mode=0o555) if os.access(path, os.X_OK) else file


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
