"""The only way to create or start a container: a launch needs a ``Clearance``, and only ``clear`` gives one.

Thawing needs none, because a frozen container has never stopped.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.deployments.containers.launch_facts import LaunchFacts
from gary.core.deployments.containers.obstacles import Obstacle, ObstacleCode, Purpose, obstacle
from gary.runtime.base import StartRequest

_UNCHECKED = Obstacle(ObstacleCode.UNCHECKED, "checking its image, files and networks", is_shown=False)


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
        facts.here.supply.launch(facts.runtime, facts.attached.applied_to(request), only_creates=only_creates)


def clear(facts: LaunchFacts, purpose: Purpose) -> Clearance | Obstacle:
    """Return the permission to launch a container, or the obstacle.

    If no rule applies, the host must confirm the image, the files and the networks. That may begin a check, after which
    the deployment is evaluated again. A replacement does not wait for its networks, because it is not started yet.
    """
    assert purpose in Purpose.LAUNCH
    if found := obstacle(facts, purpose):
        return found
    if not facts.here.supply.check(facts.id, facts.service):
        return _UNCHECKED
    if purpose is not Purpose.REPLACEMENT and not facts.here.networks.check(facts.id, facts.attached.attachments):
        return _UNCHECKED
    return Clearance(facts, purpose)
