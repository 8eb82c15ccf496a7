"""Gets a command to a node that can run it: the local agent, or one to which that agent redirects.

The local agent is told the name of a deployment only if it stores the deployment, or is to create it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from gary.core.client.local_agent import LocalAgent, reply_in
from gary.core.client.missing_access import MissingAccess
from gary.core.client.signing import Signer
from gary.core.messaging.stream_batches import unpacked
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import CLUSTER_KEYS, Operation, Trait

if TYPE_CHECKING:
    from gary.protocol.operations import Item, Reply
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.routing import HoldersReply, Location

REMOVAL_WAIT_S = 60.0
REMOVAL_POLL_S = 0.5

T = TypeVar("T")


class Router:
    """Its methods raise ``CommandError``. Without ``sleep``, it does not wait for a removal."""

    def __init__(self, agent: LocalAgent, signer: Signer, sleep: Callable[[float], object] | None) -> None:
        self.agent = agent
        self._signer = signer
        self._sleep = sleep

    def to_cluster(
        self, operation: Operation[Reply, Item], arguments: Mapping[str, Any]
    ) -> Iterator[Reply | Item | Gap]:
        """Run a cluster-wide command on the local agent, or, if it redirects, as a signed command."""
        try:
            yield from self.agent.stream(operation, arguments)
            return
        except CommandError as error:
            if error.code is not ErrorCode.ELSEWHERE or not operation.handler_for(CLUSTER_KEYS):
                raise
            found = _location_in(error)
            if Trait.WITHOUT_DEPLOYMENT in operation.traits and found["deployment"]:
                raise  # The command is for an application that other nodes store.
        yield from self._signer.send_to_any(found, operation, "", "", arguments)

    def to_deployment(
        self, name: str, operation: Operation[Reply, Item], arguments: Mapping[str, Any], listed: Location | None = None
    ) -> Iterator[Reply | Item | Gap]:
        """Run a command for the deployment ``name`` on the local agent, or, if it redirects, on a member node.

        ``listed``: where a listing has just found the deployment. That saves the slow hash of its name.
        """
        if listed and listed["holders"]:
            found, app = listed, listed["deployment"]
        else:
            try:
                app = name if listed else self.agent.pseudonym(name)
                yield from self.agent.stream(operation, {**arguments, "app": app})
                return
            except CommandError as error:
                if error.code is not ErrorCode.ELSEWHERE:
                    raise
                found, app = _location_in(error), self.agent.pseudonym(name)
        rest = {key: value for key, value in arguments.items() if key != "app"}
        if operation is ops.LOGS:
            lines: Iterator[Any] = unpacked(self._signer.send_to_any(found, ops.LOGS, app, name, rest))
            yield from lines
        else:
            yield from self._signer.send_to_any(found, operation, app, name, rest)

    def to_deployer(
        self, found: HoldersReply, name: str, operation: Operation[Reply, Item], arguments: Mapping[str, Any]
    ) -> Iterator[Reply | Item | Gap]:
        """Run a deploy step on the local agent if it is a member or the deployment is new, otherwise on a member.

        In the second case, the local agent sees neither the spec nor any registry credentials.
        """
        if found["here"] or not found["holders"]:
            try:
                yield from self.to_cluster(operation, {**arguments, "operator": self._signer.credential(name)})
            except CommandError as error:
                if error.code is not ErrorCode.ELSEWHERE:
                    raise
                message = f"cannot deploy {name!r}: another command has just deployed it on other nodes"
                raise CommandError(
                    ErrorCode.CONFLICT, message, "nothing was changed; deploy again to update it"
                ) from error
            return
        try:
            yield from self._signer.send_to_any(found, operation, self.agent.pseudonym(name), name, arguments)
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
            message = f"cannot deploy {name!r}: it is still being removed from other nodes"
            raise CommandError(ErrorCode.CONFLICT, message, "try again in a moment", {"removed": True}) from error

    def to_backups(
        self, name: str, operation: Operation[Reply, Item], arguments: Mapping[str, Any]
    ) -> Iterator[Reply | Item | Gap]:
        """Run a command on a member, or on the local agent if the application does not exist."""
        known = self.agent.holders(name)
        found: Location = known
        if known["here"] or not known["holders"]:
            try:
                yield from self.to_cluster(
                    operation, {**arguments, "app": name, "operator": self._signer.credential(name)}
                )
                return
            except CommandError as error:
                if error.code is not ErrorCode.ELSEWHERE:
                    raise
                found = _location_in(error)
        yield from self._signer.send_to_any(found, operation, self.agent.pseudonym(name), name, arguments)

    def call(self, name: str, operation: Operation[Reply]) -> Reply:
        return reply_in(operation, self.to_deployment(name, operation, {}))

    def deploy(self, found: HoldersReply, name: str, arguments: Mapping[str, Any]) -> DeployReply:
        return reply_in(ops.DEPLOY, self.to_deployer(found, name, ops.DEPLOY, arguments))

    def deploy_as_is(self, name: str, arguments: Mapping[str, Any]) -> DeployReply:
        """Deploy a spec that needs no other step."""
        return self.after_removal(lambda: self.deploy(self.agent.holders(name), name, arguments))

    def after_removal(self, deploy: Callable[[], T]) -> T:
        """Repeat ``deploy`` while it is refused because nodes still have the removed application."""
        for _ in range(round(REMOVAL_WAIT_S / REMOVAL_POLL_S)):
            try:
                return deploy()
            except CommandError as error:
                if self._sleep is None or error.details.get("removed") is not True:
                    raise
                self._sleep(REMOVAL_POLL_S)
        return deploy()

    def missing_access(self, name: str, operation: Operation) -> MissingAccess | None:
        """Return the error of an ``operation`` that changes nothing, if it fails only for lack of a grant."""
        app = self.agent.pseudonym(name)
        try:
            if (found := self.agent.holders(name))["holders"]:
                list(self._signer.send_to_any(found, operation, app, name, {}))
        except CommandError as error:
            return error if isinstance(error, MissingAccess) else None
        return None


def _location_in(redirection: CommandError) -> Location:
    details: Mapping[str, Any] = redirection.details
    return {
        "deployment": details.get("deployment", ""),
        "holders": details.get("holders", []),
        "removed": details.get("removed") is True,
    }
