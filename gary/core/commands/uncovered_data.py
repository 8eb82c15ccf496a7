"""Warn about replication and backups that have no data to cover. No IO."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from posixpath import normpath

from gary.core.commands.mounts.path_owners import may_hold_data
from gary.core.deployments.data.data_mounts import data_mounts
from gary.core.deployments.documents.state import State
from gary.identity import Generation, service_of
from gary.spec import Mode, RuntimeName, Service, Spec, sources
from gary.spec.host_data import is_anonymous, is_system_path
from gary.spec.replication_defaults import replicates_by_default

_FIX = "mount a volume where the program writes; that replaces the container, so first save any data with 'gary cp'"


def uncovered_data_warnings(state: State, spec: Spec, declared: Mapping[str, Sequence[str]]) -> list[str]:
    """``spec`` is the client's. ``declared``: the volumes of each service's image, if an engine has reported them."""
    services = [service for service in spec.services if service.mode is Mode.REPLICATED]
    has_more = {service.name: _has_other_data(state, service, declared.get(service.name)) for service in services}
    warnings = []
    for service in services:
        if service.replicate and not (sources(service) or has_more[service.name]):
            doubt = ", unless its image declares a volume" if has_more[service.name] is None else ""
            warnings.append(
                f"{service.name} has replicate but no data mount, so a failover loses ALL that it writes{doubt}; {_FIX}"
            )
    could_cover = [service for service in services if service.replicate or replicates_by_default(service)]
    if could_cover and not any(service.replicate or has_more[service.name] for service in could_cover):
        doubt = ", unless an image declares a volume" if None in has_more.values() else ""
        warnings.append(f"replicate covers no data{doubt}; {_FIX}")
    if spec.backup is not None and not any(has_more[service.name] or service.backup.dump for service in services):
        coming = State(specs={Generation("", 0, "0"): spec})
        if not data_mounts(coming, (f"{service.name}/1" for service in services)):
            doubt = ", unless an image declares a volume" if None in has_more.values() else ""
            warnings.append(f"the backups will contain no data{doubt}; {_FIX}")
    return warnings


def _has_other_data(state: State, service: Service, declared: Sequence[str] | None) -> bool | None:
    """Whether the service has anonymous volumes, or system paths that the deploy may replicate. None is unknown."""
    written = [mount for mount in service.mounts if not mount.read_only and mount.target not in service.exclude_data]
    has_system_data = any(is_system_path(mount) and may_hold_data(mount.source) for mount in written)
    if any(map(is_anonymous, written)) or (has_system_data and (service.replicate or replicates_by_default(service))):
        return True
    if service.runtime is not RuntimeName.DOCKER:
        return False
    if declared is not None:
        return not _targets(service).issuperset(map(normpath, declared))
    before = state.services.get(service.name)
    if before is None or (before.image, _targets(before)) != (service.image, _targets(service)):
        return None
    ran = [p for p in state.promises if service_of(p.slot) == service.name and p.once_healthy and state.is_current(p)]
    return any(promise.has_anonymous_data for promise in ran) if ran else None


def _targets(service: Service) -> set[str]:
    return {normpath(mount.target) for mount in service.mounts}
