"""Pulls images through the Docker API, and aborts a pull whose progress stream stalls.

Docker reports ``Extracting`` while it reads a layer, but nothing while it writes the layer to disk. Podman silently
retries several times when a registry responds with 429.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from gary.docker_client.image_sync import sync_images
from gary.runtime.docker import registries
from gary.runtime.docker.connection import NAME, Connection, Refused
from gary.runtime.docker.container_config import progress_error, tagged
from gary.runtime.docker.errors import shorten_error
from gary.runtime.errors import EngineUnavailable, ImageMissing
from gary.text.untrusted_json import parse_json_object
from gary.transfer.base import RegistryCredentials

UNPACKING_FACTOR: Final = 6
"""The timeout is this many times longer during extraction. A disk is usually just slow, and a retry starts over."""
LAYERS_MAX: Final = 1000
_AWAITED: Final = ("Pulling fs layer", "Waiting", "Downloading", "Retrying")
_FETCHED: Final = ("Verifying Checksum", "Download complete", "Extracting", "Pull complete", "Already exists")


class RegistryStalled(ImageMissing):
    """A pull was aborted because the registry sent no data within the timeout."""


class PullProgress:
    """Tracks the layers of one image pull to choose its inactivity timeout.

    ``registry_s_max`` is the timeout while the engine waits for the registry.
    """

    def __init__(self, registry_s_max: float) -> None:
        self._registry_s_max = registry_s_max
        self._layers: dict[str, str] = {}

    def feed(self, line: bytes) -> None:
        progress = parse_json_object(line)
        layer, status = str(progress.get("id")), str(progress.get("status"))
        if status.startswith(_AWAITED + _FETCHED) and (layer in self._layers or len(self._layers) < LAYERS_MAX):
            self._layers[layer] = status

    @property
    def silence_s_max(self) -> float:
        return self._registry_s_max * (UNPACKING_FACTOR if self.is_unpacking() else 1)

    def timeout_message(self) -> str:
        """Return the error message for a pull that has reported no progress for ``silence_s_max`` seconds."""
        waited = f"{self.silence_s_max:g} s"
        if self.is_unpacking():
            return f"extracting the image made no progress for {waited}; check for a full or slow disk on the host"
        return (
            f"the registry sent nothing for {waited}: it is unreachable or rate-limited; try 'docker pull' on the host"
        )

    def is_unpacking(self) -> bool:
        """Whether the engine is extracting layers to disk, as opposed to waiting for the registry."""
        states = self._layers.values()
        return "Extracting" in states or (bool(states) and all(state.startswith(_FETCHED) for state in states))


class Pulls:
    """The running image pulls of one engine. ``silence_s_max`` is the inactivity timeout; see ``PullProgress``.

    ``data_root()`` is the directory of a local engine, or an empty string.
    """

    def __init__(self, connection: Connection, silence_s_max: float, data_root: Callable[[], str]) -> None:
        self._data_root = data_root
        self._connection = connection
        self._silence_s_max = silence_s_max
        self._pulls: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def pull(self, image: str, platform: str) -> None:
        """Pull an image, or wait for a pull of the same image that is already running. Raises ``ImageMissing``."""
        pull = self._pulls.get((image, platform))
        if pull is None:
            pull = asyncio.create_task(self.pull_now(image, platform))
            self._pulls[image, platform] = pull
            pull.add_done_callback(lambda done: self._on_pull_done(image, platform, done))
        await asyncio.wait([pull])
        if pull.cancelled():
            raise EngineUnavailable(NAME, "the runtime was closed")
        pull.result()

    def _on_pull_done(self, image: str, platform: str, pull: asyncio.Task[None]) -> None:
        self._pulls.pop((image, platform), None)
        if not pull.cancelled():
            pull.exception()  # Mark the exception as retrieved, because no caller may be waiting any more.

    async def pull_now(self, image: str, platform: str, login: RegistryCredentials | None = None) -> None:
        progress = PullProgress(self._silence_s_max)
        try:
            async with asyncio.timeout(progress.silence_s_max) as silence:
                loop = asyncio.get_running_loop()
                parameters = {"fromImage": tagged(image)} | ({"platform": platform} if platform else {})
                headers = registries.headers(login)
                async with self._connection.stream("images/create", parameters, "POST", math.inf, headers) as content:
                    async for line in self._connection.lines(content):
                        progress.feed(line)
                        silence.reschedule(loop.time() + progress.silence_s_max)
                        error = progress_error(line)
                        if error:
                            raise ImageMissing(image, shorten_error(registries.without_secrets(error, login)))
        except TimeoutError as error:
            failure = ImageMissing if progress.is_unpacking() else RegistryStalled
            raise failure(image, progress.timeout_message()) from error
        except Refused as error:
            raise ImageMissing(image, shorten_error(registries.without_secrets(error.detail, login))) from None
        try:
            await asyncio.to_thread(sync_images, self._data_root())
        except OSError as error:
            raise ImageMissing(image, f"cannot write it to disk: {error.strerror}") from error

    async def close(self) -> None:
        pulls = list(self._pulls.values())
        for pull in pulls:
            pull.cancel()
        if pulls:
            await asyncio.wait(pulls)
