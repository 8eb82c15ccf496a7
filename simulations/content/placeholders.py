"""Placeholder values for users' secrets and files. They derive only from names, so they reveal no real data."""

from __future__ import annotations

import base64
from dataclasses import replace
from typing import Final

from gary.spec import File, FileKind, Hook, Mount, MountType, Payload, Service, Spec
from gary.spec.external import secret
from gary.spec.host_data import TREE, has_initial_contents, host_path_of, is_within
from gary.spec.revisions import revised
from gary.transfer.base import Blob

VALUE: Final = "stand-in-value"
"""The prefix of every placeholder secret, config and file."""
FORMS: Final = (VALUE.encode(), base64.b64encode(VALUE.encode())[:16])
"""The placeholder prefix in plain form, and base64-encoded as in a serialized spec."""
BLOB_BYTES: Final = 5_000_000
_WORD: Final = "stand-in"


def small(name: str) -> Payload:
    """Return a placeholder value that is small enough to be stored inline in the deployment's document."""
    return Payload.of(f"{VALUE} of {name}".encode())


def large(name: str) -> Payload:
    """Return a placeholder value that is transferred as a blob and referenced by its digest."""
    return Payload(small(name).digest, BLOB_BYTES)


def external(name: str, edition: str = "") -> Spec:
    """Return the spec that, when deployed, sets the external secret ``name`` to a placeholder value."""
    return secret(name, f"{VALUE} of {name} {edition}".encode())


def with_files(service: Service) -> Service:
    """Return ``service`` with a small, a large and an external secret, a config, and a read-only directory added."""
    files = (
        File(FileKind.CONFIG, "settings", "/etc/settings", payload=small("settings")),
        File(FileKind.SECRET, "keys", "/run/secrets/keys", payload=large("keys")),
        File(FileKind.SECRET, "password", "/run/secrets/password", payload=small("password")),
        File(FileKind.SECRET, "token", "/run/secrets/token", external="token"),
    )
    site = Mount(MountType.BIND, "/srv/project/site", "/site", read_only=True, beside="site", payload=large("site"))
    return replace(service, files=files, mounts=(*service.mounts, site))


def filled(spec: Spec) -> Spec:
    """Return ``spec`` with placeholder contents for the secrets, configs and mounts that ``gary deploy`` would read."""
    written = [
        mount.source for service in spec.services for mount in service.mounts if has_initial_contents(service, mount)
    ]

    def mount(service: Service, entry: Mount) -> Mount:
        payload = large(entry.beside)
        if has_initial_contents(service, entry):
            return replace(entry, payload=payload, imprint=TREE + payload.digest.partition(":")[2])
        stays = any(is_within(entry.source, path) for path in (*written, *service.same_everywhere))
        return replace(entry, payload=payload) if entry.beside and entry.read_only and not stays else entry

    return revised(
        spec,
        lambda service: replace(
            service,
            files=tuple(
                entry if entry.external or entry.payload else replace(entry, payload=small(entry.name))
                for entry in service.files
            ),
            mounts=tuple(mount(service, entry) for entry in service.mounts),
        ),
    )


def edited(spec: Spec, edition: str) -> Spec:
    """Return ``spec`` with new values in its non-external secrets, its configs and its read-only files."""

    def other(payload: Payload, target: str) -> Payload:
        return (large if payload.data is None else small)(f"{target} {edition}")

    def file(entry: File) -> File:
        return (
            replace(entry, payload=other(entry.payload, entry.target))
            if entry.payload and not entry.external
            else entry
        )

    def mount(entry: Mount) -> Mount:
        return (
            replace(entry, payload=other(entry.payload, entry.target)) if entry.payload and entry.read_only else entry
        )

    return revised(spec, lambda s: replace(s, files=tuple(map(file, s.files)), mounts=tuple(map(mount, s.mounts))))


def blobs_of(spec: Spec) -> tuple[Blob, ...]:
    """Return the blobs that ``gary deploy`` uploads together with ``spec``."""
    payloads = [entry.payload for service in spec.services for entry in service.files]
    payloads += [entry.payload for service in spec.services for entry in service.mounts]
    return tuple(
        dict.fromkeys(Blob(entry.digest, entry.size_bytes) for entry in payloads if entry and entry.data is None)
    )


def without_values(spec: Spec) -> Spec:
    """Return ``spec`` without values that may contain passwords, such as commands, environment values and labels."""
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
        files=tuple(replace(entry, payload=None, version="") for entry in service.files),
        mounts=tuple(
            replace(entry, options=_options_of(entry), labels=_keys_of(entry.labels)) for entry in service.mounts
        ),
    )


def _options_of(mount: Mount) -> tuple[tuple[str, str], ...]:
    """Keep the driver options that decide whether a volume can be replicated."""
    if mount.options and (path := host_path_of(mount)):
        return ("device", path), ("o", "bind"), ("type", "none")
    return _keys_of(mount.options, kept=("type",))


def _keys_of(pairs: tuple[tuple[str, str], ...], kept: tuple[str, ...] = ()) -> tuple[tuple[str, str], ...]:
    return tuple((key, value if key in kept else _WORD) for key, value in pairs)
