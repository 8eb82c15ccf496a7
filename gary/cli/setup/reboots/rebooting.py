"""The steps of ``gary setup --reboot``, in order.

A host is undrained before the wait for a healthy cluster, because a drained one runs no global service and takes no
copy. So no host's turn begins before the previous one is back in service.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from gary import __version__
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.setup.health import POLL_INTERVAL_S, Problems, halt, lasting_problems, node_problems, problems_of
from gary.cli.setup.progress import Steps
from gary.cli.setup.reboots import output, survey
from gary.cli.setup.reboots.plan import Group, Turn, Workload, plan_round, plan_turn, with_only_replicas
from gary.cli.setup.reboots.records import Record, boot_of, read_record, write_record
from gary.cli.setup.root_shell import LOCK_SILENCE_S
from gary.cli.setup.session import Host, Session, on_each
from gary.cli.terminal import print_json, print_stderr, print_stdout, progress_message
from gary.core.commands.node_names import counted, listed
from gary.model.errors import CommandError, ErrorCode, GaryError

BOOT_S: Final = 900
"""The least time that a host gets to shut down and boot. A server's firmware alone can take minutes."""
DRAIN_ATTEMPT_S: Final = 5
"""How often a drain that cannot finish is checked for whether only the expected replicas are left."""


@dataclass(frozen=True, slots=True)
class RebootOptions:
    """``command`` runs on each drained host, unless it is empty."""

    command: str = ""
    accepts_problems: bool = False
    timeout_s: int = 120


def reboot_hosts(session: Session, options: RebootOptions) -> None:
    hosts = session.log_in(with_remembered=True, skips_former=True)
    _check(hosts)
    with progress_message("asking the hosts what they run"):
        reboots = _Round(hosts, options)
    outages = list(output.outages(reboots.turns))
    notes = [
        *output.outage_lines(outages),
        *(f"Warning: {line}." for line in reboots.warnings),
        "A host's own address does not answer while it reboots.",
        "Gary takes one host at a time, stops at the first problem, and rebalances at the end.",
    ]
    rows, fields = reboots.rows(), {"outages": outages, "warnings": reboots.warnings}
    if not session.agree(rows, notes, **fields):
        return
    reboots.run()
    if session.as_json:
        print_json({"context": session.context, "dry_run": False, "hosts": rows, **fields})
    else:
        print_stdout(f"rebooted {counted(len(rows), 'host')}")


def _check(hosts: Sequence[Host]) -> None:
    for host in hosts:
        if host.facts.agent is None:
            hint = "start it with 'systemctl start gary' there, or install it with 'gary setup'"
            raise CommandError(ErrorCode.REFUSED, f"cannot reboot the hosts: no agent runs on {host.name}", hint)
        if host.facts.version != __version__:
            message = f"cannot reboot the hosts: {host.name} has Gary {host.facts.version}, not {__version__}"
            raise CommandError(ErrorCode.REFUSED, message, "first run 'gary setup --upgrade' with the newer version")
    if len({host.facts.agent.cluster for host in hosts if host.facts.agent}) > 1:
        message = "cannot reboot the hosts: they belong to several clusters"
        raise CommandError(ErrorCode.REFUSED, message, "name the context of one cluster with --context")
    if names := [name for name, count in Counter(host.name for host in hosts).items() if count > 1]:
        message = f"cannot reboot the hosts: several have the name {names[0]}"
        raise CommandError(ErrorCode.REFUSED, message, "set another name in /etc/gary/gary.toml on one of them")


