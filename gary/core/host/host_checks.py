"""Decide whether failures of the container engine and of the agent's disk are faults of this host.

A container that does not start, or fails its health check, may be a broken application. So the host starts a *canary*,
a container that uses nothing of any application. Only if that fails too is the host at fault. A canary that
keeps failing although other containers start does not suit the engine, and is ignored.

Nothing here runs while the host works. The periodic checks are in ``gary.daemon.host.host_watch``.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

from gary.core.clock import Clock, DelayedCall
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines, PendingOperation
from gary.core.io.base import IoRequest
from gary.core.io.io_requests import IoRequests
from gary.core.storage.write_queue import WriteQueue
from gary.model.host_faults import HostFault
from gary.runtime.base import Container, Health
from gary.spec import RuntimeName, Service

ENGINE_RESTART_S = 15.0
"""An engine that is down for less time is taken to be restarting."""
CANARY_VALID_S = 2.0
CANARY_RETRY_S = 8.0
STOP_RETRY_S = 3.0
"""The pause after a failed stop. A broken host refuses every attempt to stop a replica that has moved."""
HEALTH_RECOVERY_S = 35.0
"""How long health checks get to pass once containers can start again. Their default interval is 30 s."""
HEALTH_DOUBT_S_MAX = 300.0
"""How long a canary that has never worked here can hide failed health checks. The restart then tests the host."""
WRITE_CHECK_S = 2.5
"""Longer than the pause before a failed write is retried, so that a single failure is not a fault."""
RESYNC_CHECKS_MAX = 4


@dataclass(frozen=True, slots=True)
class StartCanary(IoRequest[str]):
    """Request to start and remove a container that needs no image. Returns the error, or an empty string."""


class EngineChecks:
    """Reports ``ENGINE_NOT_RESPONDING`` and ``CANNOT_START_CONTAINERS``. ``observe()`` lists the containers again."""

    def __init__(
        self,
        clock: Clock,
        conditions: Conditions,
        engines: Engines,
        questions: IoRequests,
        promised: Callable[[], Iterable[Service]],
        observe: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._conditions = conditions
        self._engines = engines
        self._questions = questions
        self._promised = promised
        self._observe = observe
        self._waiting: list[Callable[[], None]] = []
        self._checked_at = self._started_at = self._health_counts_from = -math.inf
        self._retry = 0
        self._rechecks: dict[str, int] = {}
        """The timer of each engine that may be restarting. Behind ``docker.socket``, the next attempt hangs."""
        self._failing_since = math.inf
        self._has_canary_worked = self._is_canary_refuted = False
        self._unhealthy: set[str] = set()
        """The containers whose health check failed although the host could start containers."""

    def check_response(self, runtime: str, error: str) -> None:
        """Call this after each attempt to list the containers of ``runtime``."""
        since = self._engines.away_since(runtime)
        self._clock.forget(self._rechecks.pop(runtime, 0))
        if since is None:
            self._conditions.report(HostFault.ENGINE_NOT_RESPONDING, "", runtime)
        elif (left_s := since + ENGINE_RESTART_S - self._clock.now) > 1e-6:
            self._rechecks[runtime] = self._clock.after(left_s, lambda _: self.check_response(runtime, error))
        elif self._is_needed(runtime):
            self._conditions.report(HostFault.ENGINE_NOT_RESPONDING, error, runtime)

    def _is_needed(self, runtime: str) -> bool:
        return self._engines.is_expected(runtime) or runtime in map(self._engines.runtime_for, self._promised())

    def check_start(self, done: Callable[[], None] = lambda: None) -> None:
        """Bring ``CANNOT_START_CONTAINERS`` up to date, then call ``done``."""
        if self._clock.now < self._checked_at + CANARY_VALID_S:
            done()
            return
        self._waiting.append(done)
        if len(self._waiting) == 1:
            self._questions.ask(StartCanary(), partial(self._canary_ended, self._clock.now), lambda _: self._finish())

    def operated(self, operation: PendingOperation, error: str, done: Callable[[], None]) -> None:
        """Learn from the result of a container operation. Call ``done`` when its deployment may act on the result."""
        is_docker = operation.runtime == RuntimeName.DOCKER
        if error and operation.container_id:
            self._clock.after(STOP_RETRY_S, lambda now: done())
        elif error and is_docker:
            self.check_start(done)  # The deployment must know whether the failure is its own.
        else:
            if is_docker and not operation.container_id and not operation.only_creates:
                self._container_started()
            done()

    def _container_started(self) -> None:
        self._started_at = self._clock.now
        if self._cannot_start:
            self._is_canary_refuted = True  # Until it passes, which it does next if the host was repaired.
            self._clock.after(CANARY_RETRY_S, lambda now: self.check_start())
            self._report_start("")

    @property
    def _cannot_start(self) -> bool:
        return self._conditions.is_failing(HostFault.CANNOT_START_CONTAINERS)

    def _canary_ended(self, asked_at: float, error: str) -> None:
        self._has_canary_worked |= not error
        is_unsuitable = self._is_canary_refuted and not self._has_canary_worked
        is_only_busy = self._started_at > asked_at
        self._report_start("" if is_unsuitable or is_only_busy else error)
        self._finish()

    def _report_start(self, error: str) -> None:
        if self._cannot_start and not error:
            self._health_counts_from = self._clock.now + HEALTH_RECOVERY_S
        self._failing_since = min(self._failing_since, self._clock.now) if error else math.inf
        self._conditions.report(HostFault.CANNOT_START_CONTAINERS, error)

    def _finish(self) -> None:
        self._checked_at = self._clock.now
        self._clock.forget(self._retry)
        if self._cannot_start:
            self._retry = self._clock.after(CANARY_RETRY_S, lambda now: self.check_start())
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done()

    def with_verified_health(self, runtime: str, containers: Sequence[Container]) -> Sequence[Container]:
        """Return ``containers``, with no health result for those whose check may have failed because of the host.

        A host that cannot start containers cannot run health checks either. It would stop a container that still works.
        """
        is_unproven = not self._has_canary_worked and self._clock.now >= self._failing_since + HEALTH_DOUBT_S_MAX
        if runtime != RuntimeName.DOCKER or is_unproven:
            return containers
        failed = {container.id for container in containers if container.health is Health.UNHEALTHY}
        self._unhealthy &= failed
        if not (doubted := failed - self._unhealthy):
            return containers
        if not self._cannot_start and self._clock.now >= self._health_counts_from:
            self.check_start(partial(self._verify_health, doubted))
        return [replace(each, health=Health.STARTING) if each.id in doubted else each for each in containers]

    def _verify_health(self, containers: set[str]) -> None:
        if not self._cannot_start:
            self._unhealthy |= containers
            self._observe()


class SyncedDocument(Protocol):
    """What the checks need of a deployment's ``DocumentSync``."""

    @property
    def is_confirmed(self) -> bool: ...

    def compare(self, now: float) -> None: ...


