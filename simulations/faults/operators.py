"""What operators do meanwhile, and what they do wrong."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

from gary.spec import Spec, fingerprint, to_json
from gary.spec.external import external_files
from simulations.cluster import Cluster
from simulations.content.image_builder import as_written
from simulations.content.placeholders import edited, external
from simulations.faults.base import Mend, World, nothing
from simulations.faults.engines import keep_ending
from simulations.host import Host
from simulations.units import Seconds

HOLDERS_MIN = 2
"""So many copies of a document have to be left on hosts that are not expelled."""

_BAD = "registry.example/bad:1"
_ENDS_S = 0.3


@dataclass(frozen=True, slots=True)
class Scale:
    """``service`` of ``app`` (empty: one by chance) gets as many containers as said, or any number up to ``up_to``."""

    app: str = ""
    service: str = "web"
    replicas: int = 0
    up_to: int = 6
    about: ClassVar[str] = "a deployment gets another size"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        app, holders = _chosen(world, self.app)
        if not holders:
            return None
        count = self.replicas or world.rng.randint(1, self.up_to)
        world.order(_desk(world, holders), "scale", app, {"app": app, "services": {self.service: count}})
        return nothing


@dataclass(frozen=True, slots=True)
class Update:
    """``app`` (empty: one by chance) gets another image, in all its services; or new versions of declared ones.

    Its secrets, configs and files get other values. As often, one of its external secrets is set in place of all that.
    """

    app: str = ""
    image: str = ""
    about: ClassVar[str] = "a deployment is updated"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        app, holders = _chosen(world, self.app)
        if not holders:
            return None
        spec = _spec(world, app, holders)
        if spec is None:
            return None
        edition, shared = str(len(world.given)), external_files(spec)
        if shared and not self.image and world.rng.random() < 0.5:
            _deploy(world, external(world.rng.choice(shared).external, edition))
            return nothing
        written, spec = spec, edited(spec, edition)
        declared = {} if self.image else world.workshop.images_of(spec)
        for name in declared:
            world.workshop.make(name)
        if self.image or (not declared and spec == written):
            image = self.image or f"{spec.services[0].image.partition('@')[0]}@{world.rng.randrange(10**6)}"
            spec = _with_image(spec, image)
        world.order(_desk(world, holders), "deploy", app, {"spec": to_json(spec)})
        return nothing


@dataclass(frozen=True, slots=True)
class BadVersion:
    """``app`` (empty: one by chance) gets an image whose containers soon end; then it is deployed as it was."""

    app: str = ""
    about: ClassVar[str] = "a bad version is deployed, and then the old one"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        app, holders = _chosen(world, self.app)
        spec = _spec(world, app, holders) if holders else None
        if spec is None:
            return None
        bad = _with_image(spec, _BAD)
        world.order(_desk(world, holders), "deploy", app, {"spec": to_json(bad)})
        # Who cannot take it back, since nobody hears of that, gets on with it later: then its containers run well.
        heal = keep_ending(world, world.cluster.hosts, _ENDS_S, {fingerprint(service) for service in bad.services})

        def mend() -> None:
            heal()
            _deploy(world, spec)

        return mend


@dataclass(frozen=True, slots=True)
class ScaleToZero:
    """All services of ``app`` (empty: one by chance) are scaled to 0, and then to what they were."""

    app: str = ""
    about: ClassVar[str] = "a deployment is scaled to 0, and back"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        app, holders = _chosen(world, self.app)
        spec = _spec(world, app, holders) if holders else None
        if spec is None:
            return None
        sizes = {service.name: service.replicas for service in spec.services}
        world.order(_desk(world, holders), "scale", app, {"app": app, "services": dict.fromkeys(sizes, 0)})

        def mend() -> None:
            anywhere = desks(world.cluster)
            if anywhere:
                world.order(world.rng.choice(anywhere), "scale", app, {"app": app, "services": sizes})

        return mend


@dataclass(frozen=True, slots=True)
class Expel:
    """One of the hosts is put out of the cluster for ever; if others hold what it holds, and it is the first one."""

    about: ClassVar[str] = "a host is expelled"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        live = [host for host in world.cluster.live() if not host.stands_still]
        victims = [host for host in hosts if host in live and _can_go(host, world)]
        others = [host for host in live if host not in victims[:1] and host.agent and host.agent.standing.vouches]
        if not victims or not others:
            return None
        world.order(world.rng.choice(others), "expel", "", {"node": victims[0].node})
        return nothing


@dataclass(frozen=True, slots=True)
class Remove:
    """``app`` (empty: one by chance) is removed."""

    app: str = ""
    about: ClassVar[str] = "a deployment is removed"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        app, holders = _chosen(world, self.app)
        if not holders:
            return None
        world.order(_desk(world, holders), "remove", app, {"app": app})
        return nothing


@dataclass(frozen=True, slots=True)
class Redeploy:
    """``app`` (empty: one by chance) is removed, and then deployed again, on any host."""

    app: str = ""
    about: ClassVar[str] = "a deployment is removed, and deployed again"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        app, holders = _chosen(world, self.app)
        spec = _spec(world, app, holders) if holders else None
        if spec is None:
            return None
        world.order(_desk(world, holders), "remove", app, {"app": app})
        return lambda: _deploy(world, spec)


@dataclass(frozen=True, slots=True)
class Release:
    """A slot of ``app`` (empty: one by chance) that has data goes on with those that another host has."""

    app: str = ""
    about: ClassVar[str] = "a service is moved to other data"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        app, holders = _chosen(world, self.app)
        spec = _spec(world, app, holders) if holders else None
        services = () if spec is None else spec.services
        slots = [f"{s.name}/{number}" for s in services if s.mounts for number in range(1, s.replicas + 1)]
        if not slots:
            return None
        to = world.rng.choice(desks(world.cluster))
        slot = world.rng.choice(slots)
        world.order(_desk(world, holders), "release", app, {"app": app, "slot": slot, "to": to.name})
        return nothing


@dataclass(frozen=True, slots=True)
class Rotate:
    """The cluster gets a new root."""

    overlap_s: Seconds = 86400.0
    about: ClassVar[str] = "the cluster gets a new root certificate"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        able = [host for host in hosts if host.agent is not None and host.agent.standing.vouches]
        if not able:
            return None
        world.order(world.rng.choice(able), "rotate", "", {"overlap_s": int(self.overlap_s)})
        return nothing


@dataclass(frozen=True, slots=True)
class Drain:
    """The hosts leave the cluster on purpose, after somebody else keeps what they kept; they join again afterwards. Who
    has data leaves only if an operator is to ``abandon_data``.
    """

    abandon_data: bool = True
    about: ClassVar[str] = "hosts that leave"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def strike(self, world: World, hosts: Sequence[Host]) -> Mend | None:
        struck = [host for host in hosts if host.agent is not None]
        for host in struck:
            world.order(host, "leave", "", {"abandon_data": self.abandon_data})

        def mend() -> None:
            for host in struck:
                if host.agent is None:
                    world.start(host)

        return mend if struck else None


def desks(cluster: Cluster) -> list[Host]:
    """The hosts at which operators can give orders to the cluster. What is deployed on a host that has lost it is
    deployed in another one.
    """
    able = [(host, host.agent.swim.cluster) for host in cluster.live() if host.agent and not host.stands_still]
    main = Counter(of for _, of in able).most_common(1)
    return [host for host, of in able if of == main[0][0]]


def _can_go(host: Host, world: World) -> bool:
    """Whether nobody has been expelled yet, and enough others hold each of its documents."""
    assert host.agent is not None
    if host.agent.standing.ledger.expulsions:
        return False
    counts = [
        sum(id in other.agent.deployments for other in world.cluster.live() if other.agent is not None)
        for id in host.agent.deployments
    ]
    return all(count > HOLDERS_MIN for count in counts)


def _chosen(world: World, app: str) -> tuple[str, list[Host]]:
    """``app``, or one by chance if it is empty, and the hosts that hold it and can take an order."""
    apps = [app] if app else world.apps()
    if not apps:
        return "", []
    chosen = world.rng.choice(apps)
    return chosen, [host for host in world.holders(chosen) if not host.stands_still]


def _spec(world: World, app: str, holders: Sequence[Host]) -> Spec | None:
    """What one of ``holders`` knows ``app`` to be."""
    host = world.rng.choice(holders)
    assert host.agent is not None
    spec = next(d.state.spec for d in host.agent.deployments.values() if d.state.name == app)
    return None if spec is None else as_written(spec)


def _with_image(spec: Spec, image: str) -> Spec:
    return replace(spec, services=tuple(replace(service, image=image) for service in spec.services))


def _deploy(world: World, spec: Spec) -> None:
    """If there is a host where that can be said."""
    anywhere = desks(world.cluster)
    if anywhere:
        world.order(world.rng.choice(anywhere), "deploy", spec.name, {"spec": to_json(spec)})


def _desk(world: World, holders: Sequence[Host]) -> Host:
    """Where an operator gives an order: at one of the holders, or as often at any host of the cluster at all."""
    anywhere = desks(world.cluster)
    near = [host for host in anywhere if host in holders]
    return world.rng.choice(world.rng.choice((near or anywhere, anywhere)))
