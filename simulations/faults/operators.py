"""Operator actions and mistakes that a simulation injects like faults: scale, update, remove, expel and others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

from gary.spec import Spec, fingerprint, to_json
from gary.spec.external import external_files
from gary.spec.limits import REPLICAS_MAX
from simulations.cluster import Cluster
from simulations.content.image_builder import as_written
from simulations.content.placeholders import edited, external
from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.faults.engines import crash_repeatedly
from simulations.host import Host
from simulations.units import Seconds

HOLDERS_MIN = 2
"""The number of copies of each document that must remain after a host is expelled."""

GROUPS_MAX = 2

_BAD = "registry.example/bad:1"
_CRASH_INTERVAL_S = 0.3


@dataclass(frozen=True, slots=True)
class Scale:
    """Scales ``service`` of ``app`` (default: a random one) to ``replicas``, or to a random count up to ``up_to``."""

    app: str = ""
    service: str = "web"
    replicas: int = 0
    up_to: int = 6
    about: ClassVar[str] = "a deployment is scaled"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        if not holders:
            return None
        count = self.replicas or world.rng.randint(1, min(self.up_to, _replicas_max(holders[0], app)))
        world.order(command_host(world, holders), "scale", app, {"app": app, "services": {self.service: count}})
        return no_undo


@dataclass(frozen=True, slots=True)
class Update:
    """Updates ``app`` (default: a random one) with a new image for all services, or new versions of declared images.

    Its secrets, configs and files get new values too. If it uses external secrets, half of the time one of those is
    changed instead.
    """

    app: str = ""
    image: str = ""
    about: ClassVar[str] = "a deployment is updated"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        if not holders:
            return None
        spec = known_spec(world, app, holders)
        if spec is None:
            return None
        edition, shared = str(len(world.given)), external_files(spec)
        if shared and not self.image and world.rng.random() < 0.5:
            _deploy(world, external(world.rng.choice(shared).external, edition))
            return no_undo
        written, spec = spec, edited(spec, edition)
        declared = {} if self.image else world.builder.images_of(spec)
        for name in declared:
            world.builder.make(name)
        if self.image or (not declared and spec == written):
            image = self.image or f"{spec.services[0].image.partition('@')[0]}@{world.rng.randrange(10**6)}"
            spec = _with_image(spec, image)
        world.order(command_host(world, holders), "deploy", app, {"spec": to_json(spec)})
        return no_undo


@dataclass(frozen=True, slots=True)
class BadVersion:
    """Deploys ``app`` (default: a random one) with a crashing image, and later redeploys the old version."""

    app: str = ""
    about: ClassVar[str] = "a crashing version is deployed, and then the previous one"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        spec = known_spec(world, app, holders) if holders else None
        if spec is None:
            return None
        bad = _with_image(spec, _BAD)
        world.order(command_host(world, holders), "deploy", app, {"spec": to_json(bad)})
        # The crashes stop when the fault ends, so the cluster recovers even if the redeploy does not get through.
        heal = crash_repeatedly(
            world, world.cluster.hosts, _CRASH_INTERVAL_S, {fingerprint(service) for service in bad.services}
        )

        def undo() -> None:
            heal()
            _deploy(world, spec)

        return undo


@dataclass(frozen=True, slots=True)
class Revert:
    """Updates ``app`` (default: a random one) to a version that works, and later redeploys the old version."""

    app: str = ""
    about: ClassVar[str] = "a working version is deployed, and then the previous one"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        spec = known_spec(world, app, holders) if holders else None
        if spec is None or Update(app).inject(world, hosts) is None:
            return None
        return lambda: _deploy(world, spec)


@dataclass(frozen=True, slots=True)
class ScaleToZero:
    """Scales all services of ``app`` (default: a random one) to 0, and later back to their previous size."""

    app: str = ""
    about: ClassVar[str] = "a deployment is scaled to 0, and back"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        spec = known_spec(world, app, holders) if holders else None
        if spec is None:
            return None
        sizes = {service.name: service.replicas for service in spec.services}
        world.order(command_host(world, holders), "scale", app, {"app": app, "services": dict.fromkeys(sizes, 0)})

        def undo() -> None:
            anywhere = command_hosts(world.cluster)
            if anywhere:
                world.order(world.rng.choice(anywhere), "scale", app, {"app": app, "services": sizes})

        return undo


@dataclass(frozen=True, slots=True)
class Expel:
    """Permanently expels one host, if enough other hosts store its deployments and it knows of no earlier expulsion."""

    about: ClassVar[str] = "a host is expelled"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        live = [host for host in world.cluster.live() if not host.is_paused]
        victims = [host for host in hosts if host in live and _can_expel(host, world)]
        others = [host for host in live if host not in victims[:1] and host.agent and host.agent.standing.vouches]
        if not victims or not others:
            return None
        world.order(world.rng.choice(others), "expel", "", {"node": victims[0].node})
        return no_undo


@dataclass(frozen=True, slots=True)
class Remove:
    """Removes the deployment ``app`` (default: a random one)."""

    app: str = ""
    about: ClassVar[str] = "a deployment is removed"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        if not holders:
            return None
        world.order(command_host(world, holders), "remove", app, {"app": app})
        return no_undo


@dataclass(frozen=True, slots=True)
class Redeploy:
    """Removes the deployment ``app`` (default: a random one), and later deploys it again through a random host."""

    app: str = ""
    about: ClassVar[str] = "a deployment is removed, and deployed again"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        spec = known_spec(world, app, holders) if holders else None
        if spec is None:
            return None
        world.order(command_host(world, holders), "remove", app, {"app": app})
        return lambda: _deploy(world, spec)


@dataclass(frozen=True, slots=True)
class Release:
    """Runs ``gary release --to`` to move a replica with data of ``app`` (default: a random one) to a random host."""

    app: str = ""
    about: ClassVar[str] = "a replica is moved to another host without its data"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        slots = _slots_with_mounts(world, app, holders)
        if not slots:
            return None
        to = world.rng.choice(command_hosts(world.cluster))
        slot = world.rng.choice(slots)
        world.order(command_host(world, holders), "release", app, {"app": app, "slot": slot, "to": to.name})
        return no_undo


@dataclass(frozen=True, slots=True)
class Move:
    """Runs ``gary move`` for a replica with data of ``app`` (default: a random one), to a host that Gary chooses or a
    random one.

    When the fault ends, the move is cancelled with the probability ``cancel_chance``, if it is still in progress.
    """

    app: str = ""
    cancel_chance: float = 0.3
    about: ClassVar[str] = "a replica is moved to another host with its data"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        app, holders = chosen_app(world, self.app)
        slots = _slots_with_mounts(world, app, holders)
        if not slots:
            return None
        named = {"app": app, "slot": world.rng.choice(slots)}
        to = world.rng.choice([None, world.rng.choice(command_hosts(world.cluster)).name])
        world.order(command_host(world, holders), "move", app, {**named, "to": to})

        def undo() -> None:
            anywhere = command_hosts(world.cluster)
            if anywhere and world.rng.random() < self.cancel_chance:
                world.order(world.rng.choice(anywhere), "cancel_move", app, {**named})

        return undo


@dataclass(frozen=True, slots=True)
class Rotate:
    """Rotates the cluster's root CA."""

    overlap_s: Seconds = 86400.0
    about: ClassVar[str] = "the cluster gets a new root certificate"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        able = [host for host in hosts if host.agent is not None and host.agent.standing.vouches]
        if not able:
            return None
        world.order(world.rng.choice(able), "rotate", "", {"overlap_s": int(self.overlap_s)})
        return no_undo


