"""The events of an ordinary bad day, which one Docker host rides out, and hosts that die one after another.

Events are interruptions and routine operations. The control runs in all of them, except ``rollback`` and the deaths of
hosts. ``judge`` explains the rules.

- ``gap``: A host's packets are dropped for 8 to 10 s. Its link stays up. Rules: control, database.
- ``pause``: Like ``gap``, and all of its processes stop. Rules: control, database.
- ``flapping``: A link goes down for 3 s and up for 2 s, six times. Rules: control, database.
- ``switch-reboot``: All links are down for 25 s, and the home's for 30 s. Rules: control, database.
- ``network-blackout``: All packets are dropped for 90 s. Rules: control, database.
- ``unpause-frozen``: All packets are dropped until Gary freezes the database. After a ``docker unpause``, Gary must
  freeze it again within 10 s. Rules: database.
- ``power-blackout``: All hosts lose power and boot.
- ``packet-loss``: A host loses 5 % of its packets in each direction for 40 s. Rules: control, database, deaths.
- ``slow-disk``: A host's processes get 150 IOPS for 40 s. This needs cgroup v1. Kernel threads have no limit. Rules:
  control, database, deaths.
- ``clock-ahead``, ``clock-behind``: An agent restarts with a wall clock that is 2 h off, for 40 s. Its engine and
  containers keep the right time. Rules: control, database.
- ``slow-copy``: The home's link has 120 ms and 10 Mbit/s, and its database gets 200 MB (``--copy``). Rules: database,
  deaths, requests, latency.
- ``far-deploy``: With 120 ms between all hosts, the application is updated and another one is deployed. Rules:
  database, deaths, requests, spread.
- ``rollback``: Deploy, drain and undrain a host, deploy, and roll back. Rules: database, deaths, requests.
- ``docker-restart``: Docker takes 10 s to stop, and starts again. Its socket stays open, as with ``docker.socket``.
  Rules: outage of 5 s.
- ``agent-restarts``: All agents restart in turn while all cores are saturated. Rules: control, database.
- ``last-host``: ``web`` has one replica. Its host dies, and the next one 75 s later. If that is the database's home,
  the database may wait. Rules: outage of 10 s.
- ``last-home``: Two hosts die 75 s apart. Neither is the database's home. Rules: outage of 10 s, database.
- ``two-die``: Two of five hosts die at once. Neither is the database's home. Rules: database.
- ``two-homes-die``: Of five hosts, the database's home dies, and the next one 75 s later.

A pair such as ``slow-disk+gap`` has the second fault during the first, and the rules of the second. In a pair with
``power-loss``, the first fault is on a host that survives.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace

from tests.chaos import application
from tests.chaos.application import IMAGE, NAME
from tests.chaos.judge import ADDRESS_LIMIT_S, ENGINE_RESTART_LIMIT_S, HOST_LIMIT_S
from tests.chaos.recording import ADDRESS, CACHE, PAGES, Rule
from tests.chaos.scene import HOLD_S, Fault, Load, Scene
from tests.engines import host_faults
from tests.engines.hosts import Host, in_parallel, power_off
from tests.engines.loop_devices import losing_writes

GAP_S = (8.0, 10.0)
SWITCH_DOWN_S, LATE_PORT_S, NETWORK_BLACKOUT_S = 25.0, 5.0, 90.0
FLAPS, FLAP_DOWN_S, FLAP_UP_S = 6, 3.0, 2.0
CONDITION_S = 40.0
BETWEEN_DEATHS_S = 75.0
ROUND_TRIP_MS, RATE_MBIT, LOSS_PERCENT, IOPS = 120, 10, 5, 150
FREEZE_AGAIN_S = 10.0
CLOCK_ERROR_S = 2 * 3600
"""Over an hour, because a schedule waits out a smaller step back."""
_AT_HOME = ("db",)
_MOSTLY_AT_HOME = ("db", "db", "db", ADDRESS, "other")
_RIDES_OUT = (Rule.SAME_DATABASE, Rule.LIKE_CONTROL, Rule.SAME_SUBSCRIPTIONS)

Condition = Callable[[Host], AbstractContextManager[None]]


def _passing(
    happen: Callable[[Scene], None], lasts_s: float, targets: Sequence[str], *rules: Rule, load: Load = Load.LOW
) -> Fault:
    """Return an event that ends by itself after about ``lasts_s``, and that one host survives."""

    @contextmanager
    def inject(scene: Scene) -> Iterator[None]:
        happen(scene)
        yield

    return Fault(inject, targets, limit_s=lasts_s + HOST_LIMIT_S, rules=rules, has_control=True, load=load)


def _cut_off(scene: Scene, *hosts: Host) -> None:
    """Record a partition. The cache asks for ``partition: heal``, which gives up one side's writes."""
    scene.hit(*hosts)
    scene.step.cut_off += [host.name for host in hosts]
    scene.step.diverging = [CACHE] if CACHE in scene.step.homes else []


