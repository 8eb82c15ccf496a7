"""Dispatches each command to its handler by operation name, and decides which callers may run which operations."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from gary.core.commands.access import NodeAccess, RunningCommands, SocketAccess
from gary.core.commands.command import SIGNED_COMMAND, Command, LocalResponder
from gary.core.commands.deployment_lookup import ADVERTISEMENT_WAIT_S
from gary.core.commands.handlers import Handlers
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.operations import FOR_ANY_NODE, FOR_MEMBERS, FOR_SOCKET, ON_DEPLOYMENTS
from gary.core.commands.preconditions import held_deployment, is_peer
from gary.core.deployments.deployment import Deployment
from gary.core.rpc import RemoteResponder, Responder
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gossip import JoinFailure

if TYPE_CHECKING:
    from gary.core.commands.signed_commands import SignedCommands

POLL_S = 0.1
_HEALTH_OPERATIONS = ("ps", "status", "promises", "endpoints")


class Commands:
    """The command dispatcher of one node. There are three kinds of callers:

    - A client on this node's own API socket may run any command. If only other nodes store the deployment, the reply
      names them.
    - An operator may send signed commands that other nodes relay, for whatever the operator has been granted.
    - Another node may request operations that involve no deployment. Members of a deployment may also request its
      reports and logs.

    A command ends with an error when its caller loses that access. See ``gary.core.commands.access``.
    """

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._local: dict[int, LocalResponder] = {}
        self._running = RunningCommands(here, self.cancel_responder)
        self._handlers = Handlers(here)
        self._lookup = self._handlers.lookup

    @cached_property
    def _signed_commands(self) -> SignedCommands:
        from gary.core.commands.signed_commands import SignedCommands

        return SignedCommands(self._node, self._lookup, self._handlers, self._running)

    # Requests

    def local(self, number: int, operation: str, arguments: Mapping[str, Any]) -> None:
        """Run a command from this node's own API socket. The reply is emitted as ``Reply`` effects."""
        responder = self._local[number] = LocalResponder(self._node.emit, number)
        until_s = self._node.clock.now + ADVERTISEMENT_WAIT_S
        self._answer(Command(operation, arguments, responder), partial(self._run_when_ready, until_s))
        self._local = {number: known for number, known in self._local.items() if not known.is_cancelled}

    def remote(self, asker: NodeId, operation: str, arguments: Mapping[str, Any], responder: RemoteResponder) -> None:
        """Run an operation that the node ``asker`` requested, and reply through ``responder``."""
        self._answer(Command(operation, arguments, responder, asker), self._run_for_peer)

    def _answer(self, command: Command, run: Callable[[Command], None]) -> None:
        try:
            run(command)
        except CommandError as error:
            command.responder.fail(error)
        except ImportError as error:
            message = f"the agent on {self._node.settings.name} cannot load the code for this command: {error}"
            hint = "if Gary was just upgraded there, restart that agent and try again"
            command.responder.fail(CommandError(ErrorCode.UNAVAILABLE, message, hint))

    def _run_when_ready(self, until_s: float, command: Command) -> None:
        """Run the command once this node knows enough about its peers, or at ``until_s`` at the latest.

        A command about an unknown deployment waits for live nodes to advertise theirs. Otherwise a deployment that
        exists on another node would be created again, without its data. A status command waits while the agent is
        starting, since it would report every replica as unhealthy.
        """
        clock, name = self._node.clock, command.deployment
        is_unknown = bool(name) and self._lookup.may_be_held(self._lookup.id_of(name))
        is_early = command.operation in _HEALTH_OPERATIONS and self._is_catching_up()
        if clock.now >= until_s or not (is_unknown or is_early):
            self._run(command)
        elif not command.responder.is_cancelled:
            run = partial(self._run_when_ready, until_s)
            clock.after(POLL_S, lambda now: self._answer(command, run))

    def _is_catching_up(self) -> bool:
        """Whether this agent has just started, and has not yet reached its peers or confirmed the state of its
        replicas.
        """
        here, now = self._node, self._node.clock.now
        if not here.cluster.is_starting(now, ADVERTISEMENT_WAIT_S):
            return False
        promises = (promise for held in here.deployments.values() for promise in held.state.promises_of(here.node))
        is_stale = any(promise.boot_epoch != here.boot_epoch for promise in promises)
        return is_stale or here.cluster.is_expecting_others(now, ADVERTISEMENT_WAIT_S)

    def _run(self, command: Command) -> None:
        if command.operation in FOR_SOCKET:
            FOR_SOCKET[command.operation](self._handlers)(command)
        elif command.operation == "relay":
            self._add_local(command)
            self._handlers.relays.relay(command)
        elif command.operation == "events" and not command.arguments.get("app"):
            self._add_local(command)
            self._handlers.events.events(command)
        elif command.operation in ON_DEPLOYMENTS:
            deployment = self._lookup.deployment(command.text("app"))
            self._add_local(command, deployment)
            ON_DEPLOYMENTS[command.operation](self._handlers)(command, deployment)
        else:
            message = f"unknown operation {command.operation!r}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "the agent may be older than the client")

    def _add_local(self, command: Command, deployment: Deployment | None = None) -> None:
        """Register a command from the socket, unless this node is already expelled: it still shows what it has."""
        if not self._node.is_expelled:
            self._running.add(command.responder, SocketAccess(deployment if command.has_flag("follow") else None))

    def _run_for_peer(self, command: Command) -> None:
        responder = command.responder
        if command.operation == SIGNED_COMMAND:
            assert isinstance(responder, RemoteResponder)
            self._signed_commands.carry_out(command.arguments.get("envelope"), command.asker, responder)
        elif command.operation in FOR_ANY_NODE:
            self._running.add(responder, NodeAccess(command.asker))
            FOR_ANY_NODE[command.operation](self._handlers)(command)
        elif command.operation in FOR_MEMBERS:
            deployment = held_deployment(self._node, command)
            if not is_peer(deployment, command.asker):
                raise self._refused(f"only members of the deployment may request {command.operation}")
            self._running.add(responder, NodeAccess(command.asker, deployment))
            FOR_MEMBERS[command.operation](self._handlers)(command, deployment)
        else:
            raise self._refused(f"other nodes may not request the operation {command.operation!r}")

    def _refused(self, message: str) -> CommandError:
        self._node.counters["requests_refused"] += 1
        return CommandError(ErrorCode.REFUSED, message)

    def check_access(self) -> None:
        """End the running commands whose callers have lost access."""
        self._running.check()

    def cancel(self, number: int) -> None:
        """Cancel the local command with this ``number``, because its client no longer waits for the reply."""
        responder = self._local.pop(number, None)
        if responder is not None:
            self.cancel_responder(responder)

    def cancel_responder(self, responder: Responder) -> None:
        """Stop all streams, relays and other work for ``responder``, because its client is gone or has lost access."""
        responder.is_cancelled = True
        handlers = self._handlers
        if handlers.is_loaded("streams"):
            handlers.streams.cancel(responder)
        if handlers.is_loaded("logs"):
            handlers.logs.cancel(responder)
        if handlers.is_loaded("relays"):
            handlers.relays.cancel(responder)
        if handlers.is_loaded("events"):
            handlers.events.cancel(responder)
        if handlers.is_loaded("leave"):
            handlers.leave.cancel(responder)
        if handlers.is_loaded("one_offs"):
            handlers.one_offs.cancel(responder)

    # Inputs for commands in progress

    def logged(self, stream: int, chunk: tuple[str, bytes] | None, at_ns: int) -> None:
        if self._handlers.is_loaded("logs"):
            self._handlers.logs.logged(stream, chunk, at_ns)

    def is_log_held(self, stream: int) -> bool:
        return self._handlers.is_loaded("logs") and self._handlers.logs.is_held(stream)

    def reader_lags(self, number: int) -> None:
        if number in self._local:
            self._local[number].is_full = True

    def reader_caught_up(self, number: int) -> None:
        if number in self._local:
            self._local[number].is_full = False
            self._node.requests.ask_for_more()

    def joined(self) -> None:
        if self._handlers.is_loaded("join"):
            self._handlers.join.joined()

    def join_failed(self, address: str, reason: JoinFailure, detail: str) -> None:
        if self._handlers.is_loaded("join"):
            self._handlers.join.join_failed(address, reason, detail)
