"""Compare versions of Gary, and say why a node with another data format does not work with this one."""

from __future__ import annotations

import re
from typing import Final

from gary import __version__

OLDEST_PEER: Final = "0.19"
"""The first release with this data format. It serves where a host shows only its version, because no agent runs."""
UPGRADE_GUIDE: Final = "see docs/operating/upgrading.md"
UPGRADE_THAT_NODE: Final = f"upgrade the older node with 'gary setup --upgrade', or stop its agent; {UPGRADE_GUIDE}"


def version_numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"[0-9]{1,9}", version)))


def is_too_old(version: str) -> bool:
    """Whether ``version`` is older than ``OLDEST_PEER``. One without numbers is not."""
    return () < version_numbers(version) < version_numbers(OLDEST_PEER)


def too_old(name: str, version: str) -> str:
    return f"{name} runs Gary {version}, which has another data format than Gary {__version__}"
