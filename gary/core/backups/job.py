"""Run a sequence of IO requests, requests to peers and pauses, which is written as a generator.

The generator yields what it waits for, through the methods of its ``Job``. It is resumed with the result, or gets
``JobFailed`` raised, also when the job is aborted. So its ``finally`` blocks run however the job ends.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, TypeVar

from gary.core.backup_requests import EndJob, MeasureJob
from gary.core.clock import Clock
from gary.core.io_requests import IoRequest, IoRequests

ID_SIZE_BYTES = 8

T = TypeVar("T")
Wait = Callable[[Callable[[Any], None], Callable[[str], None]], object]
"""Starts something, and later calls its first argument with the result or its second with the reason for a failure."""
Steps = Generator[Wait, Any, T]


class JobFailed(Exception):
    """A step of a backup or restore has failed. The message is shown to users."""


class Job:
    """One running sequence. ``step`` says what it is doing. ``failure`` is set if it has ended with ``JobFailed``."""

    def __init__(self, id: str, clock: Clock, questions: IoRequests) -> None:
        self.id = id
        self.step = ""
        self.failure = ""
        self._clock = clock
        self._questions = questions
        self._steps: Steps[None] | None = None
        self._ended: Callable[[], None] = lambda: None
        self._turn = 0
        self._percent = ("", 0)

    @property
    def is_running(self) -> bool:
        return self._steps is not None

    def start(self, steps: Steps[None], ended: Callable[[], None]) -> None:
        self._steps, self._ended = steps, ended
        self._resume(self._turn, None)

    def abort(self, reason: str) -> None:
        """Make the step that the job waits for fail. Does nothing if the job has ended."""
        self._fail(self._turn, reason)

    def progress(self) -> str:
        """Return ``step`` with its last known percentage, and request a newer one for the next call."""
        step = self.step

        def measured(percent: int) -> None:
            self._percent = step, percent

        if self.is_running:
            self._questions.ask(MeasureJob(self.id), measured)
        of, percent = self._percent
        return f"{step}: {percent // 10 * 10} %" if of == step and 10 <= percent < 100 else step

    def ask(self, request: IoRequest[T]) -> Steps[T]:
        result: T = yield partial(self._questions.ask, request)
        return result

    def ask_all(self, requests: Sequence[IoRequest[T]]) -> Steps[list[T]]:
        """Send all requests at once, and return their results in order. The first failure is raised."""
        results: dict[int, T] = {}

        def wait(done: Callable[[Any], None], failed: Callable[[str], None]) -> None:
            def answered(index: int, result: T) -> None:
                results[index] = result
                if len(results) == len(requests):
                    done(None)

            for index, request in enumerate(requests):
                self._questions.ask(request, partial(answered, index), failed)

        if requests:
            yield wait
        return [results[index] for index in range(len(requests))]

    def sleep(self, delay_s: float) -> Steps[None]:
        yield lambda done, failed: self._clock.after(delay_s, done)

    def _resume(self, turn: int, result: object) -> None:
        self._advance(turn, lambda steps: steps.send(result))

    def _fail(self, turn: int, reason: str) -> None:
        self._advance(turn, lambda steps: steps.throw(JobFailed(reason)))

    def _advance(self, turn: int, advance: Callable[[Steps[None]], Wait]) -> None:
        if turn != self._turn or self._steps is None:
            return  # The job no longer waits for this result.
        self._turn += 1
        try:
            wait = advance(self._steps)
        except StopIteration:
            pass
        except JobFailed as error:
            self.failure = str(error)
        else:
            wait(partial(self._resume, self._turn), partial(self._fail, self._turn))
            return
        self._steps = None
        self._questions.ask(EndJob(self.id), lambda _: None)
        self._ended()
