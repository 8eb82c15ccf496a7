"""Test factories for nodes, specs, promises, views, and document copies that merge with permission checks."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from crdt import Replica
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.document_write_rules import permit
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.members import DocumentMember, MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.claims import HomeRecord, claims_of
from gary.core.host.resources import AvailableResources
from gary.model.identity import Claim, Generation, NodeId, Slot
from gary.spec import Service, Spec

NODES: tuple[NodeId, ...] = tuple(f"{number:032x}" for number in range(1, 9))
A, B, C, D, E = NODES[:5]
INSTANCE = "life1"
G1, G2, G3 = (Generation(INSTANCE, clock << 16, A) for clock in (1, 2, 3))

_actors = itertools.count(1)


def service(name: str = "web", **fields: Any) -> Service:
    return Service(name=name, **{"image": "shop/web:1", **fields})


def spec(*services: Service, resilience: int = 3) -> Spec:
    return Spec(name="shop", services=services or (service(),), resilience=resilience)


def promise(
    node: NodeId, slot: Slot = "web/1", *, lamport: int = 1, generation: Generation = G1, **fields: Any
) -> Promise:
    given = {"boot_epoch": 1, "state": PromiseState.HEALTHY, **fields}
    return Promise(node=node, slot=slot, claim=Claim(lamport, node), generation=generation, **given)


def view(node: NodeId = A, alive: Iterable[NodeId] = NODES[:3], **fields: Any) -> ClusterView:
    return ClusterView(node, dict.fromkeys(sorted({node, *alive}), 1), **fields)


def members(*nodes: NodeId) -> dict[NodeId, DocumentMember]:
    return {node: DocumentMember(MemberRole.MEMBER, node) for node in nodes}


def claims(*records):
    """Return the claims of home records, and the other claims as they are."""
    return tuple(c for each in records for c in (claims_of(each) if isinstance(each, HomeRecord) else (each,)))


def state(
    *promises: Promise, specs: Mapping[Generation, Spec] | None = None, homes=(), moves=(), **fields: Any
) -> State:
    given = {"members": members(*NODES[:3]), "volume_claims": claims(*homes, *moves), **fields}
    return State(specs={G1: spec()} if specs is None else specs, promises=promises, **given)


def room(node: NodeId = A, **fields: Any) -> AvailableResources:
    given = {
        "runtimes": ("docker",),
        "free_cpus": 100.0,
        "free_memory_bytes": 1 << 40,
        "free_containers": 100,
        **fields,
    }
    return AvailableResources(node=node, **given)


class Copy:
    """One node's copy of a document. Changes are not sent automatically; ``log`` lists every change that it wrote."""

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.document = Document(Replica(bytes.fromhex(node) + next(_actors).to_bytes(8, "big"), MAPS), node)
        self.log: list[bytes] = []

    @property
    def state(self) -> State:
        return self.document.state

    def draft(self) -> Draft:
        return self.document.draft()

    def write(self, draft: Draft) -> bytes:
        change = self.document.commit(draft)
        if change:
            self.log.append(change)
        return change

    def write_raw(self, name: str, key: str, value: bytes) -> bytes:
        """Write a raw value, without the checks of ``Draft``."""
        change = self.document.replica.put({(name, key): value})
        self.log.append(change)
        return change

    def hear(self, changes: Sequence[bytes]) -> tuple[str, ...]:
        """Apply changes and return the reasons for those that were rejected."""
        return tuple(refusal.reason for refusal in self.document.replica.apply(changes, permit).refused)


def merge_all(copies: Sequence[Copy]) -> None:
    """Apply the changes of every copy to every other copy."""
    changes = [change for copy in copies for change in copy.document.replica.changes_since(())]
    for copy in copies:
        copy.hear(changes)
