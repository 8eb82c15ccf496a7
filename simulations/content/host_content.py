"""The images and blobs on one simulated host."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from gary.model.identity import DeploymentId
from gary.spec import Origin, Pin, Variant
from gary.transfer.base import Blob


@dataclass(frozen=True, slots=True)
class Permit:
    """The access that a transfer ticket grants: the content ``ids`` of one deployment, until the agent restarts."""

    deployment: DeploymentId
    ids: frozenset[str]
    to_upload: bool
    life: int
    owner: str


@dataclass(eq=False)
class HostContent:
    """The images in a simulated host's container engine, and the content in its blob store.

    - ``loaded``: the image IDs in the engine. ``tags``: the image that each tag refers to.
    - ``of_users``: every image that a user has tagged, by ID, even if the tag has moved since.
    - ``brought``: the images that Gary loaded, by deployment. ``runs``: the image of each container.
    - ``stored``: the number of bytes of each blob in the store. ``permits``: issued tickets, by secret.
    - ``damages``: whether the host corrupts the content that it sends.
    """

    loaded: set[str] = field(default_factory=set)
    tags: dict[str, Pin] = field(default_factory=dict)
    of_users: dict[str, Pin] = field(default_factory=dict)
    brought: set[tuple[DeploymentId, str]] = field(default_factory=set)
    runs: dict[str, str] = field(default_factory=dict)
    stored: dict[tuple[DeploymentId, str], int] = field(default_factory=dict)
    permits: dict[str, Permit] = field(default_factory=dict)
    damages: bool = False

    def tag(self, name: str, variant: Variant, digest: str) -> None:
        """Add an image that a user has built or pulled. Gary must not remove it."""
        self.loaded.add(variant.id)
        self.brought = {(deployment, id) for deployment, id in self.brought if id != variant.id}
        origin = Origin.PRIVATE if digest else Origin.LOCAL
        self.tags[name] = self.of_users[variant.id] = Pin(origin, (variant,), digest)

    def bring(self, deployment: DeploymentId, id: str) -> None:
        """Load an image for a deployment, and mark it as managed by Gary unless a user had already loaded it."""
        if id not in self.loaded or any(id == other for _, other in self.brought):
            self.brought.add((deployment, id))
        self.loaded.add(id)

    def is_stored(self, deployment: DeploymentId, blob: Blob) -> bool:
        return self.stored.get((deployment, blob.digest), -1) >= blob.size_bytes

    def has(self, deployment: DeploymentId, blob: Blob) -> bool:
        return blob.digest in self.loaded or self.is_stored(deployment, blob)

    def adopt(self, deployment: DeploymentId, blob: Blob) -> None:
        """Link a blob that another deployment has stored."""
        if any(self.is_stored(other, blob) for other, _ in self.stored):
            self.stored[deployment, blob.digest] = blob.size_bytes

    def keep(self, needed: Mapping[DeploymentId, Collection[str] | None], containers: Collection[str]) -> None:
        """Remove the content that Gary fetched and no longer needs, except the images that ``containers`` use."""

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
        """Remove the images that none of ``containers`` uses, like ``docker image prune --all``, and return their
        count.
        """
        unused = self.loaded - {self.runs.get(container) for container in containers}
        self.loaded -= unused
        self.brought = {key for key in self.brought if key[1] not in unused}
        self.tags = {name: pin for name, pin in self.tags.items() if pin.variants[0].id not in unused}
        return len(unused)
