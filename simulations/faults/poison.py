"""A fault that sends malformed document changes, which a correct agent never produces."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from crdt.messages import Push, PushPurpose
from gary.core.messaging.messages import Sync, encode
from gossip import Lane, Send
from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.host import Host


@dataclass(frozen=True, slots=True)
class Poison:
    """A fault in which a deployment's member sends random bytes or a corrupted change to the other members."""

    about: ClassVar[str] = "members send corrupted document changes"
    evidence: ClassVar[tuple[str, ...]] = ("poisoned",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        holders = world.holders("")
        if not holders:
            return None
        host = world.rng.choice(holders)
        agent = host.agent
        assert agent is not None
        id = world.rng.choice(sorted(agent.deployments))
        deployment = agent.deployments[id]
        peers = [node for node in sorted(deployment.state.members) if node != agent.node]
        changes = deployment.document.replica.recent(4)
        for node in peers:
            member = agent.swim.member(node)
            if member is not None:
                payload = encode(Sync(id, deployment.document.epoch, _broken(world.rng, changes)))
                (send,) = agent.swim.send(node, payload, Lane.BULK)
                assert isinstance(send, Send)
                # Bypass the driver, so that checkers do not attribute this frame to the agent.
                world.cluster.network.send(host.address, agent.node, send.peer, Lane.BULK, send.frame)
                world.cluster.counters["poisoned"] += 1
        return no_undo if peers else None


def _broken(rng: random.Random, changes: Sequence[bytes]) -> bytes:
    """Return a malformed sync message: random bytes, a push of random bytes, or a change with one bit flipped."""
    match rng.randrange(3):
        case 0:
            return rng.randbytes(rng.randrange(200))
        case 1:
            return Push(PushPurpose.PUBLISH, (rng.randbytes(rng.randrange(1, 200)),)).encode()
        case _:
            change = bytearray(rng.choice(changes) if changes else b"\0")
            change[rng.randrange(len(change))] ^= 1 << rng.randrange(8)
            return Push(PushPurpose.PUBLISH, (bytes(change),)).encode()
