"""Sends signed commands through the local agent to other nodes.

Neither the local agent nor a node that claims to hold a deployment is trusted. So that node must present the
operator's verification secret before it is sent anything, and all traffic with it is encrypted end to end.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

from gary.core.client.local_agent import LocalAgent, reply_in
from gary.core.client.missing_access import MissingAccess, MissingGrant
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.operations import Operation, Trait
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.access.trust.envelope import Entropy
    from gary.core.access.trust.keys import KeyPair
    from gary.core.client.shared_access import SharedCredential
    from gary.protocol.operations import Item, Reply
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.routing import Location

HELLO_WAIT_S = 3.0
COMMAND_TIMEOUT_S = 30.0
TRY_NEXT_NODE_ON = (ErrorCode.UNAVAILABLE, ErrorCode.NOT_FOUND, ErrorCode.ELSEWHERE)
"""Errors after which the next node is tried. For example, a node may not have received a new CA key yet."""


@dataclass(frozen=True, slots=True)
class Recipient:
    """A node that claims to hold a deployment, with the data needed to encrypt a command for it."""

    node: NodeId
    key: bytes
    boot_epoch: int
    name: str


class _Unauthorized(CommandError):
    """A node has refused the handshake, because the deployment does not list the operator's key."""


class Signer:
    """``load()`` returns the operator's key pair, and is called only on first use. ``wall_s()`` returns Unix time."""

    def __init__(
        self, agent: LocalAgent, load: Callable[[], KeyPair], entropy: Entropy, wall_s: Callable[[], float]
    ) -> None:
        self._agent = agent
        self._load = load
        self._entropy = entropy
        self._wall_s = wall_s

    @cached_property
    def key(self) -> KeyPair:
        return self._load()

    def credential(self, name: str) -> str:
        """Return the credential that another user needs to grant this operator access to the deployment ``name``.

        With an empty name, it is for the cluster.
        """
        from gary.core.access.trust.credentials import credential

        return str(credential(self.key, name, self._agent.cluster))

    def shared_credential(self, name: str) -> SharedCredential:
        """Like ``credential``, but also for the external secrets and shared networks of the application ``name``."""
        from gary.core.client.shared_access import shared_credential

        return shared_credential(self.key, name, self._agent.cluster)

    def send_to_any(
        self,
        found: Location,
        operation: Operation[Reply, Item],
        deployment: str,
        name: str,
        arguments: Mapping[str, Any],
    ) -> Iterator[Reply | Item | Gap]:
        """Send a signed command to each node in ``found`` in turn, until one of them runs it.

        ``deployment`` is empty for a cluster-wide command. ``name`` is empty if the node is to report the deployment's
        name.
        """
        failures: list[CommandError] = []
        holders = _recipients(found)
        for holder in holders:
            failure = yield from self._try_holder(holder, operation, deployment, name, arguments)
            if failure is None:
                return
            failures.append(failure)
        failure = _most_informative(failures)
        is_misnamed_preview = failure.details.get("has_pattern") and operation.handler_for(ops.Caller.CREATOR)
        if name and isinstance(failure, _Unauthorized) and not (failure.details.get("is_drill") or is_misnamed_preview):
            nodes = sorted(
                holder.name for holder, error in zip(holders, failures, strict=True) if isinstance(error, _Unauthorized)
            )
            grant = MissingGrant(name, self._grant_command(name, operation), tuple(nodes))
            raise MissingAccess(failure.message, [grant]) from failure
        if found.get("removed") is True and failure.code in (ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT):
            message = "the deployment was removed; only nodes that have not learned of the removal yet still have it"
            raise CommandError(ErrorCode.NOT_FOUND, message, "run 'gary ps' to list the deployments")
        raise failure

    def _grant_command(self, name: str, operation: Operation) -> str:
        """Return the command that gives this operator access to ``name``, after ``operation`` was refused."""
        role = {"--role": self._agent.version.get("is_key_socket") is True and str(operation.least_role())}
        if operation is ops.NETWORK or _is_secret(name) or role["--role"] == "view":
            return shell_command("gary grant {} {} {}", name, self.credential(name), role)
        return shell_command("gary grant {} {} --with-shared {}", name, self.shared_credential(name), role)

    def _try_holder(
        self,
        holder: Recipient,
        operation: Operation[Reply, Item],
        deployment: str,
        name: str,
        arguments: Mapping[str, Any],
    ) -> Generator[Reply | Item | Gap, None, CommandError | None]:
        """Send a signed command to ``holder`` and yield its response. Return an error worth retrying elsewhere; raise
        others.
        """
        if deployment:
            try:
                self._verify_holder(holder, deployment, name, may_be_shared=_fits_shared(operation, name, arguments))
            except CommandError as error:
                return error  # After any error here, the node has not proved that it is a member.
        has_begun = False
        try:
            for item in self._send(holder, operation, deployment, arguments, COMMAND_TIMEOUT_S):
                # A stream that the node has accepted must not move to another node unnoticed, even if it is quiet.
                has_begun |= bool(item) or arguments.get("follow") is True
                if item:
                    yield item
        except CommandError as error:
            if has_begun or error.code not in TRY_NEXT_NODE_ON:
                raise
            return error
        return None

    def _verify_holder(self, holder: Recipient, deployment: str, name: str, *, may_be_shared: bool) -> None:
        """Verify that ``holder`` really has the deployment: it must return this operator's verification secret.

        Raises ``CommandError`` otherwise. With ``may_be_shared``, the secret may also be one that ``gary grant
        --with-shared`` has derived. The secret of a grant for the cluster always counts, though all nodes know it.
        """
        answer = reply_in(ops.HELLO, self._send(holder, ops.HELLO, deployment, {}, HELLO_WAIT_S))
        reported_name = str(answer.get("name", ""))
        own = self.shared_credential(name or reported_name)
        watchwords = [own.application.watchword, self.shared_credential("").application.watchword]
        if may_be_shared:
            watchwords.append(own.derived(name or reported_name).watchword)
        if isinstance(original := answer.get("drill_of"), str):
            from gary.spec.drills import drill_name

            if drill_name(original) == reported_name:
                watchwords.append(self.shared_credential(original).application.watchword)
        if answer.get("watchword") not in watchwords or (name and reported_name != name):
            message = (
                f"{holder.name} claims to have the deployment, but does not know the verification secret for your key"
            )
            hint = (
                "the node may be an impostor, or access was granted with a wrong credential; 'gary key APP' "
                "prints the right one"
            )
            raise CommandError(ErrorCode.UNAVAILABLE, message, hint)

    def _send(
        self, holder: Recipient, operation: Operation, deployment: str, arguments: Mapping[str, Any], wait_s: float
    ) -> Iterator[Any]:
        from gary.core.access.trust.envelope import BadEnvelope, sign_command

        try:
            sent = sign_command(
                self.key,
                holder.key,
                deployment=deployment,
                node=holder.node,
                boot_epoch=holder.boot_epoch,
                at_s=self._wall_s(),
                operation=operation.name,
                arguments=arguments,
                entropy=self._entropy,
            )
            relayed = {
                "node": holder.node,
                "envelope": base64.b64encode(sent.envelope).decode(),
                "timeout_s": wait_s,
            }
            for answer in self._agent.stream(ops.RELAY, relayed):
                if "sealed" not in answer:
                    continue  # The relay reports lost items, which the sequence numbers also show.
                item = sent.open(_bytes(answer["sealed"]))
                if item.lost:
                    yield {"lost": item.lost}
                failure = error_in(item.content)
                if failure is not None and operation is ops.HELLO and failure.code is ErrorCode.REFUSED:
                    raise _Unauthorized(failure.code, failure.message, failure.hint, failure.details)
                if failure is not None:
                    raise failure
                yield item.content
        except BadEnvelope as error:
            message = f"the encrypted exchange with {holder.name} was tampered with or is invalid: {error}"
            hint = "the agent on this host, or that node, may be compromised"
            raise CommandError(ErrorCode.INTERNAL, message, hint) from error
        if not sent.is_answered:
            message = f"the response from {holder.name} was cut off"
            raise CommandError(
                ErrorCode.UNAVAILABLE, message, "the command may have succeeded; check before you try again"
            )


