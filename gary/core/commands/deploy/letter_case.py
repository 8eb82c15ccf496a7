"""Swarm ignores letter case in the values of constraints, and Gary does not. No IO."""

from __future__ import annotations

from collections.abc import Sequence

from gary.core.deployments.scheduling.placement import case_mismatches
from gary.core.host.resources import AvailableResources
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Spec


def check_letter_case(spec: Spec, rooms: Sequence[AvailableResources]) -> None:
    """Raise ``CommandError`` if that decides where a service runs. It could run on a node that the file excludes."""
    for service in spec.services:
        for mismatch in case_mismatches(service.constraints, rooms):
            hint = "spell the value in the file and on the nodes alike"
            raise CommandError(ErrorCode.REFUSED, f"cannot deploy {service.name}: {mismatch}", hint)
