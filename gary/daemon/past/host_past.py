"""Keep a usage sample of each minute, expire old files, and answer the core's requests about them."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from gary.core.host.usage_series import condense
from gary.core.io.past_requests import HOST, SAMPLE_S, DeletePast, ReadUsage
from gary.daemon.io_failures import fails_with
from gary.daemon.past import usage_files
from gary.daemon.past.directory import PastDirectory
from gary.daemon.past.usage_sampler import Replica, UsageSampler
from gary.runtime.base import ContainerRuntime, ContainerState

if TYPE_CHECKING:
    from gary.core.agent import Agent
    from gary.daemon.containers.engine_watch import Input
    from gary.protocol.replies.usage import UsageSeries

EXPIRY_INTERVAL_S = 3600.0
LATE_S = 0.1
"""How long after the end of a minute its sample is taken, because a timer may fire a little early."""

_log = logging.getLogger("gary")


class HostPast:
    def __init__(self, state_dir: Path, runtimes: Mapping[str, ContainerRuntime]) -> None:
        self._directory = PastDirectory(state_dir / "past")
        self._sampler = UsageSampler(runtimes, state_dir)
        self._expire_at_s = 0.0
        self._failing: set[str] = set()

    async def run(self, agent: Agent, enqueue: Callable[[Input], None]) -> None:
        """Tell the agent which owners have files now, and again after the samples of each minute."""
        while True:
            with self._warning("keep usage samples"):
                await self._sample(agent, int(time.time() // SAMPLE_S - 1) * SAMPLE_S)
            with self._warning("delete old logs and usage samples"):
                await self._expire()
                await self._report(enqueue)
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

    async def _report(self, enqueue: Callable[[Input], None]) -> None:
        owners = await asyncio.to_thread(self._directory.owners)
        enqueue(lambda agent, now: agent.past_found(owners, now))

    async def delete(self, request: DeletePast) -> None:
        with self._warning("delete an application's logs and usage samples"):
            await asyncio.to_thread(self._directory.delete, request.owners)

    @fails_with(OSError, describe=lambda error: f"cannot read the usage samples: {error}")
    async def read_usage(self, request: ReadUsage) -> Mapping[str, UsageSeries]:
        samples = usage_files.read(self._directory, request.owners, request.steps)
        return await asyncio.to_thread(condense, samples, request.steps)


def _replicas(agent: Agent) -> Iterator[Replica]:
    engines = agent.here.engines
    running = {each.id: each for each in engines.containers() if each.state is ContainerState.RUNNING}
    for runtime, ids in engines.ids_by_runtime(running.values()).items():
        for container in map(running.__getitem__, ids):
            if owner := agent.here.past.owner_of(container.labels):
                yield Replica(runtime, owner, container)
