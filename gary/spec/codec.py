"""Encode and decode specs as msgpack and JSON, with validation.

Both encodings use one plain form: nested maps, lists and scalars that JSON can represent, without defaults. Decoding is
canonical (unordered lists are sorted), so equivalent specs have equal values, bytes and fingerprints.

Specs from users are decoded strictly: an unknown key, a wrong type or an out-of-range value raises a ``SpecError`` with
the key's path. In a deployment's stored document, such an entry must come from a newer Gary version. There it is
preserved in ``unread`` and written back unchanged.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Callable, Mapping
from dataclasses import fields, replace
from enum import StrEnum
from functools import lru_cache
from ipaddress import IPv4Address
from typing import Any, Final

import msgpack

from gary.spec import external, limits
from gary.spec.backups import Backup, BackupMethod, BackupPart, PartKind, Restore, Retention
from gary.spec.files import File, FileKind, Payload
from gary.spec.model import (
    Alias,
    Condition,
    Constraint,
    Dependency,
    Device,
    DeviceRequest,
    EndpointMode,
    FailureAction,
    Healthcheck,
    Hook,
    Mode,
    Mount,
    MountType,
    Network,
    NewDirectory,
    Order,
    Partition,
    Port,
    PullPolicy,
    Resources,
    RestartCondition,
    RestartPolicy,
    RuntimeName,
    Service,
    Spec,
    SpecError,
    Ulimit,
    Unread,
    Update,
)
from gary.spec.networks import network_faults, parse_subnet
from gary.spec.pins import UNPINNED, Origin, Pin, Variant
from gary.spec.platforms import platform
from gary.spec.readers import (
    Read,
    Record,
    anything,
    flag,
    instance_of,
    integer,
    join,
    list_of,
    map_of,
    matching,
    number,
    one_of,
    pairs,
    set_of,
    text,
    word_of,
)
from gary.spec.replication import Replicate
from gary.spec.replication_faults import replication_faults
from gary.spec.repositories import checked_address
from gary.spec.schedules import checked_schedule
from gary.spec.settings import SETTINGS, Kind, Setting
from gary.spec.templates import host_name

NOT_IN_CONTAINER: Final = frozenset(
    {
        *("mode", "replicas", "constraints", "replicas_per_node_max", "update_parallelism", "partition", "restart"),
        *("share_data", "same_everywhere", "aliases", "links", "endpoint_mode", "ingress"),
        *("entries", "addresses", "service_labels", "depends_on", "backup", "replicate"),
        *("update", "rollback", "rollback_parallelism", "is_job", "spread", "pull_policy", "healthcheck_defaults"),
    }
)
"""Service fields that do not affect the container itself, such as placement, replica counts and update policy."""

_FINGERPRINT_CHARACTERS = 16
_FINGERPRINT_CACHE_SIZE = 512


def encode(spec: Spec) -> bytes:
    """Return the canonical msgpack bytes of ``spec``.

    Raises ``SpecError`` if it is too large or has an invalid value.
    """
    return _pack(to_json(spec))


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
    return _spec_in(plain, _keep)


def to_json(spec: Spec) -> dict[str, Any]:
    """Convert ``spec`` to its JSON form for the API. Raises ``SpecError`` like ``encode``.

    ``from_json`` can read the result back, unless the spec has ``unread`` keys from a newer version.
    """
    plain = _spec_out(_spec_in(_spec_out(spec)))
    for service in spec.services:
        plain["services"][service.name].update(_unpacked(service.unread))
    return {**plain, **_unpacked(spec.unread)}


def from_json(value: object) -> Spec:
    """Validate a spec that a client sent as parsed JSON, and return it. Any invalid value raises ``SpecError``.

    This is stricter than ``decode``: the spec must have a runnable service, or be a shared network or an external
    secret.
    """
    spec = _spec_in(value)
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
    if spec.restore is not None and spec.backup is None:
        raise SpecError("restore", "a restore needs backup settings")
    for fault in (*network_faults(spec), *replication_faults(spec)):
        raise SpecError(".".join(fault.keys), fault.reason)
    if len(_pack(_spec_out(spec))) > limits.SIZE_BYTES_MAX:
        raise SpecError("", f"the spec is too large: the limit is {limits.SIZE_BYTES_MAX} bytes")
    return spec


def from_stored_json(value: object) -> Spec:
    """Decode a spec from JSON that ``to_json`` produced, possibly in a newer Gary version.

    Unknown keys are preserved.
    """
    try:
        data = _dump(value)
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        raise SpecError("", "invalid spec: it contains a value that cannot be encoded") from error
    return decode(data)


def pin_to_json(pin: Pin) -> dict[str, Any]:
    """Convert a pinned image to the JSON form that it has in a spec."""
    return dict(_value_out(pin))


def pin_from_json(value: object, path: str = "pin") -> Pin:
    """Validate and return a pinned image from parsed JSON. Any invalid value raises ``SpecError``."""
    pin = _PIN(value, path)
    if not pin.variants or len({variant.platform for variant in pin.variants}) < len(pin.variants):
        raise SpecError(f"{path}.variants", "must list at least one platform, without duplicates")
    if not pin.digest and not all(variant.id for variant in pin.variants):
        raise SpecError(path, "a pinned image needs a registry digest, or an image id for each platform")
    return replace(pin, variants=tuple(sorted(pin.variants, key=lambda variant: variant.platform)))


def part_to_json(part: BackupPart) -> dict[str, Any]:
    """Convert a part of a backup to the JSON form that it has in a spec."""
    return dict(_value_out(part))


def part_from_json(value: object, path: str = "part") -> BackupPart:
    """Validate and return a part of a backup from parsed JSON. Any invalid value raises ``SpecError``."""
    part = _PART(value, path)
    if not part.slots:
        raise SpecError(f"{path}.slots", "must not be empty")
    if part.kind is PartKind.VOLUME:
        is_valid = limits.VOLUME_NAME.fullmatch(part.name) is not None
    elif part.kind is PartKind.DUMP:
        is_valid = (part.name,) == part.slots
    else:
        is_valid = part.name.startswith("/") and ".." not in part.name.split("/")
    if not is_valid:
        raise SpecError(f"{path}.name", f"invalid name for the kind {part.kind}")
    return part


def edition(service: Service) -> str:
    """Return the string that represents the service's pinned image in its fingerprint."""
    return service.edition or (UNPINNED if service.pin is None else service.pin.identity)


