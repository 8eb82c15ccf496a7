"""Decide whose usage samples and logs this host keeps. The driver writes and expires them.

They belong to an *owner*: one instance of a deployment. Only a member may store them (rule 2), so a node stays a member
while it has any. A removal therefore reaches every host that has some, also one that is down at the time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from gary.core.deployments.documents.membership_proofs import digest
from gary.core.deployments.documents.state import State
from gary.core.io.io_requests import IoRequests
from gary.core.io.past_requests import DeletePast
from gary.model.identity import DeploymentId, is_one_off
from gary.runtime.base import Labels


class Past:
    """``state_of`` returns None for a deployment of which this node is not a member."""

    def __init__(self, state_of: Callable[[DeploymentId], State | None], questions: IoRequests) -> None:
        self._state_of = state_of
        self._questions = questions
        self._stored: frozenset[str] = frozenset()

    def owners(self, id: DeploymentId) -> tuple[str, ...]:
        """Return the owners that are not removed. An instance's ID is a secret, so the name has only its digest."""
        state = self._state_of(id)
        return () if state is None else tuple(_owner(id, instance) for instance in sorted(state.instances))

    def owner_of(self, labels: Labels) -> str:
        """Return the owner of a container, or an empty string if nothing of it may be kept.

        The output of ``gary run`` has gone to its client, and may be a dump of a database.
        """
        owner = _owner(labels.deployment, labels.generation.partition(".")[0])
        return owner if owner in self.owners(labels.deployment) and not is_one_off(labels.slot) else ""

    def has(self, id: DeploymentId) -> bool:
        return bool(self._stored) and not self._stored.isdisjoint(self.owners(id))

    def found(self, owners: Iterable[str]) -> None:
        """Take note of all owners that have something on this host's disk."""
        self._stored = frozenset(owners)
        self.delete_unwanted()

    def delete_unwanted(self) -> None:
        """Delete what belongs to a deployment that was removed, or that this node has left."""
        if unwanted := sorted(each for each in self._stored if each not in self.owners(each.partition(".")[0])):
            self._stored = self._stored.difference(unwanted)
            self._questions.ask(DeletePast(tuple(unwanted)), lambda _: None)


def _owner(id: DeploymentId, instance: str) -> str:
    return f"{id}.{digest(instance)}"
