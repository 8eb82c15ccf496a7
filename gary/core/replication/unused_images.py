"""Unmount the disk images of removed applications, whenever no command uses them. ``OpenStore`` mounts one again."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from gary.core.io.snapshot_requests import ReleaseStores
from gary.core.replication.node_interface import ReplicatingNode
from gary.model.identity import DeploymentId
from gossip.backoff import Backoff

if TYPE_CHECKING:
    from gary.core.replication.store.local_store import LocalStore

_RETRY = Backoff(1.0, 600.0)
"""An image stays busy while an operator's shell is in it."""


class UnusedImages:
    """``is_changing``: whether a command is changing a deployment's stores."""

    def __init__(self, here: ReplicatingNode, is_changing: Callable[[DeploymentId], bool]) -> None:
        self._node = here
        self._is_changing = is_changing
        self._mounted: dict[DeploymentId, list[LocalStore]] = {}
        self._readers: Counter[DeploymentId] = Counter()
        self._pauses_s: dict[DeploymentId, float] = {}

    def note(self, deployment: DeploymentId, stores: Iterable[LocalStore] = ()) -> None:
        """Note that an image may be mounted. The last requests of the dropped groups' ``stores`` may still run."""
        self._mounted.setdefault(deployment, []).extend(stores)

    @contextmanager
    def reading(self, deployment: DeploymentId) -> Iterator[None]:
        """Leave the deployment's image mounted during the block."""
        self._readers[deployment] += 1
        try:
            yield
        finally:
            self._readers -= Counter((deployment,))

    def flush(self) -> None:
        here = self._node
        for id, stores in list(self._mounted.items()):
            # Without a tombstone, this node may have lost the document of an application that still runs.
            if id in here.deployments or id not in here.tombstones:
                del self._mounted[id]
                continue
            is_used = id in self._readers or self._is_changing(id) or here.engines.containers(id)
            if not is_used and not any(store.is_busy for store in stores):
                del self._mounted[id]
                here.questions.ask(ReleaseStores(id), partial(self._released, id), partial(self._failed, id))

    def _released(self, deployment: DeploymentId, answer: None) -> None:
        self._pauses_s.pop(deployment, None)

    def _failed(self, deployment: DeploymentId, reason: str) -> None:
        pause_s = self._pauses_s[deployment] = _RETRY.after(self._pauses_s.get(deployment, 0.0))
        self._node.clock.after(pause_s, lambda now: self.note(deployment))
