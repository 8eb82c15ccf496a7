"""Saves a simulated cluster whose containers run. It is imported by scripts in the checkouts of releases."""

from __future__ import annotations

import json
import lzma
from collections import Counter
from dataclasses import MISSING, fields, is_dataclass
from enum import Enum
from pathlib import Path
from typing import Any

from simulations.cluster import Cluster
from simulations.host import Host


def encoded(value: Any) -> Any:
    """Return ``value`` as JSON. All but a scalar becomes ``[type, content]``. Default fields are left out."""
    kind = type(value)
    name = f"{kind.__module__.partition('.')[0]}.{kind.__name__}"
    if isinstance(value, Enum):
        return [name, value.name]
    if is_dataclass(value):
        given = {each.name: getattr(value, each.name) for each in fields(value) if each.init}
        defaults = {f.name: f.default if f.default_factory is MISSING else f.default_factory() for f in fields(value)}
        return [name, {key: encoded(each) for key, each in given.items() if each != defaults[key]}]
    if hasattr(value, "_asdict"):
        return [name, {key: encoded(each) for key, each in value._asdict().items()}]
    if kind in (dict, Counter):
        return [kind.__name__, [[encoded(key), encoded(each)] for key, each in value.items()]]
    if kind in (list, tuple, set, frozenset):
        items = [*map(encoded, value)]
        return [kind.__name__, items if kind in (list, tuple) else sorted(items, key=str)]
    if kind is bytes:
        return ["bytes", value.hex()]
    assert value is None or kind in (bool, int, float, str), kind
    return value


def saved(host: Host) -> dict[str, Any]:
    for tickets in (host.content_store.permits, host.data.offers, host.data.snapshot_offers):
        tickets.clear()  # They have ended with the agent.
    kept = ("life", "boots", "wall_skew_s", "public_key", "content_store", "files", "data", "fences")
    return {
        "fields": {name: getattr(host, name) for name in kept},
        "stored": host.storage.load(),
        "engine": {name: vars(host.engine)[name] for name in ("_records", "_behaviours", "_created")},
        "network": host.private_network and host.private_network.applied,
    }


def recording_of(cluster: Cluster) -> dict[str, Any]:
    """Stop the agents, and return what is left."""
    formats = {each.state.name: each.state.format for h in cluster.live() for each in h.agent.deployments.values()}
    for host in cluster.live():
        cluster.stop(host)
    return {
        "now": cluster.clock.now,
        "formats": formats,
        "operator": bytes(cluster.operator_key._signing),
        "hosts": [*map(saved, cluster.hosts)],
        "repositories": cluster.transfer_service.backups.repositories,
    }


def write(recording: dict[str, Any], file: Path) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(lzma.compress(json.dumps(encoded(recording)).encode()))
