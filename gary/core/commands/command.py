"""The ``Command`` type that every handler receives, and the responder for the local API socket."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.draft import Draft
from gary.core.io.effects import Reply
from gary.core.messaging.rpc import Responder
from gary.core.tasks import Future, TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol.operations import Operation

if TYPE_CHECKING:
    import typing_extensions  # Python 3.11 has no defaults for type variables.

    Item = typing_extensions.TypeVar("Item", bound=Mapping[str, object], contravariant=True, default=Any)
else:
    Item = TypeVar("Item")

Json = dict[str, Any]
CONFINED = "confined"


@dataclass(frozen=True, slots=True)
class Command(Generic[Item]):
    """One request to the agent. Its handler returns the reply, and may ``send`` items before that.

    ``command[NAME]`` is a validated field of the operation. ``arguments`` also has whatever else the caller has sent.
    ``asker`` is the requesting node, if another node sent or relayed the request. ``operator`` is the public key of
    the operator who signed the command. A command from this node or its API socket has neither.
    """

    operation: Operation
    arguments: Mapping[str, Any]
    responder: Responder
    asker: NodeId = ""
    operator: bytes = b""

    def __getitem__(self, name: str) -> Any:
        return self.arguments[name]

    def send(self, item: Item) -> None:
        self.responder.item(item)

    @property
    def is_confined(self) -> bool:
        """Whether it is signed by a key that is no admin. This is an argument, so that it is forwarded to members."""
        return self.has_flag(CONFINED)

    def has_flag(self, name: str) -> bool:
        """Whether the argument is true. It need not be a field of the operation."""
        return self.arguments.get(name) is True


def deployment_name(arguments: Mapping[str, Any]) -> str:
    """Return the name of the deployment that a command refers to, or an empty string if there is no valid one."""
    spec = arguments.get("spec")
    name = spec.get("name") if isinstance(spec, dict) else arguments.get("app")
    return name if isinstance(name, str) and name.isprintable() else ""


def save(here: CommandedNode, command: Command, deployment: Deployment, draft: Draft) -> Future[float]:
    """Write the change of ``command``, and wait until it is on disk. Cancelling the wait does not undo it."""
    command.responder.has_acted, saved = True, Future[float]()
    deployment.write(draft, here.clock.now, saved.set)
    deployment.evaluate(here.clock.now)
    return saved


@contextlib.contextmanager
def failing_as(code: ErrorCode, prefix: str, hint: str = "") -> Iterator[None]:
    """Report a ``TaskFailed`` in the block with this code and hint, and with ``prefix`` before its reason."""
    try:
        yield
    except TaskFailed as error:
        raise CommandError(code, prefix + error.message, hint) from error


class LocalResponder:
    """Sends the reply to a command that arrived on this node's own API socket."""

    def __init__(self, emit: Callable[[Sequence[Reply]], None], command: int) -> None:
        self._emit = emit
        self._command = command
        self.is_cancelled = False
        self.has_acted = False
        self.is_full = False

    def item(self, item: Mapping[str, Any]) -> None:
        self._reply(Reply(self._command, item, last=False))

    def end(self, item: Mapping[str, Any]) -> None:
        self._reply(Reply(self._command, item))

    def fail(self, error: CommandError) -> None:
        self._reply(Reply(self._command, error=error.to_json()))

    def _reply(self, reply: Reply) -> None:
        if not self.is_cancelled:
            self._emit([reply])
            self.is_cancelled = reply.last