@lru_cache(_FINGERPRINT_CACHE_SIZE)
def fingerprint(service: Service) -> str:
    """Return a short hash of all settings that define the service's containers. A new hash means they must be replaced.

    Keys from a newer Gary version (``unread``) are hashed under their own names. That version computes the same hash,
    so upgrading an agent does not replace its containers.
    """
    plain = _service_out(_service_in(service.name, _service_out(_as_mounted(service)), "service"))
    plain = {key: value for key, value in plain.items() if key not in ("pin", "edition")}
    if edition(service) != UNPINNED:
        plain["edition"] = edition(service)
    plain.update(_unpacked(service.unread))
    packed = _dump({"name": service.name, **{key: plain[key] for key in plain.keys() - NOT_IN_CONTAINER}})
    return hashlib.sha256(packed).hexdigest()[:_FINGERPRINT_CHARACTERS]


def _as_mounted(service: Service) -> Service:
    """Return ``service`` without the mount details that do not affect a container, for computing the fingerprint.

    These are the initial contents of writable mounts, whether data is inline or a blob, and the files' original paths.
    """

    def named(payload: Payload | None) -> Payload | None:
        return payload and replace(payload, data=None)

    mounts = (
        replace(item, beside="", source="/", payload=named(item.payload))
        if item.read_only and item.payload
        else replace(item, beside="", payload=None, imprint="")
        for item in service.mounts
    )
    files = (replace(item, origin="", payload=None if item.version else named(item.payload)) for item in service.files)
    return replace(service, mounts=tuple(mounts), files=tuple(files))


# Writing


