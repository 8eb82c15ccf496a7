"""One name for each platform, as containerd's ``platforms.Normalize`` gives it."""

from __future__ import annotations

import re
from typing import Final

_ARCHITECTURES: Final = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "amd64/v1": "amd64",
    "aarch64": "arm64",
    "arm64/v8": "arm64",
    "i386": "386",
    "i686": "386",
    "armhf": "arm/v7",
    "armv7l": "arm/v7",
    "armel": "arm/v6",
    "armv6l": "arm/v6",
}
_SYSTEMS: Final = ("linux", "windows", "darwin", "freebsd", "wasi")


def architecture(name: str) -> str:
    """What images call an architecture, without its variant: ``amd64`` for ``x86_64``."""
    return _ARCHITECTURES.get(name.lower(), name.lower()).partition("/")[0]


def platform(written: str) -> str:
    """``OS[/ARCHITECTURE[/VARIANT]]``; an architecture alone is one of Linux. Raises ``ValueError``."""
    if not written:
        return ""
    if not re.fullmatch(r"[\w.-]{1,32}(?:/[\w.-]{1,32}){0,2}", written, re.ASCII):
        raise ValueError(f"is {written[:64]!r}; it must be a platform, such as linux/arm64")
    system, *rest = written.lower().split("/")
    if not rest:
        return system if system in _SYSTEMS else platform(f"linux/{system}")
    whole = "/".join((architecture(rest[0]), *rest[1:])) if rest[1:] else rest[0]
    return f"{system}/{_ARCHITECTURES.get(whole, whole)}"
