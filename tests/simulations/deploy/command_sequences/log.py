"""Records the commands of a sequence, and works out for the oracle what each had seen and has written.

A command had seen the earlier rounds, and the commands that its host's history listed when it was saved. A removal and
a secret have no row there, so a command may have seen them if the network could have brought them to its host.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from gary.model.errors import CommandError, ErrorCode
from simulations.host import Host
from tests.simulations.deploy.command_sequences.cluster import CommandedCluster
from tests.simulations.deploy.command_sequences.oracle import Command, Settings, false_reports, faults, values

SERVICES = ("api", "db", "web")
SETTINGS = (*(f"{name}.{each}" for name in SERVICES for each in ("version", "replicas", "stopped")), "db.volume")
"""There are two more: ``password`` is the secret in ``web``, and ``restored`` whether ``db`` has the backup's data."""
EITHER: set[object] = {False, True}
PLAIN_ROLLBACK = "rollback without a number"
_LISTED_ACTIONS = ("deploy", "scale", "stop", "start", "rollback", "restore")

_Knowledge = tuple[set[Command], set[Command]]
"""The commands that a generation has, and those that it may have."""


@dataclass(eq=False)
class Attempt:
    """A command as it has run. ``stamp`` is that of its row in the history, if it has one.

    When it began, its host's history ``listed`` these stamps, and the commands in ``after`` had ended. Those in
    ``heard`` may have reached its host before it ended.
    """

    command: Command
    action: str
    host: Host
    listed: Collection[str]
    after: set[Attempt]
    earlier_stamps: set[str]
    heard: set[Attempt] = field(default_factory=set)
    reply: Mapping[str, Any] = field(default_factory=dict)
    stamp: str = ""
    has_ended: bool = False

    @property
    def verb(self) -> str:
        return self.action.split()[0]

    @property
    def is_unsaved(self) -> bool:
        """Whether it has said "nothing to change". It then counts as the first of the commands that overlap with it."""
        return self.reply.get("durable_on") == []


