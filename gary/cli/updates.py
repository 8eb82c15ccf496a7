"""What a status says of updates, in words."""

from __future__ import annotations

from collections.abc import Sequence

from gary.cli.client import Answer


def lines(status: Answer) -> list[str]:
    return [
        f"{one.get('service')} {one.get('state')}" + (f": {one['reason']}" if one.get("reason") else "")
        for one in _entries(status)
    ]


def are_under_way(status: Answer) -> bool:
    """Whether an update goes on that no slot shows: it lets a delay pass, or watches a new container."""
    return any(one.get("under_way") for one in _entries(status))


def has_gone_back(status: Answer, stamp: object) -> bool:
    """Whether the change with that ``stamp`` has failed, and was taken back."""
    return bool(stamp) and status.get("rolled_back_from") == stamp


def what_has_gone_back(app: str, status: Answer, evidence: Sequence[str] = ()) -> str:
    told = (f"  {line}" for line in lines(status))
    fix = f"It is {status.get('state')} now: gary status {app}. The next deploy tries again, even of the same file."
    return "\n".join([f"{app}: the update has failed.", *told, *evidence, fix])


def _entries(status: Answer) -> list[Answer]:
    said = status.get("updates")
    return [one for one in said if isinstance(one, dict)] if isinstance(said, list) else []
