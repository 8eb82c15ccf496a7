"""Answers to the core's questions about the files that containers mount. Threads do the work."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from gary.config import AgentConfig
from gary.core.content.io_requests import CountUnpacked, GuardFiles, KeepFiles, PrepareMounts
from gary.core.host_policy import Policy
from gary.core.io_requests import IoFailure
from gary.core.path_search import HIDDEN, Search
from gary.daemon.host_access import check_links
from gary.mounts.directories import MountDirs
from gary.mounts.errors import MountError
from gary.runtime.base import NO_FILES, ContainerRuntime, PathRuntime
from gary.runtime.errors import RuntimeFailure
from gary.spec import Mount, Service

if TYPE_CHECKING:
    from gary.daemon.file_modes import ModeWatch
    from gary.mounts.host import HostFiles

FilesQuestion = PrepareMounts | CountUnpacked | GuardFiles | KeepFiles | Search

LAYINGS_MAX = 3
"""At one time. The loop's other threads stay free."""

_log = logging.getLogger(__name__)


class Files:
    def __init__(self, config: AgentConfig, runtimes: Mapping[str, ContainerRuntime], policy: Policy) -> None:
        self.places = MountDirs.of(config.state_dir)
        self._config = config
        self._runtimes = runtimes
        self._policy = policy
        self._needed: dict[str, frozenset[str] | None] = {}
        """The core's last word, and what it has asked for since."""
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._threads = asyncio.Semaphore(LAYINGS_MAX)
        self._searching = asyncio.Lock()
        self._sees_files: dict[str, bool] = {}
        self._guarded: dict[tuple[str, str], Service] = {}
        """By deployment and fingerprint, those whose files are to keep their modes."""
        self._watch: ModeWatch | None = None

    async def close(self) -> None:
        if self._watch is not None:
            await self._watch.close()

    async def answer(self, question: FilesQuestion) -> object:
        """What ``Agent.answered`` is to be told."""
        try:
            match question:
                case PrepareMounts():
                    return await self._lay_down(question)
                case CountUnpacked(deployment):
                    return self._host.unpacked(deployment)
                case GuardFiles(deployment, fingerprint, service):
                    self._guard(deployment, fingerprint, service)
                    await self._restore(deployment, fingerprint, service)
                case Search():
                    return await self._search(question)
                case KeepFiles(needed):
                    self._needed = dict(needed)
                    await self._sweep()
        except (MountError, RuntimeFailure, OSError) as error:
            return IoFailure(str(error))
        return None

    @cached_property
    def _host(self) -> HostFiles:
        """Not loaded on a host that has no such files."""
        from gary.mounts.host import HostFiles
        from gary.transfer.store import Store

        free_bytes = self._config.disk_free_mb * 10**6
        return HostFiles(self.places, Store(self._config.content_dir, free_bytes), free_bytes)

    async def _lay_down(self, question: PrepareMounts) -> tuple[Mount, ...]:
        from gary.mounts.host import ordinary

        deployment, fingerprint, service = question.deployment, question.fingerprint, question.service
        if (needed := self._needed.get(deployment, frozenset())) is not None:
            self._needed[deployment] = needed | {fingerprint}
        async with self._turns.setdefault(deployment, asyncio.Lock()), self._threads:
            if not await self._is_local(question.runtime):
                if service.files:
                    raise MountError(NO_FILES)
                return tuple(ordinary(service, mount, question.seedable) for mount in service.mounts)
            if self._policy.declines:
                await asyncio.to_thread(check_links, self._policy, service)
            mounts = await asyncio.to_thread(
                self._host.lay_down, deployment, fingerprint, service, question.seedable, question.creatable
            )
            self._guard(deployment, fingerprint, service)
            return mounts

    def _guard(self, deployment: str, fingerprint: str, service: Service) -> None:
        from gary.daemon.file_modes import ModeWatch

        if directories := self._host.directories(deployment):
            self._guarded[deployment, fingerprint] = service
            self._watch = self._watch or ModeWatch(self._restore_all)
            self._watch.add(directories)

    async def _restore(self, deployment: str, fingerprint: str, service: Service) -> None:
        async with self._turns.setdefault(deployment, asyncio.Lock()), self._threads:
            await asyncio.to_thread(self._host.restore, deployment, fingerprint, service)

    async def _restore_all(self) -> None:
        for (deployment, fingerprint), service in list(self._guarded.items()):
            try:
                await self._restore(deployment, fingerprint, service)
            except (MountError, OSError) as error:
                _log.warning("%s: %s", service.name, error)

    async def _search(self, question: Search) -> object:
        from gary.mounts.search import search

        try:
            async with self._searching:
                found = await asyncio.to_thread(search, question)
        except OSError as error:
            return IoFailure(str(error.strerror))  # Without the path: this node may be no member.
        try:
            counts = all([await self._is_local(name) for name in self._runtimes])
        except RuntimeFailure:
            counts = True  # An engine that is away does not make the data less.
        return found if counts else (HIDDEN,) * len(found)

    async def _is_local(self, name: str) -> bool:
        """Whether that runtime sees this agent's files. A socket may lead out of a container, or into a machine."""
        runtime = self._runtimes[name]
        if isinstance(runtime, PathRuntime) and name not in self._sees_files:
            self.places.disk.mkdir(0o700, exist_ok=True)
            mark = self.places.disk / f".{os.urandom(8).hex()}"
            mark.touch(0o600)
            try:
                self._sees_files[name] = await runtime.sees(str(mark))
            finally:
                mark.unlink()
        return self._sees_files.get(name, True)

    async def _sweep(self) -> None:
        if not self.places.in_use() or not (deployments := self._host.deployments()):
            return
        # The core does not know the containers of an id that this host has lost.
        present = [one.labels for runtime in self._runtimes.values() for one in await runtime.containers(None)]
        for deployment in deployments:
            async with self._turns.setdefault(deployment, asyncio.Lock()), self._threads:
                if (needed := self._needed.get(deployment, frozenset())) is not None:
                    kept = needed | {labels.fingerprint for labels in present if labels.deployment == deployment}
                    for key in [key for key in self._guarded if key[0] == deployment and key[1] not in kept]:
                        del self._guarded[key]
                    await asyncio.to_thread(self._host.keep, deployment, kept)
