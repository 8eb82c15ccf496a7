"""Optional runtime interfaces for images: resolving tags, pulling by digest, and garbage collection."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol, runtime_checkable

from gary.spec import Pin
from gary.transfer.base import Image, RegistryCredentials


@runtime_checkable
class ImageRuntime(Protocol):
    """Optional interface for a runtime whose images can be pinned by digest and copied between hosts.

    Test for it with ``isinstance``. If a service has a pin, the runtime starts it from exactly that image, and raises
    ``ImageMissing`` instead of pulling. The runtime never moves or removes a tag that Gary did not create. All methods
    may raise ``EngineUnavailable``.
    """

    @property
    def engine_url(self) -> str:
        """The URL of the Docker API through which the image transfer worker saves and loads images."""

    async def look_at_image(self, name: str) -> Pin | None:
        """Resolve an image name in the local image store. Return None if there is no such image.

        An image that was pulled from a registry has a digest, and is treated as private.
        """

    async def ask_registry(self, name: str, login: RegistryCredentials | None) -> Pin:
        """Resolve an image name at its registry. Platform variants may lack image ids. Raises ``RegistryFailure``."""

    async def pull(self, image: Image, login: RegistryCredentials | None) -> Pin:
        """Pull the image by digest unless it is present. Return its pin, with the variant's id and size.

        Raises ``RegistryFailure``, or ``ImageMissing`` if the registry is not the cause.
        """

    async def has_image(self, image: Image) -> bool:
        """Whether the image is in the local image store, under any name."""

    async def keep_images(self, needed: Collection[Image]) -> None:
        """Remove the images that Gary pulled or loaded, except those in ``needed`` and those that containers use."""


@runtime_checkable
class ImageHolder(Protocol):
    """Optional interface for an ``ImageRuntime`` whose engine deletes an image when it loses its last tag.

    ``holder`` is eight hexadecimal digits that distinguish agents which share an engine. Both methods may raise
    ``EngineUnavailable``.
    """

    async def hold_image(self, image: Image, holder: str) -> str:
        """Protect the image from deletion when its other tags move. Return its id, or empty if it is absent."""

    async def release_images(self, needed: Collection[Image], holder: str) -> None:
        """Undo ``hold_image`` for all images except those in ``needed``, so that the engine may delete them."""


@runtime_checkable
class ImageNamer(Protocol):
    """Optional interface for an ``ImageRuntime`` whose engine Docker Compose can use too."""

    async def name_image(self, image: Image) -> None:
        """Tag the image with its name in the Compose file, unless a user's image has that. It then stays for good."""


@runtime_checkable
class ImageIdentifier(Protocol):
    """Optional interface for an ``ImageRuntime`` that can pin the image of a container which Gary did not create."""

    async def identify_image(self, repository: str, id: str) -> Pin | None:
        """Like ``look_at_image``, for the engine's ID of an image that may have come from ``repository``."""
