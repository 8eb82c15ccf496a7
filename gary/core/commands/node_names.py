"""Looks up nodes by name or ID prefix, and formats short lists of names for messages."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId

NAMED_MAX = 5
ID_LENGTH_MIN = 4


def listed(names: Sequence[str], count_max: int = NAMED_MAX) -> str:
    """Join the first ``count_max`` names with commas, and append "and N more" if there are others."""
    more = f" and {len(names) - count_max} more" if len(names) > count_max else ""
    return f"{', '.join(names[:count_max])}{more}"


def counted(number: int, what: str) -> str:
    """Return a number with its noun, such as "1 replica" or "2 replicas"."""
    return f"{number} {what}" if number == 1 else f"{number} {what}s"


def find_node(wanted: str, names: Mapping[NodeId, str]) -> NodeId:
    """Return the node whose name is ``wanted`` or whose ID starts with it. Raises ``CommandError`` unless exactly one
    matches.
    """
    prefix = wanted if len(wanted) >= ID_LENGTH_MIN else None
    found = sorted(
        node for node, name in names.items() if name == wanted or (prefix is not None and node.startswith(prefix))
    )
    if len(found) == 1:
        return found[0]
    if not found:
        raise CommandError(ErrorCode.NOT_FOUND, f"no such node {wanted!r}", "'gary nodes' lists the nodes")
    ids = ", ".join(found[:NAMED_MAX])
    raise CommandError(ErrorCode.CONFLICT, f"{len(found)} nodes match {wanted!r}", f"use one of these node IDs: {ids}")
