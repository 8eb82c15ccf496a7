"""The threads of ``asyncio.to_thread`` in the agent. Calls that hang hold up only their own group of work.

``gary.system.shares`` keeps calls out of a share that is known to hang. This is for those that were already inside,
and for local disks.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from threading import Condition, Thread
from typing import Any, Final, TypeVar

THREADS_PER_GROUP: Final = 6
EXIT_WAIT_S: Final = 10.0
"""How long an exit waits for calls. The agent's files survive an exit at any point."""

T = TypeVar("T")
_group: ContextVar[Hashable] = ContextVar("group", default=None)


@contextmanager
def work_group(*key: Hashable) -> Iterator[None]:
    """Give the calls of this block, and of the tasks that it creates, the threads of the group ``key``."""
    token = _group.set(key)
    try:
        yield
    finally:
        _group.reset(token)


class WorkThreads(ThreadPoolExecutor):
    """A thread ends when its group has no more calls. asyncio requires the base class, but its pool is never used."""

    def __init__(self, exit_wait_s: float = EXIT_WAIT_S) -> None:
        super().__init__()
        self._exit_wait_s = exit_wait_s
        self._changed = Condition()
        self._running: Counter[Hashable] = Counter()
        self._waiting: dict[Hashable, deque[tuple[Future[Any], Callable[[], object]]]] = {}

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        group, result = _group.get(), Future[T]()
        with self._changed:
            self._waiting.setdefault(group, deque()).append((result, partial(fn, *args, **kwargs)))
            if self._running[group] < THREADS_PER_GROUP:
                Thread(target=self._work, args=(group,), name="work", daemon=True).start()
                self._running[group] += 1
        return result

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Wait for the running calls, but not for one that hangs."""
        with self._changed:
            self._changed.wait_for(lambda: not self._running, self._exit_wait_s if wait else 0)

    def _work(self, group: Hashable) -> None:
        while call := self._next(group):
            result, function = call
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(function())
                except BaseException as error:  # noqa: BLE001 - the caller gets it
                    result.set_exception(error)

    def _next(self, group: Hashable) -> tuple[Future[Any], Callable[[], object]] | None:
        """Return the group's next call, or else count this thread as ended."""
        with self._changed:
            if self._waiting[group]:
                return self._waiting[group].popleft()
            self._running[group] -= 1
            if not self._running[group]:
                del self._running[group], self._waiting[group]
                self._changed.notify_all()
            return None
