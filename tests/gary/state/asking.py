"""Prints as JSON the state that Gary loads from a state directory: ``python asking.py DIRECTORY WALL_S``.

``making`` runs this file with a release in ``PYTHONPATH``. ``test_released_directories`` uses the current version.
"""

from __future__ import annotations

import json
import random
import sys
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gary.core.agent import Agent, Settings
from gary.core.boot import boot
from gary.core.deployments.documents.state import State
from gary.core.io.effects import Reply
from gary.core.storage.enrolment import Enrolment
from gary.core.storage.tombstones import Tombstones
from gary.model.formats import READS
from gary.spec import Spec, to_json
from gary.storage.base import Table
from gossip import PROFILES

if TYPE_CHECKING or READS > 3:
    from gary.runtime.process_records import Records
    from gary.transfer.images.blob_store import Store
else:  # The modules had other names in the commit that writes format 3.
    from gary.content.store import Store
    from gary.runtime.records import Records

if TYPE_CHECKING or READS > 8:
    from gary.daemon.old_state import open_storage
else:
    from gary.storage.sqlite import SqliteStorage as open_storage  # noqa: N813

OPERATIONS = ("trust", "invitations", "ps")
FACTS = ("endings", "trials", "rollbacks", "ranges", "subnets", "virtuals", "addresses", "guests")
LATER_FACTS = ("backups", "groups", "runs")
"""The facts that the writers of earlier formats lack."""
ASKED_AT_S = 10.0
"""The agent's uptime when it is queried. In its first seconds an agent delays ``ps`` to wait for its peers."""


def answers(directory: Path, wall_s: float) -> dict[str, Any]:
    """Start an agent without peers on ``directory`` at ``wall_s`` (Unix time), and return all of its state."""
    with closing(open_storage(directory)) as storage:
        stored = storage.load()
    rng = random.Random(0)
    identity, _ = boot(stored, rng.randbytes)
    agent = Agent(
        settings=Settings("asked", {}),
        boot=identity,
        stored=stored,
        runtimes=("process",),
        address="127.0.0.1:1",
        swim_config=PROFILES["lan"],
        rng=rng,
        entropy=rng.randbytes,
    )
    agent.clock(wall_s)
    agent.start(0.0)

    def ask(operation: str) -> object:
        [reply] = (effect for effect in agent.command(1, operation, {}, ASKED_AT_S) if isinstance(effect, Reply))
        return reply.error or reply.item

    enrolment = Enrolment(identity)
    tombstones = Tombstones(stored.records[Table.TOMBSTONE])
    return {
        "node": identity.node,
        "starts": identity.epoch,
        "former": identity.former,
        "peers": {peer.node: peer.address for peer in identity.peers},
        "set aside": stored.set_aside,
        "needed": stored.needed,
        "documents": {
            id: {
                "found by name": enrolment.id_of(deployment.name) == id,
                "epoch": deployment.document.epoch,
                **_describe(deployment.state),
                "stored files": _stored_files(Store(directory / "content", 0), id, deployment.state),
            }
            for id, deployment in agent.deployments.items()
        },
        "tombstones": {id: tombstones.instances(id) for id in stored.records[Table.TOMBSTONE]},
        "containers": _containers(directory / "process"),
        **{operation: ask(operation) for operation in OPERATIONS},
    }


def _describe(state: State) -> dict[str, Any]:
    kinds = [*FACTS, *(kind for kind in LATER_FACTS if hasattr(state, kind))]
    return {
        "specs": {str(generation): to_json(spec) for generation, spec in state.specs.items()},
        "superseded": sorted(map(str, state.superseded)),
        "removed": sorted(state.removed),
        "members": {node: membership.role for node, membership in state.members.items()},
        "promises": {f"{p.node}/{p.slot}": [p.state, str(p.generation), str(p.reason)] for p in state.promises},
        "verdicts": sorted(f"{generation}/{node}/{slot}" for generation, node, slot in state.verdicts),
        "operators": {f"{instance}/{key.hex()}": grant.is_granted for (instance, key), grant in state.grants.items()},
        "malformed": state.malformed,
        "format": state.format,
        "fingerprints": {
            f"{generation}/{name}": value for (generation, name), value in state.versions.fingerprints.items()
        },
        **{kind: json.loads(json.dumps([*map(asdict, getattr(state, kind))], default=str)) for kind in kinds},
        "endings": [{**asdict(each), "reason": str(each.reason)} for each in state.endings],
        **json.loads(json.dumps(_data_places(state))),
    }


def _data_places(state) -> dict[str, Any]:
    if READS <= 8:
        return {kind: [*map(asdict, getattr(state, kind))] for kind in ("homes", "moves")}
    orders = (each for each in state.volume_claims if not (each.name or each.is_confirmed or each.is_adopted))
    moves = [{"slot": each.slot, "turn": each.turn, "to": each.node} for each in orders]
    return {"homes": [*map(asdict, state.data.homes)], "moves": moves}


def _stored_files(store: Store, deployment: str, state: State) -> list[str]:
    """Return the digests of the deployment's uploaded files that are in the store."""
    payloads = (mount.payload for service in state.services.values() for mount in service.mounts)
    return sorted(
        payload.digest for payload in payloads if payload is not None and store.has(deployment, payload.digest)
    )


def _containers(directory: Path) -> dict[str, Any]:
    """Return the process runtime's records, by container ID."""
    return {
        id: {
            "name": record.name,
            "slot": record.labels.slot,
            "node": record.labels.node,
            "spec": to_json(Spec(record.application, (record.service,))),
            "pid": None if (run := record.run()) is None else run.process.pid,
            "exit": (record.exit_code() or (None,))[0],
            "health": record.health(),
            "output": record.stdout.read_text(),
        }
        for id, record in Records(directory).refresh().items()
    }


if __name__ == "__main__":
    json.dump(answers(Path(sys.argv[1]), float(sys.argv[2])), sys.stdout, indent=1, sort_keys=True)
