"""External secrets and configs: each has a document of its own, whose spec has a ``value`` and no services."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from gary.spec.files import File, Payload
from gary.spec.model import Service, Spec

PREFIX: Final = "secret."
"""Before a secret's name it makes that of its document. No application's name has a dot."""
NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,62}[A-Za-z0-9])?")
NAME_RULE: Final = "1 to 64 letters, digits, '.', '_' and '-', and begins and ends with a letter or a digit"
DOCUMENT_NAME: Final = re.compile(re.escape(PREFIX) + NAME.pattern)
VALUE_BYTES_MAX: Final = 500 * 1024


def secret(name: str, value: bytes) -> Spec:
    """What is deployed to set it. It has no witnesses: they would be nodes that have nothing to do with it."""
    return Spec(PREFIX + name, (), resilience=1, value=Payload.of(value))


def external_files(spec: Spec) -> list[File]:
    return [file for service in spec.services for file in service.files if file.external]


def with_external_files(service: Service, change: Callable[[File], File]) -> Service:
    """``service`` with what ``change`` makes of each of them."""
    return replace(service, files=tuple(change(file) if file.external else file for file in service.files))


def _changed(spec: Spec, change: Callable[[File], File]) -> Spec:
    if not external_files(spec):
        return spec
    return replace(spec, services=tuple(with_external_files(service, change) for service in spec.services))


def with_values_once(spec: Spec) -> Spec:
    """As it is written: only the first file with a value has its bytes, so further users take no room."""
    seen: set[Payload] = set()

    def once(file: File) -> File:
        if file.payload is None:
            return file
        if file.payload in seen:
            return replace(file, payload=replace(file.payload, data=None))
        seen.add(file.payload)
        return file

    return _changed(spec, once)


def with_values_everywhere(spec: Spec) -> Spec:
    """The inverse of ``with_values_once``."""
    payloads = (file.payload for file in external_files(spec))
    whole = {one.digest: one for one in payloads if one is not None and one.data is not None}
    return _changed(
        spec, lambda file: replace(file, payload=file.payload and whole.get(file.payload.digest, file.payload))
    )
