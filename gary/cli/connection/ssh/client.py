"""A client for the first of several hosts whose agent answers through ``ssh``."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from gary.cli.connection.client import Client, UnixConnection, decoded
from gary.cli.connection.ssh.addresses import SshAddress
from gary.cli.connection.ssh.context_check import check_member
from gary.cli.connection.ssh.diagnosis import no_forwarding_error, unforwarded_socket
from gary.cli.connection.ssh.tunnel import Tunnel
from gary.cli.exit_codes import AgentUnreachable, BadInput
from gary.cli.terminal import print_stderr
from gary.protocol.operations import Operation, Trait
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import VersionReply

TIMEOUT_S: Final = 3
"""How long a host's sshd, and then its agent, may take to answer before the next host is tried."""
LAST_TIMEOUT_S: Final = 20


class RemoteClient(Client):
    """A client that connects on first use. ``socket_path`` is then a local socket that leads to the chosen agent.

    If the connection is lost, the next request connects to the same host again. A client with a ``response_timeout_s``
    must not block, so its ``ssh`` does not prompt. With a ``context``, only hosts in its cluster are used. Call
    ``close`` after use.
    """

    def __init__(
        self, hosts: Sequence[SshAddress], key_file: Path, response_timeout_s: float | None = None, context: str = ""
    ) -> None:
        super().__init__(Path(hosts[0].sockets[0]), key_file, response_timeout_s)
        self._key_file = key_file
        self._context = context
        self._hosts = hosts
        self._tunnel: Tunnel | None = None
        self._connecting = threading.Lock()

    @property
    def context(self) -> str:
        return self._context

    @property
    def socket_path(self) -> Path:
        with self._connecting:
            if self._tunnel is None:
                self._connect_to_first()
            elif not self._tunnel.is_open:
                self._tunnel.close()
                self._connect(self._tunnel.address, TIMEOUT_S, may_prompt=False)
            return self._socket_path

    @property
    def address(self) -> str:
        return self._tunnel.address.written if self._tunnel else ",".join(host.written for host in self._hosts)

    @property
    def is_local(self) -> bool:
        return False

    def close(self) -> None:
        if self._tunnel is not None:
            self._tunnel.close()

    def log_in(self, *, is_last: bool) -> None:
        """Connect to the first host now, and let ``ssh`` prompt. ``is_last``: no other host is left to try."""
        self._connect(self._hosts[0], LAST_TIMEOUT_S if is_last else TIMEOUT_S, may_prompt=True)

    def require_one_host(self) -> None:
        if len(self._hosts) > 1:
            message = f"this command changes the host that it connects to, but {len(self._hosts)} hosts are given"
            raise BadInput(message, hint="choose one with --host")

    def stream(self, operation: Operation, **arguments: Any) -> Iterator[Any]:
        if Trait.CHANGES_OWN_NODE in operation.traits and not arguments.get("node"):
            self.require_one_host()
        return super().stream(operation, **arguments)

    def _connect_error(self, error: OSError) -> AgentUnreachable:
        return self._closed_error()

    def _closed_error(self) -> AgentUnreachable:
        message = f"lost the connection to the agent at {self.address}"
        return AgentUnreachable(message, "check the network and the agent's log on that host, then try again")

    def _connect_to_first(self) -> None:
        *others, last = self._hosts
        may_prompt = self._response_timeout_s is None
        for host in others:
            try:
                self._connect(host, TIMEOUT_S, may_prompt=may_prompt)
                return
            except AgentUnreachable as error:
                print_stderr(f"warning: {error.message}; trying the next host")
        try:
            self._connect(last, LAST_TIMEOUT_S if may_prompt else TIMEOUT_S, may_prompt=may_prompt)
        except AgentUnreachable as error:
            if self._context:
                setup = shell_command("gary setup --context {} HOST...", self._context)
                error.hint += f"; if all hosts are lost, set up new ones: {setup}"
            raise

    def _connect(self, host: SshAddress, timeout_s: int, *, may_prompt: bool) -> None:
        with contextlib.ExitStack() as cleanup:
            tunnel = cleanup.enter_context(contextlib.closing(Tunnel(host, timeout_s, may_prompt=may_prompt)))
            try:
                versions = ((path, _version_at(path, timeout_s)) for path in tunnel.sockets.values())
                found, version = next((each for each in versions if each[1] is not None), (None, None))
                if found is None or version is None:
                    found = tunnel.relay(path := unforwarded_socket(tunnel))
                    if (version := _version_at(found, timeout_s)) is None:
                        raise no_forwarding_error(host, path)
            except TimeoutError as error:
                message = f"the agent at {host.written} did not respond within {timeout_s} s"
                raise AgentUnreachable(message, "check the agent's log on that host") from error
            if self._context:
                check_member(self._context, host.written, version, Client(found, self._key_file, LAST_TIMEOUT_S))
            self._tunnel, self._socket_path = tunnel, found
            cleanup.pop_all()


def _version_at(path: Path, timeout_s: float) -> VersionReply | None:
    """Return the version of the agent at ``path``, if there is one. Raises ``TimeoutError`` if it stays silent."""
    with contextlib.closing(UnixConnection(path, timeout_s)) as connection:
        try:
            connection.request("GET", "/v1/version")
            with connection.getresponse() as response:
                version: VersionReply = decoded(response.read())
                return version
        except (ConnectionError, FileNotFoundError):
            return None
