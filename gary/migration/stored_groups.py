"""Migrate a replicated group's entry in the document, and a node's own record of the group. No IO.

Gary 0.14 did not record which data a store has. Those lists become None: only the specs and the home records can tell,
once the members have merged their documents.
"""

from __future__ import annotations

from typing import Any, Final

from gary.migration.trailing_fields import completed

_IN_USE: Final = ("importing", "starting", "ready")


def entry(key: str, fields: list[Any]) -> list[Any]:
    *others, takeover = completed(fields, 5, [None, False, None])
    return [*others, takeover and completed(takeover, 3, [None])]


def saved_group(value: Any) -> Any:
    """Up to 0.16, a late result could overwrite the stage of a home. Its live term shows whether it uses the data."""
    match value:
        case [store, [_, _, _, _, _, live, *_] as voter, [stage, *rest]]:
            if (live is not None) != (stage in _IN_USE):
                stage = "none" if live is None else "ready"
            data = completed([stage, *rest], 4, [[], None, None, None, [], []])
            return [store, completed(voter, 6, [False]), data]
    return value
