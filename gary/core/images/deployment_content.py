"""Manage one deployment's images and files on this node: those its containers need, and copies kept for peers."""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.initial_contents import (
    edited_around,
    edited_sources,
    enclosing_mounts,
    seedable,
    with_versions,
)
from gary.core.images.artifacts import (
    Artifact,
    contents_in,
    key_of,
    needed_to_run,
    retained,
    services_to_run,
    services_to_store,
)
from gary.core.images.blobs import blobs_of
from gary.core.images.found_images import FoundImages, unresolved
from gary.core.images.node_interface import ContentNode
from gary.core.images.pull_and_fetch_retries import Download, Want
from gary.core.images.spare_copies import Copies
from gary.model.identity import NodeId, Slot, service_of
from gary.model.image_pins import Origin
from gary.spec import Mount, PullPolicy, RuntimeName, Service
from gary.transfer.base import Blob, Content, Image

LOOK_S = 50.0
"""How often to check that a stored copy still exists, since a user may have deleted it."""


class DeploymentContent:
    """The images and files of one deployment on this node.

    ``items`` has a ``Download`` for each retained image or file, by key, whether or not it is present. ``earlier``
    has the files that only earlier versions use.
    """

    def __init__(self, here: ContentNode, deployment: Deployment) -> None:
        self.items: dict[str, Download] = {}
        self.earlier: frozenset[Blob] = frozenset()
        self._node = here
        self._deployment = deployment
        self._copies = Copies(here, deployment)
        self._found: FoundImages | None = None
        self._artifacts: tuple[Artifact, ...] = ()
        self._state = State()
        self._live_members: dict[NodeId, int] = {}
        """The live members of the deployment, with their boot epochs."""
        self._is_leaving = False

    @property
    def contents(self) -> tuple[Content, ...]:
        return contents_in(self._artifacts)

    def local_images(self) -> list[Image]:
        """Return the images that only the cluster may have, for the last version before any removal."""
        services, abilities = self._state.before_removal.services.values(), self._node.advertising.abilities()
        needed = dict.fromkeys(each for service in services for each in needed_to_run(service, abilities))
        return [each for each in needed if isinstance(each, Image) and each.pin.origin is Origin.LOCAL]

    def read(self) -> None:
        """Update the list of images and files from the deployment's current state."""
        before, state = self._state, self._deployment.local_state
        if state is before:
            return
        self._state, self._artifacts = state, self._artifacts if state.is_removed else retained(state)
        contents = {
            key_of(content): (content, artifact.display_name)
            for artifact in reversed(self._artifacts)
            for content in reversed(artifact.contents)
        }
        if not state.is_removed and (blobs := [each for each, _ in contents.values() if isinstance(each, Blob)]):
            self.earlier = frozenset(blobs).difference(*map(blobs_of, state.services.values()))
        for key in [key for key in self.items if key not in contents]:
            self.items.pop(key).want(None)
        for key, (content, display_name) in contents.items():
            if key not in self.items:
                self.items[key] = Download(self._node, self._deployment, content, display_name)
            self.items[key].content, self.items[key].display_name = content, display_name
        if state.effective != before.effective:
            self._found = FoundImages(self._node, self._deployment) if unresolved(self._deployment.state) else None
            self._copies.count_again()
            for item in self.items.values():
                item.reset_failures()
                if item.presence is not None:
                    item.look()

    def needed_for(self, service: Service) -> list[Download]:
        """Return the downloads that must finish before a container of ``service`` can start.

        The list is empty while the engine is unreachable. Images are left out for a runtime that manages them itself.
        """
        engines = self._node.engines
        if not self.items or engines.away_since(runtime := engines.runtime_for(service)) is not None:
            return []
        needed: list[Content] = [*blobs_of(service, self._seedable(service))]
        if enclosing := self._enclosing(service):
            needed += blobs_of(replace(service, mounts=enclosing, files=()))
        if runtime == RuntimeName.DOCKER:
            needed += needed_to_run(service, self._node.advertising.abilities())
        return [self.items[key] for key in map(key_of, needed) if key in self.items]

    def _seedable(self, service: Service) -> set[str]:
        """Return the sources of the writable mounts that this host may have to fill with uploaded initial contents."""
        if all(mount.read_only or mount.payload is None for mount in service.mounts):
            return set()
        state, node = self._state, self._node.node
        renewed = set(edited_sources(with_versions(state, node, service)))
        return renewed.union(*(seedable(state, node, slot, service) for slot in self._slots(service)))

    def _enclosing(self, service: Service) -> tuple[Mount, ...]:
        slots = self._slots(service) if service.mounts else ()
        outer = (mount for slot in slots for mount in enclosing_mounts(self._state, self._node.node, slot, service))
        return (*outer, *edited_around(self._state, self._node.node, service))

    def _slots(self, service: Service) -> list[Slot]:
        return [
            promise.slot
            for promise in self._state.promises_of(self._node.node)
            if service_of(promise.slot) == service.name
        ]

    def consider(self) -> None:
        """Start fetching the missing images and files."""
        if self._found is not None:
            self._found.consider()
        if self._state.is_removed or not self.items:
            self.close()
            return
        self._consider_copies()
        wants = dict.fromkeys(self._copies.to_fetch, Want())
        stored = services_to_store(self._state, self._node.node)
        # Services can share an image, and the last one decides.
        for service in sorted(services_to_run(self._state, self._node.node), key=lambda each: each.name in stored):
            for item in self.needed_for(service):
                may_pull = service.pull_policy != PullPolicy.NEVER
                stores = service.name in stored and service.pin is not None and service.pin.origin is not Origin.PUBLIC
                wants[key_of(item.content)] = Want(isinstance(item.content, Image), may_pull, stores)
        for key, item in self.items.items():
            item.want(wants.get(key))

    def recount_copies(self) -> None:
        """Count the copies of the images and files again, because a peer has found too few."""
        self._copies.doubt()
        self._node.evaluate(self._deployment.id)

    def hand_over(self) -> bool:
        """Prepare to leave the deployment. Return whether enough other nodes have copies of its images and files."""
        self._is_leaving = True
        return not self.items or self._consider_copies()

    def stay(self) -> None:
        self._is_leaving = False

    def close(self) -> None:
        self._copies.count_again()
        for item in self.items.values():
            item.want(None)

    def _consider_copies(self) -> bool:
        self._handle_new_members()
        state = self._deployment.state
        # Other nodes do not know the content that only a one-off container needs.
        deployed = self._artifacts if state is self._state else retained(state)
        artifacts = [artifact for artifact in deployed if artifact.origin is not Origin.PUBLIC]
        items = {key: self.items[key] for artifact in artifacts for key in artifact.keys}
        for item in items.values():
            if self._node.clock.now >= item.seen_at_s + LOOK_S:
                item.verify()
        if any(item.presence is None for item in items.values()):
            return False
        own = {key: item.holding for key, item in items.items()}
        return self._copies.consider(artifacts, own, is_leaving=self._is_leaving)

    def _handle_new_members(self) -> None:
        """Retry downloads and recount copies when a member joins or returns, since it may have missing content."""
        alive, before = self._node.cluster.alive, self._live_members
        self._live_members = {node: alive[node] for node in self._state.holders if node in alive}
        if self._live_members.items() - before.items():
            self._copies.count_again()
            for item in self.items.values():
                item.reset_backoff()
