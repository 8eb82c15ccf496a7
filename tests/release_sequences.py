"""Deploy a seeded sequence of good and bad releases under client load, and judge what an operator and a client see.

The application has a migration, two replicas of ``web`` behind an ingress port, and a ``worker``. A ``World`` runs it,
in the simulator or on real engines. The rules:

- A good release exits with 0, and then runs everywhere.
- A release that fails within the watched time, or while the command still waits, does not exit with 0.
- One replica of ``web`` always serves, unless a release of it has failed only after the watched time.
- Any other bad release is notified within 30 s of its third crash. The status and the history agree.
- One plain ``gary rollback`` restores the last good release, and starts no job.
"""

from __future__ import annotations

import itertools
import random
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple, Protocol

REPLICAS = {"web": 2, "worker": 1}
SERVICES = ("migrate", *REPLICAS)
DEFAULT_WATCH_S = 5
NOTICE_S = 30.0
CHECK_INTERVAL_S, CHECK_RETRIES = 2, 2
DETECTION_S = CHECK_INTERVAL_S * CHECK_RETRIES
"""A server that stops answering is unhealthy this much later, at most."""
RESTART_S, UNHEALTHY_RESTART_S = 1.0, 3.0
"""If a container fails between the update's end and the command's next poll, the command awaits its restart."""
_DELAYS_S = (0, 0, 1, 2, 3, 4, 5, 6, 8, 12, 15, 25, 40, 60)


class Kind(StrEnum):
    CRASH = "crashes"
    UNHEALTHY = "turns unhealthy"
    MIGRATION = "fails"


@dataclass(frozen=True)
class Fault:
    """Each run of ``service`` goes wrong ``after_s`` after its start."""

    service: str
    kind: Kind
    after_s: int = 0

    @property
    def noticed_after_s(self) -> int:
        return self.after_s + DETECTION_S * (self.kind is Kind.UNHEALTHY)


@dataclass(frozen=True)
class Release:
    """``versions`` has a number for each service. A bad release that is not rolled back is left to the next one."""

    versions: Mapping[str, int]
    fault: Fault | None = None
    is_rolled_back: bool = False

    def fault_of(self, service: str) -> Fault | None:
        return self.fault if self.fault and self.fault.service == service else None

    def __str__(self) -> str:
        fault = self.fault and f", {self.fault.service} {self.fault.kind} after {self.fault.after_s} s"
        return f"{dict(self.versions)}{fault or ''}"


@dataclass(frozen=True)
class Case:
    seed: int
    order: str
    monitor_s: int
    failure_action: str
    has_health_check: bool
    releases: tuple[Release, ...]

    @property
    def name(self) -> str:
        return f"shop{self.seed}"

    @property
    def port(self) -> int:
        return 8000 + self.seed % 10_000

    def file(self, release: Release, program: Callable[[str, int, Fault | None], dict[str, Any]]) -> dict[str, Any]:
        """Return the Compose file. ``program(service, version, fault)`` gives the image and the command."""
        services = {name: program(name, release.versions[name], release.fault_of(name)) for name in SERVICES}
        update = {"order": self.order, "failure_action": self.failure_action}
        update |= {"monitor": f"{self.monitor_s}s"} if self.monitor_s else {}
        for name, replicas in REPLICAS.items():
            services[name]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
            services[name]["deploy"] = {"replicas": replicas, "update_config": update}
        services["web"]["ports"] = [{"target": 80, "published": self.port, "mode": "ingress"}]
        if self.has_health_check:
            check = {"interval": f"{CHECK_INTERVAL_S}s", "retries": CHECK_RETRIES}
            services["web"]["healthcheck"] = {"test": ["CMD", "nc", "127.0.0.1", "80"], **check}
        return {"name": self.name, "services": services}


