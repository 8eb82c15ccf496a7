"""The faults of a chaos run, their targets, and the seeded choice of both.

The five network faults block a host's WireGuard packets, cut the path between two hosts, drop packets over 1,280 bytes,
flush the firewall or change a host's address. Others fill a disk, make it or the replicated volumes return EIO, freeze
or stop the engine, kill the agent, break runc, or boot a clone of a running host. A power loss kills all processes and
drops the replicated volumes' unsynced writes. In ``power-cycle``, the host boots again at once. The ``-then-loss``
faults cut the power soon after a firewall reload or a prune on the other hosts, or an agent restart. Reboots, deploys
and moves count as faults too. ``paused-containers`` runs ``docker pause`` on a host's stateless replicas, which Gary
must keep and report.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext

from tests.chaos.application import NAME
from tests.chaos.events import EVENTS, lose_power, pairs
from tests.chaos.judge import NETWORK_LIMIT_S
from tests.chaos.overloads import OVERLOADS
from tests.chaos.recording import ADDRESS, CACHE, Rule
from tests.chaos.scene import HOLD_S, Check, Fault, Load, Scene
from tests.chaos.systems import Swarm
from tests.engines import host_faults
from tests.engines.hosts import Host

HOSTS = ("h1", "h2", "h3")
TARGETS = ("db", "cache", "job", "web", ADDRESS, "other", *HOSTS)
LEASE_S = 15.0


@contextmanager
def _blocked_tunnel(scene: Scene) -> Iterator[None]:
    exempt = scene.client.exempting(scene.host.name, is_member=True)
    with exempt, host_faults.blocked_tunnel(scene.host, scene.system.tunnel_port):
        yield


@contextmanager
def _full_disk(scene: Scene) -> Iterator[Check]:
    labels = scene.system.stateless_labels

    def replicas() -> set[str]:
        return {each.id for host in scene.system.hosts for label in labels for each in host.engine.containers(label)}

    wanted = len(replicas())
    with host_faults.full_disk(scene.host):
        _crash(scene.host, labels)
        yield lambda: "" if len(replicas()) >= wanted else "the replicas that exited were not replaced"


@contextmanager
def _disk_errors(scene: Scene) -> Iterator[None]:
    with ExitStack() as power_cycle, host_faults.failing_disk(scene.host):
        yield
        power_cycle.enter_context(scene.client.exempting(scene.host.name))


@contextmanager
def _volume_errors(scene: Scene) -> Iterator[None]:
    host_faults.break_volumes(scene.host)
    yield


@contextmanager
def _stopped_engine(scene: Scene) -> Iterator[None]:
    """The engine also stops the container that stands in for Swarm's routing mesh. That is not held against Swarm."""
    exempt = scene.client.exempting(scene.host.name) if isinstance(scene.system, Swarm) else nullcontext()
    with exempt, host_faults.stopped_engine(scene.host):
        yield


@contextmanager
def _killed_agent(scene: Scene) -> Iterator[None]:
    scene.step.diverging = [CACHE] if CACHE in scene.step.homes else []  # With heal, no fence stops the former home.
    with scene.client.exempting(scene.host.name):
        scene.host.agent.kill()
        time.sleep(LEASE_S)  # Until then, a home accepts writes that no agent copies.
        yield
        scene.host.agent.start(release=scene.host.agent.release)


@contextmanager
def _failing_runc(scene: Scene) -> Iterator[Check]:
    has_job = "job" in scene.system.placement()[scene.host.name]
    with host_faults.failing_runc(scene.host):
        _crash(scene.host, scene.system.all_labels)
        began_at = time.time()
        yield lambda: "the scheduled job did not run" if has_job and not scene.client.job_has_run(began_at) else ""