class _Round:
    """The constructor makes the plan, and changes nothing. ``hosts`` include those that are only asked."""

    def __init__(self, hosts: Sequence[Host], options: RebootOptions) -> None:
        self._hosts = hosts
        self._options = options
        self._accepted: Problems = {}
        self._chosen = {host.name: host for host in hosts if host.is_chosen}
        self._records = _records_of(hosts)
        self._rebooted = [
            name for name, each in self._records.items() if each.old_boot not in ("", boot_of(self._chosen[name]))
        ]
        begun = [name for name, record in self._records.items() if not record.is_done]
        to_undrain = {name for name in begun if not self._records[name].was_drained}
        drained = zip(hosts, on_each(hosts, survey.is_drained), strict=True)
        self._drained = {host.name for host, is_drained in drained if is_drained} - to_undrain
        targets = (survey.targets_of(hosts[0]) | to_undrain) - self._drained
        groups, by_name = survey.groups_of(hosts), {host.name: host for host in hosts}
        found = on_each(hosts, lambda host: survey.workload_of(host, groups, targets))
        workloads = with_only_replicas(dict(zip(by_name, found, strict=True)))
        pending = {name: workloads[name] for name in self._chosen if name not in self._rebooted}
        homes = {group.name: by_name[group.home] for workload in pending.values() for group in workload.groups}

        def refusal(group: Group, target: str) -> str:
            is_undrained_first = target in to_undrain and target in group.copies
            return "" if is_undrained_first else survey.refusal_on(homes[group.name], group, target)

        self.turns = plan_round(pending, targets, refusal, first=next((each for each in begun if each in pending), ""))
        self.warnings = sorted({line for workload in pending.values() for line in workload.warnings})

    def rows(self) -> list[dict[str, object]]:
        steps = {name: output.last_steps(self._records[name]) for name in self._rebooted}
        for turn in self.turns:
            steps[turn.host] = output.steps_of(turn, self._options.command, is_drained=turn.host in self._drained)
        return [
            {
                "host": host.name,
                "ssh": host.shell.address.written,
                "system": host.facts.system,
                "steps": steps[host.name],
            }
            for host in map(self._chosen.__getitem__, steps)
        ]

    def run(self) -> None:
        """Raises at the first problem."""
        for host in self._hosts:
            _lock(host)
        if _records_of(self._hosts) != self._records:
            message = "cannot reboot the hosts: another command has done that since the plan was made"
            raise CommandError(ErrorCode.CONFLICT, message, "run the command again to see the new plan")
        begun = [self._chosen[name] for name, record in self._records.items() if not record.is_done]
        with Steps() as steps:
            for host in begun:
                self._undrain(host, steps)
            if self._options.accepts_problems:
                self._accepted = problems_of(self._hosts) | survey.copy_problems(self._hosts)
            self._await_health("cannot reboot the hosts: the cluster has problems", (), steps)
            for host in (host for host in begun if host.name in self._rebooted):
                self._finish(host, steps)
        for index, turn in enumerate(self.turns):
            try:
                self._take_turn(turn, later={each.host for each in self.turns[index + 1 :]})
            except (GaryError, KeyboardInterrupt):
                if turn.host in self._records:
                    print_stderr(f"{turn.host} may still be drained; the same command continues with it")
                raise
        on_each([*self._chosen.values()], partial(write_record, record=None))
        self._rebalance()

    def _take_turn(self, planned: Turn, later: set[str]) -> None:
        host = self._chosen[planned.host]
        with Steps() as steps:
            with steps.step(host.name, "checking what it runs"):
                before, targets = survey.groups_of(self._hosts), survey.targets_of(host)
                workload = survey.workload_of(host, before, targets)
                turn = self._replanned(planned, workload, targets, later)
            self._begin(host, turn)
            with steps.step(host.name, "draining"):
                self._drain(host, workload.stuck)
            for move in turn.moves:
                with steps.step(host.name, f"moving {move.group.name} to {move.to}"):
                    host.shell.gary("move", move.group.name, "--to", move.to)
            if self._options.command:
                with steps.step(host.name, "running the command"):
                    host.shell.run("run_the_command", self._options.command)
            self._check_others_are_up(host)
        self._reboot(host)  # No step is displayed, because ssh may prompt.
        with Steps() as steps:
            with steps.step(host.name, "waiting for the agent"):
                _lock(host)
                host.shell.run("start_the_agent", self._options.timeout_s)
            self._undrain(host, steps)
            self._await_health(f"stopped after the reboot of {host.name}: the cluster has problems", before, steps)
            self._finish(host, steps)

    def _replanned(self, planned: Turn, workload: Workload, targets: set[str], later: set[str]) -> Turn:
        """Return the turn for what the host runs now. Raises if that has an outage which the user has not seen."""
        refusal = partial(survey.refusal_on, self._chosen[planned.host])
        seen = {move.group.name: move.to for move in planned.moves}
        turn = plan_turn(planned.host, workload, targets, targets - later, refusal, seen, Counter())
        known = {replica for each in self.turns for replica in each.down}
        if new := [f"{replica}: {reason}" for replica, reason in turn.down.items() if replica not in known]:
            summary = f"stopped before {planned.host}: these would be down too, which the plan did not say"
            raise halt(summary, new, "Run the command again to see the new plan.")
        return turn

    def _begin(self, host: Host, turn: Turn) -> None:
        returning = {move.group.name for move in turn.moves if move.group.needs_home}
        earlier = self._records[host.name].returning if host.name in self._records else []
        self._store(host, Record(survey.is_drained(host), sorted(returning.union(earlier))))

    def _store(self, host: Host, record: Record) -> None:
        self._records[host.name] = record
        write_record(host, record)

    def _drain(self, host: Host, stuck: frozenset[str]) -> None:
        deadline = time.monotonic() + self._options.timeout_s
        while True:
            try:
                host.shell.gary("drain", "--timeout", str(DRAIN_ATTEMPT_S if stuck else self._options.timeout_s))
                return
            except CommandError as error:
                if not stuck or error.code not in (ErrorCode.TIMEOUT, ErrorCode.CONFLICT):
                    raise
                if survey.replicas_to_drain(host) <= stuck and survey.is_drained(host):
                    return
                if time.monotonic() >= deadline:
                    raise
            time.sleep(POLL_INTERVAL_S)

    def _check_others_are_up(self, host: Host) -> None:
        """The moves and the user's command may have taken long, and two hosts that are down can stop a service."""
        if down := [text for key, text in node_problems(host).items() if key not in self._accepted]:
            raise halt(f"stopped before the reboot of {host.name}", down)

    def _reboot(self, host: Host) -> None:
        old_boot, wait_s = boot_of(host), max(BOOT_S, self._options.timeout_s)
        self._store(host, replace(self._records[host.name], old_boot=old_boot))
        print_stderr(f"{host.name}: rebooting …")
        host.shell.run("reboot_the_host")
        deadline, is_connected, cause = time.monotonic() + wait_s, True, "it has not shut down"
        while time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
            try:
                if not is_connected:
                    host.shell.log_in_again()
                if boot_of(host) != old_boot:
                    return
                is_connected = True
            except (AgentUnreachable, CommandError) as error:
                is_connected, cause = False, error.message
        message = f"{host.name} has not come back within {wait_s} s: {cause}"
        raise CommandError(ErrorCode.TIMEOUT, message, "check its console; once it is up, run the command again")

    def _undrain(self, host: Host, steps: Steps) -> None:
        if not self._records[host.name].was_drained:
            with steps.step(host.name, "undraining"):
                host.shell.gary("undrain")

    def _finish(self, host: Host, steps: Steps) -> None:
        record = self._records[host.name]
        if record.returning and not record.was_drained:
            before = survey.groups_of(self._hosts)
            for name in (group.name for group in before if group.name in record.returning):
                with steps.step(host.name, f"moving {name} back"):
                    host.shell.gary("move", name, "--to", host.name)
            self._await_health(f"stopped after the reboot of {host.name}: the cluster has problems", before, steps)
        self._store(host, replace(record, is_done=True))

    def _await_health(self, summary: str, before: Sequence[Group], steps: Steps) -> None:
        copies = partial(survey.copy_problems, self._hosts, before)
        with steps.step("all hosts", "waiting for healthy applications and current copies"):
            if problems := lasting_problems(self._hosts, self._accepted, self._options.timeout_s, copies):
                raise halt(summary, problems)

    def _rebalance(self) -> None:
        """A host rebalances only the applications that it takes part in."""
        on_each(self._hosts, Host.inspect)
        done, failures = set[str](), list[str]()
        with Steps() as steps, steps.step("all hosts", "rebalancing"):
            for host in self._hosts:
                if new := set(host.facts.agent.applications if host.facts.agent else ()) - done:
                    done |= new
                    try:
                        host.shell.gary("rebalance")
                    except CommandError as error:
                        failures += error.message.splitlines()
        if failures:
            summary = "the hosts have rebooted, but not all replicas are spread again"
            raise halt(summary, failures, "Correct that, and run: gary rebalance")


def _records_of(hosts: Sequence[Host]) -> dict[str, Record]:
    """Return those of the chosen hosts. Raises if another host's turn has begun and not ended."""
    found = {host: record for host, record in zip(hosts, on_each(hosts, read_record), strict=True) if record}
    if others := [host.name for host, record in found.items() if not (host.is_chosen or record.is_done)]:
        message = f"cannot reboot the hosts: another command has begun the reboot of {listed(others)}"
        raise CommandError(ErrorCode.CONFLICT, message, "wait for that command; if it has ended, repeat it first")
    return {host.name: record for host, record in found.items() if host.is_chosen}


def _lock(host: Host) -> None:
    if not host.shell.lock("/run/gary-reboot.lock"):
        message = f"cannot reboot the hosts: another command is doing that, and is connected to {host.name}"
        hint = f"wait for it; if it has lost its connection, try again in {LOCK_SILENCE_S} s"
        raise CommandError(ErrorCode.CONFLICT, message, hint)
