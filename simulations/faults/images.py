"""What happens to images, and to the registry."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from simulations.faults.base import Mend, World, nothing
from simulations.host import Host


@dataclass(frozen=True, slots=True)
class RegistryDown:
    """It refuses connections."""

    about: ClassVar[str] = "the registry is switched off"
    evidence: ClassVar[tuple[str, ...]] = ()

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        registry = world.cluster.registry
        if registry.is_down or not registry.tags:
            return None
        registry.is_down = True

        def mend() -> None:
            registry.is_down = False

        return mend


@dataclass(frozen=True, slots=True)
class RegistrySilent:
    """Its clients wait until they give up."""

    about: ClassVar[str] = "the registry does not answer"
    evidence: ClassVar[tuple[str, ...]] = ()

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        registry = world.cluster.registry
        if registry.is_silent or not registry.tags:
            return None
        registry.is_silent = True

        def mend() -> None:
            registry.is_silent = False

        return mend


@dataclass(frozen=True, slots=True)
class TagMoved:
    """``image`` (empty: one by chance) gets a new version, which the engines of the hosts have. Nobody deploys it."""

    image: str = ""
    about: ClassVar[str] = "a tag means another image, at its origin and on some hosts"
    evidence: ClassVar[tuple[str, ...]] = ()

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        if not world.workshop.latest:
            return None
        name = self.image or world.rng.choice(list(world.workshop.latest))
        world.workshop.make(name)
        for host in hosts:
            world.cluster.couriers.give(host, name, world.workshop.latest[name])
        return nothing


@dataclass(frozen=True, slots=True)
class ImagesPruned:
    """Somebody runs ``docker image prune --all``."""

    about: ClassVar[str] = "engines that lose the images that no container uses"
    evidence: ClassVar[tuple[str, ...]] = ()

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        pruned = sum(host.holdings.prune([one.id for one in host.engine.present(world.now)]) for host in hosts)
        return nothing if pruned else None


@dataclass(frozen=True, slots=True)
class ImagesDamaged:
    """What the hosts send does not have its digest."""

    about: ClassVar[str] = "hosts that send damaged images"
    evidence: ClassVar[tuple[str, ...]] = ("content_damaged",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        for host in hosts:
            host.holdings.damages = True

        def mend() -> None:
            for host in hosts:
                host.holdings.damages = False

        return mend if hosts else None
