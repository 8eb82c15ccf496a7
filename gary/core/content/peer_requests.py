"""What a member asks its fellows about content. They answer in ``gary.core.commands.content``."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from typing import Any

from gary.core.content.artifacts import guardians
from gary.core.content.node import ContentNode
from gary.core.deployments.deployment import Deployment
from gary.errors import CommandError
from gary.identity import NodeId
from gary.transfer.base import Source, Ticket

HOLDINGS = "content_holdings"
TICKET = "content_ticket"
HOLDINGS_WAIT_S = 2.5
TICKET_WAIT_S = 6.0
"""The other side may have to start its courier."""
OTHERS_ASKED_MAX = 8
_PORT_MAX = 65535


class Holding(StrEnum):
    """How it stands with some content at one member."""

    HELD = "held"
    COMING = "coming"
    ABSENT = "absent"
    FAILING = "failing"


Holdings = Mapping[str, Holding]
"""By key. Content of which the member has not heard is left out."""


class PeerRequests:
    """The other live holders of one document."""

    def __init__(self, here: ContentNode, deployment: Deployment) -> None:
        self._node = here
        self._deployment = deployment

    def to_ask(self) -> list[NodeId]:
        """Those that are likely to have content, and some others by chance."""
        state, view = self._deployment.state, self._deployment.view()
        likely = {*guardians(state, view), *view.draining, *(generation.author for generation in state.specs)}
        live = [node for node in state.holders if node in view.alive and node != view.node]
        self._node.rng.shuffle(live)
        others = [node for node in live if node not in likely]
        return [node for node in live if node in likely] + others[:OTHERS_ASKED_MAX]

    def survey(
        self, keys: Sequence[str], heard: Callable[[Mapping[NodeId, Holdings], bool], None], *, recount: bool = False
    ) -> None:
        """With each answer ``heard`` gets all so far, and whether it was the last. Who does not answer has told of
        nothing. With ``recount`` they count the copies, too.
        """
        nodes, asked = self.to_ask(), {"keys": keys, "recount": True} if recount else {"keys": keys}
        answers: dict[NodeId, Holdings] = {}

        def answered(node: NodeId, said: Mapping[str, Any]) -> None:
            answers[node] = {key: Holding(said[key]) for key in keys if said.get(key) in tuple(Holding)}
            heard(answers, len(answers) == len(nodes))

        def failed(node: NodeId, reason: str) -> None:
            answered(node, {})

        for node in nodes:
            self._ask(node, HOLDINGS, asked, HOLDINGS_WAIT_S, partial(answered, node), partial(failed, node))
        if not nodes:
            heard(answers, True)

    def ask_for_ticket(
        self, node: NodeId, key: str, given: Callable[[Source, NodeId], None], failed: Callable[[str], None]
    ) -> None:
        """``given`` also gets the fellow that has asked there just before, or nobody."""
        name = self._node.cluster.display_name(node)

        def answered(said: Mapping[str, Any]) -> None:
            member = self._node.swim.member(node)
            match said:
                case {"port": int(port), "certificate": str(shown), "secret": str(secret), "after": str(after)} if (
                    member is not None and 0 < port <= _PORT_MAX
                ):
                    host = member.address.rpartition(":")[0].strip("[]")
                    is_peer = after != self._node.node and after in self._deployment.state.holders
                    given(Source(name, host, Ticket(port, shown, secret)), after if is_peer else "")
                case _:
                    failed(f"{name} gave no ticket")

        self._ask(node, TICKET, {"key": key}, TICKET_WAIT_S, answered, lambda reason: failed(f"{name}: {reason}"))

    def _ask(
        self,
        node: NodeId,
        operation: str,
        arguments: Mapping[str, Any],
        wait_s: float,
        answered: Callable[[Mapping[str, Any]], None],
        failed: Callable[[str], None],
    ) -> None:
        """Exactly one of the two is called, whatever the other side sends."""
        here, is_open = self._node, True
        request: int

        def end(tell: Callable[[], None]) -> None:
            nonlocal is_open
            here.requests.cancel(request)
            if is_open:
                is_open = False
                tell()

        try:
            request = here.requests.ask(
                node,
                operation,
                {"deployment": self._deployment.id, **arguments},
                here.clock.now,
                timeout_s=wait_s * max(1.0, here.pace),
                heard=lambda item, last: end(partial(answered, item)),
                failed=lambda error: end(partial(failed, error.message)),
            )
        except CommandError as error:
            failed(error.message)
