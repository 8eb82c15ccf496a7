"""Insert the values of external secrets into an application's spec. No IO.

A changed value becomes an ordinary generation that a member writes. A concurrent deploy of the service wins, and
then receives the new value too. A file's ``origin`` only advances, even when its service is rolled back. So a value
that caused a failure is not tried again until the next deploy.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from gary.model.identity import Generation
from gary.spec import File, Payload, Service, Spec
from gary.spec.external import external_files, with_external_backup_secret, with_external_files
from gary.spec.revisions import revised

_VERSION_CHARACTERS = 32


@dataclass(frozen=True, slots=True)
class Value:
    """The value of an external secret, and the generation that it belongs to, with a token in place of the instance."""

    generation: Generation
    payload: Payload


def origin_of(file: File) -> Generation | None:
    """Return the generation of the external secret that ``file`` was taken from, or None if it has none."""
    try:
        return Generation.parse(file.origin)
    except ValueError:
        return None


def origins(spec: Spec) -> dict[str, Generation]:
    """Return the external secrets that ``spec`` uses, each with the latest generation that the spec refers to."""
    named = [(file.external, origin) for file in external_files(spec) if (origin := origin_of(file))]
    return dict(sorted(named, key=lambda entry: entry[1].order))


def with_secret_values(spec: Spec, values: Mapping[str, Value], old: Spec | None) -> Spec:
    """Return ``spec`` with the secret values filled in. Values unchanged since ``old`` cause no container restart."""
    versions = {} if old is None else {(file.external, file.payload): file.version for file in external_files(old)}

    def fill(file: File) -> File:
        if (value := values.get(file.external)) is None:
            return replace(file, payload=None, version="")
        return _with_value(file, value, versions.get((file.external, value.payload), ""))

    return _revised(spec, fill)


def with_newer_values(spec: Spec, values: Mapping[str, Value]) -> Spec:
    """Return ``spec`` with the tokens of ``values``, and with those values that are newer than the ones it has."""

    def renew(file: File) -> File:
        value, origin = values.get(file.external), origin_of(file)
        if value is None or origin is None:
            return file
        origin = replace(origin, instance=value.generation.instance)
        if value.generation.order <= origin.order:
            return replace(file, origin=str(origin))
        return _with_value(file, value, file.version if file.payload == value.payload else "")

    return _revised(spec, renew)


def rolled_back_files(before: Service, failed: Service) -> tuple[File, ...]:
    """Return the secret files for a rollback to ``before``: the old values, with the failed ones marked seen."""
    tried = {file.external: file.origin for file in failed.files if file.external}
    return tuple(replace(file, origin=tried.get(file.external, file.origin)) for file in before.files)


def _revised(spec: Spec, change: Callable[[File], File]) -> Spec:
    return with_external_backup_secret(revised(spec, lambda service: with_external_files(service, change)), change)


def _with_value(file: File, value: Value, version: str) -> File:
    # Only members know the token, so other nodes cannot use the version to guess the secret.
    salted = f"{value.generation.instance} {value.payload.digest}".encode()
    version = version or hashlib.sha256(salted).hexdigest()[:_VERSION_CHARACTERS]
    return replace(file, payload=value.payload, version=version, origin=str(value.generation))
