"""The route table of the agent's HTTP API: each route's method, path, operation and arguments.

Both the agent and the CLI use this table, so the module imports nothing that would slow their startup.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from gary.config import split_address

TOKEN_LENGTH_MAX = 8192
SECRET_LENGTH_MAX = 65_536
LEAVE_TIMEOUT_S = 120.0
DRAIN_TIMEOUT_S = 120.0
REBALANCE_TIMEOUT_S = 600.0
ENVELOPE_LENGTH_MAX = 3 * 1024 * 1024
RELAY_TIMEOUT_S = 30.0

Read = Callable[[object], object]
REQUIRED = object()


@dataclass(frozen=True, slots=True)
class Field:
    """One argument of an API route.

    ``read`` validates a JSON value or query string value and returns the result. It raises ``ValueError`` with a
    description of the expected value, which completes the sentence "NAME must be ...".
    """

    name: str
    read: Read
    default: object = REQUIRED


@dataclass(frozen=True, slots=True)
class Route:
    """One API endpoint. ``op`` names the agent's operation. With ``streams``, the response is JSON lines."""

    method: str
    path: str
    op: str
    query: tuple[Field, ...] = ()
    body: tuple[Field, ...] = ()
    streams: bool = False


def _text(length_max: int) -> Read:
    def read(value: object) -> str:
        if not isinstance(value, str) or not 0 < len(value) <= length_max or not value.isprintable():
            raise ValueError(f"a string of 1 to {length_max} printable characters")
        return value

    return read


def _lines(value: object) -> str:
    if not isinstance(value, str) or not 0 < len(value) <= SECRET_LENGTH_MAX:
        raise ValueError(f"a string of 1 to {SECRET_LENGTH_MAX} characters")
    return value


def _flag(value: object) -> bool:
    spellings = {"1": True, "true": True, "": True, "0": False, "false": False, True: True, False: False}
    if not isinstance(value, str | bool) or value not in spellings:
        raise ValueError("true or false")
    return spellings[value]


def _count(value: object) -> int:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) < 10:
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 1_000_000_000:
        raise ValueError("a non-negative integer of at most 9 digits")
    return value


def _seconds(value: object) -> float:
    if not isinstance(value, int | float) or isinstance(value, bool) or not 0 <= value <= 86_400:
        raise ValueError("a number of seconds between 0 and 86400 (one day)")
    return float(value)


def _overlap(value: object) -> float:
    if not isinstance(value, int | float) or isinstance(value, bool) or not 0 <= value <= 366 * 86_400:
        raise ValueError("a number of seconds between 0 and 31622400 (366 days)")
    return float(value)


def _timestamp(value: object) -> float:
    text = str(value) if isinstance(value, str | int | float) else ""
    if not re.fullmatch(r"[0-9]{1,11}(\.[0-9]{1,20})?", text):
        raise ValueError("a Unix time in seconds")
    return float(text)


def _object(value: object) -> dict[str, object]:
    if not isinstance(value, dict):
        raise ValueError("a JSON object")
    return value


def _list(value: object) -> list[object]:
    if not isinstance(value, list):
        raise ValueError("a JSON array")
    return value


def _replicas(value: object) -> dict[str, int]:
    if not isinstance(value, dict) or not value:
        raise ValueError("a non-empty JSON object that maps service names to replica counts")
    name = _text(255)
    return {str(name(service)): _count(replicas) for service, replicas in value.items()}


