"""Judges what commands from different hosts have left behind. It shares no code with Gary, and does not rank commands.

A *setting* is one thing that a user can ask for, such as ``web.replicas``. Its value is None if it does not exist.

1. A setting has a value that a command wrote, and no other command that wrote the setting had seen that one.
2. All that a command with exit code 0 asked for is in effect, was replaced by one that had seen it, or is reported.
3. A command is reported as overridden only if it had a rival: one for the same setting, and neither saw the other.
4. A command that keeps a service's volume writes no value for it. So by rule 1, it cannot go back to old data.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

Settings = dict[str, set[object]]
"""A setting has several values if the test cannot tell which of them is meant."""


@dataclass(eq=False)
class Command:
    """Its host had seen all of ``seen``, and nothing outside ``maybe_seen``. They differ by what arrived while it ran.

    If it has failed, it ``asks`` for nothing, and its ``writes`` may or may not have happened.
    """

    text: str
    asks: Settings
    writes: Settings
    seen: set[Command] = field(default_factory=set)
    maybe_seen: set[Command] = field(default_factory=set)
    has_succeeded: bool = True


def values(setting: str, seen: Collection[Command], maybe_seen: Collection[Command]) -> set[object]:
    """Return the values that ``setting`` may have on a host with this knowledge."""
    replaced = {old for new in seen if new.has_succeeded and new.writes.get(setting) for old in new.seen}
    return {value for each in maybe_seen if each not in replaced for value in each.writes.get(setting, ())}


def faults(
    earlier: Collection[Command],
    recent: Collection[Command],
    found: Mapping[str, object],
    reported: Collection[Command],
) -> Iterator[str]:
    """Judge the settings that are ``found`` after the ``recent`` commands, once all hosts agree."""
    every = [*earlier, *recent]
    for setting, value in found.items():
        if value not in (allowed := values(setting, every, every)):
            yield f"{setting} is {value}, but the commands that nothing has replaced say {sorted(allowed, key=str)}"
    for command in (each for each in recent if each not in reported):
        for setting in sorted(command.asks.keys() & found.keys()):
            is_replaced = any(setting in later.writes and command in later.maybe_seen for later in recent)
            if found[setting] not in command.asks[setting] and not is_replaced:
                yield f"{command.text} is lost in silence: {setting} is {found[setting]}"


def false_reports(recent: Collection[Command], overridden: Collection[Command]) -> Iterator[str]:
    for command in overridden:
        rivals = (each for each in recent if each is not command and each.writes.keys() & command.writes.keys())
        if all(each in command.seen or command in each.seen for each in rivals):
            yield f"{command.text} is reported as overridden, but it had no rival"
