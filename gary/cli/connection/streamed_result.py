"""Follow a command whose response is a stream of progress messages and then a result."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from gary.cli.exit_codes import NotConverged
from gary.cli.terminal import print_json, print_stderr

Item = TypeVar("Item", bound=Mapping[str, Any])
Result = TypeVar("Result")


def final_result(
    items: Iterable[Item],
    as_result: Callable[[Item], Result | None],
    awaited: str,
    *,
    as_json: bool,
    warnings: Sequence[str] = (),
) -> Result:
    """Print the progress on stderr, or every item as a line of JSON. Return the item that ``as_result`` accepts.

    Raises ``NotConverged`` if there is none. ``awaited`` completes "the agent closed the connection before ...".
    ``warnings`` are added to the first line of JSON, because scripts do not expect another kind of line.
    """
    result = None
    for item in items:
        if as_json:
            print_json({**item, "warnings": [*warnings, *item.get("warnings", ())]} if warnings else item)
            warnings = ()
        if (found := as_result(item)) is not None:
            result = found
        elif "message" in item and not as_json:
            print_stderr(item["message"])
    if result is None:
        raise NotConverged(f"the agent closed the connection before {awaited}")
    return result
