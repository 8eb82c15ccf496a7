"""Names of nodes as operators type them, and lists of names that are short enough to read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId

NAMED_MAX = 5
ID_LENGTH_MIN = 4


def listed(names: Sequence[str], count_max: int = NAMED_MAX) -> str:
    """The first ``count_max`` names, and how many there are besides."""
    more = f" and {len(names) - count_max} more" if len(names) > count_max else ""
    return f"{', '.join(names[:count_max])}{more}"


def node_called(wanted: str, names: Mapping[NodeId, str]) -> NodeId:
    """The node whose name is ``wanted``, or whose id begins so. Raises ``CommandError`` unless there is exactly one."""
    prefix = wanted if len(wanted) >= ID_LENGTH_MIN else None
    found = sorted(
        node for node, name in names.items() if name == wanted or (prefix is not None and node.startswith(prefix))
    )
    if len(found) == 1:
        return found[0]
    if not found:
        raise CommandError(ErrorCode.NOT_FOUND, f"there is no node {wanted!r}", "'gary nodes' lists what there is")
    ids = ", ".join(found[:NAMED_MAX])
    raise CommandError(ErrorCode.CONFLICT, f"{len(found)} nodes are called {wanted!r}", f"say which id: {ids}")
