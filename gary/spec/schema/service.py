"""The keys of a service, each with its reader."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from gary.model.image_pins import Origin, Pin, Variant
from gary.spec import limits
from gary.spec.engine_settings import SETTINGS, Kind, Setting
from gary.spec.floating_addresses import checked_address
from gary.spec.hostnames import HOSTNAME_LENGTH_MAX
from gary.spec.model import (
    Alias,
    Condition,
    Constraint,
    DataDefaults,
    Dependency,
    Device,
    DeviceRequest,
    EndpointMode,
    FailureAction,
    Healthcheck,
    Hook,
    Mode,
    Order,
    Partition,
    Port,
    PullPolicy,
    Resources,
    RestartCondition,
    RestartPolicy,
    RuntimeName,
    SpecError,
    Stopped,
    Ulimit,
    Update,
)
from gary.spec.platforms import platform
from gary.spec.readers import (
    Read,
    Record,
    flag,
    instance_of,
    integer,
    list_of,
    matching,
    number,
    one_of,
    pairs,
    set_of,
    word_of,
)
from gary.spec.replication import Replicate
from gary.spec.schedules import checked_schedule
from gary.spec.schema.backups import read_backup_method
from gary.spec.schema.mounts import DIGEST, read_files, read_mount
from gary.spec.schema.scalars import (
    ATTRIBUTE,
    BYTES,
    CAPABILITY,
    HOST_NAME,
    LONG,
    NAME,
    NON_EMPTY,
    PORT_NUMBER,
    SECONDS,
    VARIABLE,
    WORD,
    parsed,
)
from gary.spec.schema.schedules import TIME_ZONE
from gary.spec.templates import host_name

_PORT_KEYS: Final[Mapping[str, Read]] = {
    "container": PORT_NUMBER,
    "protocol": word_of(limits.PROTOCOLS),
    "host": PORT_NUMBER,
    "host_ip": WORD,
}
_PORT_RANGE = matching(limits.PORT_RANGE, "a range of ports, such as 9090-9095")
_PORT = instance_of(Port, Record({**_PORT_KEYS, "host_range": _PORT_RANGE}, required=("container",)))
_INGRESS = instance_of(Port, Record(_PORT_KEYS, required=("container", "host")))

_ALIAS = instance_of(Alias, Record({"name": HOST_NAME, "network": NAME}, required=("name",)))

_DEPENDENCY = instance_of(
    Dependency, Record({"service": NAME, "condition": one_of(Condition), "required": flag}, required=("service",))
)

_ULIMIT_VALUE = integer(-1, limits.BYTES_MAX)
_ULIMIT = instance_of(
    Ulimit,
    Record({"name": NON_EMPTY, "soft": _ULIMIT_VALUE, "hard": _ULIMIT_VALUE}, required=("name", "soft", "hard")),
)
_DEVICE = instance_of(
    Device,
    Record({"source": NON_EMPTY, "target": NON_EMPTY, "permissions": NON_EMPTY}, required=("source", "target")),
)


_CONSTRAINT = instance_of(
    Constraint,
    Record(
        {
            "attribute": ATTRIBUTE,
            "equal": flag,
            "value": WORD,
        },
        required=("attribute", "equal", "value"),
    ),
)
_HEALTHCHECK = instance_of(
    Healthcheck,
    Record(
        {
            "test": list_of(LONG),
            "interval_s": SECONDS,
            "timeout_s": SECONDS,
            "retries": integer(0, limits.COUNT_MAX),
            "start_period_s": SECONDS,
            "start_interval_s": SECONDS,
        }
    ),
)
_RESTART = instance_of(
    RestartPolicy,
    Record(
        {
            "condition": one_of(RestartCondition),
            "delay_s": SECONDS,
            "attempts_max": integer(0, limits.COUNT_MAX),
            "window_s": SECONDS,
        }
    ),
)
_RESOURCES = instance_of(
    Resources,
    Record(
        {
            "limit_cpus": number(limits.CPUS_MAX),
            "limit_memory_bytes": BYTES,
            "limit_pids": integer(0, limits.COUNT_MAX),
            "reserve_cpus": number(limits.CPUS_MAX),
            "reserve_memory_bytes": BYTES,
        }
    ),
)
_UPDATE = instance_of(
    Update,
    Record(
        {
            "order": one_of(Order),
            "delay_s": SECONDS,
            "monitor_s": SECONDS,
            "failure_action": one_of(FailureAction),
            "failure_ratio_max": number(1),
        }
    ),
)
_DEVICE_REQUEST = instance_of(
    DeviceRequest,
    Record(
        {
            "driver": WORD,
            "count": integer(-1, limits.COUNT_MAX),
            "ids": list_of(WORD),
            "capabilities": list_of(WORD),
            "options": pairs(NON_EMPTY, WORD),
        }
    ),
)
_VARIANT = instance_of(
    Variant, Record({"platform": NON_EMPTY, "id": DIGEST, "size_bytes": BYTES}, required=("platform",))
)
_PIN = instance_of(
    Pin,
    Record(
        {"origin": one_of(Origin), "variants": list_of(_VARIANT), "digest": DIGEST}, required=("origin", "variants")
    ),
)


def pin_from_json(value: object, path: str = "pin") -> Pin:
    """Validate and return a pinned image from parsed JSON. Any invalid value raises ``SpecError``."""
    pin = _PIN(value, path)
    if not pin.variants or len({variant.platform for variant in pin.variants}) < len(pin.variants):
        raise SpecError(f"{path}.variants", "must list at least one platform, without duplicates")
    if not pin.digest and not all(variant.id for variant in pin.variants):
        raise SpecError(path, "a pinned image needs a registry digest, or an image id for each platform")
    return replace(pin, variants=tuple(sorted(pin.variants, key=lambda variant: variant.platform)))


_HOOK = instance_of(
    Hook,
    Record(
        {
            "command": list_of(LONG),
            "user": WORD,
            "privileged": flag,
            "working_dir": WORD,
            "environment": pairs(VARIABLE, LONG),
        },
        required=("command",),
    ),
)


def _hook(value: object, path: str) -> Hook:
    hook = _HOOK(value, path)
    if not hook.command:
        raise SpecError(f"{path}.command", "must not be empty")
    return hook


_REPLICATE = instance_of(
    Replicate,
    Record(
        {
            "copies": integer(1, limits.COPIES_MAX),
            "every_s": SECONDS,
            "max_data_loss_s": SECONDS,
            "history_bytes": BYTES,
            "size_bytes": BYTES,
            "is_default_explicit": flag,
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
        Kind.WORD: WORD,
        Kind.MAP: pairs(NON_EMPTY, LONG),
        Kind.WEIGHTS: pairs(NON_EMPTY, bounded),
        Kind.RATES: pairs(NON_EMPTY, bounded),
    }
    return others.get(setting.kind, bounded)


_SETTINGS = Record({key: _setting(setting) for key, setting in SETTINGS.items()})
_REPLICA_INDEX = matching(re.compile(r"[0-9A-Za-z]{1,64}"), "the index of a replica")
_HOSTNAME = matching(re.compile(rf"(?=.{{1,{HOSTNAME_LENGTH_MAX}}}$)(?:{limits.HOST_NAME.pattern})"), "a hostname")
SERVICE = Record(
    {
        "image": WORD,
        "runtime": one_of(RuntimeName),
        "command": list_of(LONG),
        "entrypoint": list_of(LONG),
        "environment": pairs(VARIABLE, LONG),
        "labels": pairs(NON_EMPTY, LONG),
        "ports": set_of(_PORT),
        "expose": set_of(_PORT),
        "mounts": list_of(read_mount),
        "network_mode": word_of(limits.NETWORK_MODES),
        "user": WORD,
        "working_dir": WORD,
        "healthcheck": _HEALTHCHECK,
        "restart": _RESTART,
        "stop_grace_period_s": SECONDS,
        "stop_signal": WORD,
        "init": flag,
        "read_only": flag,
        "cap_add": set_of(CAPABILITY),
        "cap_drop": set_of(CAPABILITY),
        "resources": _RESOURCES,
        "mode": one_of(Mode),
        "replicas": integer(0, limits.REPLICAS_MAX),
        "constraints": set_of(_CONSTRAINT),
        "replicas_per_node_max": integer(0, limits.REPLICAS_MAX),
        "update_parallelism": integer(0, limits.REPLICAS_MAX),
        "partition": one_of(Partition),
        "shm_size_bytes": BYTES,
        "share_data": flag,
        "same_everywhere": set_of(WORD),
        "networks": set_of(NAME),
        "aliases": set_of(_ALIAS),
        "links": pairs(HOST_NAME, NAME),
        "endpoint_mode": one_of(EndpointMode),
        "ingress": set_of(_INGRESS),
        "entries": set_of(_CONSTRAINT),
        "addresses": pairs(NAME, parsed(IPv4Address)),
        "network_of": NAME,
        "hostname": parsed(host_name),
        "domainname": HOST_NAME,
        "extra_hosts": set_of(WORD),
        "dns": list_of(WORD),
        "dns_search": list_of(WORD),
        "dns_options": list_of(WORD),
        "log_driver": WORD,
        "log_options": pairs(NON_EMPTY, LONG),
        "service_labels": pairs(NON_EMPTY, LONG),
        "ulimits": set_of(_ULIMIT),
        "security_opt": set_of(LONG),
        "sysctls": pairs(NON_EMPTY, WORD),
        "devices": set_of(_DEVICE),
        "group_add": set_of(WORD),
        "privileged": flag,
        "tty": flag,
        "stdin_open": flag,
        "engine_runtime": WORD,
        "pid_mode": WORD,
        "ipc_mode": WORD,
        "depends_on": set_of(_DEPENDENCY),
        "replaced_with": list_of(WORD),
        "update": _UPDATE,
        "rollback": _UPDATE,
        "rollback_parallelism": integer(0, limits.REPLICAS_MAX),
        "is_job": flag,
        "platform": parsed(platform),
        "spread": list_of(ATTRIBUTE),
        "device_requests": list_of(_DEVICE_REQUEST),
        "device_cgroup_rules": list_of(WORD),
        "uts_mode": WORD,
        "userns_mode": WORD,
        "cgroup_mode": WORD,
        "settings": lambda value, path: tuple(sorted(_SETTINGS(value, path).items())),
        "mac_address": matching(limits.MAC_ADDRESS, "an address such as 02:42:ac:11:00:02"),
        "pull_policy": one_of(PullPolicy),
        "healthcheck_defaults": set_of(word_of(("interval_s", "retries", "timeout_s"))),
        "post_start": list_of(_hook),
        "pre_stop": list_of(_hook),
        "pin": pin_from_json,
        "edition": WORD,
        "files": read_files,
        "backup": read_backup_method,
        "replicate": _replicate,
        "schedule": parsed(checked_schedule),
        "timezone": TIME_ZONE,
        "docker_socket": matching(re.compile(r"/[^\0]{1,4095}"), "an absolute path"),
        "routing_labels": set_of(NON_EMPTY),
        "code": set_of(WORD),
        "include_data": set_of(WORD),
        "exclude_data": set_of(WORD),
        "timeout_s": SECONDS,
        "floating_addresses": set_of(parsed(checked_address)),
        "address_claim": NAME,
        "group": NAME,
        "is_confined": flag,
        "is_isolated": flag,
        "approved_volumes": set_of(WORD),
        "stopped": instance_of(Stopped, Record({"mode": one_of(Mode), "replicas": integer(0, limits.REPLICAS_MAX)})),
        "restart_mark": WORD,
        "start_clock": integer(-1, 2**63 - 1),
        "is_unless_stopped": flag,
        "is_heal_explicit": flag,
        "is_at_most_once": flag,
        "colocate": flag,
        "local_sites": set_of(NAME),
        "data_defaults": instance_of(DataDefaults, Record({"replicate": _replicate, "partition": one_of(Partition)})),
        "hostnames": pairs(_REPLICA_INDEX, _HOSTNAME),
        "is_done": flag,
        "is_only_scheduled": flag,
        "ipv6_addresses": pairs(NAME, parsed(IPv6Address)),
        "unnamed_in": set_of(NAME),
    }
)
