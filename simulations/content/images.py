"""Virtual images, and the registry that has some of them."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from gary.runtime.errors import RegistryFailure, RegistryTrouble
from gary.spec import Origin, Pin, Variant
from gary.spec.platforms import platform as normalised
from gary.transfer.base import Blob, Content, Image, Login

SIZE_BYTES = 50_000_000
PLATFORM = "linux/amd64"
LOGIN = Login({"username": "operator", "password": "the password of the simulated registry"})
"""The only one that the registry takes."""


class ContentFailed(Exception):
    """A virtual registry, engine or courier cannot do what it was asked."""


def made(
    name: str,
    origin: Origin = Origin.LOCAL,
    *,
    version: int = 1,
    size_bytes: int = SIZE_BYTES,
    platforms: Sequence[str] = (PLATFORM,),
) -> Pin:
    """All that can be known of an image. Each ``version`` of a name is another image."""
    named = sorted({normalised(each) for each in platforms})
    variants = tuple(Variant(each, _digest(f"{name} {version} {each}"), size_bytes) for each in named)
    return Pin(origin, variants, "" if origin is Origin.LOCAL else _digest(f"{name} {version}"))


def _digest(text: str) -> str:
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _refusal(name: str, trouble: RegistryTrouble, detail: str) -> ContentFailed:
    return ContentFailed(str(RegistryFailure(name, trouble, detail)))


def variant_of(pin: Pin, platform: str) -> Variant | None:
    return next((variant for variant in pin.variants if variant.platform == platform), None)


@dataclass(eq=False)
class Registry:
    """While it ``is_down`` it refuses connections; while it ``is_silent`` its clients wait until they give up."""

    is_down: bool = False
    is_silent: bool = False
    bytes_per_s: float = 50e6
    tags: dict[str, Pin] = field(default_factory=dict)
    _manifests: dict[str, Pin] = field(default_factory=dict)

    def push(self, name: str, pin: Pin) -> None:
        """``name`` means ``pin`` from now on. What it meant before can still be pulled by its digest."""
        self.tags[name] = self._manifests[pin.digest] = pin

    def resolve(self, name: str, login: Login | None) -> Pin:
        """What it says of ``name``: neither ids nor sizes. Raises ``ContentFailed``."""
        pin = self._given(name, self.tags.get(name), login)
        return replace(pin, variants=tuple(Variant(variant.platform) for variant in pin.variants))

    def serve(self, image: Image, login: Login | None) -> Variant:
        """What a pull by digest gets. Raises ``ContentFailed``."""
        variant = variant_of(self._given(image.name, self._manifests.get(image.pin.digest), login), image.platform)
        if variant is None:
            raise _refusal(image.name, RegistryTrouble.NO_PLATFORM, f"no matching manifest for {image.platform}")
        return variant

    def _given(self, name: str, pin: Pin | None, login: Login | None) -> Pin:
        if self.is_down or self.is_silent:
            raise _refusal(name, RegistryTrouble.OUT_OF_REACH, "connection refused" if self.is_down else "timeout")
        if pin is None:
            raise _refusal(name, RegistryTrouble.NO_IMAGE, "manifest unknown")
        if pin.origin is Origin.PRIVATE and login != LOGIN:
            raise _refusal(name, RegistryTrouble.LOGIN_REFUSED, "unauthorized: authentication required")
        return pin

    def identify(self, content: Content) -> Blob:
        """The id and the size of ``content``, also where its pin has only a digest. Nobody is asked for that."""
        if isinstance(content, Blob):
            return content
        variant = variant_of(self._manifests.get(content.pin.digest, content.pin), content.platform)
        return Blob(variant.id, variant.size_bytes) if variant else Blob("", 0)
