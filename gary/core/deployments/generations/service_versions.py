"""The versions of a deployment's services, and which of them is current. No IO."""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass
from functools import cached_property

from gary import spec as specs
from gary.core.deployments.documents.promises import Promise
from gary.model.identity import Generation, Slot, service_of
from gary.spec import Service, Spec
from gary.spec.restarts import is_restarted_since


@dataclass(frozen=True)
class ServiceVersions:
    """``State.versions``. ``spec`` and ``services`` are those of the ``effective`` generation."""

    specs: Mapping[Generation, Spec]
    effective: Generation | None
    spec: Spec | None
    services: Mapping[str, Service]

    @cached_property
    def fingerprints(self) -> Mapping[tuple[Generation, str], str]:
        return {
            (generation, service.name): specs.fingerprint(service)
            for generation, spec in self.specs.items()
            for service in spec.services
        }

    @cached_property
    def _versions(self) -> Mapping[tuple[Generation, str], Service]:
        return {(generation, each.name): each for generation, spec in self.specs.items() for each in spec.services}

    @cached_property
    def _current_versions(self) -> frozenset[tuple[Generation, str]]:
        """The (generation, service) pairs whose containers match the current spec, and need no restart."""
        if self.effective is None:
            return frozenset()
        wanted = {name: self.fingerprints[self.effective, name] for name in self.services}
        alike = (key for key, fingerprint in self.fingerprints.items() if fingerprint == wanted.get(key[1]))
        return frozenset(key for key in alike if not is_restarted_since(self._versions[key], self.services[key[1]]))

    def is_current(self, promise: Promise) -> bool:
        """Whether the promised container matches the current spec, so that it needs no update."""
        return (promise.generation, service_of(promise.slot)) in self._current_versions

    def promised(self, promise: Promise) -> Service | None:
        """Return the service definition that ``promise`` runs, which may be from an older generation."""
        return self._versions.get((promise.generation, service_of(promise.slot)))

    def generation_of(self, slot: Slot, fingerprints: Container[str]) -> Generation | None:
        """Return the latest generation in which the slot's service has one of these configuration hashes."""
        alike = (each for each in self.specs if self.fingerprints.get((each, service_of(slot))) in fingerprints)
        return max(alike, key=lambda generation: generation.order, default=None)

    def is_understood(self, slot: Slot, generation: Generation | None = None) -> bool:
        """Whether this Gary version can read the slot's whole service definition in ``generation`` (None: current)."""
        spec = self.spec if generation is None else self.specs.get(generation)
        service = None if spec is None else spec.service(service_of(slot))
        return spec is None or service is None or not (spec.unread or service.unread)
