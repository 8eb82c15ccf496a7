"""Pulling images. How far a pull is shows by the engine's lines of progress.

Docker reports ``Extracting`` as it reads a layer, and nothing while it writes what it has read. Podman waits in silence
when a registry answers 429, several times in a row.
"""

from __future__ import annotations

import asyncio
import math
from typing import Final

from aiodocker.exceptions import DockerError

from gary.runtime import docker_registries
from gary.runtime.docker_api import object_in, progress_error, tagged
from gary.runtime.docker_connection import NAME, Connection
from gary.runtime.docker_errors import in_short
from gary.runtime.errors import EngineUnavailable, ImageMissing
from gary.transfer.base import Login

UNPACKING_FACTOR: Final = 6
"""A disk is given so many times as long as a registry. It is slow more often than gone, and all would begin anew."""
LAYERS_MAX: Final = 1000
_AWAITED: Final = ("Pulling fs layer", "Waiting", "Downloading", "Retrying")
_FETCHED: Final = ("Verifying Checksum", "Download complete", "Extracting", "Pull complete", "Already exists")


class PullProgress:
    """``registry_s_max``: how long the engine may be silent while it waits for the registry."""

    def __init__(self, registry_s_max: float) -> None:
        self._registry_s_max = registry_s_max
        self._layers: dict[str, str] = {}

    def hear(self, line: bytes) -> None:
        progress = object_in(line)
        layer, status = str(progress.get("id")), str(progress.get("status"))
        if status.startswith(_AWAITED + _FETCHED) and (layer in self._layers or len(self._layers) < LAYERS_MAX):
            self._layers[layer] = status

    @property
    def silence_s_max(self) -> float:
        return self._registry_s_max * (UNPACKING_FACTOR if self._is_unpacking() else 1)

    def reason_to_give_up(self) -> str:
        """What to say after ``silence_s_max`` without a line."""
        waited = f"{self.silence_s_max:g} s"
        if self._is_unpacking():
            return f"the engine has been unpacking it for {waited} without progress; see if its disk is full or slow"
        return f"the registry sent nothing for {waited}: it is out of reach, or limits pulls; try 'docker pull' there"

    def _is_unpacking(self) -> bool:
        states = self._layers.values()
        return "Extracting" in states or (bool(states) and all(state.startswith(_FETCHED) for state in states))


class Pulls:
    """Those of one engine. ``silence_s_max``: see ``PullProgress``."""

    def __init__(self, connection: Connection, silence_s_max: float) -> None:
        self._connection = connection
        self._silence_s_max = silence_s_max
        self._pulls: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def pull(self, image: str, platform: str) -> None:
        """Pull it, or wait for the pull of it that is under way. Raises ``ImageMissing``."""
        pull = self._pulls.get((image, platform))
        if pull is None:
            pull = asyncio.create_task(self.pull_now(image, platform))
            self._pulls[image, platform] = pull
            pull.add_done_callback(lambda done: self._pulled(image, platform, done))
        await asyncio.wait([pull])
        if pull.cancelled():
            raise EngineUnavailable(NAME, "the runtime was closed")
        pull.result()

    def _pulled(self, image: str, platform: str, pull: asyncio.Task[None]) -> None:
        self._pulls.pop((image, platform), None)
        if not pull.cancelled():
            pull.exception()  # taken note of, even if nobody waits for it any more

    async def pull_now(self, image: str, platform: str, login: Login | None = None) -> None:
        progress = PullProgress(self._silence_s_max)
        try:
            async with asyncio.timeout(progress.silence_s_max) as silence:
                loop = asyncio.get_running_loop()
                parameters = {"fromImage": tagged(image)} | ({"platform": platform} if platform else {})
                headers = docker_registries.headers(login)
                async with self._connection.stream("images/create", parameters, "POST", math.inf, headers) as content:
                    async for line in self._connection.lines(content):
                        progress.hear(line)
                        silence.reschedule(loop.time() + progress.silence_s_max)
                        error = progress_error(line)
                        if error:
                            raise ImageMissing(image, in_short(docker_registries.without_secrets(error, login)))
        except TimeoutError as error:
            raise ImageMissing(image, progress.reason_to_give_up()) from error
        except DockerError as error:
            raise ImageMissing(image, in_short(docker_registries.without_secrets(error.message, login))) from None

    async def close(self) -> None:
        pulls = list(self._pulls.values())
        for pull in pulls:
            pull.cancel()
        if pulls:
            await asyncio.wait(pulls)
