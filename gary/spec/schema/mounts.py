"""Readers for a service's mounts, secrets and configs, and their contents."""

from __future__ import annotations

import base64

from gary.spec import external, limits
from gary.spec.files import File, FileKind, Payload
from gary.spec.model import (
    Mount,
    MountType,
    SpecError,
)
from gary.spec.readers import (
    Record,
    flag,
    instance_of,
    integer,
    list_of,
    matching,
    one_of,
    pairs,
    text,
)
from gary.spec.schema.scalars import BYTES, LONG, NON_EMPTY, WORD


def _inline(value: object, path: str) -> bytes:
    try:
        data = base64.b64decode(text(limits.SIZE_BYTES_MAX)(value, path), validate=True)
    except ValueError as error:
        raise SpecError(path, "must be base64") from error
    if len(data) > external.VALUE_BYTES_MAX:
        raise SpecError(path, f"the value is too large: {len(data)} bytes, the limit is {external.VALUE_BYTES_MAX}")
    return data


DIGEST = matching(limits.DIGEST, "a digest: sha256, a colon and 64 hexadecimal digits")
_PAYLOAD = instance_of(
    Payload, Record({"digest": DIGEST, "size_bytes": BYTES, "data": _inline}, required=("digest", "size_bytes"))
)


def read_payload(value: object, path: str) -> Payload:
    payload = _PAYLOAD(value, path)
    if payload.data is not None and payload != Payload.of(payload.data):
        raise SpecError(f"{path}.data", "the data does not match the digest and size")
    return payload


_FILE_NAME = matching(limits.FILE_NAME, limits.FILE_NAME_RULE)
FILE = instance_of(
    File,
    Record(
        {
            "kind": one_of(FileKind),
            "name": _FILE_NAME,
            "target": NON_EMPTY,
            "uid": integer(0, limits.OWNER_MAX),
            "gid": integer(0, limits.OWNER_MAX),
            "mode": integer(0, limits.FILE_MODE_MAX),
            "payload": read_payload,
            "external": _FILE_NAME,
            "version": WORD,
            "origin": WORD,
        },
        required=("kind", "name", "target"),
    ),
)


def read_files(value: object, path: str) -> tuple[File, ...]:
    found: tuple[File, ...] = list_of(FILE)(value, path)
    if len({file.target for file in found if file.target.startswith("/")}) < len(found):
        raise SpecError(path, "each secret and config must have a unique absolute target path")
    return tuple(sorted(found, key=lambda file: file.target))


_MOUNT_KEYS = Record(
    {
        "type": one_of(MountType),
        "source": WORD,
        "target": NON_EMPTY,
        "read_only": flag,
        "external_name": WORD,
        "size_bytes": BYTES,
        "flags": list_of(matching(limits.MOUNT_FLAG, "an option of a mount")),
        "subpath": WORD,
        "driver": WORD,
        "options": pairs(NON_EMPTY, WORD),
        "labels": pairs(NON_EMPTY, LONG),
        "beside": WORD,
        "imprint": WORD,
        "database_files": list_of(WORD),
        "modes": WORD,
        "replaces": list_of(WORD),
        "in_place": WORD,
        "original_at": WORD,
        "payload": read_payload,
    },
    required=("type", "target"),
)


def read_mount(value: object, path: str) -> Mount:
    mount = Mount(**{"source": "", **_MOUNT_KEYS(value, path)})
    if mount.type is MountType.BIND and not mount.source.startswith("/"):
        raise SpecError(f"{path}.source", "the source of a bind mount must be an absolute host path")
    if mount.type is not MountType.BIND and mount != mount.of_the_host():
        raise SpecError(path, "only a bind mount can have uploaded files")
    return mount
