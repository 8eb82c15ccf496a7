"""The lines that say what the loss of a host would do to the data and addresses of services."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply, HostLossRow

_HOST_LOSS: Final = {
    "fails_over": "restarts on another host, from a copy of what it has written to disk",
    "needs_promote": "waits for 'gary promote'; to automate that, add 'partition: failover' to x-gary",
    "waits": "waits for that host; the warnings of 'gary deploy --dry-run' say why, and what to change",
    "cache": (
        "restarts on another host without its data, which 'partition: heal' marks as a cache; "
        "its volumes there are empty, or as it left them earlier"
    ),
    "no_other_host": "the data is lost, because no other available host can keep a copy; undrain or add a node",
    "not_replicated": "the data on that host is lost; to keep copies, add 'replicate: true' to x-gary",
}
_LACKS: Final = {
    "private_network": "waits for 'gary promote'; its network_mode rules out an automatic failover",
    "third_node": (
        "waits for 'gary promote'; 'partition: failover' needs three nodes that are up; bring back any that is down, "
        "or add a third machine with 'gary setup --voter HOST'"
    ),
}


def host_loss_lines(answer: DeployReply) -> list[str]:
    """Return what happens to data and addresses if a host is lost, with one line for each outcome."""
    names: dict[str, list[str]] = {}
    for outcome in _HOST_LOSS:
        for row in (row for row in answer.get("host_loss", ()) if row["outcome"] == outcome):
            text = row.get("now") or _LACKS.get(row.get("lacks", ""), _HOST_LOSS[outcome])
            names.setdefault(text, []).append(row["service"])
    lines = [f"  {', '.join(each)}: {text}" for text, each in names.items()]
    if _HOST_LOSS["fails_over"] in names:
        lines.append("  not checked: zones, and the capacity that other applications need; see 'gary what-if'")
    if services := answer.get("address_changes"):
        lines.append(f"  {address_change(services)}")
    return ["if a node is lost:", *lines] if lines else []


def without_known_outcomes(answer: DeployReply) -> DeployReply:
    """Leave out what an earlier deploy has already said about the loss of a host, unless it is a risk to data."""
    if (before := answer.get("before")) is None:
        return answer

    def is_known(row: HostLossRow) -> bool:
        is_safe = row["outcome"] == "fails_over" and not (row.get("now") or "lacks" in row)
        is_cache = row["outcome"] == "cache" and row["service"] in before["caches"]
        return is_cache or (is_safe and row["service"] in before["fails_over"])

    return {
        **answer,
        "host_loss": [row for row in answer["host_loss"] if not is_known(row)],
        "address_changes": [name for name in answer["address_changes"] if name not in before["address_changes"]],
    }


def address_change(services: Sequence[str]) -> str:
    return f"{', '.join(services)}: clients must use another address; to keep one, add 'address: IP' to x-gary"