class StorageChecks:
    """Reports ``STATE_UNWRITABLE`` while writes fail, and afterwards until peers have the delayed changes.

    Otherwise a peer would believe this node's old promises again, and give up a slot that this node has given up too.
    """

    def __init__(
        self,
        clock: Clock,
        conditions: Conditions,
        queue: WriteQueue,
        failures: Callable[[], Iterable[str]],
        documents: Callable[[], list[SyncedDocument]],
    ) -> None:
        self._clock = clock
        self._conditions = conditions
        self._queue = queue
        self._failures = failures
        self._documents = documents
        self._next_check = DelayedCall(clock, WRITE_CHECK_S, self._check)
        self._hang = ""
        self._resyncs_left = 0

    def write_hangs(self, error: str) -> None:
        self._hang = error
        self._next_check.schedule()

    def write_ended(self, *, has_failed: bool) -> None:
        self._hang = ""
        if has_failed:
            self._next_check.schedule()

    def _check(self) -> None:
        if error := self._hang or self._queue.failure or next(filter(None, self._failures()), ""):
            self._resyncs_left = RESYNC_CHECKS_MAX
        elif self._resyncs_left and (behind := [each for each in self._documents() if not each.is_confirmed]):
            self._resyncs_left -= 1
            for document in behind:
                document.compare(self._clock.now)
            error = self._conditions.errors[HostFault.STATE_UNWRITABLE]
        else:
            self._resyncs_left = 0
        self._conditions.report(HostFault.STATE_UNWRITABLE, error)
        if error:
            self._next_check.schedule()
