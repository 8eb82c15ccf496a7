"""Ask a deployment's other nodes which images and files they have, and request tickets to download them.

The handlers are in ``gary.core.commands.images.content``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any

from gary.core.deployments.deployment import Deployment
from gary.core.images.artifacts import copy_candidates
from gary.core.images.node_interface import ContentNode
from gary.core.tasks import Future
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.transfer.base import Source, Ticket
from gossip import Member

if TYPE_CHECKING:
    from gary.protocol.operations import Reply
    from gary.protocol.replies.images import ContentHoldingsReply, ContentTicketReply, TicketFields

HOLDINGS_WAIT_S = 2.5
TICKET_WAIT_S = 6.0
"""This includes time for the peer to start its transfer worker."""
OTHERS_ASKED_MAX = 8
_PORT_MAX = 65535


class Holding(StrEnum):
    """The status of an image or file on one node."""

    HELD = "held"
    COMING = "coming"
    ABSENT = "absent"
    FAILING = "failing"


Holdings = Mapping[str, Holding]
"""The status by content key. Content that the node does not know of is left out."""


class PeerRequests:
    """A client for requests about images and files to the other live members of one deployment."""

    def __init__(self, here: ContentNode, deployment: Deployment) -> None:
        self._node = here
        self._deployment = deployment

    def to_ask(self) -> list[NodeId]:
        """Return the peers to ask: those likely to have the deployment's images and files, and a few random others."""
        state, view = self._deployment.state, self._deployment.view()
        likely = {*copy_candidates(state, view), *view.draining, *(generation.author for generation in state.specs)}
        live = [node for node in state.holders if node in view.alive and node != view.node]
        self._node.rng.shuffle(live)
        others = [node for node in live if node not in likely]
        return [node for node in live if node in likely] + others[:OTHERS_ASKED_MAX]

    def survey(
        self, keys: Sequence[str], heard: Callable[[Mapping[NodeId, Holdings], bool], None], *, recount: bool = False
    ) -> None:
        """Ask peers which of the images and files in ``keys`` they have.

        After each response, ``heard`` gets all responses so far and whether this was the last. A peer that does not
        respond counts as reporting nothing. With ``recount``, the peers also count the copies again.
        """
        nodes, asked = self.to_ask(), {"keys": keys, "recount": True} if recount else {"keys": keys}
        answers: dict[NodeId, Holdings] = {}

        def answered(node: NodeId, response: ContentHoldingsReply) -> None:
            answers[node] = {key: Holding(response[key]) for key in keys if response.get(key) in tuple(Holding)}
            heard(answers, len(answers) == len(nodes))

        def failed(node: NodeId, reason: str) -> None:
            answered(node, {})

        for node in nodes:
            request = self._ask(node, ops.CONTENT_HOLDINGS, asked, HOLDINGS_WAIT_S)
            request.then(partial(answered, node), partial(failed, node))
        if not nodes:
            heard(answers, True)

    def ask_for_ticket(
        self, node: NodeId, key: str, given: Callable[[Source, NodeId], None], failed: Callable[[str], None]
    ) -> None:
        """Request a ticket to download ``key`` from ``node``.

        ``given`` gets the source, and the peer that requested the same content just before, or an empty string.
        """
        name = self._node.cluster.display_name(node)

        def answered(response: ContentTicketReply) -> None:
            source, after = source_in(response, self._node.swim.member(node), name), response.get("after")
            if source is None or not isinstance(after, str):
                failed(f"{name} did not return a valid download ticket")
            elif error := self._node.cluster.address_error(node):
                failed(f"{name}: {error}")
            else:
                given(source, after if after != self._node.node and after in self._deployment.state.holders else "")

        request = self._ask(node, ops.CONTENT_TICKET, {"key": key}, TICKET_WAIT_S)
        request.then(answered, lambda reason: failed(f"{name}: {reason}"))

    def _ask(
        self, node: NodeId, operation: Operation[Reply], arguments: Mapping[str, Any], wait_s: float
    ) -> Future[Reply]:
        here, arguments = self._node, {"deployment": self._deployment.id, **arguments}
        return here.tasks.call(node, operation, arguments, wait_s * max(1.0, here.pace))


def source_in(response: TicketFields, member: Member | None, name: str) -> Source | None:
    """Return the download source in the response of ``member`` to a request for a ticket, or None if it is invalid."""
    match response.get("port"), response.get("certificate"), response.get("secret"):
        case int(port), str(certificate), str(secret) if member is not None and 0 < port <= _PORT_MAX:
            return Source(name, member.address.rpartition(":")[0].strip("[]"), Ticket(port, certificate, secret))
    return None