def _pack(plain: Mapping[str, Any]) -> bytes:
    packed = _dump(plain)
    if len(packed) > limits.SIZE_BYTES_MAX:
        raise SpecError("", f"the spec is too large: {len(packed)} bytes, the limit is {limits.SIZE_BYTES_MAX}")
    return packed


def _dump(plain: object) -> bytes:
    packed: bytes = msgpack.packb(_sorted(plain))
    return packed


def _sorted(plain: object) -> object:
    if isinstance(plain, dict):
        return {key: _sorted(plain[key]) for key in sorted(plain)}
    if isinstance(plain, list):
        return [_sorted(item) for item in plain]
    return plain


def _unpacked(unread: Unread) -> dict[str, Any]:
    return {key: msgpack.unpackb(packed) for key, packed in unread}


def _spec_out(spec: Spec) -> dict[str, Any]:
    services: dict[str, Any] = {}
    for index, service in enumerate(external.with_deduplicated_values(spec).services):
        if service.name in services:
            raise SpecError(f"services[{index}]", f"duplicate service name {service.name!r}")
        services[service.name] = _service_out(service)
    top_level = _without_defaults(spec, Spec(name="", services=()), {"services", "unread"})
    if "networks" in top_level:
        top_level["networks"] = sorted(top_level["networks"], key=lambda network: str(network["name"]))
    return {"name": spec.name, **top_level, "services": services}


def _service_out(service: Service) -> dict[str, Any]:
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
    {"environment", "labels", "links", "addresses", "log_options", "service_labels", "sysctls", "options"}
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
}


def _without_defaults(value: Any, prototype: Any, skip: set[str]) -> dict[str, Any]:
    required = _REQUIRED.get(type(value), frozenset())
    plain = {}
    for field in fields(value):
        own = getattr(value, field.name)
        if field.name not in skip and (field.name in required or own != getattr(prototype, field.name)):
            plain[field.name] = dict(own) if field.name in _MAPS else _value_out(own)
    return plain


def _value_out(value: Any) -> Any:
    if type(value) in _PROTOTYPES:
        return _without_defaults(value, _PROTOTYPES[type(value)], set())
    if isinstance(value, tuple):
        return [_value_out(item) for item in value]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return str(value) if isinstance(value, StrEnum) else value


# Reading

_LONG = text(limits.TEXT_MAX)
_WORD = text(limits.WORD_MAX)
_NON_EMPTY = text(limits.WORD_MAX, empty=False)
_SECONDS = number(limits.SECONDS_MAX)
_BYTES = integer(0, limits.BYTES_MAX)
_PORT_NUMBER = integer(1, 65_535)
_NAME = matching(limits.NAME, limits.NAME_RULE)
_CAPABILITY = matching(limits.CAPABILITY, "the name of a capability, such as NET_ADMIN")
_HOST_NAME = matching(limits.HOST_NAME, limits.HOST_NAME_RULE)
_ATTRIBUTE = matching(limits.CONSTRAINT_ATTRIBUTE, limits.CONSTRAINT_ATTRIBUTE_RULE)
_VARIABLE = matching(limits.VARIABLE, "a name without '='")


def _parsed(parse: Callable[[str], object]) -> Read:
    """Return a reader that validates a string with ``parse`` and returns the result as a normalized string."""

    def read(value: object, path: str) -> str:
        try:
            return str(parse(_NON_EMPTY(value, path)))
        except ValueError as error:
            raise SpecError(path, str(error)) from error

    return read


_PORT_KEYS: Final[Mapping[str, Read]] = {
    "container": _PORT_NUMBER,
    "protocol": word_of(limits.PROTOCOLS),
    "host": _PORT_NUMBER,
    "host_ip": _WORD,
}
_PORT_RANGE = matching(limits.PORT_RANGE, "a range of ports, such as 9090-9095")
_PORT = instance_of(Port, Record({**_PORT_KEYS, "host_range": _PORT_RANGE}, required=("container",)))
_INGRESS = instance_of(Port, Record(_PORT_KEYS, required=("container", "host")))