@dataclass(frozen=True, slots=True)
class Drain:
    """Makes hosts leave the cluster after handing over their replicas, and join again later.

    A host that has volume data leaves only if ``abandon_data`` is set.
    """

    abandon_data: bool = True
    about: ClassVar[str] = "hosts are drained and leave the cluster"
    evidence: ClassVar[tuple[str, ...]] = ("commands",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        affected = [host for host in hosts if host.agent is not None]
        for host in affected:
            world.order(host, "leave", "", {"abandon_data": self.abandon_data})

        def undo() -> None:
            for host in affected:
                if host.agent is None:
                    world.start(host)

        return undo if affected else None


def command_hosts(cluster: Cluster) -> list[Host]:
    """Return the hosts on which an operator can run commands: those with a responsive agent in the largest cluster.

    A host that has lost its state forms a cluster of its own, so commands there would miss the main cluster. A
    deploy there would also keep it from joining again.
    """
    awake = [(host, host.agent) for host in cluster.live() if host.agent and not host.is_paused]
    able = [(host, agent.swim.cluster) for host, agent in awake if agent.deployments or not host.is_joining]
    main = Counter(cluster_id for _, cluster_id in able).most_common(1)
    return [host for host, cluster_id in able if cluster_id == main[0][0]]


def _can_expel(host: Host, world: FaultContext) -> bool:
    """Whether the host may be expelled: it knows of no earlier expulsion, and enough others store its documents."""
    assert host.agent is not None
    if host.agent.standing.ledger.expulsions:
        return False
    counts = [
        sum(id in other.agent.deployments for other in world.cluster.live() if other.agent is not None)
        for id in host.agent.deployments
    ]
    return all(count > HOLDERS_MIN for count in counts)


def chosen_app(world: FaultContext, app: str) -> tuple[str, list[Host]]:
    """Return ``app`` (a random one if empty), and the hosts that store it and can accept a command."""
    apps = [app] if app else world.apps()
    if not apps:
        return "", []
    chosen = world.rng.choice(apps)
    return chosen, [host for host in world.holders(chosen) if not host.is_paused]


def known_spec(world: FaultContext, app: str, holders: Sequence[Host]) -> Spec | None:
    """Return the spec of ``app`` as a random one of ``holders`` knows it."""
    host = world.rng.choice(holders)
    assert host.agent is not None
    spec = next(d.state.spec for d in host.agent.deployments.values() if d.state.name == app)
    return None if spec is None else as_written(spec)


def _replicas_max(host: Host, app: str) -> int:
    """Return the limit for random scaling. Each replica with replicated data is a group, which is slow to simulate.

    Each replica with a host port needs a host of its own.
    """
    assert host.agent is not None
    specs = (d.state.spec for d in host.agent.deployments.values() if d.state.name == app)
    services = (service for spec in specs if spec for service in spec.services)
    is_limited = any(service.replicate or any(port.host for port in service.ports) for service in services)
    return GROUPS_MAX if is_limited else REPLICAS_MAX


def _slots_with_mounts(world: FaultContext, app: str, holders: Sequence[Host]) -> list[str]:
    spec = known_spec(world, app, holders) if holders else None
    services = () if spec is None else spec.services
    return [f"{s.name}/{number}" for s in services if s.mounts for number in range(1, s.replicas + 1)]


def _with_image(spec: Spec, image: str) -> Spec:
    return replace(spec, services=tuple(replace(service, image=image) for service in spec.services))


def _deploy(world: FaultContext, spec: Spec) -> None:
    """Deploy ``spec`` through a random host, if any host can accept commands."""
    anywhere = command_hosts(world.cluster)
    if anywhere:
        world.order(world.rng.choice(anywhere), "deploy", spec.name, {"spec": to_json(spec)})


def command_host(world: FaultContext, holders: Sequence[Host]) -> Host:
    """Choose the host for a command: with equal probability one of ``holders``, or any host of the cluster."""
    anywhere = command_hosts(world.cluster)
    near = [host for host in anywhere if host in holders]
    return world.rng.choice(world.rng.choice((near or anywhere, anywhere)))
