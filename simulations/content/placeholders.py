"""Made-up values in place of those of users. They depend on names alone, so nothing real can be guessed from them."""

from __future__ import annotations

import base64
from dataclasses import replace
from typing import Final

from gary.spec import File, FileKind, Hook, Mount, MountType, Payload, Service, Spec
from gary.spec.data import TREE, is_seeded, lies_in
from gary.spec.external import secret
from gary.spec.revisions import revised
from gary.transfer.base import Blob

VALUE: Final = "stand-in-value"
"""Each made-up secret, config and file begins so."""
FORMS: Final = (VALUE.encode(), base64.b64encode(VALUE.encode())[:16])
"""How that beginning looks as it is, and in a spec."""
BLOB_BYTES: Final = 5_000_000
_WORD: Final = "stand-in"


def small(name: str) -> Payload:
    """A value that is in the document."""
    return Payload.of(f"{VALUE} of {name}".encode())


def large(name: str) -> Payload:
    """One that travels by its digest."""
    return Payload(small(name).digest, BLOB_BYTES)


def external(name: str, edition: str = "") -> Spec:
    """To deploy it is to set that secret."""
    return secret(name, f"{VALUE} of {name} {edition}".encode())


def with_files(service: Service) -> Service:
    """``service`` with a small secret, a large one, an external one, a config, and a directory that it reads."""
    files = (
        File(FileKind.CONFIG, "settings", "/etc/settings", payload=small("settings")),
        File(FileKind.SECRET, "keys", "/run/secrets/keys", payload=large("keys")),
        File(FileKind.SECRET, "password", "/run/secrets/password", payload=small("password")),
        File(FileKind.SECRET, "token", "/run/secrets/token", external="token"),
    )
    site = Mount(MountType.BIND, "/srv/project/site", "/site", read_only=True, beside="site", payload=large("site"))
    return replace(service, files=files, mounts=(*service.mounts, site))


def filled(spec: Spec) -> Spec:
    """``spec`` with a payload wherever ``gary deploy`` would read one, and none is yet."""
    written = [mount.source for service in spec.services for mount in service.mounts if is_seeded(service, mount)]

    def mount(service: Service, one: Mount) -> Mount:
        payload = large(one.beside)
        if is_seeded(service, one):
            return replace(one, payload=payload, imprint=TREE + payload.digest.partition(":")[2])
        stays = any(lies_in(one.source, path) for path in (*written, *service.same_everywhere))
        return replace(one, payload=payload) if one.beside and one.read_only and not stays else one

    return revised(
        spec,
        lambda service: replace(
            service,
            files=tuple(
                one if one.external or one.payload else replace(one, payload=small(one.name)) for one in service.files
            ),
            mounts=tuple(mount(service, one) for one in service.mounts),
        ),
    )


def edited(spec: Spec, edition: str) -> Spec:
    """``spec`` with another value in each secret, config and read-only file of its own."""

    def other(payload: Payload, target: str) -> Payload:
        return (large if payload.data is None else small)(f"{target} {edition}")

    def file(one: File) -> File:
        return replace(one, payload=other(one.payload, one.target)) if one.payload and not one.external else one

    def mount(one: Mount) -> Mount:
        return replace(one, payload=other(one.payload, one.target)) if one.payload and one.read_only else one

    return revised(spec, lambda s: replace(s, files=tuple(map(file, s.files)), mounts=tuple(map(mount, s.mounts))))


def blobs_of(spec: Spec) -> tuple[Blob, ...]:
    """What an operator uploads with it."""
    payloads = [one.payload for service in spec.services for one in service.files]
    payloads += [one.payload for service in spec.services for one in service.mounts]
    return tuple(dict.fromkeys(Blob(one.digest, one.size_bytes) for one in payloads if one and one.data is None))


def without_values(spec: Spec) -> Spec:
    """``spec`` without the texts that only programs read, and into which people put passwords."""
    return revised(spec, _without_values)


def _without_values(service: Service) -> Service:
    check = service.healthcheck
    return replace(
        service,
        command=service.command and (_WORD,),
        entrypoint=service.entrypoint and (_WORD,),
        environment=_keys_of(service.environment),
        labels=_keys_of(service.labels),
        service_labels=_keys_of(service.service_labels),
        log_options=_keys_of(service.log_options),
        healthcheck=replace(check, test=(check.test[0], _WORD)) if check and check.test[1:] else check,
        post_start=tuple(Hook((_WORD,)) for _ in service.post_start),
        pre_stop=tuple(Hook((_WORD,)) for _ in service.pre_stop),
        files=tuple(replace(one, payload=None, version="") for one in service.files),
        mounts=tuple(
            replace(one, options=_keys_of(one.options), labels=_keys_of(one.labels)) for one in service.mounts
        ),
    )


def _keys_of(pairs: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    return tuple((key, _WORD) for key, _ in pairs)
