"""Read a whole spec from its plain form, either rejecting or keeping unknown keys."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from gary.spec import external, limits
from gary.spec.drills import Drill
from gary.spec.ipv6 import parse_ipv6_subnet
from gary.spec.model import (
    Network,
    NewDirectory,
    Service,
    Spec,
    SpecError,
)
from gary.spec.networks import parse_subnet
from gary.spec.plain_form import canonical_bytes
from gary.spec.readers import (
    Record,
    anything,
    flag,
    instance_of,
    integer,
    join,
    list_of,
    map_of,
    matching,
    set_of,
)
from gary.spec.schema.backups import BACKUP, RESTORE
from gary.spec.schema.mounts import read_payload
from gary.spec.schema.scalars import NAME, NON_EMPTY, WORD, parsed
from gary.spec.schema.service import SERVICE

Take = Callable[[Record, object, str], dict[str, Any]]
"""Reads the map of a service or spec. ``Record.__call__`` rejects unknown keys; ``keep_unknown`` keeps them."""


def keep_unknown(record: Record, value: object, path: str) -> dict[str, Any]:
    entries = map_of(value, path)
    read, refused = record.sift(entries, path)
    for key in record.required:
        if key in refused:
            raise refused[key]
    unread = ((key, canonical_bytes(anything(entries[key], join(path, key)))) for key in refused)
    return {**read, "unread": tuple(sorted(unread))}


def _services(entries: Mapping[str, object], path: str, take: Take) -> tuple[Service, ...]:
    if len(entries) > limits.SERVICES_MAX:
        raise SpecError(path, f"too many services: {len(entries)}, the limit is {limits.SERVICES_MAX}")
    services = []
    for name in sorted(entries):
        own = join(path, name)
        NAME(name, own)
        if name in limits.RESERVED_SERVICES:
            raise SpecError(own, f"the service name {name!r} is reserved by Gary")
        services.append(read_service(name, entries[name], own, take))
    return tuple(services)


def read_service(name: str, value: object, path: str, take: Take = Record.__call__) -> Service:
    return Service(name=name, **take(SERVICE, value, path))


_NETWORK = instance_of(
    Network,
    Record(
        {
            "name": NAME,
            "internal": flag,
            "external_name": NAME,
            "key": WORD,
            "subnet": parsed(parse_subnet),
            "ipv6": flag,
            "ipv6_subnet": parsed(parse_ipv6_subnet),
        },
        required=("name",),
    ),
)


def _networks(value: object, path: str) -> tuple[Network, ...]:
    found: tuple[Network, ...] = set_of(_NETWORK)(value, path)
    if len({network.name for network in found}) < len(found):
        raise SpecError(path, "two networks have the same name")
    return tuple(sorted(found, key=lambda network: network.name))


def _document_name(value: object, path: str) -> str:
    return value if isinstance(value, str) and external.DOCUMENT_NAME.fullmatch(value) else NAME(value, path)


_NEW_DIRECTORY = instance_of(
    NewDirectory, Record({"path": NON_EMPTY, "may_create": flag, "nodes": list_of(NON_EMPTY)}, required=("path",))
)
_HEX = matching(re.compile(r"[0-9a-f]+"), "hexadecimal digits")
_DRILL = instance_of(
    Drill,
    Record(
        {"original": NAME, "node": NON_EMPTY, "token": _HEX, "instance": _HEX, "is_kept": flag},
        required=("original", "node", "token", "instance"),
    ),
)
_SPEC = Record(
    {
        "name": _document_name,
        "services": map_of,
        "resilience": integer(1, limits.RESILIENCE_MAX),
        "networks": _networks,
        "value": read_payload,
        "new_directories": list_of(_NEW_DIRECTORY),
        "backup": BACKUP,
        "restore": RESTORE,
        "copy_of": NAME,
        "drill": _DRILL,
    },
    required=("name", "services"),
)


def read_spec(value: object, take: Take = Record.__call__) -> Spec:
    read = take(_SPEC, value, "")
    return external.with_expanded_values(Spec(**{**read, "services": _services(read["services"], "services", take)}))