_ALIAS = instance_of(Alias, Record({"name": _HOST_NAME, "network": _NAME}, required=("name",)))

_DEPENDENCY = instance_of(
    Dependency, Record({"service": _NAME, "condition": one_of(Condition), "required": flag}, required=("service",))
)

_ULIMIT_VALUE = integer(-1, limits.BYTES_MAX)
_ULIMIT = instance_of(
    Ulimit,
    Record({"name": _NON_EMPTY, "soft": _ULIMIT_VALUE, "hard": _ULIMIT_VALUE}, required=("name", "soft", "hard")),
)
_DEVICE = instance_of(
    Device,
    Record({"source": _NON_EMPTY, "target": _NON_EMPTY, "permissions": _NON_EMPTY}, required=("source", "target")),
)


def _inline(value: object, path: str) -> bytes:
    try:
        data = base64.b64decode(text(limits.SIZE_BYTES_MAX)(value, path), validate=True)
    except ValueError as error:
        raise SpecError(path, "must be base64") from error
    if len(data) > external.VALUE_BYTES_MAX:
        raise SpecError(path, f"the value is too large: {len(data)} bytes, the limit is {external.VALUE_BYTES_MAX}")
    return data


_DIGEST = matching(limits.DIGEST, "a digest: sha256, a colon and 64 hexadecimal digits")
_PAYLOAD = instance_of(
    Payload, Record({"digest": _DIGEST, "size_bytes": _BYTES, "data": _inline}, required=("digest", "size_bytes"))
)


def _payload(value: object, path: str) -> Payload:
    payload = _PAYLOAD(value, path)
    if payload.data is not None and payload != Payload.of(payload.data):
        raise SpecError(f"{path}.data", "the data does not match the digest and size")
    return payload


_FILE_NAME = matching(limits.FILE_NAME, limits.FILE_NAME_RULE)
_FILE = instance_of(
    File,
    Record(
        {
            "kind": one_of(FileKind),
            "name": _FILE_NAME,
            "target": _NON_EMPTY,
            "uid": integer(0, limits.OWNER_MAX),
            "gid": integer(0, limits.OWNER_MAX),
            "mode": integer(0, limits.FILE_MODE_MAX),
            "payload": _payload,
            "external": _FILE_NAME,
            "version": _WORD,
            "origin": _WORD,
        },
        required=("kind", "name", "target"),
    ),
)


def _files(value: object, path: str) -> tuple[File, ...]:
    found: tuple[File, ...] = list_of(_FILE)(value, path)
    if len({file.target for file in found if file.target.startswith("/")}) < len(found):
        raise SpecError(path, "each secret and config must have a unique absolute target path")
    return tuple(sorted(found, key=lambda file: file.target))


_MOUNT_KEYS = Record(
    {
        "type": one_of(MountType),
        "source": _WORD,
        "target": _NON_EMPTY,
        "read_only": flag,
        "external_name": _WORD,
        "size_bytes": _BYTES,
        "flags": list_of(matching(limits.MOUNT_FLAG, "an option of a mount")),
        "subpath": _WORD,
        "driver": _WORD,
        "options": pairs(_NON_EMPTY, _WORD),
        "labels": pairs(_NON_EMPTY, _LONG),
        "beside": _WORD,
        "imprint": _WORD,
        "replaces": list_of(_WORD),
        "payload": _payload,
    },
    required=("type", "target"),
)


def _mount(value: object, path: str) -> Mount:
    mount = Mount(**{"source": "", **_MOUNT_KEYS(value, path)})
    if mount.type is MountType.BIND and not mount.source.startswith("/"):
        raise SpecError(f"{path}.source", "the source of a bind mount must be an absolute host path")
    if mount.type is not MountType.BIND and mount != mount.of_the_host():
        raise SpecError(path, "only a bind mount can have uploaded files")
    return mount


