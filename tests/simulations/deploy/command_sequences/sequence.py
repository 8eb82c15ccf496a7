"""Gives commands to any host, under partitions, reboots, wrong clocks and compactions, and asks the oracle.

A sequence has rounds. Each ends with ``settle``, which repairs the faults, waits until the hosts agree, and judges.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from gary.model.errors import CommandError, ErrorCode
from simulations.host import Host
from tests.simulations.deploy.command_sequences.cluster import APP, SECRET, CommandedCluster, Container
from tests.simulations.deploy.command_sequences.log import EITHER, PLAIN_ROLLBACK, SERVICES, SETTINGS, CommandLog
from tests.simulations.deploy.command_sequences.oracle import Settings
from tests.simulations.deploy.command_sequences.rows import Rows

SETTLE_LIMIT_S = 90.0
_POLL_S = 2.0
_MISSING: Mapping[str, Any] = {"state": "missing", "generation": 0, "stamp": "", "services": [], "other_problems": []}
"""Stands for the status of an application that does not exist."""


class Sequence:
    """Hosts are given by their index. A failure lists the ``steps`` as Python code that replays them.

    ``found`` has the settings at the end of the last round.
    """

    def __init__(self, hosts: int, seed: int, delay_s: float = 0.02, has_backups: bool = False) -> None:
        self.cluster = CommandedCluster(hosts, seed, delay_s)
        self.cluster.has_backups = has_backups
        self.steps = [f"it = Sequence({hosts}, {seed}, {delay_s}, {has_backups})"]
        self.found: dict[str, object] = dict.fromkeys(SETTINGS)
        self.tally = Counter[str]()
        self._log = CommandLog(self.cluster)
        self._rows = Rows(self.cluster)
        self._passwords: set[object] = set()
        self._has_rolled_back = False
        self._backup: dict[str, object] = {}

    # Commands. Each returns whether it has exited with 0.

    def deploy(self, host: int, versions: dict[str, int], volume: str, only: str = "", new_data: bool = False) -> bool:
        """Deploy a file with these services, or ``only`` one of them."""
        writes: Settings = {}
        for name in [only] if only else SERVICES:
            wanted = {"version": versions.get(name), "replicas": 1, "stopped": False}
            wanted |= {"volume": volume} if name == "db" else {}
            writes |= {f"{name}.{each}": {value if name in versions else None} for each, value in wanted.items()}
        self._rows.may_split |= new_data
        flags = {"new_data": new_data, **({"services": [only]} if only else {})}
        with self._step("deploy", host, versions, volume, only, new_data):
            return self._run(host, "deploy", writes, lambda at: self.cluster.deploy_file(at, versions, volume, **flags))

    def scale(self, host: int, service: str, count: int) -> bool:
        writes: Settings = {f"{service}.replicas": {count}, f"{service}.stopped": {False}}
        with self._step("scale", host, service, count):
            return self._ask(host, "scale", writes, services={service: count})

    def stop(self, host: int, service: str) -> bool:
        with self._step("stop", host, service):
            return self._ask(host, "stop", {f"{service}.stopped": {True}}, services=[service])

    def start(self, host: int, service: str) -> bool:
        with self._step("start", host, service):
            return self._ask(host, "start", {f"{service}.stopped": {False}}, services=[service])

    def rollback(self, host: int, generation: int | None = None) -> bool:
        """It also brings back an old value of the secret, until the next deploy."""
        self._has_rolled_back = True
        action, writes = "rollback" if generation else PLAIN_ROLLBACK, {"password": set(self._passwords)}
        with self._step("rollback", host, generation):
            return self._run(host, action, writes, lambda at: self.cluster.ask(at, "rollback", generation=generation))

    def remove(self, host: int) -> bool:
        with self._step("remove", host):
            return self._ask(host, "remove", {**{setting: {None} for setting in SETTINGS}, "restored": EITHER})

    def set_secret(self, host: int, value: str) -> bool:
        self._passwords.add(value)
        with self._step("set_secret", host, value):
            return self._run(host, "secret", {"password": {value}}, lambda at: self.cluster.set_secret(at, value))

    def back_up(self, host: int) -> None:
        """Call this after ``settle``, while ``db`` runs."""
        with self._step("back_up", host):
            self.cluster.ask(self.cluster.hosts[host], "backup")
            self._backup = {setting: self.found[setting] for setting in SETTINGS}
            self._rows.backed_up = str(self.found["db.volume"])

    def restore(self, host: int) -> bool:
        def restore(at: Host) -> Any:
            saved = self.cluster.ask(at, "read_backup")
            self._rows.expect_restore()
            arguments = {"spec": saved["spec"], "content": saved["content"], "secrets": {"password": "present"}}
            return self.cluster.ask(at, "restore", **arguments)

        writes: Settings = {setting: {value} for setting, value in self._backup.items()}
        with self._step("restore", host):
            return self._run(host, "restore", {**writes, "restored": {True}}, restore)

    def meanwhile(self, step: str, *arguments: object) -> None:
        """Take this step while the next command is on its way."""
        self.steps.append(f"it.meanwhile({', '.join(map(repr, (step, *arguments)))})")

        def take() -> None:
            count = len(self.steps)
            getattr(self, step)(*arguments)
            self.steps[count] = f"#   {self.steps[count]}"

        self.cluster.meanwhile = take

    # Faults

    def partition(self, *side: int) -> None:
        """Cut these hosts off from the others. Without any, end the partition."""
        with self._step("partition", *side):
            self.cluster.cut_off([self.cluster.hosts[index] for index in side])

    def power_off(self, host: int) -> None:
        with self._step("power_off", host):
            self.cluster.power_off(self.cluster.hosts[host])

    def boot(self, host: int) -> None:
        with self._step("boot", host):
            self.cluster.boot(self.cluster.hosts[host])

    def set_clock(self, host: int, error_s: float) -> None:
        with self._step("set_clock", host, error_s):
            self.cluster.hosts[host].wall_skew_s = error_s

    def compact(self, host: int) -> None:
        with self._step("compact", host):
            self.cluster.compact(self.cluster.hosts[host])

    def wait(self, seconds: float) -> None:
        with self._step("wait", seconds):
            self.cluster.run(seconds)

    # Judging

    def settle(self, quiet_s: float = 0.0) -> None:
        """Repair the faults except for the clocks, and judge the round. The result must last for ``quiet_s``."""
        with self._step("settle", quiet_s):
            self.cluster.meanwhile = None
            self.cluster.cut_off(())
            for host in (each for each in self.cluster.hosts if each.agent is None):
                self.cluster.boot(host)
            until_s = self.cluster.clock.now + SETTLE_LIMIT_S
            while True:
                self._wait_for_rest(until_s)
                found = list(self._differences()) or list(self._faults())
                assert not found or self.cluster.clock.now < until_s, "\n".join(found)
                if not found:
                    break
                self.cluster.run(_POLL_S * 2)
            if quiet_s and not self._rests_for(quiet_s):
                found = list(self._differences()) or list(self._faults())
                assert not found, "\n".join(["after the hosts had agreed:", *found])
            self.tally["overridden"] += len(self._log.overridden())
            # After a rollback, the secret in a container need not be the present one.
            certain = {name: it for name, it in self.found.items() if name != "password" or not self._has_rolled_back}
            self._log.end_round(certain | ({"restored": False} if self._rows.end_round() else {}))

    def _wait_for_rest(self, until_s: float) -> None:
        while not (self._rests_for(_POLL_S) and self.cluster.sees_all()) and self.cluster.clock.now < until_s:
            self._rows.insert()

    def _rests_for(self, seconds: float) -> bool:
        """Wait, and return whether the containers and the histories are the same as before."""
        before = self.cluster.containers(), dict(self.cluster.histories)
        self.cluster.run(seconds)
        return before == (self.cluster.containers(), self.cluster.histories)

    def _differences(self) -> Iterator[str]:
        """Yield what the hosts disagree on. The questions that cost least come first."""
        cluster = self.cluster
        questions: dict[str, Callable[[Host], object]] = {
            "secret": lambda host: cluster.own_answer(host, "secret", SECRET),
            "history": lambda host: _history(cluster.own_answer(host, "history")),
            "status": lambda host: _summary(self._status([host])) if host in cluster.holders() else None,
        }
        for name, ask in questions.items():
            answers = {host.name: answer for host in cluster.hosts if (answer := ask(host)) is not None}
            if len(set(map(repr, answers.values()))) > 1:
                yield from (f"the {name} on {host} is {answer}" for host, answer in answers.items())
                return
        if not cluster.sees_all():
            yield "the hosts do not see each other"

    def _faults(self) -> Iterator[str]:
        status, containers = self._status(self.cluster.holders()), self.cluster.containers()
        wanted = Counter({row["image"]: row["wanted"] for row in status["services"]})
        if +wanted != (running := Counter(f"{each.service}:{each.version}" for each in containers)):
            yield f"the status has {dict(wanted)}, but these run: {dict(running)}"
        elif len(passwords := {each.password for each in containers if each.service == "web"}) > 1:
            yield f"the replicas of web have different secrets: {passwords}"
        elif status["state"] not in ("whole", _MISSING["state"]):
            yield f"the application is {status['state']}: {status['problems']}"
        else:
            self._rows.insert()
            self.found = _settings(status["services"], containers) | self._rows.restored()
            yield from self._log.faults(self.found, _losers(status), self._losers_of_secret())
            yield from self._rows.losses()

    def _losers_of_secret(self) -> str:
        return _losers(self._status(self.cluster.holders(SECRET), SECRET)) if len(self._passwords) > 1 else ""

    def _status(self, holders: list[Host], app: str = APP) -> Any:
        """Any other host would relay the question, which a wrong clock can prevent."""
        try:
            return self.cluster.ask(holders[0], "status", app=app, brief=True) if holders else _MISSING
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
            return _MISSING

    # Running steps

    def _ask(self, host: int, operation: str, writes: Settings, **arguments: object) -> bool:
        return self._run(host, operation, writes, lambda at: self.cluster.ask(at, operation, **arguments))

    def _run(self, index: int, action: str, writes: Settings, send: Callable[[Host], Any]) -> bool:
        host, line, error = self.cluster.hosts[index], len(self.steps) - 1, None
        attempt = self._log.begin(f"step {line}", action, host, writes)
        try:
            attempt.reply = send(host)
        except CommandError as failure:
            if failure.code is ErrorCode.INTERNAL:
                raise
            error = failure
        self._log.end(attempt, error)
        self.steps[line] += f"; generation {attempt.reply['generation']}" if "generation" in attempt.reply else ""
        self.steps[line] += f"; {error.code}: {' '.join(error.message.split())}" if error else ""
        self.steps[line] += "; nothing to change" * attempt.is_unsaved
        self.tally[f"{action} {'failed' if error else 'succeeded'}"] += 1
        return error is None

    @contextlib.contextmanager
    def _step(self, name: str, *arguments: object) -> Iterator[None]:
        call = f"it.{name}({', '.join(map(repr, arguments))})"
        self.steps.append(f"{call}  # step {len(self.steps)}, at {self.cluster.clock.now:.1f} s")
        try:
            self._log.spread()
            yield
            self._rows.insert()
        except Exception as error:
            error.__notes__ = ["\n    ".join([f"Failed at {self.cluster.clock.now:.1f} s, after:", *self.steps])]
            raise


def _settings(services: Collection[Any], containers: Collection[Container]) -> dict[str, object]:
    """A stopped service shows neither its replica count, nor its volume or secret."""
    rows, running = {row["name"]: row for row in services}, {each.service: each for each in containers}
    found: dict[str, object] = {each: None for each in SETTINGS if each.partition(".")[0] not in rows}
    for name, row in rows.items():
        found |= {f"{name}.version": int(row["image"].partition(":")[2]), f"{name}.stopped": row["stopped"]}
        found |= {} if row["stopped"] else {f"{name}.replicas": row["wanted"]}
    if "db" in running:
        found["db.volume"] = running["db"].volume
    if "web" in running and running["web"].password:
        found["password"] = running["web"].password
    return found


def _history(reply: Any) -> object:
    return reply and [(row["generation"], row["stamp"], row["outcome"] == "overridden") for row in reply["generations"]]


def _summary(status: Any) -> object:
    services = [(row["image"], row["wanted"], row["stopped"]) for row in status["services"]]
    return status["generation"], status["stamp"], services, _losers(status)


def _losers(status: Any) -> str:
    return " ".join(sorted(each["cause"] for each in status["other_problems"] if each["code"] == "command_overridden"))
