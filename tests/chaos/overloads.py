"""Events in which a container outside Gary exhausts the memory or the disk of small hosts.

These events run last, on *small hosts*, which need cgroup v1. Each has 900 MiB of memory. During the 30 s of an event,
each also has only half a core, and 150 IOPS and 30 MB/s. A container outside Gary makes the load, on one host or, with
the suffix ``-everywhere``, on all.

- ``many-workers``: 30 workers of 35 MiB start again whenever the kernel kills them. The disks have 1,500 IOPS. Rules:
  control, same outage, database, deaths.
- ``memory-leak``: One process grows by 50 MiB a second, and starts again. Rules: control, same outage, database,
  deaths.
- ``large-write``: 1 GB is written again and again, with 100 MB in the disk's queue. Rules: control, database, deaths.

No replica or daemon may be killed, no agent may stall for over 5 s, and status must name the cause. All OOM scores are
500 higher than on a real host. The hosts share the code of Python and Docker with the machine, so it is never paged
out.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from tests.chaos.application import IMAGE, NAME
from tests.chaos.judge import HOST_LIMIT_S
from tests.chaos.recording import Rule
from tests.chaos.scene import Fault, Load, Scene
from tests.engines.hosts import Host, in_parallel
from tests.engines.small_hosts import FAST_DISK, OOM_SCORE, SLOW_DISK

OVERLOAD_S = 30.0
_WORKERS = f"for i in $(seq 30); do while :; do {NAME} allocate 35; sleep 3; done & sleep 0.3; done; wait"
"""Each worker is larger than the application's processes, and smaller than the agent."""
_LEAK = f"while :; do {NAME} allocate 2000; done"
_WRITE = "for i in 1 2 3; do while :; do dd if=/dev/zero of=/data/$i bs=32M count=10 oflag=direct; done & done; wait"
"""cgroup v1 does not limit the writes of the page cache, so these keep about as much in the disk's queue."""
_RULES = (Rule.SAME_DATABASE, Rule.NO_DEATH, Rule.LIKE_CONTROL, Rule.LATE_STARTS)


def _overload(scene: Scene, hosts: Sequence[Host], script: str) -> None:
    def start(host: Host) -> str:
        host.limits.shift_oom_scores()
        options = ("--detach", "--network=none", "--volume=/data", f"--oom-score-adj={OOM_SCORE}")
        return host.docker("run", *options, IMAGE, "sh", "-c", script).strip()

    scene.hit(*hosts)
    problems, before = scene.step.problems, {host: (host.limits.oom_kills(), host.running()) for host in hosts}
    loads = dict(zip(hosts, in_parallel(start, hosts), strict=True))
    with ExitStack() as limits:
        for host in scene.system.hosts:
            limits.enter_context(host.throttled(FAST_DISK if script == _WORKERS else SLOW_DISK))
        time.sleep(OVERLOAD_S)
    kills = {host: host.limits.oom_kills() for host in hosts}
    in_parallel(lambda host: host.engine.ask("DELETE", f"/containers/{loads[host]}?force=1&v=1"), hosts)
    for host, (earlier, containers) in before.items():
        names = {each.id: each.slot for each in containers if each.slot != "job/1"} | {"system": "a daemon"}
        problems += [f"{name} on {host} was killed" for id, name in names.items() if kills[host].get(id) != earlier[id]]
        problems += [f"the agent of {host} stalled for {each:g} s" for each in host.agent.long_stalls_s()]


def _event(script: str, code: str, *rules: Rule, is_everywhere: bool) -> Fault:
    @contextmanager
    def inject(scene: Scene) -> Iterator[None]:
        _overload(scene, scene.system.hosts if is_everywhere else [scene.host], script)
        yield
        rows = scene.system.status(scene.peer)["other_problems"]
        if (scene.host.name, code) not in {(row["node_name"], row["code"]) for row in rows}:
            scene.step.problems.append(f"status does not report {code} on {scene.host}")

    return Fault(
        inject,
        ("db",) if is_everywhere else ("db", "other"),
        limit_s=OVERLOAD_S + HOST_LIMIT_S,
        hold_s=10.0,
        rules=(*_RULES, *rules),
        load=Load.SATURATING,
        has_control=True,
        needs_small_hosts=True,
    )


OVERLOADS = {
    name + "-everywhere" * is_everywhere: _event(*arguments, is_everywhere=is_everywhere)
    for name, arguments in {
        "many-workers": (_WORKERS, "out_of_memory", Rule.SAME_OUTAGE),
        "memory-leak": (_LEAK, "out_of_memory", Rule.SAME_OUTAGE),
        "large-write": (_WRITE, "disk_saturated"),
    }.items()
    for is_everywhere in (False, True)
}
