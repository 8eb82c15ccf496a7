"""Answers to the core's questions about images and other content.

What the engine can answer alone is answered here. The rest is for ``ContentCache``, which is not loaded on a host to
which
nothing was ever brought.
"""

from __future__ import annotations

import hashlib
import logging
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING

from gary.config import AgentConfig
from gary.core.content.io_requests import Fetch, Find, InspectImage, IssueTicket, Keep, Presence, Pull, QueryRegistry
from gary.core.io_requests import IoFailure
from gary.runtime.base import ContainerRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.images import ImageHolder, ImageRuntime
from gary.transfer.base import Content, Image
from gary.transfer.errors import TransferFailed
from gossip.transport import Credentials

if TYPE_CHECKING:
    from gary.daemon.image_cleanup import ContentCache

ContentQuestion = InspectImage | QueryRegistry | Pull | Find | IssueTicket | Fetch | Keep

_COUNTERS = (
    *("sent_bytes", "received_bytes", "fetches", "fetches_failed", "sources_failed", "blobs_damaged"),
    *("exports", "loads", "connections_refused", "couriers_started"),
)

_log = logging.getLogger("gary")


class HostContent:
    """``credentials``: what the node shows at present."""

    def __init__(self, config: AgentConfig, runtimes: Mapping[str, ContainerRuntime], credentials: Credentials) -> None:
        self.credentials = credentials
        self.counters = Counter(dict.fromkeys(_COUNTERS, 0))
        self._config = config
        self._runtime = next((runtime for runtime in runtimes.values() if isinstance(runtime, ImageRuntime)), None)
        self._holding = next((runtime for runtime in runtimes.values() if isinstance(runtime, ImageHolder)), None)
        # Not the node's id: an agent that starts over in the same directory removes the tags of the one before it.
        self._holder = hashlib.sha256(bytes(config.content_dir.absolute())).hexdigest()[:8]
        self._stock: ContentCache | None = None
        self._keep: Keep | None = None

    async def answer(self, question: ContentQuestion) -> object:
        """What ``Agent.answered`` is to be told."""
        try:
            match question:
                case InspectImage(name):
                    return None if self._runtime is None else await self._runtime.look_at_image(name)
                case QueryRegistry(name, login):
                    return await self._engine().ask_registry(name, login)
                case Pull(deployment, image, login):
                    async with self._stocked().bringing(deployment, (image,), loads=True):
                        return await self._engine().pull(image, login)
                case Find(deployment, content):
                    return await self._find(deployment, content)
                case IssueTicket():
                    return await self._stocked().admit(question, self.credentials)
                case Fetch():
                    await self._fetch(question)
                case Keep():
                    self._keep = question
                    try:
                        if self._has_stock():
                            await self._stocked().keep(question)
                    finally:
                        await self._release_images()
        except (TransferFailed, RuntimeFailure, OSError) as error:
            return IoFailure(str(error))
        return None

    def gauges(self) -> Mapping[str, int]:
        return {"couriers": int(self._stock is not None and self._stock.worker.runs)}

    async def close(self) -> None:
        if self._stock is not None:
            await self._stock.close()

    def _engine(self) -> ImageRuntime:
        if self._runtime is None:
            raise TransferFailed("this host has no engine for images")
        return self._runtime

    def _has_stock(self) -> bool:
        return self._stock is not None or self._config.content_dir.exists()

    def _stocked(self) -> ContentCache:
        if self._stock is None:
            from gary.daemon.image_cleanup import ContentCache

            self._stock = ContentCache(self._config, self._runtime, self.counters, self._keep)
        return self._stock

    async def _is_loaded(self, content: Content) -> bool:
        return isinstance(content, Image) and self._runtime is not None and await self._runtime.has_image(content)

    async def _find(self, deployment: str, content: Content) -> Presence:
        stored = await self._stocked().find(deployment, content) if self._has_stock() else Presence()
        try:
            if isinstance(content, Image) and self._holding is not None:
                id = await self._holding.hold_image(content, self._holder)
                return Presence(bool(id), stored.is_stored, stored.stored_bytes, id)
            return Presence(await self._is_loaded(content), stored.is_stored, stored.stored_bytes)
        except RuntimeFailure:
            return stored  # An engine that is away gives nothing, and the store does without it.

    async def _release_images(self) -> None:
        """Follows the latest ``Keep``, not the one being answered. Nothing is released while a need is unknown."""
        if self._keep is None or None in self._keep.needed.values() or self._holding is None:
            return
        contents = (content for needed in self._keep.needed.values() for content in needed or ())
        try:
            await self._holding.release_images([one for one in contents if isinstance(one, Image)], self._holder)
        except RuntimeFailure as error:
            _log.debug("tags that nobody needs stay until the next sweep: %s", error)

    async def _fetch(self, question: Fetch) -> None:
        deployment, content, stock = question.deployment, question.content, self._stocked()
        async with stock.bringing(deployment, (content,), loads=question.loads):
            if question.loads and isinstance(content, Image):
                is_there = await self._is_loaded(content)
            else:
                is_there = (await stock.find(deployment, content)).is_stored
            if not is_there:
                await stock.fetch(question)