_CONSTRAINT = instance_of(
    Constraint,
    Record(
        {
            "attribute": _ATTRIBUTE,
            "equal": flag,
            "value": _WORD,
        },
        required=("attribute", "equal", "value"),
    ),
)
_HEALTHCHECK = instance_of(
    Healthcheck,
    Record(
        {
            "test": list_of(_LONG),
            "interval_s": _SECONDS,
            "timeout_s": _SECONDS,
            "retries": integer(0, limits.COUNT_MAX),
            "start_period_s": _SECONDS,
            "start_interval_s": _SECONDS,
        }
    ),
)
_RESTART = instance_of(
    RestartPolicy,
    Record(
        {
            "condition": one_of(RestartCondition),
            "delay_s": _SECONDS,
            "attempts_max": integer(0, limits.COUNT_MAX),
            "window_s": _SECONDS,
        }
    ),
)
_RESOURCES = instance_of(
    Resources,
    Record(
        {
            "limit_cpus": number(limits.CPUS_MAX),
            "limit_memory_bytes": _BYTES,
            "limit_pids": integer(0, limits.COUNT_MAX),
            "reserve_cpus": number(limits.CPUS_MAX),
            "reserve_memory_bytes": _BYTES,
        }
    ),
)
_UPDATE = instance_of(
    Update,
    Record(
        {
            "order": one_of(Order),
            "delay_s": _SECONDS,
            "monitor_s": _SECONDS,
            "failure_action": one_of(FailureAction),
            "failure_ratio_max": number(1),
        }
    ),
)
_DEVICE_REQUEST = instance_of(
    DeviceRequest,
    Record(
        {
            "driver": _WORD,
            "count": integer(-1, limits.COUNT_MAX),
            "ids": list_of(_WORD),
            "capabilities": list_of(_WORD),
            "options": pairs(_NON_EMPTY, _WORD),
        }
    ),
)
_VARIANT = instance_of(
    Variant, Record({"platform": _NON_EMPTY, "id": _DIGEST, "size_bytes": _BYTES}, required=("platform",))
)
_PIN = instance_of(
    Pin,
    Record(
        {"origin": one_of(Origin), "variants": list_of(_VARIANT), "digest": _DIGEST}, required=("origin", "variants")
    ),
)
_HOOK = instance_of(
    Hook,
    Record(
        {
            "command": list_of(_LONG),
            "user": _WORD,
            "privileged": flag,
            "working_dir": _WORD,
            "environment": pairs(_VARIABLE, _LONG),
        },
        required=("command",),
    ),
)


def _hook(value: object, path: str) -> Hook:
    hook = _HOOK(value, path)
    if not hook.command:
        raise SpecError(f"{path}.command", "must not be empty")
    return hook


_BACKUP_METHOD = instance_of(BackupMethod, Record({"live": flag, "dump": list_of(_LONG), "load": list_of(_LONG)}))


def _backup_method(value: object, path: str) -> BackupMethod:
    method = _BACKUP_METHOD(value, path)
    if bool(method.dump) != bool(method.load) or (method.live and method.dump):
        raise SpecError(path, "must have either live, or both dump and load")
    return method


_REPLICATE = instance_of(
    Replicate,
    Record(
        {
            "copies": integer(1, limits.COPIES_MAX),
            "every_s": _SECONDS,
            "max_data_loss_s": _SECONDS,
            "history_bytes": _BYTES,
        }
    ),
)


def _replicate(value: object, path: str) -> Replicate:
    replicate = _REPLICATE(value, path)
    if replicate.every_s < limits.SNAPSHOT_INTERVAL_MIN_S:
        raise SpecError(f"{path}.every_s", f"must be at least {limits.SNAPSHOT_INTERVAL_MIN_S:g}")
    if replicate.max_data_loss_s <= replicate.every_s:
        raise SpecError(f"{path}.max_data_loss_s", "must be greater than every_s")
    return replicate


def _setting(setting: Setting) -> Read:
    bounded = integer(setting.low, setting.high)
    others: dict[Kind, Read] = {
        Kind.FLAG: flag,
        Kind.WORD: _WORD,
        Kind.MAP: pairs(_NON_EMPTY, _LONG),
        Kind.WEIGHTS: pairs(_NON_EMPTY, bounded),
        Kind.RATES: pairs(_NON_EMPTY, bounded),
    }
    return others.get(setting.kind, bounded)


