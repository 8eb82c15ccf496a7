"""Fetch external secrets and configs for the applications on this node, and propagate new values to them.

Each secret or config is a deployment without services. The members of the applications that use it hold its document,
and list themselves there as ``SharedEndpoint`` entries. As with a shared network, they gain access by proving that they
know a token, which is in the application's spec (``secret_access``). Each application has its own copy of the value
(``external_secret_values``), so its containers never wait for this module.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from gary.core.access.key_access import KeyAccess
from gary.core.clock import Clock, DelayedCall
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import SEEDS
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.external_secret_values import Value
from gary.core.deployments.generations.secret_access import SecretAccess
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.messaging.outbox import Outbox
from gary.core.networks.shared_networks import request_access
from gary.core.nodes.cluster import Cluster
from gary.core.storage.enrolment import Enrolment
from gary.model.identity import DeploymentId, Generation, NodeId
from gary.spec.external import PREFIX, external_files

ASK_AGAIN_S = 2.0


class _Summary(NamedTuple):
    """The ``facts`` of a secret or an application that decide which values go where.

    ``names``: that of the secret, or those of the secrets that the application uses.
    """

    is_secret: bool
    names: frozenset[str]
    facts: tuple[object, ...]


class ExternalSecrets:
    """The link between this node's applications and the external secrets and configs that they use.

    ``deployments`` is a live view of this node's deployments. ``evaluate`` schedules one of them to be reconciled.
    """

    def __init__(
        self,
        node: NodeId,
        clock: Clock,
        key_access: KeyAccess,
        cluster: Cluster,
        enrolment: Enrolment,
        outbox: Outbox,
        deployments: Mapping[DeploymentId, Deployment],
        evaluate: Callable[[DeploymentId], None],
    ) -> None:
        self._node = node
        self._key_access = key_access
        self._cluster = cluster
        self._enrolment = enrolment
        self._outbox = outbox
        self._deployments = deployments
        self._evaluate = evaluate
        self._seen: dict[DeploymentId, _Summary] = {}
        """Each local secret and each application that uses one, when last synchronized."""
        self._changed: set[DeploymentId] = set()
        self._asks = 0
        self._next_ask = DelayedCall(clock, ASK_AGAIN_S, self._ask_for_missing)

    def access(self, secret: Document) -> SecretAccess:
        """Return who may use the secret."""
        state = secret.state
        granted = {key for instance, key in state.grants if instance in state.instances}
        granted |= self._key_access.all_cluster_deployers()
        may_use = self._key_access.may_deploy
        lost = (key for key in granted if not may_use(key, state))
        seeds = [fact.value for (kind, _), fact in secret.facts.items() if kind == SEEDS]
        return SecretAccess(state, seeds, frozenset(lost), may_use)

    def held(self, origins: Mapping[str, Generation]) -> dict[str, SecretAccess]:
        """Return the secrets in ``origins`` that this node has. Another secret with the same name is left out."""
        stored = {name: self._deployments.get(self._id_of(name)) for name in origins}
        found = {name: self.access(each.document) for name, each in stored.items() if each and each.state.value}
        return {name: access for name, access in found.items() if access.has_issued(origins[name].instance)}

    def values(self, origins: Mapping[str, Generation]) -> dict[str, Value]:
        """Return the values for a deploy: those on this node with a valid origin, at that version or a later one."""
        valid = {name: access for name, access in self.held(origins).items() if origins[name].instance in access.tokens}
        return _values(valid, origins)

    def values_for(self, application: State) -> dict[str, Value]:
        """Return the values on this node that ``application`` may have, if they are no older than its own."""
        origins = application.secrets
        held = self.held(origins).items()
        return _values(
            {name: each for name, each in held if not each.objection(application, origins[name].instance)}, origins
        )

    def objections(self, application: State) -> dict[str, str]:
        """Return why ``application`` gets no new values, for each such secret on this node."""
        origins = application.secrets
        found = {name: each.objection(application, origins[name].instance) for name, each in self.held(origins).items()}
        return {name: objection for name, objection in found.items() if objection}

    def guests(self, secret: DeploymentId) -> list[SharedEndpoint]:
        """Return an entry for each local application that may use ``secret``, identified only by its deployment id.

        An entry is healthy if the application has the secret's current value.
        """
        state, access = self._deployments[secret].state, self.access(self._deployments[secret].document)
        name, found = state.name.removeprefix(PREFIX), []
        for id, deployment in sorted(self._deployments.items()):
            spec, origin = deployment.state.spec, deployment.state.secrets.get(name)
            if spec is None or origin is None or not access.has_issued(origin.instance):
                continue
            if not access.objection(deployment.state, origin.instance):
                is_current = all(file.payload == state.value for file in external_files(spec) if file.external == name)
                found.append(SharedEndpoint(self._node, f"{id}/1", id, is_healthy=is_current, has_virtual=False))
        return found

    def look_soon(self, deployment: DeploymentId) -> None:
        """Mark the secrets to be checked again, because ``deployment`` may have been added, changed or removed."""
        self._changed.add(deployment)

    def consider(self) -> None:
        """After a change, update each secret's list of users, and let applications pick up new secret values."""
        if not self._changed:
            return
        candidates, self._changed = self._changed, set()
        changes = {id: versions for id in candidates if (versions := self._update(id))}
        if not changes:
            return
        # A secret affects only the applications that use it, and an application only its secrets.
        affected = {
            (not each.is_secret, name) for versions in changes.values() for each in versions for name in each.names
        }
        for id, seen in sorted(self._seen.items()):
            if id in changes or any((seen.is_secret, name) in affected for name in seen.names):
                self._evaluate(id)
        if not self._next_ask.is_scheduled:
            self._ask_for_missing()

    def _update(self, id: DeploymentId) -> list[_Summary]:
        """Read a deployment again. If it has changed, return its old and its new summary, as far as they exist."""
        old, new = self._seen.pop(id, None), self._summary(id)
        if new is not None:
            self._seen[id] = new
        return [] if old == new else [each for each in (old, new) if each is not None]

    def _summary(self, id: DeploymentId) -> _Summary | None:
        if (deployment := self._deployments.get(id)) is None:
            return None
        document, state = deployment.document, deployment.state
        if not (state.secrets or state.value):
            return None
        names = frozenset(state.secrets or [state.name.removeprefix(PREFIX)])
        keys = {key for key in state.operators if self._key_access.may_deploy(key, state)}
        facts = state.effective, state.instances, keys, state.value and self.access(document).tokens
        return _Summary(not state.secrets, names, facts)

    def ask_for(self, origins: Iterable[tuple[str, Generation]]) -> bool:
        """Request the secrets in ``origins`` that this node lacks from other nodes. Return whether any were missing."""
        self._asks += 1
        missing = sorted(
            {(name, origin.instance) for name, origin in origins if self._id_of(name) not in self._deployments}
        )
        for name, token in missing:
            request_access(self._node, self._cluster, self._outbox, self._id_of(name), token, self._asks)
        return bool(missing)

    def _ask_for_missing(self) -> None:
        # Applications may have different tokens for one secret, of which only some are valid.
        used = [entry for deployment in self._deployments.values() for entry in deployment.state.secrets.items()]
        if self.ask_for(used):
            self._next_ask.schedule()

    def _id_of(self, name: str) -> DeploymentId:
        return self._enrolment.id_of(PREFIX + name)


def _values(secrets: Mapping[str, SecretAccess], origins: Mapping[str, Generation]) -> dict[str, Value]:
    """Return the values of the ``secrets`` that are no older than their ``origins``, each with a valid token."""
    found: dict[str, Value] = {}
    for name, access in secrets.items():
        generation, payload, tokens = access.state.effective, access.state.value, access.tokens
        if generation is not None and payload is not None and tokens:
            value = Value(replace(generation, instance=tokens[0]), payload)
            if value.generation.order >= replace(origins[name], instance=tokens[0]).order:
                found[name] = value
    return found
