"""Choose the agent that a command talks to, from the global options, the environment and the contexts."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from gary.cli.access.key_file import default_key_file
from gary.cli.connection.client import Client
from gary.cli.connection.contexts import load_contexts
from gary.cli.exit_codes import AgentUnreachable, BadInput
from gary.cli.terminal import print_stderr
from gary.protocol import operations as ops
from gary.system.default_paths import CONTEXT_VARIABLE, HOST_VARIABLE, default_socket
from gary.text.shell_commands import shell_command

ENABLED_SERVICE = "/etc/systemd/system/multi-user.target.wants/gary.service"
_VARIABLES = (HOST_VARIABLE, "GARY_SOCKET", "GARY_STATE_DIR")
"""The variables that choose an agent without a context."""


@dataclass(frozen=True, slots=True)
class AgentChoice:
    """The values of the global options ``--socket``, ``--host`` and ``--context``.

    Each overrides the environment. Without any of those, an agent on this machine is used, or else the current context.
    """

    socket: Path | None = None
    hosts: Sequence[str] = ()
    context: str | None = None

    def open(self, on_close: Callable[[Callable[[], None]], object], response_timeout_s: float | None = None) -> Client:
        """Return a client that has not connected yet, and pass its cleanup to ``on_close``. Raises ``BadInput``."""
        key_file, hosts = default_key_file(os.environ), self._hosts()
        if not hosts:
            return Client(self.socket or default_socket(os.environ), key_file, response_timeout_s)
        from gary.cli.connection.ssh.addresses import parse_addresses
        from gary.cli.connection.ssh.client import RemoteClient

        remote = RemoteClient(parse_addresses(hosts), key_file, response_timeout_s, self._context())
        on_close(remote.close)
        return remote

    def open_each(
        self, on_close: Callable[[Callable[[], None]], object], response_timeout_s: float
    ) -> tuple[Sequence[Client], int]:
        """Return a client for each host, and the index of the first that answers. Raises ``AgentUnreachable``."""
        if not (hosts := self._hosts()):
            local = self.open(on_close, response_timeout_s)
            local.call(ops.VERSION)
            return [local], 0
        from gary.cli.connection.ssh.addresses import parse_addresses
        from gary.cli.connection.ssh.client import RemoteClient

        key_file = default_key_file(os.environ)
        *others, last = clients = [
            RemoteClient([host], key_file, response_timeout_s, self._context()) for host in parse_addresses(hosts)
        ]
        for each in clients:
            on_close(each.close)
        for index, each in enumerate(others):
            try:
                each.log_in(is_last=False)
                return clients, index
            except AgentUnreachable as error:
                print_stderr(f"warning: {error.message}; trying the next host")
        last.log_in(is_last=True)
        return clients, len(others)

    def _context(self) -> str:
        """Return the context that the hosts are from, or an empty string."""
        return self.context or ("" if self.socket is not None or self.hosts else _implied_context())

    def _hosts(self) -> Sequence[str]:
        if self.socket is not None and self.hosts:
            hint = "add the socket's path to the host, as in --host ssh://node-1/srv/gary/agent.sock"
            raise BadInput("--socket cannot be used with --host", hint=hint)
        if self.context is not None:
            if self.socket is not None or self.hosts:
                raise BadInput("--context cannot be used with --host or --socket")
            return load_contexts().hosts_of(self.context)
        if self.socket is not None or self.hosts:
            return self.hosts
        if os.environ.get(HOST_VARIABLE) and os.environ.get("GARY_SOCKET"):
            hint = "unset one of them, or choose with --host or --socket"
            raise BadInput(f"both {HOST_VARIABLE} and GARY_SOCKET are set", hint=hint)
        if os.environ.get(HOST_VARIABLE):
            return [os.environ[HOST_VARIABLE]]
        name = _implied_context()
        return load_contexts().hosts_of(name) if name else ()


def options_for_context(name: str) -> dict[str, str]:
    """Return the global options with which a command uses the context ``name``."""
    return {} if _implied_context() == name else {"--context": name}


def overriding_variable() -> str:
    """Return the name of a variable that chooses an agent instead of any context, or an empty string."""
    return next(filter(os.environ.get, _VARIABLES), "")


def warn_if_overridden(current: str) -> None:
    if current and (options := options_for_context(current)):
        cause = next((name for name in (*_VARIABLES, CONTEXT_VARIABLE) if os.environ.get(name)), "this machine's agent")
        print_stderr(f"warning: {cause} overrides the context; to use it, run: {shell_command('gary {} ps', options)}")


def _implied_context() -> str:
    """Return the context of a command that has no global option, or an empty string if it uses none."""
    if overriding_variable():
        return ""
    return os.environ.get(CONTEXT_VARIABLE) or ("" if _has_local_agent() else load_contexts().current)


def _has_local_agent() -> bool:
    """A stopped service counts too, so that a command for this host never goes to another cluster."""
    return os.path.lexists(default_socket(os.environ)) or os.path.lexists(ENABLED_SERVICE)
