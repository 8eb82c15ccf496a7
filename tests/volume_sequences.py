"""Sequences of file edits, commands and host losses. ``volume_habits`` adds what users do outside Gary.

These modules import nothing from Gary. A sequence keeps writing numbered *marks* through every writable mount, and
requires:

1. Every running container sees every mark of the volumes that it mounts. ``volume_oracle`` has the exceptions.
2. A refused command changes nothing. Any other changes only what it names, even on a host with outdated knowledge.
3. With all hosts on, exactly the deployed services run, in their deployed version, and their copies become current. The
   cluster is then *settled*. If Gary says that a service needs data from several hosts, that must be true, and its hint
   must work.
4. A restart, or a stop and a start, keeps the containers, and so their files outside the mounts.

One host is off or isolated at a time, unless all reboot together. An isolated host has no clients, and cannot know what
the others have written.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Protocol

from tests.volume_files import ANONYMOUS, QUEUE, VOLUMES, File, volume_named, volume_of
from tests.volume_oracle import Container, Oracle

HOSTS = ("h1", "h2", "h3")
FAILOVER_S = 25
SETTLE_TIMEOUT_S = 200
POLL_S = 1.0
REPORT_S = 15
CATCH_UP_S = 3.0
CRASH, POWER_CUT = "crash", "power cut"
CUT_OFF, ON_HOLD = "cut off", "on hold"
_KEEP_CONTAINERS = ("stop", "start", "restart", "restart_agent", "prune", "strike", "wait", "settle", "finish")


class Refused(Exception):
    """A command has failed, and claims to have changed nothing."""


class Unanswered(Exception):
    """A command has timed out or lost its agent, so it may still take effect."""


class MarkedCluster(Protocol):
    """The ``HOSTS``, with agents. Commands do not wait for their effect, and raise ``Refused`` or ``Unanswered``."""

    isolations: tuple[str, ...]
    """Which of ``CUT_OFF`` and ``ON_HOLD`` it can bring about."""

    def deploy(self, host: str, file: File, **options: Any) -> Mapping[str, Any]:
        """``options`` are fields of the API's request. Later commands are for this file's application."""

    def events(self, host: str) -> list[str]:
        """Return the events of a host that is on, each with its time."""

    def command(self, host: str, name: str, service: str = "", to: str = "") -> Mapping[str, Any]:
        """Run ``gary NAME`` for the application or one service, and return its JSON. A promotion is forced.

        ``to`` is the host of a move, or the count of ``scale``. The name ``recreate`` means ``restart --recreate``.
        """

    def run(self, host: str, service: str) -> Container:
        """Return what the container of a ``gary run`` has seen."""

    def power_off(self, host: str) -> None: ...

    def boot(self, host: str) -> None: ...

    def restart_agent(self, host: str) -> None: ...

    def isolate(self, host: str, isolation: str) -> None:
        """Keep a host from the others. For ``ON_HOLD`` it must be off, and the hold begins after its boot."""

    def reconnect(self, host: str) -> None:
        """End the isolation, and wait until all hosts see each other."""

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        """Call ``action`` from within the ``sleep`` or command that then runs."""

    def now_s(self) -> float: ...

    def sleep(self, seconds: float) -> None: ...

    def containers(self) -> list[Container]: ...

    def started(self) -> list[Container]:
        """Return what containers saw when they started, for the starts since the last call."""

    def write(self, container: Container, volume: str, mark: int) -> bool:
        """Write a mark durably. Return False if the container has ended."""


class Sequence:
    """Applies steps to a cluster and checks the rules. A failure lists the ``steps`` as Python code that replays them.

    ``file`` is the one that was deployed last, and ``off`` the host that has no power, if any. With an
    ``isolation``, that host has power, but is kept from the others.
    """

    def __init__(self, cluster: MarkedCluster) -> None:
        self.cluster = cluster
        self.steps = [f"it = {type(self).__name__}({cluster!r})"]
        self.file = File("off", {})
        self.off = self.isolation = ""
        self.has_failed = False
        self._oracle = Oracle(self._await_report)
        self._reports: set[str] = set()
        self._numbers = itertools.count(1)
        self._files: list[File] = []
        self._generations: dict[int, File] = {}
        self._stopped: set[str] = set()
        self._booted: set[str] = set()
        self._is_removed = self._was_removed = False
        self._is_certain = True
        """Whether the answers so far determine what should run."""
        self._in_doubt: set[str] = set()
        """The services whose stop or replica count may differ from the last command for them."""
        self.is_settled = False
        self._refusal = ""
        self._strikes = 0
        self._kept: dict[tuple[str, str, int], str] = {}

    def host_of(self, service: str) -> str:
        (host,) = {container.host for container in self._served() if container.service == service}
        return host

    def deploy(self, host: str, file: File) -> bool:
        """Return whether the deploy was accepted."""
        with self._step("deploy", host, file):
            return self._deploy(host, file)

    def remove(self, host: str) -> None:
        with self._step("remove", host):
            if self._change(host, "remove") is not None:
                self._is_removed = self._was_removed = True

    def rollback(self, host: str) -> None:
        with self._step("rollback", host):
            self._oracle.may_use_copy.update(*(file.failing_over() for file in self._files))
            self._change(host, "rollback")

    def stop(self, host: str, service: str = "") -> None:
        with self._step("stop", host, service):
            self._keep_containers()
            self._adjust(host, "stop", service)

    def start(self, host: str, service: str = "") -> None:
        with self._step("start", host, service):
            self._adjust(host, "start", service)

    def restart(self, host: str, service: str = "") -> None:
        with self._step("restart", host, service):
            self._keep_containers()
            self._adjust(host, "restart", service)

    def recreate(self, host: str, service: str = "") -> None:
        with self._step("recreate", host, service):
            self._adjust(host, "recreate", service)

    def scale(self, host: str, service: str, count: int) -> None:
        with self._step("scale", host, service, count):
            self._adjust(host, "scale", service, str(count))

    def run(self, host: str, service: str) -> None:
        """A host on hold knows that its data may be outdated, unlike one that is only cut off."""
        with self._step("run", host, service), contextlib.suppress(Refused, Unanswered):
            with self._noting_errors():
                container = self.cluster.run(host, service)
            # As under Compose, it has anonymous volumes of its own.
            container = replace(container, marks={at: seen for at, seen in container.marks.items() if at != ANONYMOUS})
            is_cut_off = self.isolation == CUT_OFF and container.host == self.off
            (self._oracle.check_isolated if is_cut_off else self._oracle.check)(container)

    def move(self, host: str, service: str, to: str) -> None:
        with self._step("move", host, service, to), contextlib.suppress(Refused, Unanswered), self._noting_errors():
            self.cluster.command(host, "move", service, to)

    def promote(self, host: str, service: str) -> None:
        with self._step("promote", host, service), contextlib.suppress(Refused):
            with contextlib.suppress(Unanswered), self._noting_errors():
                self.cluster.command(host, "promote", service)
            self._oracle.may_use_copy.update(self._oracle.marks)

    def release(self, host: str, service: str) -> None:
        """Give up the data of a service. Only what the answer names may be lost."""
        with self._step("release", host, service), contextlib.suppress(Refused), self._noting_errors():
            for left in self.cluster.command(host, "release", f"{service}/1")["left"]:
                self._oracle.give_up(*map(volume_named, left["sources"] or [ANONYMOUS]))

    def power_off(self, host: str) -> None:
        with self._step("power_off", host):
            assert not self.off
            self._power_off(host)
            self.off = host

    def isolate(self, host: str, isolation: str) -> None:
        """Cut a host off, or boot the one that is off into ``isolation``."""
        with self._step("isolate", host, isolation):
            assert self.off in ("", host)
            self.cluster.isolate(host, isolation)
            if self.off:
                self.cluster.boot(host)
            self._oracle.lost(host)
            self.off, self.isolation = host, isolation
            self._booted.add(host)

    def strike(self, host: str, fault: str, after_s: float) -> None:
        """Let a fault happen within a later step. While another host is off, a power cut is only a crash."""
        is_settled = self.is_settled
        with self._step("strike", host, fault, after_s):
            self._strikes += 1
            self.cluster.call_later(after_s, partial(self._strike, host, fault))
        self.is_settled = is_settled

    def boot(self) -> None:
        """Bring back the host that is off or isolated."""
        with self._step("boot"):
            self._boot()

    def reboot_all(self) -> None:
        with self._step("reboot_all"):
            assert not self.isolation
            for host in HOSTS:
                if host != self.off:
                    self._power_off(host)
            for self.off in HOSTS:
                self._boot()

    def wait(self, seconds: float) -> None:
        with self._step("wait", seconds):
            self._wait(seconds)

    def wait_for_services(self) -> None:
        with self._step("wait_for_services"):
            self._until(self._runs, "the services do not run as deployed")

    def settle(self) -> None:
        """Boot the host that is off, and wait until the services run and all marks so far are copied."""
        with self._step("settle"):
            self._settle()
        self.is_settled = not self._is_removed

    def finish(self) -> None:
        """Require that the services run. Then mount the volumes that are not in use, to check their marks too."""
        with self._step("finish"):
            self._converge()
            if self._is_removed:
                self._redeploy()
                self._converge()
            if self._stopped or self.file.replicas:
                self._in_doubt = {*self._stopped, *self.file.replicas}
                self.file, self._stopped = replace(self.file, replicas={}), set()
                self._converge()
            mounted = {volume_of(mount) for _, mount in self.file.mounts()}
            if unused := {f"check-{v}": v for v in VOLUMES if self._oracle.marks[v] and v not in mounted}:
                file = replace(self.file, services={**self.file.services, **unused}, groups={})
                self._until(lambda: self._deploy_as_advised(file), f"{file} is refused")
                self._converge()

    @contextlib.contextmanager
    def _step(self, name: str, *arguments: object) -> Iterator[None]:
        self.steps.append(f"it.{name}({', '.join(map(repr, arguments))})  # at {self.cluster.now_s():.1f} s")
        self._before = self._containers_by_place() if self.is_settled else {}
        self._kept = self._kept if name in _KEEP_CONTAINERS else {}
        self.is_settled, self._is_refused, self._step_began_s = False, False, self.cluster.now_s()
        try:
            yield
            if self._is_refused and self._before:
                self._wait(2.0)
                assert self._before in ({}, self._containers_by_place()), "a refused command has changed the containers"
            self._observe()
        except Exception as error:
            self.has_failed = True
            error.add_note("\n    ".join([f"Failed at {self.cluster.now_s():.1f} s. To replay:", *self.steps]))
            raise

    @contextlib.contextmanager
    def _noting_errors(self) -> Iterator[None]:
        self._is_refused = False
        try:
            yield
        except (Refused, Unanswered) as error:
            self._is_refused = isinstance(error, Refused)
            if (note := f"; {type(error).__name__}: {' '.join(str(error).split())}") not in self.steps[-1]:
                self.steps[-1] += note
            raise

    def _deploy(self, host: str, file: File, **options: Any) -> bool:
        try:
            with self._noting_errors():
                answer = self.cluster.deploy(host, file, **options)
        except Refused as error:
            self._refusal = str(error)
            return False
        except Unanswered:
            answer = None
        if self._is_removed:
            self._oracle.removed()
        self._files.append(file)
        self._oracle.may_use_copy |= file.failing_over()
        # A host that has just booted may not know of a removal, which then wins.
        may_be_removed = host in self._booted and answer is not None and not answer["created"] and self._was_removed
        self.file, self._stopped, self._is_removed = file, set(), False
        self._is_certain = answer is not None and not may_be_removed
        if answer is not None:
            self._generations[answer["generation"]] = file
        return answer is not None

    def _adjust(self, host: str, name: str, service: str, count: str = "") -> bool:
        """Run a command that must keep the deployed version, and return whether it has succeeded.

        As under Compose, all but ``stop`` start a stopped service.
        """
        named = {service} if service else set(self.file.services)
        try:
            with self._noting_errors():
                answer = self.cluster.command(host, name, service, count)
        except Refused:
            return False
        except Unanswered:
            answer = None
        if answer is not None:
            self._stopped = self._stopped | named if name == "stop" else self._stopped - named
            self.file = self.file.scaled(service, int(count)) if count else self.file
        if answer is None or host in self._booted:
            self._in_doubt |= named
            self._generations.clear()
        elif self._is_certain:
            self._generations[answer["generation"]] = self.file
        return answer is not None

    def _repeat_commands(self, service: str) -> None:
        name, count = "stop" if service in self._stopped else "start", str(self.file.replicas_of(service))
        self._until(lambda: self._adjust(HOSTS[0], "scale", service, count), f"cannot scale {service}")
        self._until(lambda: self._adjust(HOSTS[0], name, service), f"cannot {name} {service}")

    def _change(self, host: str, name: str) -> Mapping[str, Any] | None:
        """Roll back or remove. A host that has just booted may apply that to an older version."""
        try:
            with self._noting_errors():
                answer = self.cluster.command(host, name)
        except (Refused, Unanswered) as error:
            self._is_certain &= isinstance(error, Refused)
            return None
        self._is_certain &= host not in self._booted
        if name == "rollback":
            self._is_certain &= answer["to_generation"] in self._generations and not self._stopped
            self._in_doubt.update(self.file.replicas)
            self.file = self._generations.get(answer["to_generation"], self.file)
            self._in_doubt.update(self.file.replicas)
        if self._is_certain and name != "remove":
            self._generations[answer["generation"]] = self.file
        else:
            self._generations.clear()
        return answer

    def _redeploy(self) -> None:
        files = [replace(file, renamed=self.file.renamed) for file in (self.file, *reversed(self._files))]
        self._until(lambda: any(map(self._deploy_as_advised, files)), "every earlier file is refused")

    def _deploy_as_advised(self, file: File) -> bool:
        return self._deploy(HOSTS[0], file)

    def _power_off(self, host: str) -> None:
        self._reports.update(self.cluster.events(host))
        self.cluster.power_off(host)
        self._oracle.lost(host)
        self._kept = {}

    def _strike(self, host: str, fault: str) -> None:
        self._strikes, self._before = self._strikes - 1, {}
        if fault == POWER_CUT and not self.off:
            self._power_off(host)
            self.off = host
        elif host != self.off or self.isolation:
            self.cluster.restart_agent(host)
            self._booted.add(host)

    def _boot(self) -> None:
        if self.isolation:
            self.cluster.reconnect(self.off)
            self._wait(CATCH_UP_S)
        elif self.off:
            self.cluster.boot(self.off)
        self._booted.update(self.off.split())
        self.off = self.isolation = ""

    def _recover(self) -> None:
        """Wait for the faults that are still to come, and then until all hosts are on and have caught up."""
        while self._strikes:
            self._wait(POLL_S)
        self._boot()
        if self._booted:
            self._wait(CATCH_UP_S)

    def _settle(self) -> None:
        self._converge()
        if not self._is_removed:
            since_s = self.cluster.now_s()
            self._until(lambda: self._is_copied(since_s) and self._runs(), "the copies are not current", writes=False)
            self._oracle.settled(self._served(), self.file.failing_over())
            self._booted.clear()

    def _converge(self) -> None:
        self._recover()
        self._was_removed = False
        if not self._is_certain:
            self._redeploy()
        for service in sorted(self._in_doubt.intersection(() if self._is_removed else self.file.services)):
            self._repeat_commands(service)
        self._in_doubt.clear()
        self._until(lambda: self._is_converged() or self._is_split(), "the services do not run as deployed")
        if not self._runs() and self._is_split():
            self._separate_volumes()

    def _is_converged(self) -> bool:
        return self._runs() and self._is_idle() and self._runs()

    def _is_split(self) -> bool:
        """Whether Gary asks for help, because an edit has joined volumes just as they went to different hosts."""
        return self.cluster.now_s() > self._step_began_s + FAILOVER_S and "on several hosts" in str(self._status())

    def _separate_volumes(self) -> None:
        """Follow the hint, and require that it was needed."""
        volumes = sorted({volume_of(mount) for _, mount in self.file.mounts()} - {ANONYMOUS})
        services = {name: ANONYMOUS if name == QUEUE else "" for name in self.file.services}
        file = replace(self.file, services=services | {f"only-{each}": each for each in volumes}, exempt=(), groups={})
        assert self._deploy(HOSTS[0], file)
        self._until(self._is_converged, "the separate services do not run")
        assert len({each.host for each in self.cluster.containers() if each.marks}) > 1, "the data is on one host"

    def _runs(self) -> bool:
        wanted = [
            (name, sorted(mounts.split()), self.file.version)
            for name, mounts in self.file.services.items()
            for _ in range(0 if self._is_removed or name in self._stopped else self.file.replicas_of(name))
        ]
        return sorted((each.service, sorted(each.marks), each.version) for each in self._served()) == sorted(wanted)

    def _status(self) -> Mapping[str, Any] | None:
        try:
            return self.cluster.command(next(host for host in HOSTS if host != self.off), "status")
        except (Refused, Unanswered):
            return None

    def _is_idle(self) -> bool:
        """Whether Gary reports no unfinished work."""
        if self._is_removed or (status := self._status()) is None:
            return self._is_removed
        steps = {operation["step"] for group in status.get("replication", ()) for operation in group["operations"]}
        is_moving = status.get("moves") or steps & {"copying", "stopped", "running"}
        return status["state"] in ("whole", "stopped") and not is_moving

    def _is_copied(self, since_s: float) -> bool:
        """Whether Gary claims that both other hosts have a copy from after ``since_s``. It rounds the ages."""
        age_s = self.cluster.now_s() - since_s - 0.5
        return (status := self._status()) is not None and all(
            sum(copy["age_s"] is not None and copy["age_s"] < age_s for copy in group["copies"]) == len(HOSTS) - 1
            for group in status.get("replication", ())
            if group["is_replicated"] or group["mode"]
        )

    def _until(self, condition: Callable[[], bool], failure: str, *, writes: bool = True) -> None:
        deadline_s = self.cluster.now_s() + SETTLE_TIMEOUT_S
        while not condition():
            if self.cluster.now_s() > deadline_s:
                running = [(each.host, each.service, *each.marks, f"version {each.version}") for each in self._served()]
                raise AssertionError(f"{failure}\ndeployed: {self.file}\nrunning: {running}\nstatus: {self._status()}")
            self.cluster.sleep(POLL_S)
            self._observe(writes=writes)
        self._observe(writes=writes)

    def _wait(self, seconds: float) -> None:
        end_s = self.cluster.now_s() + seconds
        while (left_s := end_s - self.cluster.now_s()) > 0.001:
            self.cluster.sleep(min(POLL_S, left_s))
            self._observe()

    def _await_report(self, is_wanted: Callable[[str], bool]) -> str:
        """Return an event of any host that ``is_wanted``, or an empty string if none comes in time."""
        for _ in range(REPORT_S):
            self._reports.update(event for host in HOSTS if host != self.off for event in self.cluster.events(host))
            if found := min(filter(is_wanted, self._reports), default=""):
                return found
            self.cluster.sleep(1.0)
        return ""

    def _served(self) -> list[Container]:
        """Return the running containers that clients reach."""
        return [container for container in self.cluster.containers() if container.host != self.off]

    def _containers_by_place(self) -> dict[tuple[str, str, int], str]:
        return {(each.host, each.service, each.replica): each.id for each in self._served()}

    def _keep_containers(self) -> None:
        self._kept = self._kept | self._before

    def _observe(self, *, writes: bool = True) -> None:
        started, running = self.cluster.started(), self.cluster.containers()
        isolated = self.off if self.isolation else ""
        for container in filter(_has_common_data, (*started, *running)):
            (self._oracle.check_isolated if container.host == isolated else self._oracle.check)(container)
        for container in running:
            kept = self._kept.get((container.host, container.service, container.replica), container.id)
            assert container.id == kept, f"{container.service} on {container.host} has lost its container's files"
        self._write([each for each in running if writes and each.host != isolated and _has_common_data(each)])

    def _write(self, containers: Collection[Container]) -> None:
        for container, volume in itertools.product(containers, self._oracle.marks):
            if volume in container.marks and self.cluster.write(container, volume, mark := next(self._numbers)):
                self._oracle.wrote(container.host, volume, mark)


def _has_common_data(container: Container) -> bool:
    """As under Compose, each further replica has an anonymous volume of its own."""
    return container.replica == 1 or ANONYMOUS not in container.marks
