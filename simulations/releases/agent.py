"""Adapt an agent of a released Gary version to the interface that the current simulator expects.

Inputs are translated into the release's classes, and its effects into the current ones. Checkers read its documents
with the current code, regardless of how the release interprets them.
"""

from __future__ import annotations

import random
from dataclasses import fields, replace
from functools import lru_cache
from typing import Any

from crdt import Replica
from gary.core.access.trust import state as standing
from gary.core.access.trust.keys import SEED_SIZE_BYTES
from gary.core.agent import Agent, Settings
from gary.core.boot import boot, refused
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.document_write_rules import permit
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.nodes.node_profile import Profile, decode_profile
from gary.model.errors import StorageFailed
from gary.model.identity import DeploymentId, NodeId
from gary.model.versions import is_too_old
from gary.storage.base import Storage
from gossip import Roll, SwimConfig, VersionRange
from simulations import certificate_issuer
from simulations.releases.release import Release, ReleaseProxy, release_of

_READER = b"\xfd" * 24
_VIEW_FIELDS = frozenset(field.name for field in fields(ClusterView)) - {"alive"}


class ReleasedDeployment(ReleaseProxy):
    """A deployment on an agent of an older release. ``document`` is its document as the current code reads it."""

    def __init__(self, it: Any, release: Release) -> None:
        super().__init__(it, release)
        self._replica: Any = None
        self._document = Document(Replica(_READER, MAPS), "")

    @property
    def document(self) -> Document:
        theirs = self.it.document.replica
        if theirs is not self._replica:  # The document was compacted into a new epoch.
            self._replica, self._document = theirs, Document(Replica(_READER, MAPS), "")
        mine = self._document.replica
        if mine.heads() != theirs.heads():
            mine.apply(theirs.changes_since(mine.heads()), permit)
        return self._document

    @property
    def state(self) -> State:
        return self.document.state


class ReleasedAgent(ReleaseProxy):
    """Wraps an agent of an older release in the interface of the current ``gary.core.agent.Agent``."""

    def __init__(self, it: Any, release: Release, public_key: bytes) -> None:
        super().__init__(it, release)
        self.public_key = public_key
        self._deployments: dict[DeploymentId, ReleasedDeployment] = {}
        self._states: dict[str, tuple[State, Any]] = {}

    def adopt(
        self,
        roll: Roll,
        epochs: dict[NodeId, int],
        profiles: dict[NodeId, Profile],
        now: float,
        older: frozenset[NodeId],
    ) -> None:
        known, read = _as_known_to(self.release, roll)
        self.it.adopt(known, epochs, read, now, older)

    @property
    def deployments(self) -> Any:
        """Return the agent's deployments as ``ReleasedDeployment`` objects, keyed by ID."""
        known = self._deployments
        self._deployments = {
            id: known[id] if id in known and known[id].it is it else ReleasedDeployment(it, self.release)
            for id, it in self.it.deployments.items()
        }
        return self._deployments

    @property
    def alive(self) -> Any:
        return self.it.alive

    def view(self, state: State) -> ClusterView:
        """Return the released agent's view of the cluster for a deployment, translating ``state`` and the result."""
        known = self._states.get(state.name)
        if known is None or known[0] is not state:
            known = self._states[state.name] = state, self.release.to_released(state)
        view = ReleaseProxy(self.it.view(known[1]), self.release)
        named = (field.name for field in fields(view.it) if field.name in _VIEW_FIELDS)
        return ClusterView(alive=self.alive, **{name: getattr(view, name) for name in named})


def create_released_agent(
    version: str,
    storage: Storage,
    settings: Settings,
    *,
    address: str,
    swim_config: SwimConfig,
    rng: random.Random,
    wall_s: float,
    agent_wait_s: float,
) -> ReleasedAgent:
    """Create an agent of the release ``version`` from the state in ``storage``, as that release's daemon would.

    Raises ``StorageFailed``.
    """
    release = release_of(version)
    found = storage.load()
    if found.needed > release.reads:
        raise StorageFailed(f"Gary {version} cannot read this state, which a later version has written")
    identity, writes = release.own(boot)(release.to_released(found), rng.randbytes)
    if not identity.is_founded:
        seed = rng.randbytes(SEED_SIZE_BYTES)
        founded = certificate_issuer.answer(release.to_present(release.own(standing.found)(seed, identity.node)), rng)
        writes += release.own(standing.founding_writes)(seed, release.to_released(founded), wall_s)
    try:
        storage.write(release.to_present(writes))
    except StorageFailed as error:
        if not identity.is_founded:
            raise
        identity = release.own(refused)(identity, writes, error)
    durable = replace(storage.load(), set_aside=found.set_aside)
    own = release.module("gossip").VERSIONS
    speaks = VersionRange(own.lowest, min(own.highest, settings.speaks.highest))
    announced = settings.version if is_too_old(settings.version) else version  # It can stand in for an older one.
    begun = release.own(Agent)(
        settings=release.to_released(replace(settings, version=announced, speaks=speaks)),
        boot=identity,
        stored=release.to_released(durable),
        runtimes=("docker",),
        address=address,
        swim_config=release.to_released(swim_config),
        rng=rng,
        entropy=rng.randbytes,
        agent_wait_s=agent_wait_s,
    )
    return ReleasedAgent(begun, release, identity.key.public)


@lru_cache(4)
def _as_known_to(release: Release, roll: Roll) -> tuple[Any, dict[NodeId, Any]]:
    """Return the member list ``roll`` in the classes of ``release``, and the node profiles as that release decodes
    them.
    """
    published = [publication for node in roll.nodes if (publication := roll.directory.publication(node)) is not None]
    members = release.to_released((tuple(roll.members.values()), published))
    decode = release.own(decode_profile)
    profiles = {publication.node: decode(publication.advertisement.body) for publication in published}
    known = {node: profile for node, profile in profiles.items() if profile is not None}
    return release.module("gossip").Roll(*members), known
