"""Encode and decode specs as msgpack and JSON, with validation.

Both encodings use one plain form: nested maps, lists and scalars that JSON can represent, without defaults. Decoding is
canonical (unordered lists are sorted), so equivalent specs have equal values, bytes and fingerprints.

Specs from users are decoded strictly: an unknown key, a wrong type or an out-of-range value raises a ``SpecError`` with
the key's path. In a deployment's stored document, such an entry must come from a newer Gary version. There it is
preserved in ``unread`` and written back unchanged.
"""

from __future__ import annotations

from typing import Any

import msgpack

from gary.model.image_pins import Pin
from gary.spec import external, limits
from gary.spec.backups import BackupPart
from gary.spec.fingerprints import NOT_IN_CONTAINER, edition, fingerprint
from gary.spec.floating_addresses import address_faults
from gary.spec.model import (
    RuntimeName,
    Spec,
    SpecError,
)
from gary.spec.networks import network_faults
from gary.spec.plain_form import canonical_bytes, pack, plain_spec, plain_value, unpacked
from gary.spec.replication_faults import replication_faults
from gary.spec.schedule_faults import schedule_faults
from gary.spec.schema.application import Take, keep_unknown, read_spec
from gary.spec.schema.backups import part_from_json
from gary.spec.schema.service import pin_from_json

__all__ = [
    "NOT_IN_CONTAINER",
    "Take",
    "decode",
    "edition",
    "encode",
    "fingerprint",
    "from_json",
    "from_stored_json",
    "part_from_json",
    "part_to_json",
    "pin_from_json",
    "pin_to_json",
    "to_json",
]


def encode(spec: Spec) -> bytes:
    """Return the canonical msgpack bytes of ``spec``.

    Raises ``SpecError`` if it is too large or has an invalid value.
    """
    return pack(to_json(spec))


def decode(data: bytes) -> Spec:
    """Decode a spec from msgpack, preserving unknown keys in ``unread``. Invalid bytes raise only ``SpecError``."""
    if len(data) > limits.SIZE_BYTES_MAX:
        raise SpecError("", f"the spec is too large: {len(data)} bytes, the limit is {limits.SIZE_BYTES_MAX}")
    try:
        plain = msgpack.unpackb(
            data,
            max_str_len=limits.SIZE_BYTES_MAX,
            max_bin_len=0,
            max_ext_len=0,
            max_array_len=limits.ITEMS_MAX,
            max_map_len=limits.ITEMS_MAX,
        )
    except (ValueError, TypeError, RecursionError, msgpack.exceptions.UnpackException) as error:
        raise SpecError("", "cannot decode the spec: invalid msgpack data") from error
    return read_spec(plain, keep_unknown)


def to_json(spec: Spec) -> dict[str, Any]:
    """Convert ``spec`` to its JSON form for the API. Raises ``SpecError`` like ``encode``.

    ``from_json`` can read the result back, unless the spec has ``unread`` keys from a newer version.
    """
    plain = plain_spec(read_spec(plain_spec(spec)))
    for service in spec.services:
        plain["services"][service.name].update(unpacked(service.unread))
    return {**plain, **unpacked(spec.unread)}


def from_json(value: object) -> Spec:
    """Validate a spec that a client sent as parsed JSON, and return it. Any invalid value raises ``SpecError``.

    This is stricter than ``decode``: the spec must have a runnable service, or be a shared network or an external
    secret.
    """
    spec = read_spec(value)
    if spec.value is not None or spec.name.startswith(external.PREFIX):
        has_value = spec.value is not None and spec.value.data is not None
        if not has_value or not spec.name.startswith(external.PREFIX) or spec.services or spec.networks:
            raise SpecError(
                "value",
                (
                    f"only a spec named {external.PREFIX}NAME may have a value; it must include the data and have no "
                    "services or networks"
                ),
            )
    elif not spec.services and [network.name for network in spec.networks] != [limits.DEFAULT_NETWORK]:
        raise SpecError("services", "the spec must have at least one service")
    for service in spec.services:
        path = f"services.{service.name}"
        if service.runtime is not RuntimeName.PROCESS and not service.image:
            raise SpecError(path, f"the service needs an image, because its runtime is {service.runtime}")
        if service.runtime is not RuntimeName.DOCKER and not (service.command or service.entrypoint):
            raise SpecError(path, f"the service needs a command, because its runtime is {service.runtime}")
    networks = {network for service in spec.services for network in service.networks or (limits.DEFAULT_NETWORK,)}
    if len(networks) > limits.NETWORKS_MAX:
        raise SpecError(
            "networks", f"too many networks: {len(networks)}, the limit per application is {limits.NETWORKS_MAX}"
        )
    if (mounts := sum(len(service.mounts) for service in spec.services)) > limits.MOUNTS_MAX:
        raise SpecError("services", f"too many mounts: {mounts}, the limit per application is {limits.MOUNTS_MAX}")
    if spec.restore is not None and not (spec.backup or spec.restore.source):
        raise SpecError("restore", "a restore needs backup settings")
    for fault in (*network_faults(spec), *replication_faults(spec), *schedule_faults(spec), *address_faults(spec)):
        raise SpecError(".".join(fault.keys), fault.reason)
    if len(pack(plain_spec(spec))) > limits.SIZE_BYTES_MAX:
        raise SpecError("", f"the spec is too large: the limit is {limits.SIZE_BYTES_MAX} bytes")
    return spec


def from_stored_json(value: object) -> Spec:
    """Decode a spec from JSON that ``to_json`` produced, possibly in a newer Gary version.

    Unknown keys are preserved.
    """
    try:
        data = canonical_bytes(value)
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        raise SpecError("", "invalid spec: it contains a value that cannot be encoded") from error
    return decode(data)


def pin_to_json(pin: Pin) -> dict[str, Any]:
    """Convert a pinned image to the JSON form that it has in a spec."""
    return dict(plain_value(pin))


def part_to_json(part: BackupPart) -> dict[str, Any]:
    """Convert a part of a backup to the JSON form that it has in a spec."""
    return dict(plain_value(part))
