"""Loads the clusters that ``simulating`` has recorded, and upgrades them."""

from __future__ import annotations

import json
import lzma
from collections import Counter
from dataclasses import fields
from enum import Enum
from pathlib import Path
from typing import Any

import pytest

from gary import spec
from gary.core.access.trust.keys import KeyPair, wireguard_public
from gary.core.io import data_requests
from gary.migration.stored_state import migration_writes
from gary.network import base as network
from gary.network.memory import MemoryNetwork
from gary.runtime import base as runtime
from gary.runtime import memory
from gary.storage import base as storage
from gary.storage.base import AppendChanges, Need, PutRecord, PutSnapshot, Stored
from gary.volumes.replication import snapshots
from simulations.cluster import Cluster
from simulations.content import backup_repositories, fences, files, host_content, host_data
from simulations.host import Host
from tests.gary.state.recorded import HERE

_MODULES = {
    "gary": (spec, storage, runtime, memory, network, snapshots, host_data, data_requests),
    "simulations": (backup_repositories, fences, files, host_content, host_data),
}
"""Where the recorded classes are today. The first module with a name counts."""
_COLLECTIONS = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}

RECORDINGS = sorted(f"{path.parts[-3]}/{path.name.removesuffix('.json.xz')}" for path in HERE.glob("*/simulated/*"))


def read(name: str) -> Any:
    """Return one of ``RECORDINGS``."""
    release, recipe = name.split("/")
    return read_file(HERE / release / "simulated" / f"{recipe}.json.xz")


def read_file(file: Path) -> Any:
    return _decoded(json.loads(lzma.decompress(file.read_bytes())))


def stopped(name: str) -> Cluster:
    """Return the recorded cluster. Its containers run, and its agents have just been stopped."""
    recording = read(name)
    has_networks = recording["hosts"][0]["network"] is not None
    # With the seed of the recording, new IDs would repeat the old ones.
    cluster = Cluster(len(recording["hosts"]), seed=1, has_private_networks=has_networks)
    load(cluster, recording)
    return cluster


def load(cluster: Cluster, recording: Any) -> None:
    """Give the hosts of a new cluster the recorded disks and containers."""
    cluster.run(recording["now"])
    cluster.operator_key = KeyPair(recording["operator"])
    cluster.transfer_service.backups.repositories = recording["repositories"]
    for host, saved in zip(cluster.hosts, recording["hosts"], strict=True):
        vars(host).update(saved["fields"])
        vars(host.engine).update(saved["engine"])
        copy_to_disk(host, saved["stored"])
        if cluster.wire is not None:
            host.private_network = MemoryNetwork(wireguard_public(host.public_key), cluster.wire)
            cluster.wire.addresses[host.private_network] = host.address
            host.private_network.shape(saved["network"])


def upgraded(name: str) -> Cluster:
    """Return the recorded cluster, after all its agents have been upgraded together."""
    cluster = stopped(name)
    start_all(cluster)
    return cluster


def start_all(cluster: Cluster) -> None:
    """Start the agents of all hosts, and check that no container starts or stops because of that."""
    before = cluster.started()
    for host in cluster.hosts:
        cluster.start(host)
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(20.0)
    assert cluster.started() == before


def copy_to_disk(host: Host, stored: Stored) -> None:
    """Give ``host`` the old state, and migrate it as the daemon does."""
    host.storage.write([Need(stored.needed)])
    for table, records in stored.records.items():
        host.storage.write([PutRecord(table, *record) for record in records.items()])
    for id, document in stored.documents.items():
        host.storage.write([PutSnapshot(id, document.snapshot), AppendChanges(id, document.changes)])
    host.storage.write(migration_writes(host.storage.load(), pytest.fail))


def _decoded(value: Any) -> Any:
    match value:
        case ["bytes", digits]:
            return bytes.fromhex(digits)
        case ["dict" | "Counter" as name, pairs]:
            mapping = {_decoded(key): _decoded(each) for key, each in pairs}
            return mapping if name == "dict" else Counter(mapping)
        case [name, items] if name in _COLLECTIONS:
            return _COLLECTIONS[name](map(_decoded, items))
        case [name, content]:
            kind = _class_named(name)
            if issubclass(kind, Enum):
                return kind[content]
            given = {key: _decoded(each) for key, each in content.items()}
            if kind.__module__.startswith("gary.spec."):  # The engine's note of a container, whose fields may be gone.
                given = {field.name: given[field.name] for field in fields(kind) if field.name in given}
            return kind(**given)
    return value


def _class_named(qualified: str) -> type:
    package, name = qualified.split(".")
    found = [getattr(module, name) for module in _MODULES[package] if hasattr(module, name)]
    assert found, f"the class {name} has moved: add its module to _MODULES"
    return found[0]
