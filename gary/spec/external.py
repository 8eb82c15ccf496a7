"""External secrets and configs. Each is stored as its own deployment, whose spec has a ``value`` and no services."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from enum import StrEnum
from typing import Final

from gary.spec.files import File, Payload
from gary.spec.model import Service, Spec

PREFIX: Final = "secret."
"""The prefix of the deployment name of an external secret. Application names cannot contain a dot, so they never clash.
"""
NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,62}[A-Za-z0-9])?")
NAME_RULE: Final = "1 to 64 letters, digits, '.', '_' or '-', beginning and ending with a letter or a digit"
DOCUMENT_NAME: Final = re.compile(re.escape(PREFIX) + NAME.pattern)
VALUE_BYTES_MAX: Final = 500 * 1024


class SecretChoice(StrEnum):
    """The value that a restore uses for a secret that has changed since its data was saved."""

    BACKUP = "backup"
    PRESENT = "present"


def secret(name: str, value: bytes) -> Spec:
    """Return the spec to deploy to store an external secret.

    It has a resilience of 1, so that no unrelated node stores a copy as a witness while an application uses it.
    """
    return Spec(PREFIX + name, (), resilience=1, value=Payload.of(value))


def external_files(spec: Spec) -> list[File]:
    mounted = [file for service in spec.services for file in service.files if file.external]
    return [*mounted, spec.backup.secret] if spec.backup is not None and spec.backup.secret.external else mounted


def mounted_values(spec: Spec) -> dict[str, list[Payload]]:
    """Return the values of the external secrets that services mount. After a rollback, one secret can have several.

    The secret of the backups is left out, because only its present value opens the repository.
    """
    values: dict[str, list[Payload]] = {}
    for file in external_files(spec):
        if file.payload is not None and file.payload not in values.setdefault(file.external, []):
            values[file.external].append(file.payload)
    values.pop(spec.backup.secret.external if spec.backup else "", None)
    return dict(sorted(values.items()))


def restored_values(spec: Spec) -> dict[str, list[Payload]]:
    """Return the ``mounted_values`` that the data of the spec's restore may depend on."""
    return mounted_values(spec) if spec.restore and spec.restore.parts else {}


def changed_since(old: Spec, new: Spec) -> list[str]:
    """Return the external secrets that ``new`` mounts with a value which they do not have in ``old``."""
    before = mounted_values(old)
    return [name for name, now in mounted_values(new).items() if name in before and set(now) - set(before[name])]


def with_external_backup_secret(spec: Spec, change: Callable[[File], File]) -> Spec:
    """Return ``spec`` with ``change`` applied to the secret of its backups, if that is external."""
    if spec.backup is None or not spec.backup.secret.external:
        return spec
    return replace(spec, backup=replace(spec.backup, secret=change(spec.backup.secret)))


def with_external_files(service: Service, change: Callable[[File], File]) -> Service:
    """Return ``service`` with ``change`` applied to each of its external secrets and configs."""
    return replace(service, files=tuple(change(file) if file.external else file for file in service.files))


def _changed(spec: Spec, change: Callable[[File], File]) -> Spec:
    if not external_files(spec):
        return spec
    services = tuple(with_external_files(service, change) for service in spec.services)
    return with_external_backup_secret(replace(spec, services=services), change)


def with_deduplicated_values(spec: Spec) -> Spec:
    """Deduplicate external secret values for encoding: only the first file with a given value keeps the bytes."""
    seen: set[Payload] = set()

    def once(file: File) -> File:
        if file.payload is None:
            return file
        if file.payload in seen:
            return replace(file, payload=replace(file.payload, data=None))
        seen.add(file.payload)
        return file

    return _changed(spec, once)


def with_expanded_values(spec: Spec) -> Spec:
    """Undo ``with_deduplicated_values``: copy the bytes of each external secret value to every file that uses it."""
    payloads = (file.payload for file in external_files(spec))
    with_data = {payload.digest: payload for payload in payloads if payload is not None and payload.data is not None}
    return _changed(
        spec, lambda file: replace(file, payload=file.payload and with_data.get(file.payload.digest, file.payload))
    )
