"""Simulated container images and a simulated registry."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from gary.runtime.errors import RegistryFailure, RegistryTrouble
from gary.spec import Origin, Pin, Variant
from gary.spec.platforms import platform as normalised
from gary.transfer.base import Blob, Content, Image, RegistryCredentials

SIZE_BYTES = 50_000_000
PLATFORM = "linux/amd64"
LOGIN = RegistryCredentials({"username": "operator", "password": "the password of the simulated registry"})
"""The only credentials that the simulated registry accepts."""


class ContentFailed(Exception):
    """A simulated registry, container engine or transfer worker could not complete a request."""


def make_image(
    name: str,
    origin: Origin = Origin.LOCAL,
    *,
    version: int = 1,
    size_bytes: int = SIZE_BYTES,
    platforms: Sequence[str] = (PLATFORM,),
) -> Pin:
    """Return the metadata of a simulated image. Each ``version`` of a name gets different digests."""
    named = sorted({normalised(each) for each in platforms})
    variants = tuple(Variant(each, _digest(f"{name} {version} {each}"), size_bytes) for each in named)
    return Pin(origin, variants, "" if origin is Origin.LOCAL else _digest(f"{name} {version}"))


def _digest(text: str) -> str:
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _refusal(name: str, failure: RegistryTrouble, detail: str) -> ContentFailed:
    return ContentFailed(str(RegistryFailure(name, failure, detail)))


def variant_of(pin: Pin, platform: str) -> Variant | None:
    return next((variant for variant in pin.variants if variant.platform == platform), None)


@dataclass(eq=False)
class Registry:
    """A simulated image registry. It refuses connections while ``is_down``, and times out while ``is_silent``.

    ``volumes``: the paths that each image declares as volumes, by its name, even if the registry does not have it.
    ``not_writing``: the images whose programs leave their anonymous volumes unwritten.
    """

    is_down: bool = False
    is_silent: bool = False
    bytes_per_s: float = 50e6
    tags: dict[str, Pin] = field(default_factory=dict)
    volumes: dict[str, tuple[str, ...]] = field(default_factory=dict)
    not_writing: set[str] = field(default_factory=lambda: {"registry.example/idle:1"})
    _manifests: dict[str, Pin] = field(default_factory=dict)

    def push(self, name: str, pin: Pin) -> None:
        """Point the tag ``name`` at the image ``pin``. The previous image can still be pulled by digest."""
        self.tags[name] = self._manifests[pin.digest] = pin

    def resolve(self, name: str, login: RegistryCredentials | None) -> Pin:
        """Resolve a tag to its digest and platforms, without image IDs or sizes. Raises ``ContentFailed``."""
        pin = self._authorize(name, self.tags.get(name), login)
        return replace(pin, variants=tuple(Variant(variant.platform) for variant in pin.variants))

    def serve(self, image: Image, login: RegistryCredentials | None) -> Variant:
        """Return the image variant that a pull by digest downloads. Raises ``ContentFailed``."""
        variant = variant_of(self._authorize(image.name, self._manifests.get(image.pin.digest), login), image.platform)
        if variant is None:
            raise _refusal(image.name, RegistryTrouble.NO_PLATFORM, f"no matching manifest for {image.platform}")
        return variant

    def _authorize(self, name: str, pin: Pin | None, login: RegistryCredentials | None) -> Pin:
        if self.is_down or self.is_silent:
            raise _refusal(name, RegistryTrouble.OUT_OF_REACH, "connection refused" if self.is_down else "timeout")
        if pin is None:
            raise _refusal(name, RegistryTrouble.NO_IMAGE, "manifest unknown")
        if pin.origin is Origin.PRIVATE and login != LOGIN:
            raise _refusal(name, RegistryTrouble.LOGIN_REFUSED, "unauthorized: authentication required")
        return pin

    def identify(self, content: Content) -> Blob:
        """Return the ID and size of an image or blob, even if only its digest is known. This simulates no request."""
        if isinstance(content, Blob):
            return content
        variant = variant_of(self._manifests.get(content.pin.digest, content.pin), content.platform)
        return Blob(variant.id, variant.size_bytes) if variant else Blob("", 0)
