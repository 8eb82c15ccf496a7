"""The interface that the parts of a ``Participant`` need from it."""

from __future__ import annotations

from typing import Protocol

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.replication.failover.protocol import Record, Voter
from gary.core.replication.failover.records import SavedGroup
from gary.core.replication.node_interface import ReplicatingNode
from gary.core.replication.store.local_store import LocalStore
from gary.model.identity import Slot


class CheckedGroup(Protocol):
    here: ReplicatingNode
    deployment: Deployment
    saved: SavedGroup
    store: LocalStore
    is_exiting: bool

    @property
    def id(self) -> str: ...

    @property
    def state(self) -> State: ...

    @property
    def slots(self) -> tuple[Slot, ...]: ...

    @property
    def data_slots(self) -> tuple[Slot, ...]: ...

    @property
    def voter(self) -> Voter: ...

    @property
    def record(self) -> Record: ...

    @property
    def now(self) -> float: ...

    @property
    def is_dropped(self) -> bool: ...

    def tell(self, message: str) -> None: ...

    def wake(self, at: float) -> None: ...

    def is_due(self, at: float) -> bool: ...
