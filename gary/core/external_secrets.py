"""External secrets and configs, as one node has to do with them.

Each is a deployment without services. The members of the applications that use it hold its document, and say so there
as its *guests*. They are let in as into a shared network: by a proof of the instance, which the application's spec has.
An application has its own copy of the value (``deployments.secret_values``), so its containers never wait for this.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.deployments.addresses import SharedEndpoint
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.secret_values import Value
from gary.core.enrolment import Enrolment
from gary.core.outbox import Outbox
from gary.core.shared_networks import ask_to_be_let_in
from gary.identity import DeploymentId, Generation, NodeId
from gary.spec.external import PREFIX, external_files

ASK_AGAIN_S = 2.0


class ExternalSecrets:
    """``deployments``: those held here, as they change. ``evaluate``: let one of them look at its state anew."""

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
        """Generation and instances of the secrets here and of their users, when they last heard of each other."""
        self._is_due = False
        self._asks = 0
        self._is_asking = False

    def values(self, origins: Mapping[str, Generation]) -> dict[str, Value]:
        """Of those secrets whose documents are here, have that instance, and have come as far as that generation."""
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
        """One for each application here that uses it, by its id alone. It is healthy if it has the present value."""
        state = self._deployments[secret].state
        name, found = state.name.removeprefix(PREFIX), []
        for id, deployment in sorted(self._deployments.items()):
            spec, origin = deployment.state.spec, deployment.state.secrets.get(name)
            if spec is not None and origin is not None and origin.instance in state.instances:
                has_it = all(file.payload == state.value for file in external_files(spec) if file.external == name)
                found.append(SharedEndpoint(self._node, f"{id}/1", id, is_healthy=has_it, has_virtual=False))
        return found

    def look_soon(self) -> None:
        """A document may have changed, come or gone."""
        self._is_due = True

    def consider(self) -> None:
        """Let secrets say who uses them, and applications take up new values."""
        if not self._is_due:
            return
        self._is_due = False
        states = ((id, deployment.state) for id, deployment in self._deployments.items())
        seen = {id: (state.effective, state.instances) for id, state in states if state.secrets or state.value}
        if seen == self._seen:
            return
        self._seen = seen
        for id in seen:
            self._evaluate(id)
        if not self._is_asking:
            self._ask_for_missing(self._clock.now)

    def ask_for(self, origins: Mapping[str, Generation]) -> bool:
        """Ask for those of these documents that are not here. Returns whether there are any."""
        self._asks += 1
        missing = [name for name in sorted(origins) if self._id_of(name) not in self._deployments]
        for name in missing:
            id, instance = self._id_of(name), origins[name].instance
            ask_to_be_let_in(self._node, self._cluster, self._outbox, id, instance, self._asks)
        return bool(missing)

    def _ask_for_missing(self, now: float) -> None:
        used = [entry for deployment in self._deployments.values() for entry in deployment.state.secrets.items()]
        self._is_asking = self.ask_for(dict(sorted(used, key=lambda entry: entry[1].order)))
        if self._is_asking:
            self._clock.after(ASK_AGAIN_S, self._ask_for_missing)

    def _id_of(self, name: str) -> DeploymentId:
        return self._enrolment.id_of(PREFIX + name)