def _gap(scene: Scene) -> None:
    _cut_off(scene, scene.host)
    with host_faults.gap(scene.host):
        time.sleep(random.uniform(*GAP_S))


def _pause(scene: Scene) -> None:
    _cut_off(scene, scene.host)
    with host_faults.paused(scene.host):
        time.sleep(random.uniform(*GAP_S))


def _flapping(scene: Scene) -> None:
    _cut_off(scene, scene.host)
    for _ in range(FLAPS):
        time.sleep(FLAP_UP_S)
        scene.host.cut()
        time.sleep(FLAP_DOWN_S)
        scene.host.restore()


def _switch_reboot(scene: Scene) -> None:
    _cut_off(scene, *scene.system.hosts)
    in_parallel(Host.cut, scene.system.hosts)
    time.sleep(SWITCH_DOWN_S)
    in_parallel(Host.restore, scene.others)
    time.sleep(LATE_PORT_S)
    scene.host.restore()


def _network_blackout(scene: Scene) -> None:
    _cut_off(scene, *scene.system.hosts)
    with host_faults.gap(*scene.system.hosts):
        time.sleep(NETWORK_BLACKOUT_S)


def _unpause_frozen(scene: Scene) -> None:
    """In a network blackout, unpause the database that Gary has frozen. Gary must freeze it again."""
    engine = scene.host.engine
    (database,) = engine.containers("gary.slot=db/1")

    def await_freeze(within_s: float, after: str) -> None:
        deadline = time.time() + within_s * scene.slack
        while not engine.ask("GET", f"/containers/{database.id}/json")["State"]["Paused"]:
            if time.time() > deadline:
                raise TimeoutError(f"the database was not frozen after {after}")
            time.sleep(0.5)

    _cut_off(scene, *scene.system.hosts)
    with host_faults.gap(*scene.system.hosts):
        await_freeze(HOLD_S, "its lease had expired")
        engine.ask("POST", f"/containers/{database.id}/unpause")
        await_freeze(FREEZE_AGAIN_S, "'docker unpause'")


def lose_power(*hosts: Host) -> None:
    """The links go first. Otherwise the kernel would close the killed processes' connections in order."""
    for host in hosts:
        host.switch.cut(host.number)
    with losing_writes(mount for host in hosts for mount in host.replicated_mounts()):
        power_off(hosts)


def _power_blackout(scene: Scene) -> None:
    hosts = scene.system.hosts
    _cut_off(scene, *hosts)
    lose_power(*hosts)
    scene.client.resubscribe()
    in_parallel(scene.system.boot, hosts)


def _for_a_while(condition: Condition) -> Callable[[Scene], None]:
    def happen(scene: Scene) -> None:
        with condition(scene.host):
            time.sleep(CONDITION_S)

    return happen


def _lossy(host: Host) -> AbstractContextManager[None]:
    return host_faults.packet_loss(host, LOSS_PERCENT)


def _slow_disk(host: Host) -> AbstractContextManager[None]:
    return host_faults.slow_disk(host, IOPS)


def _slow_link(host: Host) -> AbstractContextManager[None]:
    return host_faults.slow_link(host, ROUND_TRIP_MS, f"{RATE_MBIT}mbit")


def _clock_ahead(host: Host) -> AbstractContextManager[None]:
    return host_faults.wrong_clock(host, CLOCK_ERROR_S)


def _clock_behind(host: Host) -> AbstractContextManager[None]:
    return host_faults.wrong_clock(host, -CLOCK_ERROR_S)


def _slow_copy(scene: Scene) -> None:
    """Measure the latency on the idle slow link, write to the database's volume, and wait for all copies."""
    step, (database,) = scene.step, scene.host.engine.containers("gary.slot=db/1")
    with _slow_link(scene.host):
        time.sleep(HOLD_S / 2)
        step.idle = [time.time()]
        time.sleep(HOLD_S)
        step.idle.append(time.time())
        write = f"dd if=/dev/urandom of=/data/bulk bs=1000000 count={scene.copy_mb} conv=fsync"
        scene.host.docker("exec", database.id, *write.split())
        written_at = time.time()
        # The link carries two copies, and Gary may leave two thirds of it unused.
        allowed_s = scene.slack * (HOST_LIMIT_S + 3 * 2 * scene.copy_mb * 8 / RATE_MBIT)
        while not scene.system.has_copies_since(scene.host, written_at):
            if time.time() > written_at + allowed_s:
                step.problems.append(f"{scene.copy_mb} MB were not copied in {allowed_s:g} s")
                break
            time.sleep(2)  # polling interval
    for host in scene.system.hosts:
        for database in host.engine.containers("gary.slot=db/1"):
            host.docker("exec", database.id, "rm", "-f", "/data/bulk")


