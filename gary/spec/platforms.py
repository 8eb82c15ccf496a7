"""Normalize platform names such as ``linux/x86_64``, as containerd's ``platforms.Normalize`` does."""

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
    """Return the name that images use for a CPU architecture, without its variant: ``amd64`` for ``x86_64``."""
    return _ARCHITECTURES.get(name.lower(), name.lower()).partition("/")[0]


def platform(written: str) -> str:
    """Normalize ``OS[/ARCHITECTURE[/VARIANT]]``.

    A bare architecture implies Linux. Raises ``ValueError`` if invalid.
    """
    if not written:
        return ""
    if not re.fullmatch(r"[\w.-]{1,32}(?:/[\w.-]{1,32}){0,2}", written, re.ASCII):
        raise ValueError(f"invalid platform {written[:64]!r}: expected a platform such as linux/arm64")
    system, *rest = written.lower().split("/")
    if not rest:
        return system if system in _SYSTEMS else platform(f"linux/{system}")
    cpu = "/".join((architecture(rest[0]), *rest[1:])) if rest[1:] else rest[0]
    return f"{system}/{_ARCHITECTURES.get(cpu, cpu)}"
