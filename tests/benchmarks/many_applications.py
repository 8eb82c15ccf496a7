"""The large case of the benchmarks: 100 applications on four hosts, one of which loses power.

Each application has two idle services and its own network. In ``overhead``, Gary and Swarm get the same Compose files,
through ``gary deploy`` and ``docker stack deploy``, with default settings. In ``orchestrators``, Gary also runs with 10
and 12 applications, to show how its costs grow, and with replicated data in 20 of the 100.
"""

from __future__ import annotations

import statistics
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from tests.benchmarks.contestants import COMMAND, Orchestrator
from tests.benchmarks.idle_usage import AGENT, TOTAL, idle_usage, programs, used_cpu_s
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.watch import Running, Watch, at_least, watching

HOSTS = 4
MANY = 100
FEW = 12
"""The number of applications in the reference failover."""
FEW_AT_REST = 10
REPLICATED = 20
SERVICES = ("web", "db")
DEPLOYS_COMPARED = 5
"""The time of the nth deploy is the median of this many deploys, up to the nth."""
DEPLOY_TIMEOUT_S = 120.0
FAILOVER_TIMEOUT_S = 300.0
SETTLE_S = 40.0
"""The pause before a measurement. Gary's members that are no longer needed leave a deployment after 30 s."""
FAILOVER_S_MIN = 100.0
AFTERMATH_S = 20.0
"""CPU time and container starts count for ``FAILOVER_S_MIN``, and for this long after all containers run again.

That includes Gary's replacement of witnesses. The idle CPU time of as many seconds is subtracted.
"""
_REPLICATION = {"replicate": True, "partition": "failover"}


@dataclass(frozen=True, slots=True)
class Result:
    """One measured value. None means a timeout."""

    work: str
    unit: str
    value: float | None


def application(number: int, *, is_replicated: bool) -> dict[str, Any]:
    """Return the Compose file of one application. If it is replicated, its ``db`` has a volume and fails over."""
    service = {"image": IMAGE, "command": list(COMMAND), "stop_signal": "SIGKILL"}
    file = {"name": f"app{number}", "services": dict.fromkeys(SERVICES, service)}
    if is_replicated:
        file["services"]["db"] = service | {"volumes": ["data:/data"], "x-gary": _REPLICATION}
        file["volumes"] = {"data": {}}
    return file


class ManyApplications:
    """Measures one orchestrator on hosts that it has just formed into a cluster."""

    def __init__(self, hosts: Cluster, orchestrator: Orchestrator, rest_s: float) -> None:
        self._hosts = hosts
        self._orchestrator = orchestrator
        self._rest_s = rest_s
        self._deploys_s: list[float] = []
        self._replicated_numbers = range(0)
        self._with_data: set[str] = set()
        """The replicas whose data is replicated."""
        self._idle_share = 0.0
        """The share of one core that an idle agent used when it was last measured."""

    def with_few(self) -> Iterator[Result]:
        with watching(self._hosts.hosts) as watch:
            yield self._deploy_up_to(FEW_AT_REST, watch)
            yield from self._rest()
            self._deploy_up_to(FEW, watch)
            time.sleep(SETTLE_S)
            yield from self._fail_over(watch)

    def with_many(self) -> Iterator[Result]:
        with watching(self._hosts.hosts) as watch:
            yield self._deploy_up_to(MANY, watch)
            yield from self._rest()
            yield from self._fail_over(watch)

    def only_deploys(self) -> Iterator[Result]:
        with watching(self._hosts.hosts) as watch:
            yield self._deploy_up_to(MANY, watch)

    def with_replicated(self) -> Iterator[Result]:
        self._replicated_numbers = range(1, MANY, MANY // REPLICATED)
        return self.with_many()

    def _result(self, work: str, unit: str, value: float | None) -> Result:
        replicated = f", {len(self._with_data)} replicated" if self._with_data else ""
        return Result(f"{len(self._deploys_s)} applications{replicated}: {work}", unit, value)

    def _deploy_up_to(self, count: int, watch: Watch) -> Result:
        """Deploy applications one after another. Each is timed from its command until both of its containers run.

        Before the timed ones, the command does not wait for healthy containers, which saves a second each.
        """
        while len(self._deploys_s) < count:
            number, begin_ns = len(self._deploys_s) + 1, time.time_ns()
            is_replicated = number in self._replicated_numbers
            file, detach = application(number, is_replicated=is_replicated), number < count - DEPLOYS_COMPARED
            self._orchestrator.deploy_file(self._hosts, file, detach=detach)
            if watch.wait_until(at_least(number * len(SERVICES), self._hosts.hosts), DEPLOY_TIMEOUT_S) is None:
                raise RuntimeError(f"{self._orchestrator.name} did not start application {number}")
            self._deploys_s.append((watch.history()[-1].at_ns - begin_ns) / 1e9)
            if is_replicated:
                self._with_data.update(e.replica for e in watch.history() if e.at_ns > begin_ns and e.slot == "db/1")
        return self._result("the last deploy", "s", statistics.median(self._deploys_s[-DEPLOYS_COMPARED:]))

    def _rest(self) -> Iterator[Result]:
        time.sleep(SETTLE_S)
        if self._rest_s:
            usage = idle_usage(self._hosts.hosts, self._rest_s)
            self._idle_share = usage.get((AGENT, "CPU", "%"), 0.0) / 100
            for (program, what, unit), value in usage.items():
                if program in (TOTAL, AGENT):
                    yield self._result(f"idle, {program}: {what}", unit, value)

    def _fail_over(self, watch: Watch) -> Iterator[Result]:
        """Power off the last host, which is Swarm's only worker, and measure until its containers run elsewhere."""
        *survivors, victim = self._hosts.hosts
        before = watch.history()
        replicas = {event.id: event.replica for event in before}
        lost = {replicas[container.id] for container in victim.engine.containers() if container.id in replicas}

        def all_run(wanted: set[str], running: Running) -> bool:
            replicas.update((event.id, event.replica) for event in watch.history()[len(before) :])
            return wanted <= {replicas[id] for host in survivors for id in running[host.name]}

        before_s, begin = self._cpu_s(survivors), time.monotonic()
        victim.power_off()
        end = watch.wait_until(partial(all_run, lost - self._with_data), FAILOVER_TIMEOUT_S)
        end_with_data = watch.wait_until(partial(all_run, lost), FAILOVER_TIMEOUT_S)
        time.sleep(max(AFTERMATH_S, begin + FAILOVER_S_MIN - time.monotonic()) if before_s else AFTERMATH_S)
        idle_s = self._idle_share * len(survivors) * (time.monotonic() - begin)
        used_s = self._cpu_s(survivors) - before_s - idle_s
        starts = Counter(event.replica for event in watch.history()[len(before) :] if event.runs)
        yield self._result("containers on the lost host", "", len(lost))
        yield self._result("all without data run again", "s", None if end is None else end - begin)
        if self._with_data:
            yield self._result("containers with data on the lost host", "", len(lost & self._with_data))
            yield self._result("all run again", "s", None if end_with_data is None else end_with_data - begin)
        if before_s:
            yield self._result("the agents' CPU time per replaced container", "s", used_s / len(lost))
        yield self._result("replicas started twice", "", sum(n > (replica in lost) for replica, n in starts.items()))

    def _cpu_s(self, hosts: Sequence[Host]) -> float:
        """Return the CPU time of Gary's agents, including the programs that they have run."""
        return sum(used_cpu_s(pid) for host in hosts for name, pid in programs(host) if name == AGENT)