def _far_deploy(scene: Scene) -> None:
    """Update the application, and deploy another one that does not ask to be spread."""
    system, file = scene.system, application.unconstrained_file()
    with host_faults.far_apart(system.hosts, ROUND_TRIP_MS):
        time.sleep(HOLD_S / 2)
        system.deploy(scene.host)
        system.cluster.deploy(scene.host, file)
        slots = scene.host.agent.ask(f"/v1/deployments/{file['name']}")["slots"]
        scene.step.replica_hosts = [slot["node_name"] for slot in slots]
    scene.host.agent.gary("remove", file["name"])


def _rollback(scene: Scene) -> None:
    agent = scene.peer.agent
    scene.system.deploy(scene.peer)
    has_address, began_at = ADDRESS in scene.system.placement()[scene.host.name], time.time()
    agent.gary_lines("drain", scene.host.name)
    scene.step.address_move = [began_at, time.time()] if has_address else []
    agent.gary("undrain", scene.host.name)
    scene.system.deploy(scene.peer)
    agent.gary("rollback", NAME, "--yes")


def _start_slow_stopper(scene: Scene) -> None:
    """Start a container that ignores SIGTERM, as many do. Docker then takes 10 s to stop."""
    scene.host.docker("run", "--detach", "--rm", "--network=none", IMAGE, "sleep", "3600")


def _restart_docker(scene: Scene) -> None:
    scene.host.engine.restart()


def _restart_agents(scene: Scene) -> None:
    """Restart one agent after the other, as an upgrade does."""
    scene.hit(*scene.system.hosts)
    for host in scene.system.hosts:
        host_faults.restart_agent(host)
        time.sleep(HOLD_S / 4)


def _restart_busy_agents(scene: Scene) -> None:
    with host_faults.busy(scene.system.hosts):
        _restart_agents(scene)


@contextmanager
def _dead(scene: Scene, *hosts: Host) -> Iterator[None]:
    scene.hit(*hosts)
    with ExitStack() as exemptions:
        for host in hosts:
            exemptions.enter_context(scene.client.exempting(host.name))
        lose_power(*hosts)
        yield
        in_parallel(scene.system.boot, hosts)


def _two_die(scene: Scene) -> AbstractContextManager[None]:
    """Kill two hosts other than the database's home at once, those with a copy first."""
    copies = {copy["node_name"] for copy in scene.system.database(scene.host)["copies"]}
    scene.step.hosts, scene.step.homes = [], []
    return _dead(scene, *sorted(scene.others, key=lambda host: host.name not in copies)[:2])


@contextmanager
def _one_after_another(scene: Scene, first: Host, second: Callable[[], Host]) -> Iterator[None]:
    with _dead(scene, first):
        time.sleep(BETWEEN_DEATHS_S)
        host = second()
        is_minority = 2 * (sum(each.is_on for each in scene.system.hosts) - 1) <= len(scene.system.hosts)
        scene.step.job_waits = is_minority and "job" in scene.system.placement()[host.name]
        scene.step.again_at = time.time()
        with _dead(scene, host):
            yield


def _two_homes_die(scene: Scene) -> AbstractContextManager[None]:
    return _one_after_another(scene, scene.host, lambda: scene.system.host_of("db"))


@contextmanager
def _last_host(scene: Scene) -> Iterator[None]:
    """Kill the host of the only ``web`` replica twice. The data of the last two hosts' home needs an operator."""

    def second() -> Host:
        host = scene.system.host_of("web")
        services = scene.system.placement()[host.name]
        stores = (route for route in scene.system.routes if route not in (PAGES, CACHE))
        scene.step.waiting = [route for route in stores if application.service_of(route) in services]
        return host

    scene.step.hosts, scene.step.homes = [], []
    with _one_after_another(scene, scene.system.host_of("web"), second):
        yield
    _scale_web(scene, 2)


def _scale_web(scene: Scene, replicas: int = 1) -> None:
    scene.host.agent.gary("scale", NAME, f"web={replicas}")


