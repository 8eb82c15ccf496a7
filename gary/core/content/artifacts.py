"""Which content a deployment has, which of it a member needs, and who keeps copies. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from itertools import islice

from gary.core.capabilities import Capabilities
from gary.core.deployments.assignment import is_dispensable, resilience, staying_members
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.state import Stage, State
from gary.identity import NodeId, rendezvous
from gary.spec import Payload, Service, Spec
from gary.spec.pins import Origin, Pin, Variant
from gary.transfer.base import Blob, Content, Image

CANDIDATES_MIN = 8


@dataclass(frozen=True, slots=True)
class Artifact:
    """What is copied as a whole, such as all variants of an image."""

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
    def in_words(self) -> str:
        return f"the image {self.name}" if self.is_image else self.name


def key_of(content: Content) -> str:
    """By what members name it to each other."""
    if isinstance(content, Blob):
        return content.digest
    id = next((variant.id for variant in content.pin.variants if variant.platform == content.platform), "")
    return id or f"{content.pin.digest}/{content.platform}"


def blobs_of(service: Service, seedable: Collection[str] | None = None) -> dict[Blob, str]:
    """Its payloads that are not in the spec, with their names. Of seeds only those for ``seedable``; None: all."""
    mounts = (one for one in service.mounts if one.read_only or seedable is None or one.source in seedable)
    named: list[tuple[Payload | None, str]] = [(one.payload, f"the {one.kind} {one.name}") for one in service.files]
    named += [(one.payload, f"the path {one.beside or one.source}") for one in mounts]
    return {Blob(one.digest, one.size_bytes): name for one, name in named if one is not None and one.data is None}


def artifacts_of(spec: Spec) -> tuple[Artifact, ...]:
    """All that travels with ``spec``."""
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
    """What an engine runs of ``pin``: its own platform's before one that it emulates. ``platform``: the service's."""
    named = [one for one in pin.variants if not platform or Capabilities(platform).runs(one.platform)]
    best, native = platform or abilities.platform, Capabilities(abilities.platform)
    fitting = (one for one in named if not abilities.platform or abilities.runs(one.platform))
    return max(fitting, key=lambda one: (one.platform == best, native.runs(one.platform), one.platform), default=None)


def needed_to_run(service: Service, abilities: Capabilities) -> tuple[Content, ...]:
    """The image that has to be on a host before a container of ``service`` is created there."""
    if service.pin is None or (variant := variant_for(service.pin, service.platform, abilities)) is None:
        return ()
    return (Image(service.image, service.pin, variant.platform),)


def services_to_run(state: State, node: NodeId) -> list[Service]:
    """What ``node`` has promised, unless that has ended for good, and what is to replace it."""
    found: list[Service | None] = []
    for promise in state.promises_of(node):
        if state.ending(promise) is None:
            found.append(state.promised(promise))
        if not state.is_current(promise):
            found.append(state.service(promise.slot))
    return [service for service in found if service is not None]


def retained(state: State) -> tuple[Artifact, ...]:
    """Of the generations that are wanted, run or may be gone back to, and of the last one that had other content.

    The latest come first.
    """
    latest_first = sorted(state.specs, key=lambda generation: generation.order, reverse=True)
    present = () if state.spec is None else artifacts_of(state.spec)
    living = (one for one in latest_first if one.instance in state.instances)
    counting = {
        state.effective,
        next((one for one in living if artifacts_of(state.specs[one]) != present), None),
        *(promise.generation for promises in state.standing.values() for promise in promises),
        *(trial.before for trial in state.last_trials.values() if trial.stage is not Stage.OVER),
    }
    return tuple(dict.fromkeys(p for one in latest_first if one in counting for p in artifacts_of(state.specs[one])))


def is_all_known(state: State) -> bool:
    """Whether this Gary can tell from the document all that travels with it."""
    specs = state.specs.values()
    return bool(specs) and not any(spec.unread or any(one.unread for one in spec.services) for spec in specs)


def guardians(state: State, view: ClusterView) -> tuple[NodeId, ...]:
    """The members among which copies are counted, in the order in which they take one.

    They are few however large the deployment is, and none of them is about to leave.
    """
    able = [node for node in staying_members(state, view) if node not in view.behind]
    lasting = (node for node in rendezvous(state.name, able) if not is_dispensable(state, replace(view, node=node)))
    return tuple(islice(lasting, max(CANDIDATES_MIN, 2 * resilience(state, view))))
