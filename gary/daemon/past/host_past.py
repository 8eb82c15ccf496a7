"""Keep a usage sample of each minute and the log of each removed container, and answer the core's requests."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from gary.core.host.usage_series import condense
from gary.core.io.past_requests import HOST, SAMPLE_S, DeletePast, FindKeptLogs, KeptLogs, ReadLogSegment, ReadUsage
from gary.daemon.io_failures import fails_with
from gary.daemon.past import usage_files
from gary.daemon.past.directory import PastDirectory
from gary.daemon.past.log_files import LogFiles
from gary.daemon.past.log_keeper import LogKeeper
from gary.daemon.past.usage_sampler import Replica, UsageSampler
from gary.runtime.base import Container, ContainerRuntime, ContainerState, LogChunk, RemovalRuntime

if TYPE_CHECKING:
    from gary.core.agent import Agent
    from gary.daemon.containers.engine_watch import Input
    from gary.protocol.replies.usage import UsageSeries

EXPIRY_INTERVAL_S = 3600.0
LATE_S = 0.1
"""How long after the end of a minute its sample is taken, because a timer may fire a little early."""

_log = logging.getLogger("gary")


class HostPast:
    """``enqueue`` passes an input to the agent."""

    def __init__(
        self, state_dir: Path, runtimes: Mapping[str, ContainerRuntime], enqueue: Callable[[Input], None]
    ) -> None:
        self.counters = Counter(logs_incomplete=0, log_files_evicted=0)
        self._runtimes = runtimes
        self._enqueue = enqueue
        self._directory = PastDirectory(state_dir / "past")
        self._log_files = LogFiles(self._directory, self.counters)
        self._log_keeper = LogKeeper(self._log_files, self.counters, self._report)
        self._sampler = UsageSampler(runtimes, state_dir)
        self._expire_at_s = 0.0
        self._failing: set[str] = set()

    def keep_logs(self, agent: Agent) -> None:
        """From now on, copy the log of each container before it is removed."""

        async def keep(runtime: RemovalRuntime, container: Container) -> None:
            if owner := agent.here.past.owner_of(container.labels):
                await self._log_keeper.keep(runtime, owner, container)

        for runtime in self._runtimes.values():
            if isinstance(runtime, RemovalRuntime):
                runtime.before_removal(partial(keep, runtime))

    async def close(self) -> None:
        await self._log_keeper.close()

    async def run(self, agent: Agent) -> None:
        """Tell the agent which owners have files now, and again after the samples of each minute."""
        while True:
            with self._warning("keep usage samples"):
                await self._sample(agent, int(time.time() // SAMPLE_S - 1) * SAMPLE_S)
            with self._warning("delete old logs and usage samples"):
                await self._expire()
            await self._report()
            await asyncio.sleep(SAMPLE_S - time.time() % SAMPLE_S + LATE_S)

    @contextmanager
    def _warning(self, action: str) -> Iterator[None]:
        """Log the failure of the block, but not its repetitions."""
        try:
            yield
        except (OSError, ValueError) as error:
            if action not in self._failing:
                _log.warning("cannot %s in %s: %s", action, self._directory.root, error)
            self._failing.add(action)
        else:
            self._failing.discard(action)

    async def _expire(self) -> None:
        if time.monotonic() >= self._expire_at_s:
            self._expire_at_s = time.monotonic() + EXPIRY_INTERVAL_S
            await asyncio.to_thread(self._directory.expire, time.time())

    async def _sample(self, agent: Agent, at_s: int) -> None:
        if of_host := await asyncio.to_thread(self._sampler.of_host, at_s):
            await asyncio.to_thread(usage_files.append, self._directory, HOST, [of_host])
        for owner, samples in (await self._sampler.of_replicas(at_s, list(_replicas(agent)))).items():
            await asyncio.to_thread(usage_files.append, self._directory, owner, samples)

    async def _report(self) -> None:
        with self._warning("list the logs and usage samples"):
            owners = await asyncio.to_thread(self._directory.owners)
            self._enqueue(lambda agent, now: agent.past_found(owners, now))

    async def delete(self, request: DeletePast) -> None:
        with self._warning("delete an application's logs and usage samples"):
            await asyncio.to_thread(self._directory.delete, request.owners)

    @fails_with(OSError, describe=lambda error: f"cannot read the usage samples: {error}")
    async def read_usage(self, request: ReadUsage) -> Mapping[str, UsageSeries]:
        samples = usage_files.read(self._directory, request.owners, request.steps)
        return await asyncio.to_thread(condense, samples, request.steps)

    @fails_with(OSError, describe=lambda error: f"cannot list the logs of removed containers: {error}")
    async def find_logs(self, request: FindKeptLogs) -> KeptLogs:
        await self._log_keeper.finish(request.owners)
        return await asyncio.to_thread(self._log_files.find, request.owners, request.window)

    @fails_with(OSError, ValueError)
    async def read_log(self, request: ReadLogSegment) -> Sequence[LogChunk]:
        return await asyncio.to_thread(self._log_files.read, request.segment)


def _replicas(agent: Agent) -> Iterator[Replica]:
    engines = agent.here.engines
    running = {each.id: each for each in engines.containers() if each.state is ContainerState.RUNNING}
    for runtime, ids in engines.ids_by_runtime(running.values()).items():
        for container in map(running.__getitem__, ids):
            if owner := agent.here.past.owner_of(container.labels):
                yield Replica(runtime, owner, container)
