"""Limits the number of nodes that a deploy may give to an application's global services. No IO."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from gary.core.commands.node_names import listed
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.host.resources import AvailableResources
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Mode, Service, Spec

MEMBERS_MAX: Final = 128
_FIX: Final = "use a replicated service, or constraints that match fewer nodes"


def check_global_limit(old: Spec | None, new: Spec, rooms: Sequence[AvailableResources]) -> list[str]:
    """Raise ``CommandError`` if the global services of ``new`` match too many of the nodes with these ``rooms``.

    A cluster can outgrow the limit after a deploy. The application must still get updates then, so one that matches no
    more nodes than ``old`` only gets the returned warning.
    """
    services = _global_services(new)
    if (count := _count_matches(services, rooms)) <= MEMBERS_MAX:
        return []
    names = listed([service.name for service in services])
    if old is not None and count <= _count_matches(_global_services(old), rooms):
        return [f"{names}: {count} nodes match, but Gary supports at most {MEMBERS_MAX} for an application; {_FIX}"]
    message = f"cannot deploy {names} globally to {count} nodes: an application can span at most {MEMBERS_MAX}"
    raise CommandError(ErrorCode.REFUSED, message, _FIX)


def _global_services(spec: Spec) -> list[Service]:
    return [service for service in spec.services if service.mode is Mode.GLOBAL]


def _count_matches(services: Sequence[Service], rooms: Sequence[AvailableResources]) -> int:
    return sum(any(is_suitable(service, room, is_running_there=False) for service in services) for room in rooms)