def _is_secret(name: str) -> bool:
    return "." in name  # Only the deployment name of an external secret has a dot.


def _fits_shared(operation: Operation, name: str, arguments: Mapping[str, Any]) -> bool:
    """Whether a command could be meant for a secret or a shared network, and reveals nothing of an application."""
    creates_network = operation is ops.DEPLOY and not arguments["spec"].get("services")
    return _is_secret(name) or Trait.ON_NETWORKS in operation.traits or creates_network


def _recipients(found: Location) -> list[Recipient]:
    """Parse the nodes that an agent lists as holding a deployment. Skip any whose key does not match its id."""
    from gary.core.access.trust.keys import node_id_of

    holders: list[Recipient] = []
    for entry in (each for each in found["holders"] if isinstance(each, dict)):
        match entry.get("node"), entry.get("key"), entry.get("epoch"), entry.get("name"):
            case str(node), str(key), int(boot_epoch), str(name):
                public = _public(key)
                if node_id_of(public) == node:
                    holders.append(Recipient(node, public, boot_epoch, name))
    return holders


def _public(key: str) -> bytes:
    try:
        return bytes.fromhex(key)
    except ValueError:
        return b""


def _bytes(sealed: object) -> bytes:
    try:
        return base64.b64decode(sealed, validate=True) if isinstance(sealed, str) else b""
    except (binascii.Error, ValueError):
        return b""


def _most_informative(failures: Sequence[CommandError]) -> CommandError:
    """Return the most informative error after all nodes failed: a refusal ranks highest, "not found" lowest."""
    order = (ErrorCode.REFUSED, ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE)
    ranked = sorted(failures, key=lambda failure: order.index(failure.code) if failure.code in order else len(order))
    if ranked:
        return ranked[0]
    return CommandError(ErrorCode.UNAVAILABLE, "cannot reach any node that has the deployment", "try again")