def generate(seed: int) -> Case:
    """Return a good release and one to three more. The last bad one is rolled back, and only one fails late."""
    rng = random.Random(f"releases {seed}")
    order, failure_action = rng.choice(("stop-first", "start-first")), rng.choice(("pause", "pause", "rollback"))
    monitor_s, has_check = rng.choice((0, 0, 0, 10, 30)), rng.random() < 0.6
    releases, count = [Release(dict.fromkeys(SERVICES, 1))], rng.randint(1, 3)
    good = base = releases[0]
    for version in range(2, 2 + count):
        is_last, faults = version == 1 + count, [each.fault for each in releases if each.fault]
        fault = None
        if rng.random() < 0.6 or (is_last and not faults):
            has_late = any(each.after_s > DEFAULT_WATCH_S for each in faults)
            fault = _fault(rng, has_check, DEFAULT_WATCH_S if has_late else max(_DELAYS_S))
        changed = {name for name in SERVICES if rng.random() < 0.6} or {"web"}
        changed |= {each.service for each in (fault, base.fault) if each}
        is_rolled_back = fault is not None and (is_last or rng.random() < 0.7)
        releases.append(release := Release({**base.versions, **dict.fromkeys(changed, version)}, fault, is_rolled_back))
        good = good if fault else release
        base = good if is_rolled_back else release
    return Case(seed, order, monitor_s, failure_action, has_check, tuple(releases))


def _fault(rng: random.Random, has_health_check: bool, after_s_max: int) -> Fault:
    after_s = rng.choice([each for each in _DELAYS_S if each <= after_s_max])
    crashes = [Fault("web", Kind.CRASH, after_s)] * 2 + [Fault("worker", Kind.CRASH, after_s)]
    unhealthy = [Fault("web", Kind.UNHEALTHY, after_s)] * 2 * has_health_check
    return rng.choice([*crashes, *unhealthy, Fault("migrate", Kind.MIGRATION, min(after_s, 3))])


class Start(NamedTuple):
    at_s: float
    slot: str
    container: str


class World(Protocol):
    """One application in a cluster, with a client. ``slack_s``: how inexact its times are.

    ``pause_s``: how long a message about another application can hold back its notification.
    """

    slack_s: float
    pause_s: float

    def now(self) -> float: ...

    def sleep(self, seconds: float) -> None: ...

    def deploy(self, release: Release) -> tuple[int, str]:
        """Run ``gary deploy``, and return its exit code and output."""

    def roll_back(self) -> tuple[int, str]: ...

    def ask(self, operation: str) -> Any:
        """Return the reply to ``status`` or ``history``."""

    def starts(self) -> list[Start]:
        """Return each start of a container, as the engines have seen it."""

    def running(self) -> Counter[tuple[str, int]]:
        """Count the running containers of each service and version, as the engines list them."""

    def responses(self) -> list[tuple[float, int]]:
        """Return when the client got a response, and from which version."""

    def messages(self) -> list[tuple[str, str]]:
        """Return the title and the body of each notification so far."""


