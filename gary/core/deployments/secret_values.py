"""How the values of external secrets get into an application's spec: pure functions.

A changed value is a generation like any other, which a member writes. Its clock is just above those that the member
knows, so a person's deploy at the same time wins, and gets the value in turn. A file's ``origin`` only goes forward,
also when its service goes back. So a value that has failed is not tried again until somebody deploys.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from gary.identity import Generation
from gary.spec import File, Payload, Service, Spec
from gary.spec.external import external_files, with_external_files
from gary.spec.revisions import revised

_VERSION_CHARACTERS = 32


@dataclass(frozen=True, slots=True)
class Value:
    """What the document of a secret says, and in which of its generations."""

    generation: Generation
    payload: Payload


def origin_of(file: File) -> Generation | None:
    """None: it names no generation."""
    try:
        return Generation.parse(file.origin)
    except ValueError:
        return None


def origins(spec: Spec) -> dict[str, Generation]:
    """The external secrets that ``spec`` uses, each with the latest of its generations that is named."""
    named = [(file.external, origin) for file in external_files(spec) if (origin := origin_of(file))]
    return dict(sorted(named, key=lambda entry: entry[1].order))


def filled(spec: Spec, values: Mapping[str, Value], old: Spec | None) -> Spec:
    """``spec`` as it is deployed after ``old``. Who has its value there already keeps its containers."""
    versions = {} if old is None else {(file.external, file.payload): file.version for file in external_files(old)}

    def fill(file: File) -> File:
        if (value := values.get(file.external)) is None:
            return replace(file, payload=None, version="")
        return _with_value(file, value, versions.get((file.external, value.payload), ""))

    return _revised(spec, fill)


def renewed(spec: Spec, values: Mapping[str, Value]) -> Spec:
    """``spec`` with those of ``values`` that are later than what it has taken up."""

    def renew(file: File) -> File:
        value, origin = values.get(file.external), origin_of(file)
        if value is None or origin is None or value.generation.order <= origin.order:
            return file
        return _with_value(file, value, file.version if file.payload == value.payload else "")

    return _revised(spec, renew)


def files_gone_back(before: Service, failed: Service) -> tuple[File, ...]:
    """Those of ``before``, with their values of then, for a service that goes back from ``failed``."""
    tried = {file.external: file.origin for file in failed.files if file.external}
    return tuple(replace(file, origin=tried.get(file.external, file.origin)) for file in before.files)


def _revised(spec: Spec, change: Callable[[File], File]) -> Spec:
    return revised(spec, lambda service: with_external_files(service, change))


def _with_value(file: File, value: Value, version: str) -> File:
    # Only holders know the instance, so nobody else can try guesses against a version.
    salted = f"{value.generation.instance} {value.payload.digest}".encode()
    version = version or hashlib.sha256(salted).hexdigest()[:_VERSION_CHARACTERS]
    return replace(file, payload=value.payload, version=version, origin=str(value.generation))
