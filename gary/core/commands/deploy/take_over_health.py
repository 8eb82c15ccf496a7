"""Refuses to take over a container that is failing under Compose. No IO.

Compose leaves an unhealthy container alone, so a broken check can go unnoticed. Gary would restart it again and again.
"""

from __future__ import annotations

from collections.abc import Mapping

from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot, service_of
from gary.runtime.other_containers import OtherContainer
from gary.spec import Spec


def check_health(spec: Spec, replaced: Mapping[Slot, OtherContainer]) -> None:
    """``replaced``: the container that each slot takes over. Raises ``CommandError``."""
    for slot, container in replaced.items():
        service = spec.service(service_of(slot))
        assert service is not None
        is_disabled = service.healthcheck is not None and service.healthcheck.test == ("NONE",)
        if container.is_crashing:
            cause = f"{container.name} keeps crashing, so the deploy would fail after it has stopped the project"
            hint = f"fix it under Compose first, or set deploy.replicas of {service.name} to 0"
        elif container.fails_health_check and not is_disabled:
            cause = f"{container.name} fails its health check, so Gary would restart it again and again"
            hint = (
                "if it is still starting, try again later; otherwise fix the check and run 'docker compose up -d', or "
                f"give {service.name} 'healthcheck: {{disable: true}}'"
            )
        else:
            continue
        raise CommandError(ErrorCode.REFUSED, f"cannot take over {spec.name}: {cause}; nothing was changed", hint)
