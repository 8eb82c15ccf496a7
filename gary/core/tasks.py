"""Runs plain coroutines in the core, without ``asyncio`` or IO.

An ``await`` follows an effect, such as an IO request or a timer, and the input that answers it resumes the coroutine.
So tasks run one at a time, in the order of the agent's inputs. Other inputs arrive in between: read state again after
each ``await``.

Cancelling a task stops the timers, requests and tasks that it waits for, and raises ``Cancelled`` in it. A cancelled
task cannot wait again, so cleanup in ``finally`` has no ``await``. Disk writes and IO requests are never undone.
"""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping
from functools import partial
from typing import Any, Generic, TypeVar, TypeVarTuple, cast

from gary.core.clock import Clock
from gary.core.io.base import IoRequest
from gary.core.io.io_requests import IoRequests
from gary.core.messaging.rpc import Requests
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol.operations import Operation

TASKS_MAX = 8192
"""The agent refuses new commands while this many tasks run."""

T = TypeVar("T")
K = TypeVar("K")
Arguments = TypeVarTuple("Arguments")
Item = dict[str, Any]


class Cancelled(BaseException):
    """Raised in a cancelled task, with the reason if there is one. No handler of failures catches it by accident."""


class TaskFailed(CommandError):
    """An IO request or another step of a task has failed. ``reason`` is shown to users."""

    def __init__(self, reason: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, reason)


class TimedOut(CommandError):
    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(ErrorCode.TIMEOUT, message, hint)


class Future(Generic[T]):
    """A result that arrives later. Only the first one counts. ``stop`` is called then, also after a cancellation.

    A failure that nothing waits for is dropped if it is a ``CommandError``. Any other is a bug, and is raised.
    """

    __slots__ = ("_listeners", "_stop", "_value", "error", "is_done")

    def __init__(self, stop: Callable[[], object] | None = None) -> None:
        self.is_done = False
        self.error: BaseException | None = None
        self._value: T | None = None
        self._stop = stop
        self._listeners: list[Callable[[], object]] = []

    def set(self, value: T | None = None) -> None:
        self._finish(value, None)

    def fail(self, error: BaseException | str) -> None:
        self._finish(None, TaskFailed(error) if isinstance(error, str) else error)

    def cancel(self, reason: str = "") -> None:
        self._finish(None, Cancelled(reason))

    def follow(self, other: Future[T]) -> None:
        """Finish as soon as ``other`` does, and in the same way."""
        other.listen(lambda: self._finish(other._value, other.error))

    def listen(self, listener: Callable[[], object]) -> None:
        """Call ``listener`` once the result is known, which may be now."""
        if self.is_done:
            listener()
        else:
            self._listeners.append(listener)

    def then(self, succeeded: Callable[[T], object], failed: Callable[[str], object]) -> None:
        """Pass on the result or the message of the error, for code that is not a task."""
        self.listen(
            lambda: succeeded(self.result()) if not isinstance(self.error, CommandError) else failed(self.error.message)
        )

    def result(self) -> T:
        assert self.is_done
        if self.error is not None:
            raise self.error
        return cast("T", self._value)

    def __await__(self) -> Generator[Future[T], None, T]:
        if not self.is_done:
            yield self
        return self.result()

    def _finish(self, value: T | None, error: BaseException | None) -> None:
        listeners, stop, self._listeners, self._stop = self._listeners, self._stop, [], None
        if not self.is_done:
            self.is_done, self._value, self.error = True, value, error
        if stop is not None:
            stop()
        for listener in listeners:
            listener()
        if not listeners and error is not None and not isinstance(error, CommandError | Cancelled):
            raise error


def wait_for(start: Callable[[*Arguments, Callable[..., None]], object], *arguments: *Arguments) -> Future[Any]:
    """Call ``start(*arguments, done)``, and return what it passes to ``done``."""
    future = Future[Any]()
    start(*arguments, future.set)
    return future


class Task(Future[T]):
    """A running coroutine and its result."""

    __slots__ = ("_awaited", "_cancelled", "_coroutine", "_owner")

    def __init__(self, coroutine: Coroutine[Any, Any, T], owner: Tasks) -> None:
        super().__init__(partial(owner.running.discard, self))
        self._coroutine = coroutine
        self._owner = weakref.ref(owner)
        self._awaited: Future[Any] | None = None
        self._cancelled: Cancelled | None = None
        owner.running.add(self)
        self._step()

    def cancel(self, reason: str = "") -> None:
        self._cancelled = self._cancelled or Cancelled(reason)
        if self._awaited is not None:
            self._awaited.cancel(reason)

    def _step(self) -> None:
        if self._owner() is None:
            return  # The agent is gone, and Python is closing its coroutines in an arbitrary order.
        self._awaited, value, error = None, None, None
        try:
            awaited = self._coroutine.throw(self._cancelled) if self._cancelled else self._coroutine.send(None)
        except StopIteration as end:
            value = end.value
        except (Exception, Cancelled) as raised:  # noqa: BLE001 - raised again in the task that waits for this one
            error = raised
        else:
            self._awaited = awaited
            awaited.listen(self._step)
            if self._cancelled:
                awaited.cancel(str(self._cancelled))
            return
        self._finish(value, error)


