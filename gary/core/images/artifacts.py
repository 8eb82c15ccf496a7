"""Work out a deployment's images and files: which ones a node needs, and which nodes store copies. No IO."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import islice

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history import rollback_targets
from gary.core.deployments.replication.replicated_groups import held_services, replicated_groups
from gary.core.deployments.scheduling.assignment import is_dispensable, resilience, staying_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.update_records import UpdateStage
from gary.core.deployments.volumes.data_moves import incoming_services
from gary.core.host.capabilities import Capabilities
from gary.core.images.blobs import blobs_of
from gary.model.identity import NodeId, rendezvous, service_of
from gary.model.image_pins import Origin, Pin, Variant
from gary.spec import Service, Spec
from gary.transfer.base import Blob, Content, Image

CANDIDATES_MIN = 8


@dataclass(frozen=True, slots=True)
class Artifact:
    """An image with all its platform variants, or an uploaded file. It is replicated as one unit."""

    name: str
    origin: Origin
    contents: tuple[Content, ...]

    @property
    def keys(self) -> tuple[str, ...]:
        return tuple(map(key_of, self.contents))

    @property
    def is_image(self) -> bool:
        return not any(isinstance(content, Blob) for content in self.contents)

    @property
    def display_name(self) -> str:
        """The name for messages. It is used in stored reasons, and must begin with one of ``CONTENT_KINDS``."""
        return f"the image {self.name}" if self.is_image else self.name


def key_of(content: Content) -> str:
    """Return the key by which nodes identify an image or file to each other: its digest or image id."""
    if isinstance(content, Blob):
        return content.digest
    id = next((variant.id for variant in content.pin.variants if variant.platform == content.platform), "")
    return id or f"{content.pin.digest}/{content.platform}"


def artifacts_of(spec: Spec) -> tuple[Artifact, ...]:
    """Return all pinned images and uploaded files that ``spec`` refers to."""
    pinned = dict.fromkeys((service.image, service.pin) for service in spec.services if service.pin is not None)
    images = (
        Artifact(name, pin.origin, tuple(Image(name, pin, variant.platform) for variant in pin.variants))
        for name, pin in pinned
    )
    blobs = {blob: name for service in spec.services for blob, name in blobs_of(service).items()}
    return (*images, *(Artifact(name, Origin.LOCAL, (blob,)) for blob, name in blobs.items()))


def contents_of(spec: Spec) -> tuple[Content, ...]:
    return contents_in(artifacts_of(spec))


def contents_in(artifacts: Iterable[Artifact]) -> tuple[Content, ...]:
    return tuple(content for artifact in artifacts for content in artifact.contents)


def variant_for(pin: Pin, platform: str, abilities: Capabilities) -> Variant | None:
    """Return the image variant that an engine would run, preferring its native platform to an emulated one.

    ``platform`` is the service's ``platform`` setting, if any.
    """
    named = [variant for variant in pin.variants if not platform or Capabilities(platform).runs(variant.platform)]
    best, native = platform or abilities.platform, Capabilities(abilities.platform)
    fitting = (variant for variant in named if not abilities.platform or abilities.runs(variant.platform))
    return max(
        fitting,
        key=lambda variant: (variant.platform == best, native.runs(variant.platform), variant.platform),
        default=None,
    )


def needed_to_run(service: Service, abilities: Capabilities) -> tuple[Content, ...]:
    """Return the image that must be on a host before a container of ``service`` can be created there."""
    if service.pin is None or (variant := variant_for(service.pin, service.platform, abilities)) is None:
        return ()
    return (Image(service.image, service.pin, variant.platform),)


def services_to_run(state: State, node: NodeId) -> list[Service]:
    """Return the services that ``node`` runs, except finished ones, and those that it is about to run.

    That includes the commands for the floating addresses that it may have to claim.
    """
    found: list[Service | None] = []
    for promise in state.promises_of(node):
        if state.exits.status_of(promise) is None:
            found.append(state.versions.promised(promise))
        if not state.versions.is_current(promise):
            found.append(state.service(promise.slot))
    entered = (service for service in state.services.values() if service.ingress)
    found += [state.services.get(each.address_claim) for each in (*found, *entered) if each and each.address_claim]
    coming = (*incoming_services(state, node), *held_services(state, node))
    return [service for service in (*found, *coming) if service is not None]


def services_to_store(state: State, node: NodeId) -> set[str]:
    """Return the names of the services whose data is replicated, or is moving to ``node``.

    A node may have to start them when no container on any host has kept their images from a prune.
    """
    replicated = (service_of(slot) for group in replicated_groups(state).values() for slot in group.slots)
    return {*replicated, *(service.name for service in incoming_services(state, node))}


def retained(state: State) -> tuple[Artifact, ...]:
    """Return the images and files that a deployment must keep, newest first.

    These belong to the versions that are desired, running or possible rollback targets, and to the last version with
    different content.
    """
    latest_first = sorted(state.specs, key=lambda generation: generation.order, reverse=True)
    present = () if state.spec is None else artifacts_of(state.spec)
    living = (generation for generation in latest_first if generation.instance in state.instances)
    counting = {
        state.effective,
        *rollback_targets(state),
        next((generation for generation in living if artifacts_of(state.specs[generation]) != present), None),
        *(promise.generation for promises in state.active_promises.values() for promise in promises),
        *(trial.before for trial in state.updates.last_statuses.values() if trial.stage is not UpdateStage.OVER),
    }
    return tuple(
        dict.fromkeys(
            artifact
            for generation in latest_first
            if generation in counting
            for artifact in artifacts_of(state.specs[generation])
        )
    )


def is_all_known(state: State) -> bool:
    """Whether this Gary version can read all of the deployment's specs, and so knows every image and file it needs."""
    specs = state.specs.values()
    return bool(specs) and not any(spec.unread or any(service.unread for service in spec.services) for spec in specs)


def _spared_members(state: State, view: ClusterView) -> list[NodeId]:
    """Return the members that store no images and files because they only vote. Two copies must remain possible."""
    if not view.vote_only or state.spec is None:
        return []
    return [node for node in staying_members(state, view) if node in view.vote_only][
        : max(0, state.spec.resilience - 2)
    ]


def copies_wanted(state: State, view: ClusterView) -> int:
    """Return how many nodes should store each of a deployment's images and files that no public registry has."""
    return resilience(state, view) - len(_spared_members(state, view))


def copy_candidates(state: State, view: ClusterView) -> tuple[NodeId, ...]:
    """Return the nodes that are candidates for storing copies of a deployment's images and files, in preferred order.

    The list is short even for a large deployment, and excludes nodes that are about to leave it.
    """
    excluded = view.behind.union(_spared_members(state, view))
    able = [node for node in staying_members(state, view) if node not in excluded]
    lasting = (node for node in rendezvous(state.name, able) if not is_dispensable(state, replace(view, node=node)))
    return tuple(islice(lasting, max(CANDIDATES_MIN, 2 * resilience(state, view))))