_SETTINGS = Record({key: _setting(setting) for key, setting in SETTINGS.items()})
_SERVICE = Record(
    {
        "image": _WORD,
        "runtime": one_of(RuntimeName),
        "command": list_of(_LONG),
        "entrypoint": list_of(_LONG),
        "environment": pairs(_VARIABLE, _LONG),
        "labels": pairs(_NON_EMPTY, _LONG),
        "ports": set_of(_PORT),
        "expose": set_of(_PORT),
        "mounts": list_of(_mount),
        "network_mode": word_of(limits.NETWORK_MODES),
        "user": _WORD,
        "working_dir": _WORD,
        "healthcheck": _HEALTHCHECK,
        "restart": _RESTART,
        "stop_grace_period_s": _SECONDS,
        "stop_signal": _WORD,
        "init": flag,
        "read_only": flag,
        "cap_add": set_of(_CAPABILITY),
        "cap_drop": set_of(_CAPABILITY),
        "resources": _RESOURCES,
        "mode": one_of(Mode),
        "replicas": integer(0, limits.REPLICAS_MAX),
        "constraints": set_of(_CONSTRAINT),
        "replicas_per_node_max": integer(0, limits.REPLICAS_MAX),
        "update_parallelism": integer(0, limits.REPLICAS_MAX),
        "partition": one_of(Partition),
        "shm_size_bytes": _BYTES,
        "share_data": flag,
        "same_everywhere": set_of(_WORD),
        "networks": set_of(_NAME),
        "aliases": set_of(_ALIAS),
        "links": pairs(_HOST_NAME, _NAME),
        "endpoint_mode": one_of(EndpointMode),
        "ingress": set_of(_INGRESS),
        "entries": set_of(_CONSTRAINT),
        "addresses": pairs(_NAME, _parsed(IPv4Address)),
        "network_of": _NAME,
        "hostname": _parsed(host_name),
        "domainname": _HOST_NAME,
        "extra_hosts": set_of(_WORD),
        "dns": list_of(_WORD),
        "dns_search": list_of(_WORD),
        "dns_options": list_of(_WORD),
        "log_driver": _WORD,
        "log_options": pairs(_NON_EMPTY, _LONG),
        "service_labels": pairs(_NON_EMPTY, _LONG),
        "ulimits": set_of(_ULIMIT),
        "security_opt": set_of(_LONG),
        "sysctls": pairs(_NON_EMPTY, _WORD),
        "devices": set_of(_DEVICE),
        "group_add": set_of(_WORD),
        "privileged": flag,
        "tty": flag,
        "stdin_open": flag,
        "engine_runtime": _WORD,
        "pid_mode": _WORD,
        "ipc_mode": _WORD,
        "depends_on": set_of(_DEPENDENCY),
        "replaced_with": list_of(_WORD),
        "update": _UPDATE,
        "rollback": _UPDATE,
        "rollback_parallelism": integer(0, limits.REPLICAS_MAX),
        "is_job": flag,
        "platform": _parsed(platform),
        "spread": list_of(_ATTRIBUTE),
        "device_requests": list_of(_DEVICE_REQUEST),
        "device_cgroup_rules": list_of(_WORD),
        "uts_mode": _WORD,
        "userns_mode": _WORD,
        "cgroup_mode": _WORD,
        "settings": lambda value, path: tuple(sorted(_SETTINGS(value, path).items())),
        "mac_address": matching(limits.MAC_ADDRESS, "an address such as 02:42:ac:11:00:02"),
        "pull_policy": one_of(PullPolicy),
        "healthcheck_defaults": set_of(word_of(("interval_s", "retries", "timeout_s"))),
        "post_start": list_of(_hook),
        "pre_stop": list_of(_hook),
        "pin": pin_from_json,
        "edition": _WORD,
        "files": _files,
        "backup": _backup_method,
        "replicate": _replicate,
    }
)