@contextmanager
def _paused_containers(scene: Scene) -> Iterator[Check]:
    """Pause the host's stateless replicas. The other replicas must get their requests."""
    engine = scene.host.engine
    paused = {each.id for label in scene.system.stateless_labels for each in engine.containers(label)}

    def still_paused() -> set[str]:
        return paused & {each.id for each in engine.containers(running=False) if each.state == "paused"}

    def check() -> str:
        if not paused:
            return "the host has no stateless replica to pause"
        if still_paused() != paused:
            return "a paused container was thawed or replaced"
        state = scene.system.state(scene.peer)
        return "" if state == "degraded" else f"the application is {state} although a container is paused"

    for id in paused:
        engine.ask("POST", f"/containers/{id}/pause")
    yield check
    for id in still_paused():
        engine.ask("POST", f"/containers/{id}/unpause")


def _crash(host: Host, labels: Iterable[str]) -> None:
    for label in labels:
        host_faults.crash(host, label)


@contextmanager
def _firewall_reload(scene: Scene) -> Iterator[None]:
    host_faults.flush_firewall(scene.host)
    yield


def _reload_other_firewalls(scene: Scene) -> None:
    for host in scene.others:
        host_faults.flush_firewall(host)
    time.sleep(NETWORK_LIMIT_S)


def _prune_others(scene: Scene) -> None:
    for host in scene.others:
        host_faults.prune(host)
    time.sleep(15)


@contextmanager
def _power_loss(scene: Scene) -> Iterator[None]:
    with scene.client.exempting(scene.host.name):
        lose_power(scene.host)
        yield
        scene.system.boot(scene.host)


@contextmanager
def _power_cycle(scene: Scene) -> Iterator[None]:
    with scene.client.exempting(scene.host.name):
        lose_power(scene.host)
        scene.system.boot(scene.host)
    yield


def _power_loss_after(prepare: Callable[[Scene], None]) -> Fault:
    return Fault(_power_loss, ("db", "db", "cache", ADDRESS), prepare, hold_s=0, destroys_data=True)


@contextmanager
def _reboot(scene: Scene) -> Iterator[None]:
    scene.system.shut_down(scene.host)
    with scene.client.exempting(scene.host.name):
        scene.host.power_off()
        yield
        scene.system.boot(scene.host)


@contextmanager
def _new_address(scene: Scene) -> Iterator[Check]:
    began_at = time.time()

    def check() -> str:
        status = scene.system.status(scene.peer)
        copies = [copy for group in status["replication"] for copy in group["copies"]]
        if any(copy["age_s"] is None or copy["is_late"] or copy["age_s"] > time.time() - began_at for copy in copies):
            return "replication has stopped"
        for slot in status["slots"]:
            if slot["node_name"] == scene.host.name and slot["service"] != "job":
                done = scene.peer.agent.run("exec", f"{NAME}/{slot['slot']}", "true")
                return f"gary exec fails: {done.talk.strip()}" if done.exit_code else ""
        return ""

    with host_faults.changed_address(scene.host):
        yield check


@contextmanager
def _clone(scene: Scene) -> Iterator[None]:
    """The clone gets requests too. It may refuse them, but must not answer from its own data."""
    with scene.client.exempting("clone"), host_faults.clone(scene.host) as clone:
        scene.client.clone = clone
        clone.boot()
        time.sleep(HOLD_S)  # It can do harm only once it has had the time to start its containers.
        yield
        scene.client.clone = None


@contextmanager
def _deploy(scene: Scene) -> Iterator[None]:
    scene.system.deploy(scene.host)
    yield


@contextmanager
def _move(scene: Scene) -> Iterator[None]:
    for service in sorted({"db", "cache"}.intersection(scene.system.placement()[scene.host.name])):
        scene.peer.agent.gary("move", f"{NAME}/{service}", "--to", scene.peer.name)
    yield


