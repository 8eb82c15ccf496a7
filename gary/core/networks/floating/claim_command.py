"""Run the one-off container that claims a floating address at a provider, or points a DNS record at this host."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.one_off_plans import as_one_off
from gary.core.deployments.jobs.one_offs import OneOff, OneOffPlan, OneOffStage
from gary.core.volumes.moves.node_interface import MovingNode
from gary.spec import Service
from gossip.backoff import Backoff

TIMEOUT_S = 60.0
"""The time limit of a run, unless its service has ``x-gary.timeout``. It includes fetching the image."""
RETRY = Backoff(2.0, 60.0)
REPEAT_S = 300.0
REPEAT_S_MIN = 5.0
"""The pause before a run that a change of the members causes. Providers limit the rate of requests."""
STOP_GRACE_S = 1.0
"""A run that is no longer wanted must not finish, because it would take the address from its holder."""


@dataclass(slots=True)
class _Run:
    """``failure`` is None until the run has a result, and empty after a success."""

    deployment: Deployment
    service: Service
    container: OneOff
    deadline: float
    failure: str | None = None

    @property
    def slot(self) -> str:
        """The name under which the output of a failure is kept."""
        return f"{self.service.name}/1"


class ClaimCommand:
    """The runs for one address. ``ended`` gets the reason for a failure, or an empty string."""

    def __init__(
        self, here: MovingNode, address: str, ended: Callable[[str], None], wake: Callable[[], object]
    ) -> None:
        self._node = here
        self._address = address
        self._ended = ended
        self._wake = wake
        self._run: _Run | None = None
        self._service: Service | None = None
        self._began_at = self._due_at = -math.inf
        self._retry_s = 0.0

    @property
    def is_running(self) -> bool:
        """Whether a container of the command may still exist."""
        run = self._run
        if run is None or self._node.deployments.get(run.deployment.id) is not run.deployment:
            return False
        return run.deployment.local_slots.one_offs.runs.get(run.container.slot) is run.container

    def repeat(self) -> None:
        """Run the command again soon, because another host may have claimed the address since this one began to."""
        self._due_at = min(self._due_at, self._began_at + REPEAT_S_MIN)

    def stop(self) -> None:
        """End the current run without a result. The next ``advance`` begins a new one."""
        self._due_at, self._retry_s = -math.inf, 0.0
        if self._run is not None:
            self._run.failure = self._run.failure or ""
            self._remove_container(self._run)

    def advance(self, deployment: Deployment, name: str) -> float:
        """Take the next step with the service ``name``, and return when the one after it is due at the latest."""
        here, run, service = self._node, self._run, deployment.state.services.get(name)
        if run is not None and run.failure is None:
            self._follow(run)
            if run.failure is None:
                return run.deadline
        if run is not None and run.slot not in here.failures.being_read(deployment.id):
            self._remove_container(run)
        if service is None or self.is_running:
            return math.inf
        if service == self._service and here.clock.now < self._due_at - 1e-6:
            return self._due_at
        self._run = run = self._begin(deployment, service)
        return run.deadline

    def _begin(self, deployment: Deployment, service: Service) -> _Run:
        here, now = self._node, self._node.clock.now
        self._service, self._began_at, self._due_at = service, now, now + REPEAT_S
        one_off = replace(
            as_one_off(service),
            environment=tuple(sorted({**dict(service.environment), **self._variables()}.items())),
            log_driver=service.log_driver,
            stop_grace_period_s=STOP_GRACE_S,
        )
        one_offs = deployment.local_slots.one_offs
        container = one_offs.begin(deployment.state, OneOffPlan(one_off), lambda _: self._on_progress())
        here.supply.look_soon(deployment.id)
        here.evaluate(deployment.id)
        return _Run(deployment, service, container, now + (service.timeout_s or TIMEOUT_S))

    def _on_progress(self) -> None:
        self._wake()

    def _variables(self) -> dict[str, str]:
        settings, host = self._node.settings, self._node.swim.address.rpartition(":")[0].strip("[]")
        labels = {
            f"GARY_LABEL_{re.sub(r'[^A-Z0-9]', '_', key.upper())}": value for key, value in settings.labels.items()
        }
        return {**labels, "GARY_ADDRESS": self._address, "GARY_NODE_NAME": settings.name, "GARY_NODE_ADDRESS": host}

    def _follow(self, run: _Run) -> None:
        one_off, name = run.container, run.service.name
        if one_off.stage is OneOffStage.EXITED and one_off.container is not None:
            code = one_off.container.exit_code
            self._finish(run, f"the claim command {name} exited with code {code}" if code != 0 else "")
        elif one_off.stage is OneOffStage.ENDED:
            self._finish(run, f"cannot run the claim command {name}: {one_off.reason}")
        elif self._node.clock.now >= run.deadline - 1e-6:
            waiting = f": {one_off.reason}" if one_off.reason else ""
            self._finish(
                run, f"the claim command {name} timed out after {run.service.timeout_s or TIMEOUT_S:g} s{waiting}"
            )
        elif one_off.stage is OneOffStage.CREATED:
            one_off.set(OneOffStage.REQUESTED)
            self._node.evaluate(run.deployment.id)

    def _finish(self, run: _Run, failure: str) -> None:
        here, container = self._node, run.container.container
        run.failure = failure
        self._retry_s = RETRY.after(self._retry_s) if failure else 0.0
        if failure:
            self._due_at = here.clock.now + self._retry_s
            here.counters["address_claims_failed"] += 1
            if container is not None and here.engines.runtime_of(container.id):
                here.failures.record(run.deployment.id, run.slot, container, failure)
        self._ended(failure)

    def _remove_container(self, run: _Run) -> None:
        if run.container.stage is not OneOffStage.ENDED:
            run.container.set(OneOffStage.ENDED, "the claim command has ended")
            self._node.evaluate(run.deployment.id)
