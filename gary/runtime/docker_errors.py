"""An engine's errors in short words. Each layer of an engine puts its own before the cause, which comes last."""

from __future__ import annotations

import re
from typing import Final

CHARACTERS_MAX: Final = 220
"""With what stands before them, they fit into a slot's reason."""
_READ_CHARACTERS_MAX: Final = 2000
_LAYERS: Final = re.compile(
    r"(?:Error response from daemon|failed to create task for container|failed to create shim(?: task)?"
    r"|OCI runtime \w+ failed|(?:runc|crun)(?: create failed)?|unable to start container process"
    r"|error during container init|container init caused|starting container process caused|\w+\.go:\d+"
    r"|failed to set up container networking|driver failed programming external connectivity on endpoint \S+ \(\w+\)"
    r'|invalid mount config for type "\w+"): '
)
_NO_PROGRAM: Final = "the image has no program '{}'; check command and entrypoint"
_CAUSES: Final = (
    (r'exec: "([^"]*)": (?:executable file not found|stat .*no such file)', _NO_PROGRAM),
    (r"executable file `([^`]*)` not found", _NO_PROGRAM),
    (
        r'exec: "([^"]*)": (?:permission denied|is a directory)',
        "'{}' in the image is not executable; check its mode, command and entrypoint",
    ),
    (r"unable to find (user|group) ([^:]+):", "the image has no {} '{}'; name one that it has, or give a number"),
    (
        r'mounting "([^"]*)" to rootfs at "([^"]*)".*not a directory',
        "'{}' cannot be mounted at '{}': one is a file and the other a directory",
    ),
    (
        r"bind source path does not exist: (.*)",
        "bind source path does not exist: {}; restore it, or create it there to start empty",
    ),
    (r"(?i)cannot overwrite digest", "the engine has it for another platform; remove that there with 'docker rmi'"),
    (
        r"(?i)toomanyrequests|too many requests",
        "the registry limits pulls (429, too many requests); wait, or give the engine a mirror",
    ),
)


def in_short(error: str) -> str:
    """One line with the cause, and the cure where it is known. What is unknown keeps the engine's words."""
    words = _cut(" ".join(error.split()), _READ_CHARACTERS_MAX)
    for pattern, sentence in _CAUSES:
        if found := re.search(pattern, words):
            return _cut(sentence.format(*found.groups()), CHARACTERS_MAX)
    while layer := _LAYERS.match(words):
        words = words[layer.end() :]
    return _cut(words.removesuffix(": unknown"), CHARACTERS_MAX)


def _cut(words: str, length: int) -> str:
    """Without its middle, if it is too long."""
    beginning = length // 3
    return words if len(words) <= length else f"{words[:beginning]} … {words[beginning + 3 - length :]}"
