"""The record that makes a deployment the instance of a drill. Only the agent sets it, in each spec of the instance."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Final

SUFFIX: Final = "-drill"
_STEM_LENGTH_MAX: Final = 63 - len(SUFFIX)


@dataclass(frozen=True, slots=True)
class Drill:
    """A drill of the application ``original`` on the host ``node``.

    - ``token``: random, and part of the name of each volume and path, so that no older data has such a name.
    - ``instance``: the ``digest`` of the original's instance ID. A later application with its name has another.
    """

    original: str
    node: str
    token: str
    instance: str
    is_kept: bool = False

    @property
    def name(self) -> str:
        return drill_name(self.original)

    @property
    def prefix(self) -> str:
        return f"{self.token}-"


def digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


def drill_name(application: str) -> str:
    """Return the name of the instance in which ``application`` is drilled."""
    if len(application) > _STEM_LENGTH_MAX:
        application = f"{application[: _STEM_LENGTH_MAX - 9]}-{digest(application)[:8]}"
    return application + SUFFIX
