"""Changing the services of a spec that has been read, and the versions of their secrets and configs. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from gary.spec.codec import fingerprint
from gary.spec.files import File
from gary.spec.model import Service, Spec
from gary.spec.pinning import as_in_its_file


def revised(spec: Spec, revise: Callable[[Service], Service]) -> Spec:
    """``spec`` with each service revised. Those that follow one, by its fingerprint in ``replaced_with``, still do."""
    before, after = spec.services, tuple(map(revise, spec.services))
    for _ in (one for one in spec.services if one.replaced_with):  # No chain of followers is longer.
        moved = {
            fingerprint(as_in_its_file(old)): fingerprint(as_in_its_file(new))
            for old, new in zip(before, after, strict=True)
            if old != new
        }
        if not moved:
            break
        before = after
        after = tuple(replace(one, replaced_with=tuple(moved.get(it, it) for it in one.replaced_with)) for one in after)
    return replace(spec, services=after)


def with_versions_of(earlier: Sequence[Spec], new: Spec, fresh: Callable[[], str]) -> Spec:
    """``new`` with a version for each value: the one that it has in the first of ``earlier``, or else a ``fresh`` one.

    That is a random word, so a fingerprint does not help to guess a secret.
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

    return revised(new, lambda one: replace(one, files=tuple(versioned(one, file) for file in one.files)))