Take = Callable[[Record, object, str], dict[str, Any]]
"""A strategy for reading the map of a service or spec. ``Record.__call__`` rejects unknown keys; ``_keep`` keeps them.
"""


def _keep(record: Record, value: object, path: str) -> dict[str, Any]:
    entries = map_of(value, path)
    read, refused = record.sift(entries, path)
    for key in record.required:
        if key in refused:
            raise refused[key]
    unread = ((key, _dump(anything(entries[key], join(path, key)))) for key in refused)
    return {**read, "unread": tuple(sorted(unread))}


def _services(entries: Mapping[str, object], path: str, take: Take) -> tuple[Service, ...]:
    if len(entries) > limits.SERVICES_MAX:
        raise SpecError(path, f"too many services: {len(entries)}, the limit is {limits.SERVICES_MAX}")
    services = []
    for name in sorted(entries):
        own = join(path, name)
        _NAME(name, own)
        if name in limits.RESERVED_SERVICES:
            raise SpecError(own, f"the service name {name!r} is reserved by Gary")
        services.append(_service_in(name, entries[name], own, take))
    return tuple(services)


def _service_in(name: str, value: object, path: str, take: Take = Record.__call__) -> Service:
    return Service(name=name, **take(_SERVICE, value, path))


_NETWORK = instance_of(
    Network,
    Record(
        {"name": _NAME, "internal": flag, "external_name": _NAME, "key": _WORD, "subnet": _parsed(parse_subnet)},
        required=("name",),
    ),
)


def _networks(value: object, path: str) -> tuple[Network, ...]:
    found: tuple[Network, ...] = set_of(_NETWORK)(value, path)
    if len({network.name for network in found}) < len(found):
        raise SpecError(path, "two networks have the same name")
    return tuple(sorted(found, key=lambda network: network.name))


def _document_name(value: object, path: str) -> str:
    return value if isinstance(value, str) and external.DOCUMENT_NAME.fullmatch(value) else _NAME(value, path)


_NEW_DIRECTORY = instance_of(
    NewDirectory, Record({"path": _NON_EMPTY, "may_create": flag, "nodes": list_of(_NON_EMPTY)}, required=("path",))
)
_RETENTION = instance_of(
    Retention, Record({field.name: integer(0, limits.BACKUPS_KEPT_MAX) for field in fields(Retention)})
)
_BACKUP = instance_of(
    Backup,
    Record(
        {
            "repository": _parsed(checked_address),
            "secret": _FILE,
            "schedule": _parsed(checked_schedule),
            "keep": _RETENTION,
            "max_downtime_s": _SECONDS,
            "is_paused": flag,
        },
        required=("repository", "secret"),
    ),
)
_PART = instance_of(
    BackupPart,
    Record(
        {
            "kind": one_of(PartKind),
            "name": _NON_EMPTY,
            "slots": list_of(matching(limits.SLOT, "a replica, such as db/1")),
            "snapshot": matching(limits.SNAPSHOT_ID, "the ID of a restic snapshot"),
            "size_bytes": _BYTES,
            "files": _BYTES,
            "is_file": flag,
            "owner_offset": integer(0, limits.OWNER_MAX),
        },
        required=("kind", "name", "slots", "snapshot"),
    ),
)
_BACKUP_ID = matching(limits.BACKUP_ID, "8 hexadecimal digits")
_RESTORE = instance_of(
    Restore,
    Record({"id": _BACKUP_ID, "backup": _BACKUP_ID, "parts": list_of(part_from_json)}, required=("id", "backup")),
)
_SPEC = Record(
    {
        "name": _document_name,
        "services": map_of,
        "resilience": integer(1, limits.RESILIENCE_MAX),
        "networks": _networks,
        "value": _payload,
        "new_directories": list_of(_NEW_DIRECTORY),
        "backup": _BACKUP,
        "restore": _RESTORE,
    },
    required=("name", "services"),
)


def _spec_in(value: object, take: Take = Record.__call__) -> Spec:
    read = take(_SPEC, value, "")
    return external.with_expanded_values(Spec(**{**read, "services": _services(read["services"], "services", take)}))