def _last_home(scene: Scene) -> AbstractContextManager[None]:
    """Kill two hosts other than the database's home."""
    first, second, *_ = scene.others
    scene.step.hosts, scene.step.homes = [], []
    return _one_after_another(scene, first, lambda: second)


def during(condition: Condition, fault: Fault, *, is_on_peer: bool = False) -> Fault:
    """Return a pair of faults: ``fault`` happens while its host, or the peer, is in ``condition``."""

    @contextmanager
    def inject(scene: Scene) -> Iterator[None]:
        with condition(scene.peer if is_on_peer else scene.host):
            time.sleep(HOLD_S / 4)
            with fault.inject(scene):
                yield

    return replace(fault, inject=inject, is_stateless=False)


def pairs(power_loss: Fault) -> dict[str, Fault]:
    return {
        "slow-disk+gap": during(_slow_disk, EVENTS["gap"]),
        "slow-link+pause": during(_slow_link, EVENTS["pause"]),
        "clock-behind+gap": during(_clock_behind, EVENTS["gap"]),
        "slow-disk+agent-restarts": during(_slow_disk, EVENTS["agent-restarts"]),
        "packet-loss+power-loss": during(_lossy, power_loss, is_on_peer=True),
        "clock-ahead+power-loss": during(_clock_ahead, power_loss, is_on_peer=True),
    }


_UNNOTICED = (Rule.SAME_DATABASE, Rule.NO_FAILED_REQUEST, Rule.NO_DEATH)
_DEATHS = Fault(_two_die, _AT_HOME, hold_s=1.5 * HOLD_S, destroys_data=True)
EVENTS = {
    "gap": _passing(_gap, GAP_S[1], _MOSTLY_AT_HOME, *_RIDES_OUT),
    "pause": _passing(_pause, GAP_S[1], _MOSTLY_AT_HOME, *_RIDES_OUT),
    "flapping": _passing(_flapping, FLAPS * (FLAP_DOWN_S + FLAP_UP_S), _MOSTLY_AT_HOME, *_RIDES_OUT),
    "switch-reboot": _passing(_switch_reboot, SWITCH_DOWN_S + LATE_PORT_S, _AT_HOME, *_RIDES_OUT),
    "network-blackout": _passing(_network_blackout, NETWORK_BLACKOUT_S, _AT_HOME, *_RIDES_OUT),
    "unpause-frozen": _passing(_unpause_frozen, HOLD_S + FREEZE_AGAIN_S, _AT_HOME, Rule.SAME_DATABASE),
    "power-blackout": _passing(_power_blackout, HOST_LIMIT_S, _AT_HOME, load=Load.HIGH),
    "packet-loss": _passing(_for_a_while(_lossy), CONDITION_S, _MOSTLY_AT_HOME, *_RIDES_OUT, Rule.NO_DEATH),
    "slow-disk": _passing(_for_a_while(_slow_disk), 0, _MOSTLY_AT_HOME, *_RIDES_OUT, Rule.NO_DEATH),
    "clock-ahead": _passing(_for_a_while(_clock_ahead), 0, _MOSTLY_AT_HOME, *_RIDES_OUT),
    "clock-behind": _passing(_for_a_while(_clock_behind), 0, _MOSTLY_AT_HOME, *_RIDES_OUT),
    "slow-copy": _passing(_slow_copy, 0, _AT_HOME, *_UNNOTICED, load=Load.HIGH),
    "far-deploy": _passing(_far_deploy, 0, ("db", "other"), *_UNNOTICED, load=Load.HIGH),
    "rollback": replace(_passing(_rollback, 0, ("web",), *_UNNOTICED, load=Load.HIGH), has_control=False, hold_s=0),
    "docker-restart": replace(
        _passing(_restart_docker, 0, (ADDRESS, ADDRESS, "db"), load=Load.HIGH),
        prepare=_start_slow_stopper,
        limit_s=ENGINE_RESTART_LIMIT_S,
    ),
    "agent-restarts": _passing(_restart_busy_agents, 0, _AT_HOME, *_RIDES_OUT, load=Load.SATURATING),
    "last-host": replace(_DEATHS, inject=_last_host, targets=("web",), prepare=_scale_web, limit_s=ADDRESS_LIMIT_S),
    "last-home": replace(_DEATHS, inject=_last_home, limit_s=ADDRESS_LIMIT_S, rules=(Rule.SAME_DATABASE,)),
    "two-die": replace(_DEATHS, hosts_min=5, rules=(Rule.SAME_DATABASE,)),
    "two-homes-die": replace(_DEATHS, inject=_two_homes_die, hosts_min=5),
}