@contextmanager
def _busy(scene: Scene) -> Iterator[Check]:
    def placed() -> set[object]:
        containers = {each for each in scene.system.cluster.placed() if each.slot != "job/1"}
        return containers | {(host, *services) for host, services in scene.system.placement().items()}

    before = placed()
    with host_faults.busy(scene.system.hosts):
        time.sleep(scene.busy_s)
    yield lambda: f"moved or restarted: {changed}" if (changed := placed() ^ before) else ""


def _network(inject: Callable[[Scene], AbstractContextManager[None]], *, hits_peer: bool = False) -> Fault:
    return Fault(inject, limit_s=NETWORK_LIMIT_S, is_stateless=True, hits_peer=hits_peer, load=Load.LOW)


FAULTS = {
    "blocked-tunnel": _network(_blocked_tunnel),
    "broken-path": _network(lambda scene: host_faults.broken_path(scene.host, scene.peer), hits_peer=True),
    "small-mtu": _network(lambda scene: host_faults.small_mtu(scene.host)),
    "firewall-reload": _network(_firewall_reload),
    "new-address": Fault(_new_address, limit_s=NETWORK_LIMIT_S),
    "full-disk": Fault(_full_disk, is_stateless=True),
    "disk-errors": Fault(_disk_errors, destroys_data=True),
    "volume-errors": Fault(_volume_errors, destroys_data=True),
    "hung-engine": Fault(lambda scene: host_faults.hung_engine(scene.host), is_stateless=True),
    "killed-agent": Fault(_killed_agent, destroys_data=True),
    "stopped-engine": Fault(_stopped_engine, ("cache", "db"), is_stateless=True),
    "failing-runc": Fault(_failing_runc, ("db", "job", "other"), is_stateless=True),
    "paused-containers": Fault(
        _paused_containers, ("web",), rules=(Rule.SAME_SUBSCRIPTIONS,), load=Load.LOW, pauses_subscribers=True
    ),
    "clone": Fault(_clone, hold_s=0),
    "power-loss": Fault(_power_loss, hold_s=0, is_stateless=True, destroys_data=True),
    "power-cycle": Fault(_power_cycle, hold_s=0, is_stateless=True, destroys_data=True),
    "firewall-then-loss": _power_loss_after(_reload_other_firewalls),
    "prune-then-loss": _power_loss_after(_prune_others),
    "restart-then-loss": _power_loss_after(lambda scene: host_faults.restart_agent(scene.host)),
    "reboot": Fault(_reboot, hold_s=0, is_stateless=True),
    "deploy": Fault(_deploy, HOSTS, hold_s=0, is_stateless=True),
    "move": Fault(_move, ("db", "cache"), hold_s=0),
    "busy": Fault(_busy, ("other",), hold_s=0, load=Load.SATURATING),
    **EVENTS,
    **OVERLOADS,
}
FAULTS |= pairs(FAULTS["power-loss"])


def kinds(hosts: int, *, is_stateless: bool = False) -> list[str]:
    """Return the faults that a random run on this many hosts chooses from."""
    fit = (name for name, fault in FAULTS.items() if fault.hosts_min <= hosts and name != "busy")
    return [name for name in fit if FAULTS[name].is_stateless or not is_stateless]


def draw(seed: int, count: int, hosts: int = len(HOSTS), *, is_stateless: bool = False) -> list[tuple[str, str]]:
    """Return faults with their targets. Each of the ``kinds`` occurs once before any occurs again."""
    chance, drawn, names = random.Random(seed), [], kinds(hosts, is_stateless=is_stateless)
    while len(drawn) < count:
        chance.shuffle(names)
        drawn += [(name, "other" if is_stateless else chance.choice(FAULTS[name].targets)) for name in names]
    return drawn[:count]


def aim(target: str, placement: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the hosts' names, with ``target`` first. The busiest host without the database is the next choice."""

    def rank(host: str) -> tuple[bool, bool, int]:
        services = placement[host]
        return target not in (host, *services), "db" in services, -sum(each in ("web", "pages") for each in services)

    return sorted(placement, key=rank)
