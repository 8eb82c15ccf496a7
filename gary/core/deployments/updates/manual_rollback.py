"""Decide which spec ``gary rollback`` deploys. No IO."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history import earlier_versions, past_outcome
from gary.core.deployments.generations.history_records import Outcome
from gary.model.identity import Generation
from gary.spec import File, Spec
from gary.spec.external import external_files, with_external_files
from gary.spec.files import FileKind
from gary.spec.stops import as_started, is_stopped, stopped


def default_target(state: State) -> Generation | None:
    """Return the last version that did not fail and differs from the current one, if its spec is still there."""
    for generation in earlier_versions(state):
        if past_outcome(state, generation) is Outcome.FAILED:
            continue
        if generation not in state.specs:
            return None
        if rolled_back(state, generation).services != tuple(state.services.values()):
            return generation
    return None


def rolled_back(state: State, generation: Generation) -> Spec:
    """Return the spec of ``generation``, as it is deployed again now. Raises ``SpecError``.

    Stopped services stay stopped, unchanged ones keep their containers, and the backup settings stay. External secrets
    get their old values, and keep them until they are set again.
    """
    assert state.spec is not None
    old, current = state.specs[generation], state.spec
    seen = {file.external: file.origin for file in external_files(current)}
    services = tuple(
        with_external_files(
            as_started(service), lambda file: replace(file, origin=seen.get(file.external, file.origin))
        )
        for service in old.services
    )
    spec = replace(old, services=services, backup=current.backup or old.backup, restore=None, new_directories=())
    return stopped(specs.with_restarts_of(current, spec), [each.name for each in current.services if is_stopped(each)])


def old_secrets(current: Spec, target: Spec) -> list[str]:
    """Return the names of the secrets of ``target`` with a value that ``current`` does not give them."""
    present = {(file.name, file.payload and file.payload.digest) for file in _secrets(current)}
    old = (file for file in _secrets(target) if (file.name, file.payload and file.payload.digest) not in present)
    return sorted({file.name for file in old})


def _secrets(spec: Spec) -> Iterator[File]:
    yield from (file for service in spec.services for file in service.files if file.kind is FileKind.SECRET)
    if spec.backup is not None:
        yield spec.backup.secret
