"""Find a peer from which to download an image or file.

The first peer that reports a complete copy is asked for a ticket. With the ticket, it names the node that asked just
before. That node is the preferred source, even while it is still downloading. Downloads thus form a chain, and each
host sends the content once.

The chain has no cycles: each node follows one that asked earlier, and a node that is retrying follows none.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from gary.core.images.peer_requests import Holding, Holdings, PeerRequests
from gary.model.identity import NodeId
from gary.transfer.base import Source

NO_SOURCE = "no reachable node of the deployment has a copy"


class Search:
    """One search for peers that have an image or file. It ends by calling ``found(sources)`` or ``failed(reason)``.

    ``tried`` lists the peers chosen in earlier searches, most recent last. The newly chosen peer is moved to its end.
    """

    def __init__(
        self,
        peers: PeerRequests,
        key: str,
        tried: list[NodeId],
        found: Callable[[tuple[Source, ...]], None],
        failed: Callable[[str], None],
    ) -> None:
        self._peers = peers
        self._key = key
        self._tried = tried
        self._found = found
        self._failed = failed
        self._may_follow = not tried
        self._has_chosen = False

    def begin(self) -> None:
        self._peers.survey([self._key], self._on_answers)

    def _on_answers(self, answers: Mapping[NodeId, Holdings], is_last: bool) -> None:
        if self._has_chosen:
            return
        holders = [node for node, holdings in answers.items() if holdings.get(self._key) is Holding.HELD]
        untried = [node for node in holders if node not in self._tried]
        if untried:
            self._choose(untried[0])
        elif is_last and holders:
            self._choose(min(holders, key=self._tried.index))
        elif is_last:
            self._failed(NO_SOURCE)

    def _choose(self, holder: NodeId) -> None:
        self._has_chosen = True
        self._tried[:] = [*(node for node in self._tried if node != holder), holder]
        self._peers.ask_for_ticket(holder, self._key, self._on_ticket, self._failed)

    def _on_ticket(self, holder: Source, before: NodeId) -> None:
        if before and self._may_follow:
            self._peers.ask_for_ticket(
                before, self._key, lambda link, _: self._found((link, holder)), lambda _: self._found((holder,))
            )
        else:
            self._found((holder,))
