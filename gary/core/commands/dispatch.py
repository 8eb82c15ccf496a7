"""Runs each command by its row in ``protocol.operations``: checks its caller and arguments, and starts its handler."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from importlib import import_module
from typing import Any

from gary.core.commands.access.lost_access import NodeAccess, RunningCommands, SocketAccess
from gary.core.commands.command import Command, Json, LocalResponder, deployment_name
from gary.core.commands.deployment_lookup import ADVERTISEMENT_WAIT_S, find_deployment, may_be_held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_no_member_is_refused, is_peer, not_held, wait_for_sync
from gary.core.deployments.deployment import Deployment
from gary.core.messaging.rpc import RemoteResponder, Responder
from gary.core.tasks import TASKS_MAX, Future
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.arguments import Field, read_fields, text
from gary.protocol.operations import OPERATIONS, Caller, Operation, Trait

POLL_S = 0.1
_DEPLOYMENT_ID = Field("deployment", text(512))
_ALWAYS_LOADED = (ops.VERSION, ops.CONTENT_HOLDINGS)
"""Failover must not wait for an import, and an agent that cannot load code must still tell its version."""
_NEED_NEWEST_DOCUMENT = (ops.SCALE, ops.RESTART, ops.STOP, ops.START, ops.ROLLBACK, ops.RUN, ops.RESOLVE_RUN)
NEED_ALL_MEMBERS = (
    *_NEED_NEWEST_DOCUMENT,
    *(ops.RESOLVE, ops.DEPLOY, ops.REMOVE, ops.PURGE, ops.REBALANCE, ops.MOVE, ops.RELEASE, ops.PROMOTE),
    *(ops.BACKUP, ops.RESTORE, ops.RESTORE_SNAPSHOT, ops.DRILL, ops.DRILL_SNAPSHOT),
)
"""These start, stop or move containers, so they are refused while a member of another format cannot learn of that."""


def module_of(handler: str) -> str:
    return f"{__package__}.{handler.partition(':')[0]}"


class Commands:
    """The command dispatcher of one node. It imports a handler on first use, so an unused one takes no memory.

    Each command is a task, which is cancelled when its caller leaves or loses access (``access.lost_access``).
    """

    def __init__(self, here: CommandedNode) -> None:
        self.running = RunningCommands(here, self.cancel_responder)
        self._node = here
        self._local: dict[int, LocalResponder] = {}
        self._tasks: dict[Responder, Future[None]] = {}
        self._shared: dict[type, object] = {}
        for name in (name for operation in _ALWAYS_LOADED for name in operation.handlers.values()):
            self.load(name)

    def local(self, number: int, name: str, arguments: Mapping[str, Any], caller: Caller = Caller.SOCKET) -> None:
        """Run a command from one of this node's sockets. The reply is emitted as ``Reply`` effects."""
        responder = self._local[number] = LocalResponder(self._node.emit, number)
        self._start(responder, lambda: self._run_for_socket(caller, name, arguments, responder))
        self._local = {number: known for number, known in self._local.items() if not known.is_cancelled}

    def remote(self, asker: NodeId, name: str, arguments: Mapping[str, Any], responder: RemoteResponder) -> None:
        """Run an operation that the node ``asker`` requested, and reply through ``responder``."""
        self._start(responder, lambda: self._run_for_peer(asker, name, arguments, responder))

    async def run_here(self, operation: Operation, arguments: Mapping[str, Any]) -> Json:
        """Run an operation between nodes that this node requests from itself."""
        command = Command(operation, arguments, LocalResponder(lambda replies: None, 0))
        if operation.handler_for(Caller.NODE):
            return await self.run(command, Caller.NODE, None)
        return await self.run(command, Caller.MEMBER, self._deployment_in(arguments))

    async def run(self, command: Command, caller: Caller, deployment: Deployment | None) -> Json:
        """Validate the arguments of a permitted command, and return the reply of its handler."""
        operation, name = command.operation, command.operation.handler_for(caller)
        assert name is not None
        if deployment is not None and deployment.state.original:
            from gary.core.commands.isolation_guard import check_applies

            check_applies(command, deployment.state)
        arguments = {**command.arguments, **_valid(operation.fields, command.arguments)}
        command = replace(command, arguments=arguments)
        if deployment is not None and operation in _NEED_NEWEST_DOCUMENT:
            await wait_for_sync(self._node, deployment)
        if self._node.cluster.refused and operation in NEED_ALL_MEMBERS:
            named = self._node.deployments.get(self._node.enrolment.id_of(deployment_name(arguments)))
            if (changed := deployment or named) is not None:
                check_no_member_is_refused(self._node, changed)
        work = self.load(name)(self._node, command, *(() if deployment is None else (deployment,)))
        return await (self._node.tasks.shield(work) if Trait.UNINTERRUPTIBLE in operation.traits else work)

    def load(self, name: str) -> Callable[..., Awaitable[Json]]:
        """Return the handler with this name in the table. Raises ``ImportError``."""
        class_name, _, function = name.partition(":")[2].rpartition(".")
        owner: Any = import_module(module_of(name))
        if class_name:
            kind = getattr(owner, class_name)
            owner = self._shared.get(kind) or self._shared.setdefault(kind, kind())
        handler: Callable[..., Awaitable[Json]] = getattr(owner, function)
        return handler

    def _start(self, responder: Responder, run: Callable[[], Awaitable[Json]]) -> None:
        task = self._node.tasks.start(self._answer(responder, run))
        if responder.is_cancelled:
            task.cancel()
        elif not task.is_done:
            self._tasks[responder] = task

    async def _answer(self, responder: Responder, run: Callable[[], Awaitable[Json]]) -> None:
        here = self._node
        try:
            if len(here.tasks.running) > TASKS_MAX:
                here.counters["commands_overflowed"] += 1
                message = f"the agent on {here.settings.name} is running too many commands"
                raise CommandError(ErrorCode.UNAVAILABLE, message, "try again in a moment")
            responder.end(await run())
        except CommandError as error:
            responder.fail(error)
        except ImportError as error:
            message = f"the agent on {here.settings.name} cannot load the code for this command: {error}"
            hint = "if Gary was just upgraded there, restart that agent and try again"
            responder.fail(CommandError(ErrorCode.UNAVAILABLE, message, hint))
        finally:
            self._tasks.pop(responder, None)

    async def _run_for_socket(
        self, caller: Caller, name: str, arguments: Mapping[str, Any], responder: Responder
    ) -> Json:
        here, operation, deployment = self._node, OPERATIONS.get(name), None
        if operation is None or not operation.handler_for(Caller.SOCKET):
            message = f"unknown operation {name!r}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "the agent may be older than the client")
        command, until = Command(operation, arguments, responder), here.clock.now + ADVERTISEMENT_WAIT_S
        while here.clock.now < until and self._is_early(command):
            await here.tasks.sleep(POLL_S)
        fields = (*operation.fields_in("path"), *operation.fields)
        app = _valid((field for field in fields if field.name == "app"), arguments).get("app")
        if not operation.handler_for(caller):
            from gary.core.commands.access.key_socket import redirection

            raise redirection(here, command, app)
        if app and Trait.WITHOUT_DEPLOYMENT not in operation.traits:
            deployment = find_deployment(here, app)
        # A node that is already expelled still shows what it has.
        if (deployment is not None or Trait.ENDS_ON_EXPULSION in operation.traits) and not here.is_expelled:
            self.running.add(responder, SocketAccess(deployment if command.has_flag("follow") else None))
        return await self.run(command, caller, deployment)

    def _is_early(self, command: Command) -> bool:
        """Whether this node should first learn more about its peers.

        A command about an unknown deployment waits for live nodes to advertise theirs. Otherwise a deployment that
        exists on another node would be created again, without its data. A report of health waits until an agent that
        has just started has reached its peers, and confirmed the state of its replicas.
        """
        here, now, name = self._node, self._node.clock.now, deployment_name(command.arguments)
        if name and may_be_held(here, here.enrolment.id_of(name)):
            return True
        if Trait.REPORTS_HEALTH not in command.operation.traits or not here.cluster.is_starting(
            now, ADVERTISEMENT_WAIT_S
        ):
            return False
        promises = (promise for held in here.deployments.values() for promise in held.state.promises_of(here.node))
        is_stale = any(promise.boot_epoch != here.boot_epoch for promise in promises)
        return is_stale or here.cluster.is_expecting_others(now, ADVERTISEMENT_WAIT_S)

    async def _run_for_peer(self, asker: NodeId, name: str, arguments: Mapping[str, Any], responder: Responder) -> Json:
        operation, deployment = OPERATIONS.get(name), None
        if operation is None or not (operation.handler_for(Caller.NODE) or operation.handler_for(Caller.MEMBER)):
            raise self._refused(f"other nodes may not request the operation {name!r}")
        if not operation.handler_for(Caller.NODE) and not is_peer(deployment := self._deployment_in(arguments), asker):
            raise self._refused(f"only members of the deployment may request {name}")
        if operation is not ops.SIGNED_COMMAND:  # That one has the access of its operator.
            self.running.add(responder, NodeAccess(asker, deployment))
        caller = Caller.NODE if deployment is None else Caller.MEMBER
        return await self.run(Command(operation, arguments, responder, asker), caller, deployment)

    def _deployment_in(self, arguments: Mapping[str, Any]) -> Deployment:
        deployment = self._node.deployments.get(_valid([_DEPLOYMENT_ID], arguments)["deployment"])
        if deployment is None:
            raise not_held()
        return deployment

    def _refused(self, message: str) -> CommandError:
        self._node.counters["requests_refused"] += 1
        return CommandError(ErrorCode.REFUSED, message)

    # Inputs for commands in progress

    def cancel(self, number: int) -> None:
        """Cancel the local command with this ``number``, because its client no longer waits for the reply."""
        if (responder := self._local.pop(number, None)) is not None:
            self.cancel_responder(responder)

    def cancel_responder(self, responder: Responder) -> bool:
        """Cancel a command whose client is gone or has lost access. Return whether it was running."""
        responder.is_cancelled = True
        if (task := self._tasks.get(responder)) is not None:
            task.cancel()
        return task is not None

    def reader_lags(self, number: int) -> None:
        if number in self._local:
            self._local[number].is_full = True

    def reader_caught_up(self, number: int) -> None:
        if number in self._local:
            self._local[number].is_full = False
            self._node.requests.ask_for_more()


def _valid(fields: Iterable[Field], arguments: Mapping[str, Any]) -> Json:
    """Return the values of ``fields``. Nodes send an empty string for a value that is not set."""
    values, problems = read_fields(fields, {name: value for name, value in arguments.items() if value != ""})
    if problems:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid command: {'; '.join(problems)}", "see 'gary --help'")
    return values
