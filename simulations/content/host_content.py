"""The content that is on one virtual host."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from gary.identity import DeploymentId
from gary.spec import Origin, Pin, Variant
from gary.transfer.base import Blob


@dataclass(frozen=True, slots=True)
class Permit:
    """What a ticket allows: the ``ids`` of one deployment, for as long as that ``life`` of the agent lasts."""

    deployment: DeploymentId
    ids: frozenset[str]
    to_upload: bool
    life: int


@dataclass(eq=False)
class HostContent:
    """Of the engine: the ids that are ``loaded``, what its ``tags`` mean, what Gary has ``brought`` for which
    deployment, and which image each container ``runs``. Of the courier: how many bytes are ``stored``, and the
    ``permits`` by their tickets' secrets. While it ``damages``, what it sends does not have its digest.
    """

    loaded: set[str] = field(default_factory=set)
    tags: dict[str, Pin] = field(default_factory=dict)
    brought: set[tuple[DeploymentId, str]] = field(default_factory=set)
    runs: dict[str, str] = field(default_factory=dict)
    stored: dict[tuple[DeploymentId, str], int] = field(default_factory=dict)
    permits: dict[str, Permit] = field(default_factory=dict)
    damages: bool = False

    def tag(self, name: str, variant: Variant, digest: str) -> None:
        """A user has built or pulled it: it is not Gary's to remove."""
        self.loaded.add(variant.id)
        self.brought = {(deployment, id) for deployment, id in self.brought if id != variant.id}
        self.tags[name] = Pin(Origin.PRIVATE if digest else Origin.LOCAL, (variant,), digest)

    def bring(self, deployment: DeploymentId, id: str) -> None:
        """Gary puts it into the engine, unless a user has."""
        if id not in self.loaded or any(id == other for _, other in self.brought):
            self.brought.add((deployment, id))
        self.loaded.add(id)

    def is_stored(self, deployment: DeploymentId, blob: Blob) -> bool:
        return self.stored.get((deployment, blob.digest), -1) >= blob.size_bytes

    def has(self, deployment: DeploymentId, blob: Blob) -> bool:
        return blob.digest in self.loaded or self.is_stored(deployment, blob)

    def keep(self, needed: Mapping[DeploymentId, Collection[str] | None], containers: Collection[str]) -> None:
        """Let go of all else that Gary has brought, but for the images of ``containers``."""

        def is_needed(deployment: DeploymentId, id: str) -> bool:
            ids = needed.get(deployment, ())
            return ids is None or id in ids

        self.stored = {key: size for key, size in self.stored.items() if is_needed(*key)}
        self.permits = {secret: permit for secret, permit in self.permits.items() if permit.deployment in needed}
        self.runs = {container: id for container, id in self.runs.items() if container in containers}
        kept = {key for key in self.brought if is_needed(*key) or key[1] in self.runs.values()}
        self.loaded -= {id for _, id in self.brought} - {id for _, id in kept}
        self.brought = kept

    def prune(self, containers: Collection[str]) -> int:
        """A user removes all images but those of ``containers``. How many were they?"""
        unused = self.loaded - {self.runs.get(container) for container in containers}
        self.loaded -= unused
        self.brought = {key for key in self.brought if key[1] not in unused}
        self.tags = {name: pin for name, pin in self.tags.items() if pin.variants[0].id not in unused}
        return len(unused)