@dataclass
class Trial:
    """``tally`` counts what the sequence has covered."""

    case: Case
    world: World
    tally: Counter[str] = field(default_factory=Counter)
    _steps: list[str] = field(default_factory=list)
    _serves_since: float | None = None
    """Since when a replica must have served. None while all may be bad."""

    def run(self) -> str:
        """Return a report of the first broken rule, or an empty string."""
        try:
            good = self.case.releases[0]
            for release in self.case.releases:
                self._deploy(release)
                good = good if release.fault else release
                if release.is_rolled_back:
                    self._roll_back(good)
        except AssertionError as error:
            case, status = self.case, self.world.ask("status")
            settings = f"{case.order}, monitor {case.monitor_s} s, {case.failure_action}, check {case.has_health_check}"
            seen = {key: status[key] for key in ("state", "updates", "problems", "other_problems")}
            return "\n".join([f"seed {case.seed} ({settings}): {error}", *self._steps, f"status: {seen}"])
        return ""

    def _command(self, title: str, run: Callable[[], tuple[int, str]]) -> int:
        began = self.world.now()
        code, output = run()
        self._steps += [f"$ {title}: at {began:.1f} s, exit code {code} after {self.world.now() - began:.1f} s", output]
        return code

    def _deploy(self, release: Release) -> None:
        world, fault = self.world, release.fault
        is_watched = fault is not None and self._is_watched(fault)
        if fault and fault.service == "web" and not is_watched:
            self._check_service()
            self._serves_since = None
        before = {start.container for start in world.starts()}
        code = self._command(f"deploy {release}", lambda: world.deploy(release))
        ended = world.now()
        if fault is None:
            assert code == 0, "a good release has failed"
            self._check_runs(release)
            self.tally["good releases"] += 1
            return

        def crashes() -> Iterator[tuple[float, str]]:
            own = (each for each in world.starts() if each.slot.partition("/")[0] == fault.service)
            return ((each.at_s + fault.noticed_after_s, each.slot) for each in own if each.container not in before)

        if code == 0:
            assert not is_watched, "a release that failed within the watched time has exited with 0"
            slack_s = world.slack_s + (UNHEALTHY_RESTART_S if fault.kind is Kind.UNHEALTHY else RESTART_S)
            assert min(crashes())[0] > ended - slack_s, "a crash before the command's end has not failed it"
            self._check_notification(fault, crashes)
            assert world.ask("status")["state"] != "whole", "the application is whole in a crash loop"
        self.tally[f"{fault.kind}, {'exit code 1 or more' if code else 'reported later'}"] += 1
        rows = world.ask("history")["generations"]
        assert next(row["outcome"] for row in rows if row["action"] == "deploy") == "failed", f"history says {rows[:2]}"
        self._check_service()

    def _is_watched(self, fault: Fault) -> bool:
        is_in_time = fault.noticed_after_s <= (self.case.monitor_s or DEFAULT_WATCH_S) - self.world.slack_s
        return is_in_time or not fault.after_s or fault.kind is Kind.MIGRATION

    def _check_notification(self, fault: Fault, crashes: Callable[[], Iterator[tuple[float, str]]]) -> None:
        world, limit = self.world, self.world.now() + 4 * fault.noticed_after_s + 2 * NOTICE_S

        def after_third_crash(seconds: float) -> float:
            of_slots = [sorted(at for at, other in crashes() if other == slot) for slot in {s for _, s in crashes()}]
            return min((times[2] + seconds + world.slack_s for times in of_slots if len(times) > 2), default=limit)

        is_earlier = self._has_open_alarm()  # The alarm of the previous release may stay open.
        while is_earlier and world.now() < after_third_crash(0.0):
            world.sleep(1.0)
        while not self._has_open_alarm():
            due = after_third_crash(NOTICE_S + world.pause_s)
            assert world.now() < due, f"no notification by {due:.1f} s; crashes: {sorted(crashes())}"
            world.sleep(1.0)

    def _has_open_alarm(self) -> bool:
        """Whether the receiver has heard of a problem, and not of its end. A problem that soon returns is no news."""
        count, title_of_problem = 0, re.compile(rf"^(?:- )?(?:the update of )?{self.case.name}\b", re.MULTILINE)
        for title, body in self.world.messages():
            is_single = "other problem" not in title
            raised, _, resolved = (title if is_single else body).partition("Resolved:")
            count += len(title_of_problem.findall(raised)) - len(title_of_problem.findall(resolved.strip()))
        return count > 0

    def _roll_back(self, good: Release) -> None:
        jobs = [start for start in self.world.starts() if start.slot == "migrate/1"]
        assert self._command("rollback", self.world.roll_back) == 0, "the rollback has failed"
        assert jobs == [start for start in self.world.starts() if start.slot == "migrate/1"], "a job has run again"
        self._check_runs(good)
        self.tally["rollbacks"] += 1

    def _check_runs(self, release: Release) -> None:
        """Check that exactly ``release`` runs and serves, and that Gary says so."""
        world, since = self.world, self.world.now()
        wanted = Counter({(name, release.versions[name]): count for name, count in REPLICAS.items()})

        def serves() -> bool:
            return any(at >= since and version == release.versions["web"] for at, version in world.responses()[-3:])

        while not (world.running() == wanted and serves()):
            assert world.now() < since + 5 * world.slack_s, f"expected {wanted} to run and serve: {world.running()}"
            world.sleep(0.25)
        assert world.ask("history")["generations"][0]["outcome"] == "succeeded", "history denies the success"
        self._check_service()
        self._serves_since = world.now()

    def _check_service(self) -> None:
        if self._serves_since is not None:
            served = (at for at, _ in self.world.responses() if at > self._serves_since)
            for start, end in itertools.pairwise([self._serves_since, *served, self.world.now()]):
                assert end - start <= self.world.slack_s, f"no replica has served from {start:.1f} s to {end:.1f} s"
