"""The plan of a round of reboots, for people and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TypedDict

from gary.cli.setup.reboots.plan import Turn
from gary.cli.setup.reboots.records import Record
from gary.core.commands.node_names import listed
from gary.model.identity import is_node_id


class Outage(TypedDict):
    """``kind`` is ``down`` for the whole reboot of ``host``, or ``pause`` for a move ``to`` another host."""

    replica: str
    host: str
    kind: str
    to: str | None
    reason: str


def steps_of(turn: Turn, command: str, *, is_drained: bool) -> list[str]:
    """``is_drained``: an operator has drained the host."""
    return [
        "drain",
        *(
            f"{'move' if move.to in move.group.copies else 'copy and move'} {move.group.name} to {move.to}"
            for move in turn.moves
        ),
        *(["run the command"] if command else []),
        "reboot",
        "leave it drained, as it was" if is_drained else "undrain",
        *(f"move {move.group.name} back" for move in turn.moves if move.group.needs_home and not is_drained),
    ]


def last_steps(record: Record) -> list[str]:
    """Return what is left to do for a host that has rebooted."""
    if record.is_done or record.was_drained:
        return ["none, because it has already rebooted"]
    return ["undrain, because it has already rebooted", *(f"move {name} back" for name in record.returning)]


def outages(turns: Sequence[Turn]) -> Iterator[Outage]:
    for index, turn in enumerate(turns):
        later = {each.host for each in turns[index + 1 :]}
        for move in turn.moves:
            reason = "its data moves"
            if move.group.needs_home:
                reason = f"it works with other programs on {turn.host}"
            elif move.to in later:
                reason = "no host that can take it is free to reboot first"
            for replica in sorted(move.group.replicas):
                yield {"replica": replica, "host": turn.host, "kind": "pause", "to": move.to, "reason": reason}
                if move.group.needs_home:
                    yield {"replica": replica, "host": move.to, "kind": "pause", "to": turn.host, "reason": reason}
        for replica, reason in turn.down.items():
            yield {"replica": replica, "host": turn.host, "kind": "down", "to": None, "reason": reason}


def _short(replica: str) -> str:
    """Leave out the node's ID, which is the index of a global service's replica."""
    service, _, index = replica.rpartition("/")
    return service if is_node_id(index) else replica


def outage_lines(rows: Sequence[Outage]) -> list[str]:
    pauses: dict[str, list[Outage]] = {}
    for row in (row for row in rows if row["kind"] == "pause"):
        pauses.setdefault(row["replica"], []).append(row)
    once = sorted(replica for replica, moves in pauses.items() if len(moves) == 1)
    return [
        *(
            f"{_short(row['replica'])} is down while {row['host']} reboots: {row['reason']}."
            for row in rows
            if row["kind"] == "down"
        ),
        *([f"These restart once, when they move: {listed(once, len(once))}."] if once else []),
        *(
            f"{replica} restarts {'twice' if len(moves) == 2 else f'{len(moves)} times'}: {moves[0]['reason']}."
            for replica, moves in pauses.items()
            if len(moves) > 1
        ),
    ] or ["No service goes down."]
