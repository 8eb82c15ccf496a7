"""Recognizes that a request failed because the other node runs a Gary version without that operation."""

from __future__ import annotations

import re

from gary.core.commands.node_interface import CommandedNode
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId


def older_version(here: CommandedNode, node: NodeId, error: CommandError, since: tuple[int, int]) -> str:
    """Return the Gary version of ``node`` if that explains ``error``, or else an empty string.

    ``since`` is the first version with the operation. Every release refuses an operation that it does not know.
    """
    profile = here.cluster.profile(node)
    found = None if profile is None else re.fullmatch(r"([0-9]{1,9})\.([0-9]{1,9})\b.*", profile.version)
    if error.code is not ErrorCode.REFUSED or found is None:
        return ""
    return found[0] if (int(found[1]), int(found[2])) < since else ""
