"""Check the containers that an operator has paused, and those that their agent must freeze."""

from __future__ import annotations

from typing import Final

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.io.effects import Effect, StopContainer
from gary.core.io.fence_requests import FreezeContainer
from gary.core.io.io_requests import RequestIo
from gary.model.identity import service_of
from gary.model.reasons import ReasonCode
from gary.runtime.base import Container, ContainerState
from simulations.checkers.base import Checker
from simulations.checkers.expected import is_expected
from simulations.checkers.failover import LEASE_S
from simulations.cluster import Cluster
from simulations.host import Host

REACTION_S: Final = 10.0
"""How long an agent may take to react while its host has no fault."""


class PausedContainers(Checker):
    """Checks how agents react to ``docker pause`` and ``docker unpause``.

    - The slot of a paused container is not healthy. ``Problems`` and ``Requests`` check what follows from that.
    - A container behind a closed fence is frozen or stopped, also after an operator has unpaused it. A restarted agent
      does not know when its predecessor's lease ends, and may wait for the length of one.
    - An agent that reports an operator's pause does not thaw that container. Before that, it may take the pause for its
      own. It does not stop the container either, unless the service or its networks have changed.
    """

    name = "pauses"
    about = "a paused container is reported and left alone, and a fenced one is frozen"
    watches = (RequestIo, StopContainer)

    def __init__(self) -> None:
        super().__init__()
        self._wrong_since_s: dict[tuple[int, str, str], float] = {}
        self._started_s: dict[tuple[Host, int], float] = {}
        self._reported: set[tuple[Host, int, str]] = set()
        """The pauses that were reported at the last look. The input that thaws one may also rewrite its promise."""

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        request = effect.question if isinstance(effect, RequestIo) else effect
        if not host.operator_pauses or not isinstance(request, StopContainer | FreezeContainer):
            return
        if isinstance(request, FreezeContainer) and request.only_suspension:  # The container stays paused.
            return
        container = next((c for c in host.engine.present(cluster.clock.now) if c.id == request.container_id), None)
        if container is None or not host.is_paused_by_operator(container):
            return
        promise = _promise_for(host, container)
        if promise is None:
            return
        is_reported = promise.reason_code is ReasonCode.PAUSED
        may_be_rewired = container.labels.wiring and host.private_network
        if isinstance(request, StopContainer):
            if is_reported and not may_be_rewired and _is_wanted(host, container, promise):
                self.found(cluster, f"{host.name} stopped {promise.slot}, which an operator has paused")
        elif not request.is_frozen and (is_reported or (host, host.life, container.id) in self._reported):
            self.found(cluster, f"{host.name} thawed {promise.slot}, which an operator has paused")

    def look(self, cluster: Cluster) -> None:
        now, before, self._wrong_since_s = cluster.clock.now, self._wrong_since_s, {}
        self._reported = {
            (host, host.life, container.id)
            for host in cluster.live()
            for container in (host.engine.present(now) if host.operator_pauses else ())
            if (promise := _promise_for(host, container)) and promise.reason_code is ReasonCode.PAUSED
        }
        for host in cluster.live():
            started_s = self._started_s.setdefault((host, host.life), now)
            if not (host.fences or host.operator_pauses) or host.has_fault or host.engine_error_chance:
                continue
            for container in host.engine.present(now):
                if problem := _problem(host, container, now, started_s):
                    key = host.life, container.id, problem
                    if now <= (since_s := before.get(key, now)) + REACTION_S:
                        self._wrong_since_s[key] = since_s
                    else:
                        self.found(cluster, f"{problem} for {REACTION_S:g} s")


def _is_wanted(host: Host, container: Container, promise: Promise) -> bool:
    """Whether no deploy, scale or removal has ended ``promise``. A slot with data is withdrawn only after its stop."""
    assert host.agent is not None
    state = host.agent.deployments[container.labels.deployment].state
    return state.versions.is_current(promise) and is_expected(state.spec, promise.slot)


def _problem(host: Host, container: Container, now: float, agent_started_s: float) -> str:
    if container.state is not ContainerState.RUNNING or (promise := _promise_for(host, container)) is None:
        return ""
    if container.is_paused and promise.state is PromiseState.HEALTHY:
        return f"{host.name} has called the paused {promise.slot} healthy"
    due_s = max(host.fenced_from_s(container.id), agent_started_s + LEASE_S)
    if not container.is_paused and due_s <= now:
        return f"{host.name} has let {promise.slot} run behind its closed fence"
    return ""


def _promise_for(host: Host, container: Container) -> Promise | None:
    """Return the promise that ``container`` fulfils, if its host's agent is up."""
    labels = container.labels
    deployment = host.agent.deployments.get(labels.deployment) if host.agent is not None else None
    if deployment is None or (promise := deployment.state.promise(host.node, labels.slot)) is None:
        return None
    wanted = deployment.state.versions.fingerprints.get((promise.generation, service_of(labels.slot)))
    return promise if wanted == labels.fingerprint else None
