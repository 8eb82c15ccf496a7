"""Check that replication and backups have data to cover. No IO."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from posixpath import normpath

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_mounts import data_mounts
from gary.core.deployments.volumes.volume_locations import overlaps
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, service_of
from gary.spec import Mode, RuntimeName, Service, Spec, sources
from gary.spec.host_data import is_anonymous
from gary.spec.replication_defaults import replicates_by_default

_FIX = "mount a volume where the program writes; that replaces the container, so first save any data with 'gary cp'"


def check_replicated_data(state: State, spec: Spec, declared: Mapping[str, Sequence[str]], *, is_dry_run: bool) -> None:
    """Raise ``CommandError`` if a service has its own ``replicate``, and is not known to have any data.

    ``spec`` is the client's. ``declared``: the volumes of each service's image, if an engine has reported them. A dry
    run pulls no image, so it accepts an unknown one.
    """
    written = [source for service in spec.services for source in sources(service)]
    for service in spec.services:
        if not service.replicate or overlaps((*sources(service), *sources(service, read_only=True)), written):
            continue
        has_data = _has_anonymous_data(state, service, declared.get(service.name))
        if has_data is False:
            message = f"cannot replicate {service.name}: it has no volume, so a failover would lose all that it writes"
            raise CommandError(ErrorCode.REFUSED, message, f"remove replicate, or {_FIX}")
        if has_data is None and not is_dry_run:
            message = f"cannot replicate {service.name}: no host can tell whether its image declares a volume"
            raise CommandError(ErrorCode.REFUSED, message, "list the directory with its data under volumes")


def uncovered_data_warnings(state: State, spec: Spec, declared: Mapping[str, Sequence[str]]) -> list[str]:
    """Return a warning for each top-level setting that covers no data. The arguments are as above."""
    services = [service for service in spec.services if service.mode is Mode.REPLICATED]
    has_more = {service.name: _has_anonymous_data(state, service, declared.get(service.name)) for service in services}
    doubt, warnings = ", unless an image declares a volume" if None in has_more.values() else "", []
    could_cover = [service for service in services if service.replicate or replicates_by_default(service)]
    if could_cover and not any(service.replicate or has_more[service.name] for service in could_cover):
        warnings.append(f"replicate covers no data{doubt}; {_FIX}")
    if spec.backup is not None and not any(has_more[service.name] or service.backup.has_dump for service in services):
        coming = State(specs={Generation("", 0, "0"): spec})
        if not data_mounts(coming, (f"{service.name}/1" for service in services)):
            warnings.append(f"the backups will contain no data{doubt}; {_FIX}")
    return warnings


def _has_anonymous_data(state: State, service: Service, declared: Sequence[str] | None) -> bool | None:
    """Whether the service has anonymous volumes, also from its image. None is unknown."""
    if any(map(is_anonymous, service.mounts)):
        return True
    if service.runtime is not RuntimeName.DOCKER:
        return False
    if declared is not None:
        return not _targets(service).issuperset(map(normpath, declared))
    before = state.services.get(service.name)
    if before is None or (before.image, _targets(before)) != (service.image, _targets(service)):
        return None
    ran = [
        p
        for p in state.promises
        if service_of(p.slot) == service.name and p.once_healthy and state.versions.is_current(p)
    ]
    return any(promise.has_anonymous_data for promise in ran) if ran else None


def _targets(service: Service) -> set[str]:
    return {normpath(mount.target) for mount in service.mounts}
