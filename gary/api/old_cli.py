"""Refuse the ``gary`` command of a release with an older format, which would write specs that mean something else."""

from __future__ import annotations

from collections.abc import Mapping

from gary import __version__
from gary.model.errors import CommandError, ErrorCode
from gary.model.versions import UPGRADE_GUIDE, is_too_old
from gary.protocol import operations as ops

_ANONYMOUS_HEADERS = ("Host", "Connection", "Content-Length")
"""Exactly what the command sent before it had a ``User-Agent``, with a ``Content-Type`` after them for a body."""


def check_cli(path: str, headers: Mapping[str, str]) -> None:
    """Raise ``CommandError`` for a request of such a command. It may ask for the version, and other programs pass."""
    program, _, version = headers.get("User-Agent", "").partition("/")
    is_anonymous = tuple(headers) in (_ANONYMOUS_HEADERS, (*_ANONYMOUS_HEADERS, "Content-Type"))
    is_old = (program == "gary" and is_too_old(version)) or (is_anonymous and headers["Host"] == "localhost")
    if is_old and path != ops.VERSION.path:
        message = f"this CLI is too old for the agent, which has Gary {__version__}"
        raise CommandError(ErrorCode.REFUSED, message, f"upgrade Gary on this machine; {UPGRADE_GUIDE}")
