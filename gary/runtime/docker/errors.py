"""Shortens Docker's nested error messages to their cause, removes passwords, and adds hints for common causes."""

from __future__ import annotations

import re
from typing import Final

from gary.runtime.redaction import Confidential

CHARACTERS_MAX: Final = 220
"""Maximum length of a shortened error, so that it still fits into a replica's status message with a prefix."""
_READ_CHARACTERS_MAX: Final = 2000
_LAYERS: Final = re.compile(
    r"(?:Error response from daemon|failed to create task for container|failed to create shim(?: task)?"
    r"|OCI runtime \w+ failed|(?:runc|crun)(?: create failed)?|unable to start container process"
    r"|error during container init|container init caused|starting container process caused|\w+\.go:\d+"
    r"|failed to set up container networking|driver failed programming external connectivity on endpoint \S+ \(\w+\)"
    r'|invalid mount config for type "\w+"): '
)
_NO_PROGRAM: Final = "the image has no program '{}'; check the service's command and entrypoint"
_CAUSES: Final = (
    (r'exec: "([^"]*)": (?:executable file not found|stat .*no such file)', _NO_PROGRAM),
    (r"executable file `([^`]*)` not found", _NO_PROGRAM),
    (
        r'exec: "([^"]*)": (?:permission denied|is a directory)',
        "'{}' in the image is not executable; check its permissions and the service's command and entrypoint",
    ),
    (
        r"unable to find (user|group) ([^:]+):",
        "the image has no {} '{}'; use one that exists in the image, or a numeric id",
    ),
    (
        r'mounting "([^"]*)" to rootfs at "([^"]*)".*not a directory',
        "'{}' cannot be mounted at '{}': one is a file and the other a directory",
    ),
    (
        r"bind source path does not exist: (.*)",
        "bind source path does not exist: {}; restore it, or create it on the host to start without data",
    ),
    (
        r"(?i)cannot overwrite digest",
        "the host has this image for another platform; remove that copy with 'docker rmi'",
    ),
    (
        r"(?i)toomanyrequests|too many requests",
        # Keeps the registry's HTTP status phrase, by which ``registries`` classifies the error.
        "the registry's rate limit was reached (429, too many requests); wait, or run 'docker login' and deploy again",
    ),
)


def shorten_error(error: str, confidential: Confidential | None = None) -> str:
    """Reduce an engine error to one line with its cause, plus a hint if the cause is a known one.

    An unknown cause keeps the engine's wording, without the prefixes that each layer of the engine adds. Pass what is
    ``confidential`` wherever the engine may quote a container's settings.
    """
    error = (confidential or Confidential()).removed_from(error)
    message = _cut(" ".join(error.split()), _READ_CHARACTERS_MAX)
    for pattern, template in _CAUSES:
        if found := re.search(pattern, message):
            return _cut(template.format(*found.groups()), CHARACTERS_MAX)
    while layer := _LAYERS.match(message):
        message = message[layer.end() :]
    return _cut(message.removesuffix(": unknown"), CHARACTERS_MAX)


def _cut(message: str, length: int) -> str:
    """Shorten a string to ``length`` characters by replacing its middle with an ellipsis."""
    beginning = length // 3
    return message if len(message) <= length else f"{message[:beginning]} … {message[beginning + 3 - length :]}"
