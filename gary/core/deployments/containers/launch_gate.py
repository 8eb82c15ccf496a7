"""The only way to create or start a container: a launch needs a ``Clearance``, and only ``clear`` gives one.

Thawing needs none, because a frozen container has never stopped.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.deployments.containers.launch_facts import LaunchFacts
from gary.core.deployments.containers.obstacles import Obstacle, ObstacleCode, Purpose, obstacle
from gary.model.reasons import Reason
from gary.runtime.base import StartRequest

_UNCHECKED = Obstacle(ObstacleCode.UNCHECKED, Reason("checking its image, files and networks"), is_shown=False)


@dataclass(frozen=True, slots=True)
class Clearance:
    """The permission to create the container of ``facts`` now, and to start it if ``purpose`` says so."""

    facts: LaunchFacts
    purpose: Purpose

    def launch(self, request: StartRequest, *, only_creates: bool = False) -> None:
        """Add the container's networks to ``request``, and launch it. The deployment gets the result."""
        facts = self.facts
        assert request.labels.slot == facts.slot
        assert only_creates or self.purpose in Purpose.START
        assert facts.runtime is not None
        facts.here.launcher.launch(facts.runtime, facts.attached.applied_to(request), only_creates=only_creates)


def clear(facts: LaunchFacts, purpose: Purpose) -> Clearance | Obstacle:
    """Return the permission to launch a container, or the obstacle.

    If no rule applies, the host must confirm the image, the files and the networks. That may begin a check, after which
    the deployment is evaluated again. A replacement does not wait for its networks, because it is not started yet.
    The networks must be isolated if the service is, and only then.
    """
    assert purpose in Purpose.LAUNCH
    if found := obstacle(facts, purpose):
        return found
    if not facts.here.supply.check(facts.id, facts.service):
        return _UNCHECKED
    is_ready = purpose is Purpose.REPLACEMENT or facts.here.networks.check(
        facts.id, facts.attached.attachments, is_isolated=facts.service.is_isolated
    )
    return Clearance(facts, purpose) if is_ready else _UNCHECKED
