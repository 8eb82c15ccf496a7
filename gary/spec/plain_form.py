"""Convert specs to their plain form, which has only JSON types and no defaults, and pack that as msgpack."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from dataclasses import fields
from enum import StrEnum
from typing import Any, Final

import msgpack

from gary.model.image_pins import Origin, Pin, Variant
from gary.spec import external, limits
from gary.spec.backups import Backup, BackupMethod, BackupPart, PartKind, Restore, Retention
from gary.spec.drills import Drill
from gary.spec.files import File, FileKind, Payload
from gary.spec.model import (
    Alias,
    Constraint,
    DataDefaults,
    Dependency,
    Device,
    DeviceRequest,
    Healthcheck,
    Hook,
    Mount,
    MountType,
    Network,
    NewDirectory,
    Port,
    Resources,
    RestartPolicy,
    Service,
    Spec,
    SpecError,
    Stopped,
    Ulimit,
    Unread,
    Update,
)
from gary.spec.replication import Replicate
from gary.spec.schedules import UTC_ZONE, TimeZone


def pack(plain: Mapping[str, Any]) -> bytes:
    packed = canonical_bytes(plain)
    if len(packed) > limits.SIZE_BYTES_MAX:
        raise SpecError("", f"the spec is too large: {len(packed)} bytes, the limit is {limits.SIZE_BYTES_MAX}")
    return packed


def canonical_bytes(plain: object) -> bytes:
    packed: bytes = msgpack.packb(_sorted(plain))
    return packed


def _sorted(plain: object) -> object:
    if isinstance(plain, dict):
        return {key: _sorted(plain[key]) for key in sorted(plain)}
    if isinstance(plain, list):
        return [_sorted(item) for item in plain]
    return plain


def unpacked(unread: Unread) -> dict[str, Any]:
    return {key: msgpack.unpackb(packed) for key, packed in unread}


def plain_spec(spec: Spec) -> dict[str, Any]:
    services: dict[str, Any] = {}
    for index, service in enumerate(external.with_deduplicated_values(spec).services):
        if service.name in services:
            raise SpecError(f"services[{index}]", f"duplicate service name {service.name!r}")
        services[service.name] = plain_service(service)
    top_level = _without_defaults(spec, Spec(name="", services=()), {"services", "unread"})
    if "networks" in top_level:
        top_level["networks"] = sorted(top_level["networks"], key=lambda network: str(network["name"]))
    return {"name": spec.name, **top_level, "services": services}


def plain_service(service: Service) -> dict[str, Any]:
    plain = _without_defaults(service, Service(name=service.name), {"unread"})
    if service.settings:
        plain["settings"] = {key: dict(value) if isinstance(value, tuple) else value for key, value in service.settings}
    for key in ("ports", "expose", "constraints", "aliases", "ingress", "entries", "ulimits", "devices", "depends_on"):
        if key in plain:
            plain[key] = sorted(plain[key], key=lambda item: json.dumps(item, sort_keys=True))
    for key in ("cap_add", "cap_drop", "same_everywhere", "networks", "extra_hosts", "security_opt", "group_add"):
        if key in plain:
            plain[key] = sorted(plain[key])
    return plain


_MAPS: Final = frozenset(
    {"environment", "labels", "links", "addresses", "log_options", "service_labels", "sysctls", "options", "hostnames"}
    | {"ipv6_addresses"}
)
"""Fields that hold pairs of name and value."""
_REQUIRED: Final[Mapping[type, frozenset[str]]] = {
    Port: frozenset({"container"}),
    Mount: frozenset({"type", "target"}),
    Constraint: frozenset({"attribute", "equal", "value"}),
    Dependency: frozenset({"service"}),
    Alias: frozenset({"name"}),
    Ulimit: frozenset({"name", "soft", "hard"}),
    Device: frozenset({"source", "target"}),
    Network: frozenset({"name"}),
    NewDirectory: frozenset({"path"}),
    Pin: frozenset({"origin", "variants"}),
    Variant: frozenset({"platform"}),
    File: frozenset({"kind", "name", "target"}),
    Payload: frozenset({"digest", "size_bytes"}),
    Backup: frozenset({"repository", "secret"}),
    BackupPart: frozenset({"kind", "name", "slots"}),
    Restore: frozenset({"id", "backup"}),
    Drill: frozenset({"original", "node", "token", "instance"}),
    TimeZone: frozenset({"name", "offsets"}),
}
_PROTOTYPES: Final[Mapping[type, Any]] = {
    Port: Port(0),
    Mount: Mount(MountType.VOLUME, "", ""),
    Constraint: Constraint("", True, ""),
    Dependency: Dependency(""),
    Alias: Alias(""),
    Ulimit: Ulimit("", 0, 0),
    Device: Device("", ""),
    Network: Network(""),
    NewDirectory: NewDirectory(""),
    Healthcheck: Healthcheck(),
    RestartPolicy: RestartPolicy(),
    Resources: Resources(),
    Update: Update(),
    Hook: Hook(()),
    Stopped: Stopped(),
    DataDefaults: DataDefaults(),
    Pin: Pin(Origin.LOCAL, ()),
    Variant: Variant(""),
    File: File(FileKind.SECRET, "", ""),
    Payload: Payload("", 0),
    DeviceRequest: DeviceRequest(),
    Backup: Backup("", File(FileKind.SECRET, "", "")),
    BackupMethod: BackupMethod(),
    BackupPart: BackupPart(PartKind.VOLUME, "", ()),
    Replicate: Replicate(),
    Restore: Restore("", ""),
    Retention: Retention(),
    Drill: Drill("", "", "", ""),
    TimeZone: UTC_ZONE,
}


def _without_defaults(value: Any, prototype: Any, skip: set[str]) -> dict[str, Any]:
    required = _REQUIRED.get(type(value), frozenset())
    plain = {}
    for field in fields(value):
        own = getattr(value, field.name)
        if field.name not in skip and (field.name in required or own != getattr(prototype, field.name)):
            plain[field.name] = dict(own) if field.name in _MAPS else plain_value(own)
    return plain


def plain_value(value: Any) -> Any:
    if type(value) in _PROTOTYPES:
        return _without_defaults(value, _PROTOTYPES[type(value)], {"volumes"} if isinstance(value, Pin) else set())
    if isinstance(value, tuple):
        return [plain_value(item) for item in value]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return str(value) if isinstance(value, StrEnum) else value
