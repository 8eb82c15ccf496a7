"""Handle the core's IO requests for images and uploaded files: inspect, pull, download and clean up.

Requests that need only the container engine are handled here. The others go to ``ContentCache``, which is not imported
until this host has pulled or received an image or file.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING

from gary.config import AgentConfig
from gary.core.images.io_requests import (
    Fetch,
    Find,
    IdentifyImage,
    InspectImage,
    IssueTicket,
    Keep,
    OfferContainer,
    Presence,
    Pull,
    QueryRegistry,
    RevokeTickets,
)
from gary.daemon.io_failures import fails_with
from gary.runtime.base import ContainerRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.images import ImageHolder, ImageIdentifier, ImageNamer, ImageRuntime
from gary.spec import Pin
from gary.transfer.base import Content, Image, Ticket
from gary.transfer.errors import TransferFailed
from gossip.transport import Credentials

if TYPE_CHECKING:
    from gary.daemon.images.image_cleanup import ContentCache

_COUNTERS = (
    *("sent_bytes", "received_bytes", "reused_bytes", "fetches", "fetches_failed", "sources_failed", "blobs_damaged"),
    *("exports", "loads", "connections_refused", "couriers_started"),
    *("data_sent_bytes", "data_received_bytes", "data_passes", "data_passes_failed"),
    *("snapshot_sent_bytes", "snapshot_received_bytes", "snapshot_pulls", "snapshot_pulls_failed"),
    *("streams", "streams_failed"),
)

_handler = fails_with(TransferFailed, RuntimeFailure, OSError)
_log = logging.getLogger("gary")


class HostContent:
    """Manages the images and uploaded files on this host. ``credentials`` is the node's current TLS identity."""

    def __init__(self, config: AgentConfig, runtimes: Mapping[str, ContainerRuntime], credentials: Credentials) -> None:
        self.credentials = credentials
        self.counters = Counter(dict.fromkeys(_COUNTERS, 0))
        self._config = config
        self._runtime = next((runtime for runtime in runtimes.values() if isinstance(runtime, ImageRuntime)), None)
        self._holding = next((runtime for runtime in runtimes.values() if isinstance(runtime, ImageHolder)), None)
        self._identifying = next((each for each in runtimes.values() if isinstance(each, ImageIdentifier)), None)
        self._naming = next((each for each in runtimes.values() if isinstance(each, ImageNamer)), None)
        # Derived from the directory, not the node ID, so that an agent with a new identity removes its predecessor's
        # tags.
        self._holder = hashlib.sha256(bytes(config.content_dir.absolute())).hexdigest()[:8]
        self._cache: ContentCache | None = None
        self._leaving = asyncio.Lock()
        self._keep: Keep | None = None
        self._released_for: Keep | None = None
        """The request for which the engine's tags are known to be cleaned up."""

    @_handler
    async def inspect_image(self, request: InspectImage) -> Pin | None:
        return None if self._runtime is None else await self._runtime.look_at_image(request.name)

    @_handler
    async def identify_image(self, request: IdentifyImage) -> Pin | None:
        if self._identifying is None:
            return None
        return await self._identifying.identify_image(request.repository, request.id)

    @_handler
    async def query_registry(self, request: QueryRegistry) -> Pin:
        return await self._engine().ask_registry(request.name, request.login)

    @_handler
    async def pull(self, request: Pull) -> Pin:
        async with self.open_cache().protect(request.deployment, (request.image,), loads=True):
            return await self._engine().pull(request.image, request.login)

    @_handler
    async def find(self, request: Find) -> Presence:
        deployment, content = request.deployment, request.content
        stored = await self.open_cache().find(deployment, content) if self._has_cache() else Presence()
        try:
            if isinstance(content, Image) and self._holding is not None:
                id = await self._holding.hold_image(content, self._holder)
                return Presence(bool(id), stored.is_stored, stored.stored_bytes, id)
            return Presence(await self._is_loaded(content), stored.is_stored, stored.stored_bytes)
        except RuntimeFailure:
            return stored  # The engine is down, so report only what the blob store has.

    @_handler
    async def issue_ticket(self, request: IssueTicket) -> Ticket | None:
        return await self.open_cache().admit(request, self.credentials)

    @_handler
    async def offer_container(self, request: OfferContainer) -> Ticket | None:
        from gary.transfer.ipc import Admit, ContainerOffer

        self._engine()
        offer, tls = ContainerOffer(request.container, request.kind, request.is_privileged), self.credentials
        admit = Admit(request.deployment, (), False, tls.certificate, tls.key, request.owner, offer)
        return (await self.open_cache().ask_worker(admit)).ticket

    @_handler
    async def revoke_tickets(self, request: RevokeTickets) -> None:
        if self._cache is not None:
            from gary.transfer.ipc import Revoke

            await self._cache.revoke(Revoke(request.deployment, request.owner))

    @_handler
    async def fetch(self, request: Fetch) -> None:
        deployment, content, cache = request.deployment, request.content, self.open_cache()
        async with cache.protect(deployment, (content,), loads=request.loads):
            if request.loads and isinstance(content, Image):
                is_there = not request.sources and await self._is_loaded(content)  # The worker looks too.
            else:
                is_there = (await cache.find(deployment, content)).is_stored
            if not is_there:
                await cache.fetch(request)

    @_handler
    async def keep(self, request: Keep) -> None:
        async with self._leaving:  # A later request must not delete those images meanwhile.
            for deployment, image in request.left:
                await self._leave(deployment, image)
        self._keep = request
        try:
            if self._has_cache():
                await self.open_cache().keep(request)
        finally:
            await self._release_images()

    async def _leave(self, deployment: str, image: Image) -> None:
        if self._naming is None:
            return
        try:
            if not await self._is_loaded(image):
                async with self.open_cache().protect(deployment, (image,), loads=True):
                    await self.open_cache().fetch(Fetch(deployment, image, loads=True))
            await self._naming.name_image(image)
        except (TransferFailed, RuntimeFailure, OSError) as error:
            _log.warning("cannot keep the image %s of a removed application for Docker Compose: %s", image.name, error)

    def gauges(self) -> Mapping[str, int]:
        return {"couriers": int(self._cache is not None and self._cache.worker.runs)}

    async def close(self) -> None:
        if self._cache is not None:
            await self._cache.close()

    def _engine(self) -> ImageRuntime:
        if self._runtime is None:
            raise TransferFailed("this host has no container engine that can run images")
        return self._runtime

    def _has_cache(self) -> bool:
        return self._cache is not None or self._config.content_dir.exists()

    def open_cache(self) -> ContentCache:
        """Return the cache, which owns the transfer worker."""
        if self._cache is None:
            from gary.daemon.images.image_cleanup import ContentCache

            self._cache = ContentCache(self._config, self._runtime, self.counters, self._keep)
        return self._cache

    async def _is_loaded(self, content: Content) -> bool:
        return isinstance(content, Image) and self._runtime is not None and await self._runtime.has_image(content)

    async def _release_images(self) -> None:
        """Remove this agent's protective tags from images that no deployment needs any more.

        Uses the latest ``Keep`` request, which may be newer than the one being handled. Removes nothing while the
        images of any deployment are unknown. A change that drops no image skips the engine, which lists its images
        slowly. A repeated request is a periodic cleanup, which does not skip it.
        """
        before, keep, self._released_for = self._released_for, self._keep, None
        if keep is None or None in keep.needed.values() or self._holding is None:
            return
        self._released_for = keep
        if before is not None and before != keep and _images_in(before) <= _images_in(keep):
            return
        try:
            await self._holding.release_images(_images_in(keep), self._holder)
        except RuntimeFailure as error:
            self._released_for = None
            _log.debug("cannot remove unused image tags; retrying at the next cleanup: %s", error)


def _images_in(keep: Keep) -> set[Image]:
    return {item for needed in keep.needed.values() for item in needed or () if isinstance(item, Image)}