class CommandLog:
    def __init__(self, cluster: CommandedCluster) -> None:
        self._cluster = cluster
        self._earlier = [Command("the start", {}, {setting: {None} for setting in SETTINGS})]
        self._attempts: list[Attempt] = []
        self._known: dict[str, _Knowledge] = {}
        self._heard: dict[Host, set[Attempt]] = defaultdict(set)

    def begin(self, text: str, action: str, host: Host, writes: Settings) -> Attempt:
        ended, cluster = {each for each in self._attempts if each.has_ended}, self._cluster
        attempt = Attempt(Command(text, {}, writes), action, host, cluster.histories[host], ended, set(cluster.origins))
        self._attempts.append(attempt)
        self._heard[host].add(attempt)
        self.spread()
        return attempt

    def end(self, attempt: Attempt, error: CommandError | None) -> None:
        """A command that fails must have changed nothing, unless it has timed out or has lost to another."""
        self.spread()
        attempt.heard, attempt.has_ended = self._heard[attempt.host] - {attempt}, True
        for stamp, origin in self._cluster.origins.items() if attempt.verb in _LISTED_ACTIONS else ():
            row, is_new = origin.after[stamp], stamp not in attempt.earlier_stamps
            if is_new and (row["host"], str(row["action"]).split()[0]) == (attempt.host.name, attempt.verb):
                attempt.stamp = stamp
        if error is not None:
            attempt.command.has_succeeded = False
            if error.code is not ErrorCode.TIMEOUT and error.details.keys().isdisjoint(
                {"overridden_by", "was_removed"}
            ):
                attempt.command.writes = {}

    def spread(self) -> None:
        """Note what the hosts that are now in contact can tell each other."""
        for side in ([host for host in each if host.agent] for each in self._cluster.sides):
            heard = set[Attempt]().union(*(self._heard[host] for host in side))
            self._heard.update({host: set(heard) for host in side})

    def faults(self, found: Mapping[str, object], problems: str, problems_of_secret: str) -> Iterator[str]:
        """Judge the round. A loser must be in the history as overridden, and a problem must name its host."""
        self._work_out()
        overridden, secrets = self.overridden(), (each for each in self._attempts if each.action == "secret")
        reported = [each for each in overridden if each.host.name in problems] + self._lost_to_a_removal()
        reported += [each for each in secrets if each.host.name in problems_of_secret]
        recent = [each.command for each in self._attempts]
        yield from faults(self._earlier, recent, found, {each.command for each in reported})
        yield from false_reports(recent, [each.command for each in overridden])

    def overridden(self) -> list[Attempt]:
        rows = {stamp: row for history in self._cluster.histories.values() for stamp, row in history.items()}
        return [each for each in self._attempts if each.stamp in rows and rows[each.stamp]["outcome"] == "overridden"]

    def end_round(self, found: Mapping[str, object]) -> None:
        """What was ``found`` is now certain, and every later command has seen it."""
        self._earlier += [each.command for each in self._attempts]
        certain: Settings = {setting: {value} for setting, value in found.items()}
        self._earlier.append(Command("the last round", {}, certain, set(self._earlier)))
        self._attempts = []
        self._heard.clear()
        self._cluster.events.clear()

    def _lost_to_a_removal(self) -> list[Attempt]:
        """No history is left then, so the report is an event on the host that has saved the command."""
        cluster = self._cluster
        if not any(each.action == "remove" and each.command.writes for each in self._attempts):
            return []
        reporting = {host for host, event in cluster.events if event.kind == "superseded"}
        gone = (
            a for a in self._attempts if a.stamp and all(a.stamp not in each for each in cluster.histories.values())
        )
        return [each for each in gone if cluster.origins[each.stamp].host in reporting]

    def _work_out(self) -> None:
        by_stamp = {each.stamp: each for each in self._attempts if each.stamp}
        for stamp, origin in self._cluster.origins.items():
            if stamp not in self._known:
                seen, maybe_seen = self._commands_in(origin.before)[0], self._commands_in(origin.after)[1]
                if attempt := by_stamp.get(stamp):
                    self._complete(attempt, seen, maybe_seen)
                    seen, maybe_seen = seen | {attempt.command}, attempt.command.maybe_seen | {attempt.command}
                self._known[stamp] = seen, maybe_seen
        for each in (each for each in self._attempts if not each.stamp and not each.command.seen):
            self._complete(each, self._commands_in(each.listed)[0], {heard.command for heard in each.heard})
        for unsaved in (each for each in self._attempts if each.is_unsaved):
            for other in set(self._attempts) - unsaved.after:
                other.command.maybe_seen.add(unsaved.command)
        # A removal is only for the application that its host had. One that another host has created anew stays.
        commands = [each.command for each in self._attempts]
        for creation in (each.command for each in self._attempts if each.reply.get("created") and each.stamp):
            removals = {a.command for a in self._attempts if a.action == "remove" and creation not in a.command.seen}
            for each in (each for each in commands if each is creation or creation in each.seen):
                each.maybe_seen |= removals

    def _commands_in(self, stamps: Iterable[str]) -> _Knowledge:
        known, earlier = [self._known[stamp] for stamp in stamps if stamp in self._known], set(self._earlier)
        return earlier.union(*(each[0] for each in known)), earlier.union(*(each[1] for each in known))

    def _complete(self, attempt: Attempt, seen: set[Command], maybe_seen: set[Command]) -> None:
        command = attempt.command
        may_create = attempt.reply.get("created", not command.has_succeeded)
        unlisted = {
            each.command for each in attempt.heard if not each.stamp and (may_create or each.action != "remove")
        }
        if attempt.action == "secret":
            on_its_host = (each for each in attempt.after if each.host is attempt.host and each.action == "secret")
            seen = {*self._earlier, *(each.command for each in on_its_host)}
        command.seen, command.maybe_seen = seen, (seen | maybe_seen | unlisted) - {command}
        if attempt.verb == "rollback" and attempt.stamp and command.writes:
            command.writes |= self._rolled_back(attempt)
        before = {setting: values(setting, seen, command.maybe_seen) for setting in command.writes}
        for setting, wanted in command.writes.items() if command.has_succeeded else ():
            may_lack_service = None in wanted and None in before[setting]  # A file drops only what its host has.
            is_incidental = attempt.verb == "rollback" and setting.endswith(("password", "stopped"))
            if attempt.action == "remove" or not (may_lack_service or is_incidental):
                command.asks[setting] = wanted
        if "db.volume" in before and attempt.action != "restore":
            if may_create or len(command.writes["db.volume"] | before["db.volume"]) > 1:
                command.writes["restored"] = EITHER
            else:
                command.writes["db.volume"] = set()
        if attempt.is_unsaved:
            command.writes = {}

    def _commands_up_to(self, rows: Mapping[str, Any], number: int) -> _Knowledge:
        known = [self._known[stamp] for stamp, row in rows.items() if row["generation"] <= number]
        return set[Command]().union(*(each[0] for each in known)), set[Command]().union(*(each[1] for each in known))

    def _rolled_back(self, attempt: Attempt) -> Settings:
        """Return the settings of the generation with the number in the reply. Stopped services stay stopped.

        A rollback that was given no number also keeps the generations before that one, whichever side has made them.
        """
        rows, number = self._cluster.origins[attempt.stamp].before, attempt.reply.get("to_generation")
        targets = [self._known[stamp] for stamp, row in rows.items() if number in (None, row["generation"])]
        assert targets, f"{attempt.command.text} has gone to generation {number}, which its host had not listed"
        if number and attempt.action == PLAIN_ROLLBACK:
            targets = [self._commands_up_to(rows, number)]
        writes = {each: set().union(*(values(each, *known) for known in targets)) for each in SETTINGS}
        for name in SERVICES:
            now = {bool(each) for each in values(f"{name}.stopped", attempt.command.seen, attempt.command.maybe_seen)}
            versions = writes[f"{name}.version"]
            writes[f"{name}.stopped"] = (versions & {None}) | (now if versions - {None} else set())
        return writes
