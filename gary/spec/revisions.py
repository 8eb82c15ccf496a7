"""Modify the services of a parsed spec, and assign versions to their secrets and configs. No IO."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from gary.spec.files import File
from gary.spec.fingerprints import fingerprint
from gary.spec.model import Service, Spec
from gary.spec.pinning import without_pins_and_restarts


def revised(spec: Spec, revise: Callable[[Service], Service]) -> Spec:
    """Apply ``revise`` to each service, and update the fingerprints by which dependent services refer to it."""
    before, after = spec.services, tuple(map(revise, spec.services))
    for _ in (
        service for service in spec.services if service.replaced_with
    ):  # No chain of dependents is longer than this.
        moved = {
            fingerprint(without_pins_and_restarts(old)): fingerprint(without_pins_and_restarts(new))
            for old, new in zip(before, after, strict=True)
            if old != new
        }
        if not moved:
            break
        before = after
        after = tuple(
            replace(service, replaced_with=tuple(moved.get(entry, entry) for entry in service.replaced_with))
            for service in after
        )
    return replace(spec, services=after)


def with_versions_of(earlier: Sequence[Spec], new: Spec, fresh: Callable[[], str]) -> Spec:
    """Assign a version to each secret and config in ``new``.

    An unchanged value keeps its version from the first of the ``earlier`` specs that has it. A changed value gets one
    from ``fresh``. Versions are random, so a fingerprint does not help to guess a secret.
    """
    known = {
        (service.name, file.target, file.payload.digest): file.version
        for spec in reversed(earlier)
        for service in spec.services
        for file in service.files
        if file.payload
    }

    def versioned(service: Service, file: File) -> File:
        if file.payload is None or file.external:
            return file
        return replace(file, version=known.get((service.name, file.target, file.payload.digest)) or fresh())

    return revised(
        new, lambda service: replace(service, files=tuple(versioned(service, file) for file in service.files))
    )