def _address(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError('a string of the form "HOST:PORT"')
    try:
        split_address(value)
    except ValueError as error:
        raise ValueError(f"a valid address: {error}") from error
    return value


PATH_FIELDS = (
    Field("app", _text(255)),
    Field("node", _text(255)),
    Field("invitation", _text(64)),
    Field("volume", _text(255)),
)

_REPOSITORY = (Field("repository", _text(4096), None), Field("secret", _lines, None))
_LOCAL_ARTIFACTS = (
    Field("logins", _object, None),
    Field("at_hand", _object, None),
    Field("built", _list, None),
    Field("blobs", _list, None),
)
_SNAPSHOT = (Field("slot", _text(512)), Field("id", _text(64)), Field("dry_run", _flag, False))

ROUTES = (
    Route("GET", "/v1/version", "version"),
    Route("GET", "/v1/nodes", "nodes"),
    Route("GET", "/v1/doctor", "doctor"),
    Route("GET", "/v1/deployments", "ps"),
    Route(
        "POST",
        "/v1/deployments",
        "deploy",
        body=(
            Field("spec", _object),
            Field("dry_run", _flag, False),
            Field("replace", _flag, False),
            Field("no_way_back", _flag, False),
            Field("operator", _text(255), None),
        ),
    ),
    Route(
        "POST",
        "/v1/resolve",
        "resolve",
        body=(
            Field("spec", _object),
            Field("dry_run", _flag, False),
            Field("replace", _flag, False),
            *_LOCAL_ARTIFACTS,
        ),
        streams=True,
    ),
    Route("GET", "/v1/deployments/{app}", "status", query=(Field("brief", _flag, False),)),
    Route("DELETE", "/v1/deployments/{app}", "remove"),
    Route("GET", "/v1/deployments/{app}/promises", "promises"),
    Route("GET", "/v1/deployments/{app}/endpoints", "endpoints"),
    Route("GET", "/v1/deployments/{app}/placement", "placement"),
    Route("GET", "/v1/deployments/{app}/holders", "holders"),
    Route("GET", "/v1/deployments/{app}/network", "network"),
    Route("GET", "/v1/deployments/{app}/secret", "secret"),
    Route(
        "POST",
        "/v1/deployments/{app}/grant",
        "grant",
        body=(Field("operator", _text(255)), Field("revoke", _flag, False)),
    ),
    Route("POST", "/v1/deployments/{app}/scale", "scale", body=(Field("services", _replicas),)),
    Route(
        "POST",
        "/v1/deployments/{app}/rebalance",
        "rebalance",
        body=(Field("dry_run", _flag, False), Field("timeout_s", _seconds, REBALANCE_TIMEOUT_S)),
        streams=True,
    ),
    Route("POST", "/v1/deployments/{app}/restart", "restart", body=(Field("service", _text(255), None),)),
    Route(
        "POST", "/v1/deployments/{app}/release", "release", body=(Field("slot", _text(512)), Field("to", _text(64), ""))
    ),
    Route("POST", "/v1/deployments/{app}/stop", "stop", body=(Field("services", _list, None),)),
    Route("POST", "/v1/deployments/{app}/start", "start", body=(Field("services", _list, None),)),
    Route(
        "POST",
        "/v1/deployments/{app}/run",
        "run",
        body=(
            Field("service", _text(255)),
            Field("index", _text(255), None),
            Field("command", _list, None),
            Field("entrypoint", _list, None),
            Field("environment", _object, None),
            Field("user", _text(4096), None),
            Field("working_dir", _text(4096), None),
            Field("tty", _flag, False),
            Field("stdin", _flag, False),
            Field("spec", _object, None),
            Field("node", _text(64), None),
        ),
        streams=True,
    ),
    Route(
        "POST",
        "/v1/deployments/{app}/run/resolve",
        "resolve_run",
        body=(Field("service", _text(255)), Field("spec", _object), *_LOCAL_ARTIFACTS),
        streams=True,
    ),
    Route(
        "POST", "/v1/deployments/{app}/run/start", "start_run", body=(Field("node", _text(64)), Field("id", _text(64)))
    ),
    Route("GET", "/v1/deployments/{app}/history", "history"),
    Route(
        "POST",
        "/v1/deployments/{app}/rollback",
        "rollback",
        body=(Field("generation", _count, None), Field("expected", _text(128), None), Field("dry_run", _flag, False)),
    ),
    Route("POST", "/v1/deployments/{app}/backup", "backup", streams=True),
    Route("POST", "/v1/deployments/{app}/backups/list", "backups", body=_REPOSITORY, streams=True),
    Route(
        "POST",
        "/v1/deployments/{app}/backups/read",
        "read_backup",
        body=(*_REPOSITORY, Field("id", _text(64), None)),
        streams=True,
    ),
    Route(
        "POST",
        "/v1/restore",
        "restore",
        body=(
            Field("spec", _object),
            Field("content", _text(64), None),
            Field("replace", _flag, False),
            Field("operator", _text(255), None),
        ),
        streams=True,
    ),
    Route("GET", "/v1/deployments/{app}/moves", "moves"),
    Route(
        "POST",
        "/v1/deployments/{app}/moves",
        "move",
        body=(Field("slot", _text(512)), Field("to", _text(64), None), Field("dry_run", _flag, False)),
    ),
    Route(
        "POST",
        "/v1/deployments/{app}/moves/cancel",
        "cancel_move",
        body=(Field("slot", _text(512)), Field("force", _flag, False)),
    ),
    Route("GET", "/v1/deployments/{app}/replication", "replication"),
    Route(
        "POST",
        "/v1/deployments/{app}/promote",
        "promote",
        body=(
            Field("slot", _text(512)),
            Field("to", _text(64), None),
            Field("force", _flag, False),
            Field("dry_run", _flag, False),
        ),
    ),
    Route("GET", "/v1/deployments/{app}/snapshots", "snapshots", query=(Field("slot", _text(512)),)),
    Route("POST", "/v1/deployments/{app}/snapshots/restore", "restore_snapshot", body=_SNAPSHOT),
    Route("POST", "/v1/deployments/{app}/snapshots/remove", "remove_snapshot", body=_SNAPSHOT),
    Route(
        "GET",
        "/v1/deployments/{app}/logs",
        "logs",
        query=(
            Field("service", _text(255), None),
            Field("index", _text(255), None),
            Field("follow", _flag, False),
            Field("tail", _count, None),
            Field("previous", _flag, False),
            Field("since", _timestamp, None),
            Field("until", _timestamp, None),
            Field("timestamps", _flag, False),
        ),
        streams=True,
    ),
    Route(
        "POST",
        "/v1/deployments/{app}/streams",
        "container_ticket",
        body=(Field("slot", _text(512)), Field("kind", _text(64)), Field("privileged", _flag, False)),
    ),
    Route("GET", "/v1/stats", "host_stats"),
    Route("GET", "/v1/deployments/{app}/stats", "stats"),
    Route(
        "GET",
        "/v1/events",
        "events",
        query=(Field("app", _text(255), None), Field("follow", _flag, False)),
        streams=True,
    ),
    Route(
        "POST",
        "/v1/join",
        "join",
        body=(Field("peer", _address, None), Field("token", _text(TOKEN_LENGTH_MAX), None)),
    ),
    Route(
        "POST",
        "/v1/relay",
        "relay",
        body=(
            Field("node", _text(64)),
            Field("envelope", _text(ENVELOPE_LENGTH_MAX)),
            Field("timeout_s", _seconds, RELAY_TIMEOUT_S),
        ),
        streams=True,
    ),
    Route("GET", "/v1/volumes", "volumes", query=(Field("sizes", _flag, False),)),
    Route("DELETE", "/v1/volumes/{volume}", "remove_volume"),
    Route("GET", "/v1/upgrade", "upgrade"),
    Route("POST", "/v1/upgrade", "finish"),
    Route("GET", "/v1/trust", "trust"),
    Route("GET", "/v1/invitations", "invitations"),
    Route(
        "POST",
        "/v1/invitations",
        "invite",
        body=(Field("uses", _count, 1), Field("expires_s", _count, 3600), Field("vouch", _flag, True)),
    ),
    Route("DELETE", "/v1/invitations/{invitation}", "revoke"),
    Route(
        "POST",
        "/v1/drain",
        "drain",
        body=(Field("node", _text(255), None), Field("timeout_s", _seconds, DRAIN_TIMEOUT_S)),
        streams=True,
    ),
    Route("POST", "/v1/undrain", "undrain", body=(Field("node", _text(255), None),)),
    Route("GET", "/v1/nodes/{node}/expel", "plan_expulsion"),
    Route("POST", "/v1/nodes/{node}/expel", "expel"),
    Route(
        "POST", "/v1/rotate", "rotate", body=(Field("overlap_s", _overlap, 604_800.0), Field("urgent", _flag, False))
    ),
    Route("POST", "/v1/operators", "admit", body=(Field("key", _text(64)),)),
    Route(
        "POST",
        "/v1/leave",
        "leave",
        body=(Field("timeout_s", _seconds, LEAVE_TIMEOUT_S), Field("abandon_data", _flag, False)),
        streams=True,
    ),
)
