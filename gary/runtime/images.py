"""What Gary asks of a runtime that has images."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol, runtime_checkable

from gary.spec import Pin
from gary.transfer.base import Image, Login


@runtime_checkable
class ImageRuntime(Protocol):
    """What a runtime may have in addition, if its images can be pinned and carried. Ask with ``isinstance``.

    It starts a service that has a pin from that image, and raises ``ImageMissing`` instead of pulling it. It moves and
    removes no name that somebody else has given. All methods may raise ``EngineUnavailable``.
    """

    @property
    def engine_url(self) -> str:
        """Where the courier saves and loads images, by Docker's API."""

    async def look_at_image(self, name: str) -> Pin | None:
        """What the name means on this host. What came from a registry has a digest, and counts as private."""

    async def ask_registry(self, name: str, login: Login | None) -> Pin:
        """What the name means at its registry; variants may lack ids. Raises ``RegistryFailure``."""

    async def pull(self, image: Image, login: Login | None) -> Pin:
        """Pull it by its digest unless it is here. Gives its pin, with the id and size of that variant.

        Raises ``RegistryFailure``, or ``ImageMissing`` if the trouble is not the registry's.
        """

    async def has_image(self, image: Image) -> bool:
        """Whether it is here, under whatever name."""

    async def keep_images(self, needed: Collection[Image]) -> None:
        """Remove the images that Gary has brought, but for these and those that containers have."""


@runtime_checkable
class ImageHolder(Protocol):
    """What an ``ImageRuntime`` may have in addition, if its engine drops images that lose their names.

    ``holder``: eight hexadecimal digits that tell the agents of one engine apart. Both methods may raise
    ``EngineUnavailable``.
    """

    async def hold_image(self, image: Image, holder: str) -> str:
        """Keep it in the engine, whatever becomes of its other names. Gives the engine's id; empty if it is absent."""

    async def release_images(self, needed: Collection[Image], holder: str) -> None:
        """Undo ``hold_image`` for all but these."""
