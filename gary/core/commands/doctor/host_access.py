"""Lists the host access that services need, so that ``gary setup`` can tell what a policy would refuse."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.deployments.documents.state import State
from gary.core.host.host_policy import HostUse, host_use
from gary.model.identity import DeploymentId
from gary.runtime.base import Volume, volume_names
from gary.spec import RuntimeName
from gary.spec.repositories import Backend, backend_of, restore_source

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import HostNeed


def needs_of(id: DeploymentId, state: State, volumes: Iterable[Volume]) -> Iterator[HostNeed]:
    """Yield the ``HostUse`` of each service that has any, on a host with ``volumes``, and that of the backups."""
    foreign = {each.name for each in volumes if each.labels is None or each.labels.deployment != id}
    for service in state.services.values():
        use, names = host_use(service), foreign.intersection(volume_names(state.name, service))
        use = replace(use, resources=(*use.resources, *(f"volume:{name}" for name in sorted(names))))
        if (is_process := service.runtime is RuntimeName.PROCESS) or use != HostUse():
            yield _row(state, service.name, use, is_process=is_process)
    if backup := restore_source(state.spec):
        address = backup.repository
        is_directory = backend_of(address) is Backend.DIRECTORY
        use = HostUse(paths=(address,)) if is_directory else HostUse(resources=(f"repository:{address}",))
        yield _row(state, None, use, is_process=False)


def _row(state: State, service: str | None, use: HostUse, *, is_process: bool) -> HostNeed:
    return {
        "application": state.name,
        "service": service,
        "is_process": is_process,
        "access": [[kind.value, cause] for kind, cause in use.access],
        "paths": list(use.paths),
        "resources": list(use.resources),
    }
