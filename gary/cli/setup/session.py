"""One run of ``gary setup`` or ``gary uninstall``: its logins, its context and its question."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import replace
from typing import Any, TypeVar

from gary.cli.connection.agent_choice import AgentChoice, overriding_variable
from gary.cli.connection.contexts import DEFAULT_NAME, checked_name, load_contexts, save_contexts
from gary.cli.connection.ssh.addresses import SshAddress, parse_addresses, parse_destinations
from gary.cli.connection.ssh.client import LAST_TIMEOUT_S, TIMEOUT_S
from gary.cli.exit_codes import AgentUnreachable, BadInput
from gary.cli.output.cells import cell
from gary.cli.output.tables import TextTable
from gary.cli.setup.facts import HostFacts, parse_facts
from gary.cli.setup.plan import absent_nodes
from gary.cli.setup.root_shell import RootShell
from gary.cli.terminal import (
    confirm,
    is_interactive,
    print_json,
    print_stderr,
    print_stdout,
    progress_message,
    show,
)
from gary.model.errors import CommandError, ErrorCode, GaryError
from gary.system.default_paths import CONTEXT_VARIABLE, HOST_VARIABLE
from gary.text.shell_commands import shell_command

T = TypeVar("T")


class Host:
    facts: HostFacts

    def __init__(self, shell: RootShell, *, is_chosen: bool) -> None:
        self.shell = shell
        self.is_chosen = is_chosen

    @property
    def name(self) -> str:
        return self.facts.name

    def inspect(self) -> None:
        found = parse_facts(self.shell.run("inspect", self.shell.user), self.shell.user, self.shell.ssh_ip)
        self.facts = replace(found, is_chosen=self.is_chosen)


class Session(contextlib.ExitStack):
    """``remembered`` are the hosts of the context. ``chosen`` are those that the user has listed, or else the same.

    ``cluster`` is the ID of the context's cluster, or empty. ``old_context`` is its name once a new one replaces it.
    """

    def __init__(
        self,
        choice: AgentChoice,
        name: str | None,
        hosts: Sequence[str],
        *,
        is_dry_run: bool,
        is_confirmed: bool,
        as_json: bool,
    ) -> None:
        super().__init__()
        if choice.hosts or choice.socket:
            raise BadInput("this command takes its hosts as arguments, not with --host or --socket")
        contexts = load_contexts()
        self.context = checked_name(
            name or choice.context or os.environ.get(CONTEXT_VARIABLE) or contexts.current or DEFAULT_NAME
        )
        self.remembered = parse_destinations(contexts.hosts.get(self.context, ()))
        if self.remembered and not (name or choice.context):
            self._check_not_overridden()
        self.chosen = parse_destinations(hosts) or self.remembered
        if not self.chosen:
            raise BadInput(f"the context {self.context} has no hosts yet", hint="list them, as in root@node-1")
        self.cluster = contexts.clusters.get(self.context, "")
        self.old_context = contexts.name_for_old(self.context)
        self.as_json = as_json
        self._is_dry_run = is_dry_run
        self._is_confirmed = is_confirmed

    def _check_not_overridden(self) -> None:
        """Refuse if the user's other commands may go to another cluster than that of the context."""
        variable = overriding_variable()
        if variable == HOST_VARIABLE:
            machines = {host.machine for host in parse_addresses([os.environ[variable]])}
            if machines <= {host.machine for host in self.remembered}:
                return
        if variable:
            message = f"cannot tell which cluster you mean: {variable} is set, but the context is {self.context}"
            option = shell_command("--context {}", self.context)
            hint = f"to use the hosts of that context, add {option}; for another cluster, name its own"
            raise BadInput(message, hint=hint)

    @property
    def unchosen(self) -> list[SshAddress]:
        return [host for host in self.remembered if all(host.machine != each.machine for each in self.chosen)]

    @property
    def may_ask(self) -> bool:
        return is_interactive() and not (self.as_json or self._is_confirmed)

    def log_in(self, *, with_remembered: bool, skips_former: bool = False) -> list[Host]:
        """Log in to one host after the other, because ``ssh`` may prompt, and inspect them.

        ``skips_former``: the context's hosts need not all answer if the cluster has no other nodes than those that do.
        """
        chosen = {address.machine: address for address in self.chosen}
        others = {address.machine: address for address in self.remembered if with_remembered}
        hosts, errors = [], list[AgentUnreachable]()
        for machine, address in (others | chosen).items():
            timeout_s = LAST_TIMEOUT_S if machine in chosen and not errors else TIMEOUT_S
            try:
                with progress_message(f"logging in to {address.name}"):
                    shell = self.enter_context(contextlib.closing(RootShell(address, timeout_s)))
            except AgentUnreachable as error:
                if machine in chosen:
                    errors.append(error)
                else:
                    print_stderr(f"warning: {error.message}; continuing without it")
            else:
                hosts.append(Host(shell, is_chosen=machine in chosen))
        with progress_message("inspecting the hosts"):
            on_each(hosts, Host.inspect)
        if errors and skips_former and self.chosen is self.remembered and any(host.facts.agent for host in hosts):
            if absent_nodes([host.facts for host in hosts]):
                errors[-1].hint += "; if it is lost for good, first run 'gary expel NODE' on another host"
            else:
                print_stderr(*(f"warning: {error.message}; it is no longer in the cluster" for error in errors))
                errors.clear()
        if errors:
            print_stderr(*(f"gary: {error.message}; {error.hint}" for error in errors[:-1]))
            raise errors[-1]
        return hosts

    def agree(self, rows: Sequence[Mapping[str, Any]], notes: Sequence[str], **json_fields: object) -> bool:
        """Show a plan, and ask. Return false for a dry run. Raises ``CommandError`` unless the user agrees."""
        if not self.as_json:
            columns = [name for name in ("host", "system", "ip") if name in rows[0]]
            table = TextTable(*map(str.upper, columns), "STEPS", prose=("STEPS",), spare=("SYSTEM",))
            for row in rows:
                table.add(*(cell(row[name]) for name in columns), list(map(cell, row["steps"])) or "none")
            show(table)
            print_stdout("", *notes)
        if self._is_dry_run:
            if self.as_json:
                print_json({"context": self.context, "dry_run": True, "hosts": rows, **json_fields})
            return False
        if not self._is_confirmed:
            if self.as_json or not is_interactive():
                message = f"cannot ask {'with --json' if self.as_json else 'without a terminal'}; nothing was changed"
                raise CommandError(ErrorCode.REFUSED, message, "add --yes")
            confirm("Continue?")
        return True

    def set_old_cluster_aside(self) -> None:
        """Keep the ``unchosen`` hosts as ``old_context``, because they may only be unreachable."""
        hosts = [host.written for host in self.unchosen]
        save_contexts(load_contexts().setting_aside(self.context, hosts, self.old_context))

    def remember(
        self,
        added: Sequence[SshAddress] = (),
        removed: Sequence[SshAddress] = (),
        cluster: str = "",
        voters: Sequence[SshAddress] = (),
    ) -> None:
        """Update the context. A host that it already has keeps its place, and gets the new user name.

        The ``voters`` come last, because a deploy asks the engine of the first host that answers about images.
        """
        contexts = load_contexts()
        hosts = {host.machine: host for host in (*parse_destinations(contexts.hosts.get(self.context, ())), *added)}
        gone = {host.machine for host in removed}
        last = {host.machine for host in voters}
        kept = [hosts[machine].written for machine in sorted(hosts, key=last.__contains__) if machine not in gone]
        contexts = contexts.with_hosts(self.context, kept)
        save_contexts(contexts.with_cluster(self.context, cluster) if cluster else contexts)


def on_each(hosts: Sequence[Host], function: Callable[[Host], T]) -> list[T]:
    """Call ``function`` for all hosts at once. When all calls have ended, raise the first error and print the rest."""
    pool = ThreadPoolExecutor(len(hosts) or 1)
    try:
        calls = [pool.submit(copy_context().run, function, host) for host in hosts]
        errors = [error for call in calls if (error := call.exception()) is not None]
    finally:
        pool.shutdown(wait=False)  # After Ctrl-C, the calls end when the connections are closed.
    for error in errors[1:]:
        if isinstance(error, GaryError):
            print_stderr(f"gary: {error}")
    return [call.result() for call in calls]
