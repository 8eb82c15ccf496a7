"""Ends a running command, such as a stream, as soon as its caller loses the access that allowed it.

The dispatcher registers every command here, so a handler needs no checks of its own. Access is checked before each
item that is sent to another node, and after each input of the agent, which also ends quiet streams.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import is_peer
from gary.core.deployments.deployment import Deployment
from gary.core.messaging.rpc import RemoteResponder, Responder
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.model.roles import Role


class Access(Protocol):
    """The reason why a caller may run a command. Equal values are checked only once."""

    def denial(self, here: CommandedNode) -> CommandError | None:
        """Return the error that ends the command, or None while the access lasts."""


@dataclass(frozen=True, slots=True)
class SocketAccess:
    """The access of a client on this node's own socket to the cluster, and to the deployment that it ``follows``."""

    follows: Deployment | None = None

    def denial(self, here: CommandedNode) -> CommandError | None:
        if here.is_expelled:
            return this_node_expelled()
        if self.follows is not None and _current(here, self.follows) is None:
            return _no_longer_member(ErrorCode.UNAVAILABLE, "this node")
        return None


@dataclass(frozen=True, slots=True)
class NodeAccess:
    """The access of the node ``asker`` as part of the cluster, and as a member of ``deployment`` if that is set."""

    asker: NodeId
    deployment: Deployment | None = None

    def denial(self, here: CommandedNode) -> CommandError | None:
        if self.asker in here.standing.ledger.expulsions:
            return this_node_expelled()  # The asking node shows this to its client.
        if here.is_expelled:
            return node_expelled(here.settings.name)
        if self.deployment is None:
            return None
        current = _current(here, self.deployment)
        if current is None:
            return _no_longer_member(ErrorCode.NOT_FOUND, here.settings.name)
        return None if is_peer(current, self.asker) else _no_longer_member(ErrorCode.REFUSED, "this node")


@dataclass(frozen=True, slots=True)
class OperatorAccess:
    """The access of an operator's ``key`` through the node ``relay``: to ``deployment``, or else to the cluster.

    It ends when the key no longer has ``role``. None is a grant for the cluster without a role. ``preview``: the
    name of the application, if only a grant for a pattern allows the command.
    """

    relay: NodeId
    key: bytes
    deployment: Deployment | None
    role: Role | None
    preview: str = ""

    def denial(self, here: CommandedNode) -> CommandError | None:
        if (expulsion := NodeAccess(self.relay).denial(here)) is not None:
            return expulsion
        state, scope = None, "the cluster"
        if self.deployment is not None:
            if (current := _current(here, self.deployment)) is None:
                return _no_longer_member(ErrorCode.NOT_FOUND, here.settings.name)
            if current.state.is_removed:
                return CommandError(ErrorCode.NOT_FOUND, f"deployment {current.name!r} was removed")
            state, scope = current.state, f"deployment {current.name!r}"
        keys = here.key_access
        if self.preview and keys.patterns(self.key, self.preview):
            return None
        if keys.manages_nodes(self.key) if self.role is None else keys.has_role(self.key, self.role, state):
            return None
        message = f"the key {self.key.hex()} is no longer authorized for {scope}"
        return CommandError(ErrorCode.REFUSED, message, "its grant was revoked, reduced or has expired; ask an admin")


class RunningCommands:
    """The unfinished commands, by their access. ``cancel`` is ``Commands.cancel_responder``."""

    def __init__(self, here: CommandedNode, cancel: Callable[[Responder], bool]) -> None:
        self._node = here
        self._cancel = cancel
        self._responders: dict[Access, list[Responder]] = {}

    def add(self, responder: Responder, access: Access) -> None:
        """Let the command of ``responder`` run only while ``access`` lasts."""
        self._responders.setdefault(access, []).append(responder)
        if isinstance(responder, RemoteResponder):
            responder.denial = partial(self._remote_denial, responder, access)

    def check(self) -> bool:
        """Forget the finished commands, and cancel those whose access or caller is gone. Return whether it did."""
        has_ended = False
        for access, responders in list(self._responders.items()):
            denial = access.denial(self._node)
            for responder in list(responders):
                if denial is not None and not responder.has_acted:
                    responder.fail(_final(denial, responder))
                if responder in responders and (responder.is_cancelled or _is_ended(responder)):
                    responders.remove(responder)
                    has_ended |= self._cancel(responder)
            if not responders:
                self._responders.pop(access, None)
        return has_ended

    def _remote_denial(self, responder: RemoteResponder, access: Access) -> CommandError | None:
        denial = None if responder.has_acted else access.denial(self._node)
        return None if denial is None else _final(denial, responder)


def _is_ended(responder: Responder) -> bool:
    return isinstance(responder, RemoteResponder) and responder.is_ended


def _final(denial: CommandError, responder: Responder) -> CommandError:
    """Turn the denial into a refusal once the reply has begun. After other errors, clients try the next node."""
    if isinstance(responder, RemoteResponder) and responder.is_under_way:
        return CommandError(ErrorCode.REFUSED, denial.message, denial.hint)
    return denial


def _current(here: CommandedNode, deployment: Deployment) -> Deployment | None:
    """Return what this node now has under the ID of ``deployment``, or None if the node has left it.

    A removed deployment counts until it is created again, so that its members get its last log lines.
    """
    return here.deployments.get(deployment.id, deployment if deployment.state.is_removed else None)


def _no_longer_member(code: ErrorCode, node: str) -> CommandError:
    return CommandError(code, f"{node} is no longer a member of the deployment", "run the command again")


def this_node_expelled() -> CommandError:
    message = "this node was expelled from the cluster"
    return CommandError(ErrorCode.UNAVAILABLE, message, "run the command on another node")


def node_expelled(name: str) -> CommandError:
    message = f"{name}, which was running the command, was expelled from the cluster"
    return CommandError(ErrorCode.UNAVAILABLE, message, "run the command again")
