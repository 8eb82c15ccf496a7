"""Check that the slots which an evaluation has left out had nothing to do."""

from __future__ import annotations

from functools import partial

from gary.core.agent import Agent
from gary.core.deployments.deployment import Deployment
from gary.core.io.effects import Effect, SetAlarm
from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.host import Host


class Resting(Checker):
    """Runs the full evaluation of each deployment whose last evaluation skipped a slot."""

    name = "resting"
    about = "a full evaluation finds nothing to do after an evaluation of only the changed slots"

    def look(self, cluster: Cluster) -> None:
        for host in cluster.live():
            if host.agent is not None and not (host.is_paused or host.late_at > cluster.clock.now):
                for deployment in list(host.agent.deployments.values()):
                    if deployment.resting.skipped and not deployment.unwritten:
                        cluster.act(host, partial(self._compare, cluster, host, deployment))

    def _compare(self, cluster: Cluster, host: Host, deployment: Deployment, agent: Agent, now: float) -> list[Effect]:
        deployment.evaluate(now, in_full=False)  # News may have waited for the end of a pause.
        effects = agent.here.take_effects()
        if not all(isinstance(effect, SetAlarm) for effect in effects):
            return effects
        deployment.evaluate(now)
        missed = agent.here.take_effects()
        if work := sorted({type(effect).__name__ for effect in missed}):
            self.found(cluster, f"{host.name} left slots of {deployment.name} out, and so missed: {', '.join(work)}")
        return effects + missed
