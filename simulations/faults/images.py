"""Faults of images and the registry: outages, moved tags, pruned images and corrupted transfers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.host import Host


@dataclass(frozen=True, slots=True)
class RegistryDown:
    """A fault that makes the image registry refuse connections."""

    about: ClassVar[str] = "the registry refuses connections"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        registry = world.cluster.registry
        if registry.is_down or not registry.tags:
            return None
        registry.is_down = True

        def undo() -> None:
            registry.is_down = False

        return undo


@dataclass(frozen=True, slots=True)
class RegistrySilent:
    """A fault that makes requests to the image registry time out."""

    about: ClassVar[str] = "registry requests time out"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        registry = world.cluster.registry
        if registry.is_silent or not registry.tags:
            return None
        registry.is_silent = True

        def undo() -> None:
            registry.is_silent = False

        return undo


@dataclass(frozen=True, slots=True)
class TagMoved:
    """A fault that moves the tag ``image`` (default: a random one) to a new version on the hosts, without a deploy."""

    image: str = ""
    about: ClassVar[str] = "an image tag moves to a new version, at its origin and on some hosts"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        if not world.builder.latest:
            return None
        name = self.image or world.rng.choice(list(world.builder.latest))
        world.builder.make(name)
        for host in hosts:
            world.cluster.transfer_service.give(host, name, world.builder.latest[name])
        return no_undo


@dataclass(frozen=True, slots=True)
class ImagesPruned:
    """A fault that simulates a user running ``docker image prune --all`` on the hosts."""

    about: ClassVar[str] = "unused images are pruned"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        pruned = sum(
            host.content_store.prune([container.id for container in host.engine.present(world.now)]) for host in hosts
        )
        return no_undo if pruned else None


@dataclass(frozen=True, slots=True)
class ImagesDamaged:
    """A fault that corrupts the images and files that the hosts send to their peers."""

    about: ClassVar[str] = "hosts send corrupted images"
    evidence: ClassVar[tuple[str, ...]] = ("content_damaged",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        for host in hosts:
            host.content_store.damages = True

        def undo() -> None:
            for host in hosts:
                host.content_store.damages = False

        return undo if hosts else None