class Tasks:
    """Starts the tasks of the node ``node``, and everything that they wait for.

    ``run_here`` runs an operation that this node requests from itself.
    """

    def __init__(
        self,
        node: NodeId,
        clock: Clock,
        questions: IoRequests,
        requests: Requests,
        run_here: Callable[[Operation, Item], Awaitable[Any]],
    ) -> None:
        self.running: set[Task[Any]] = set()
        self._node = node
        self._clock = clock
        self._questions = questions
        self._requests = requests
        self._run_here = run_here

    def start(self, work: Awaitable[T]) -> Future[T]:
        """Run ``work`` until its first wait. It continues on its own; to cancel it with the caller, await it."""
        return work if isinstance(work, Future) else Task(cast("Coroutine[Any, Any, T]", work), self)

    def sleep(self, delay_s: float) -> Future[float]:
        future = Future[float](lambda: self._clock.forget(timer))
        timer = self._clock.after(delay_s, future.set)
        return future

    def io(self, request: IoRequest[T]) -> Future[T]:
        """Perform an IO request. Fails with ``TaskFailed``."""
        future = Future[T]()
        self._questions.ask(request, future.set, future.fail)
        return future

    def call(self, node: NodeId, operation: Operation[T], arguments: Item, timeout_s: float) -> Future[T]:
        """Request an operation that has one response item. Fails with ``CommandError``.

        ``node`` may be this node, for which there is no timeout. A peer's reply is not checked against its type: see
        ``gary.protocol.reading`` before you use its fields.
        """
        if node == self._node:
            return self.start(self._run_here(operation, arguments))
        future: Future[T] = self.stream(node, operation, arguments, timeout_s, lambda item: future.set(item))
        return future

    def stream(
        self,
        node: NodeId,
        operation: Operation[T, K],
        arguments: Item,
        timeout_s: float,
        each: Callable[[K], object],
        room: Callable[[], int] | None = None,
    ) -> Future[T]:
        """Request a response from another node, pass its items to ``each``, and return the last one instead.

        ``timeout_s`` applies to the first item. For ``room``, see ``Requests.ask``. Fails with ``CommandError``.
        """

        def heard(item: Mapping[str, Any], last: bool) -> None:
            take: Callable[[Any], object] = future.set if last else each
            take(dict(item))

        requests, name, now = self._requests, operation.name, self._clock.now
        future = Future[T](lambda: requests.cancel(id))
        try:
            id = requests.ask(
                node, name, arguments, now, timeout_s=timeout_s, heard=heard, failed=future.fail, room=room
            )
        except CommandError as error:
            future = Future()
            future.fail(error)
        return future

    async def all_of(self, work: Mapping[K, Awaitable[T]]) -> dict[K, T]:
        """Run all of ``work`` at once, and return the results in its order. The first failure cancels the rest."""
        futures = {key: self.start(each) for key, each in work.items()}

        def stop() -> None:
            for future in futures.values():
                future.cancel()

        pending, ended = dict(futures), Future[None](stop)

        def check(key: K) -> None:
            if (error := pending.pop(key).error) is not None:
                ended.fail(error)
            elif not pending:
                ended.set()

        for key, future in futures.items():
            future.listen(partial(check, key))
        if futures:
            await ended
        return {key: future.result() for key, future in futures.items()}

    def timeout(self, work: Awaitable[T], limit_s: float, error: CommandError | None = None) -> Future[T]:
        """Cancel ``work`` after ``limit_s``, and fail with ``error``, or else with ``TimedOut``."""
        if (inner := self.start(work)).is_done:
            return inner
        timer = self._clock.after(limit_s, lambda now: outer.fail(error or TimedOut(f"timed out after {limit_s:g} s")))

        def stop() -> None:
            self._clock.forget(timer)
            inner.cancel()

        outer = Future[T](stop)
        outer.follow(inner)
        return outer

    def shield(self, work: Awaitable[T]) -> Future[T]:
        """Return the result of ``work``, which continues if the caller is cancelled."""
        outer = Future[T]()
        outer.follow(self.start(work))
        return outer
