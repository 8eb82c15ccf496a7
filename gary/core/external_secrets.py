"""Fetch external secrets and configs for the applications on this node, and propagate new values to them.

Each secret or config is a deployment without services. The members of the applications that use it hold its document,
and list themselves there as ``SharedEndpoint`` entries. As with a shared network, they gain access by proving that they
know the instance id, which is in the application's spec. Each application has its own copy of the value
(``deployments.secret_values``), so its containers never wait for this module.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.generations.external_secret_values import Value
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.enrolment import Enrolment
from gary.core.outbox import Outbox
from gary.core.shared_networks import request_access
from gary.identity import DeploymentId, Generation, NodeId
from gary.spec.external import PREFIX, external_files

ASK_AGAIN_S = 2.0


class ExternalSecrets:
    """The link between this node's applications and the external secrets and configs that they use.

    ``deployments`` is a live view of this node's deployments. ``evaluate`` schedules one of them to be reconciled.
    """

    def __init__(
        self,
        node: NodeId,
        clock: Clock,
        cluster: Cluster,
        enrolment: Enrolment,
        outbox: Outbox,
        deployments: Mapping[DeploymentId, Deployment],
        evaluate: Callable[[DeploymentId], None],
    ) -> None:
        self._node = node
        self._clock = clock
        self._cluster = cluster
        self._enrolment = enrolment
        self._outbox = outbox
        self._deployments = deployments
        self._evaluate = evaluate
        self._seen: dict[DeploymentId, tuple[Generation | None, frozenset[str]]] = {}
        """The generation and instances of each local secret and of each application that uses one, when last
        synchronized.
        """
        self._changed: set[DeploymentId] = set()
        self._asks = 0
        self._is_asking = False

    def values(self, origins: Mapping[str, Generation]) -> dict[str, Value]:
        """Return the values of the secrets in ``origins`` that this node has, at the given version or a later one.

        A secret with the same name but another instance id is left out.
        """
        found: dict[str, Value] = {}
        for name, origin in origins.items():
            held = self._deployments.get(self._id_of(name))
            if held is None or origin.instance not in held.state.instances:
                continue
            generation, payload = held.state.effective, held.state.value
            if generation is not None and payload is not None and generation.order >= origin.order:
                found[name] = Value(generation, payload)
        return found

    def guests(self, secret: DeploymentId) -> list[SharedEndpoint]:
        """Return an entry for each local application that uses ``secret``, identified only by its deployment id.

        An entry is healthy if the application has the secret's current value.
        """
        state = self._deployments[secret].state
        name, found = state.name.removeprefix(PREFIX), []
        for id, deployment in sorted(self._deployments.items()):
            spec, origin = deployment.state.spec, deployment.state.secrets.get(name)
            if spec is not None and origin is not None and origin.instance in state.instances:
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
        candidates, self._changed = self._changed | self._seen.keys(), set()
        states = ((id, self._deployments[id].state) for id in sorted(candidates & self._deployments.keys()))
        seen = {id: (state.effective, state.instances) for id, state in states if state.secrets or state.value}
        if seen == self._seen:
            return
        self._seen = seen
        for id in seen:
            self._evaluate(id)
        if not self._is_asking:
            self._ask_for_missing(self._clock.now)

    def ask_for(self, origins: Mapping[str, Generation]) -> bool:
        """Request the secrets in ``origins`` that this node lacks from other nodes. Return whether any were missing."""
        self._asks += 1
        missing = [name for name in sorted(origins) if self._id_of(name) not in self._deployments]
        for name in missing:
            id, instance = self._id_of(name), origins[name].instance
            request_access(self._node, self._cluster, self._outbox, id, instance, self._asks)
        return bool(missing)

    def _ask_for_missing(self, now: float) -> None:
        used = [entry for deployment in self._deployments.values() for entry in deployment.state.secrets.items()]
        self._is_asking = self.ask_for(dict(sorted(used, key=lambda entry: entry[1].order)))
        if self._is_asking:
            self._clock.after(ASK_AGAIN_S, self._ask_for_missing)

    def _id_of(self, name: str) -> DeploymentId:
        return self._enrolment.id_of(PREFIX + name)
