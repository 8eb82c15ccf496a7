"""Run many independent simulations in parallel on all cores, with a progress bar."""

from __future__ import annotations

import gc
import os
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, TypeVar

from joblib import Parallel, delayed, parallel_config
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)

from gary.cli.terminal import stderr_console

T = TypeVar("T")
R = TypeVar("R")

BACKENDS: Final = ("loky", "dask")
OBJECTS_PER_COLLECTION: Final = 1_000_000
"""The garbage collection threshold. Agents live for the whole run, and frequent scans would take 20% of its time."""


def reduce_garbage_collection() -> None:
    """Make Python's garbage collector run rarely, and almost never on long-lived objects."""
    gc.set_threshold(OBJECTS_PER_COLLECTION, 10, 1000)


def progress_display(*columns: ProgressColumn, transient: bool = False) -> Progress:
    """Return a progress bar for stderr, with ``columns`` before the times. A ``transient`` one is erased at the end."""
    description = TextColumn("{task.description}", markup=False)
    times = TimeElapsedColumn(), TextColumn("left"), TimeRemainingColumn()
    return Progress(description, BarColumn(), *columns, *times, console=stderr_console(), transient=transient)


class DaskMissing(Exception):
    """The ``dask`` backend was requested, but Dask is not installed."""

    def __init__(self) -> None:
        super().__init__("the dask backend needs Dask; to install it, run in Gary's checkout: pip install '.[dask]'")


def run_all(
    run: Callable[[T], R],
    trials: Sequence[T],
    *,
    workers: int = 0,
    backend: str = "loky",
    scheduler: str = "",
    done: Callable[[T, R], None] = lambda trial, result: None,
) -> list[R]:
    """Call ``run`` for each trial in ``workers`` processes (0: one per core), and return the results in order.

    ``run`` must be a module-level function, and trials and results must be picklable. ``done`` is called as soon as
    each result arrives. ``backend`` is one of ``BACKENDS``; "dask" uses the Dask cluster at the address ``scheduler``,
    or else local processes. Progress is shown on stderr. Raises ``DaskMissing``.
    """
    results: dict[int, R] = {}
    with (
        _cluster(workers, scheduler) if backend == "dask" else nullcontext(),
        progress_display(MofNCompleteColumn()) as progress,
        parallel_config(backend=backend, n_jobs=workers or -1),
    ):
        bar = progress.add_task("trials", total=len(trials))
        jobs = (delayed(_numbered)(run, number, trial) for number, trial in enumerate(trials))
        for number, result in Parallel(return_as="generator_unordered")(jobs):
            results[number] = result
            done(trials[number], result)
            progress.advance(bar)
    return [results[number] for number in range(len(trials))]


def _cluster(workers: int, scheduler: str) -> AbstractContextManager[Any]:
    try:
        from dask import distributed
    except ModuleNotFoundError as error:
        raise DaskMissing from error
    connect: Callable[..., AbstractContextManager[Any]] = distributed.Client
    if scheduler:
        return connect(scheduler)
    return connect(n_workers=workers or os.cpu_count(), threads_per_worker=1, host="127.0.0.1", dashboard_address=None)


def _numbered(run: Callable[[T], R], number: int, trial: T) -> tuple[int, R]:
    reduce_garbage_collection()
    result = run(trial)
    # Agents form reference cycles, so without a collection they would stay in memory during later runs.
    gc.collect()
    return number, result
