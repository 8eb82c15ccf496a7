"""One attempt to get some content from a fellow.

The first fellow that says it has all of it is asked for a ticket. With the ticket it names who has asked just before.
That one is the preferred source, while it is still receiving. So newcomers form a chain, and each host sends once.

A chain has no circle: everybody follows somebody who has asked earlier, and who has tried before follows nobody.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from gary.core.content.peer_requests import Holding, Holdings, PeerRequests
from gary.identity import NodeId
from gary.transfer.base import Source

NOBODY_HAS_IT = "no member in reach has it"


class Search:
    """Ends in ``found(sources)`` or ``failed(reason)``.

    ``tried``: the holders that were chosen before, the latest last. The one that is chosen now goes to its end.
    """

    def __init__(
        self,
        fellows: PeerRequests,
        key: str,
        tried: list[NodeId],
        found: Callable[[tuple[Source, ...]], None],
        failed: Callable[[str], None],
    ) -> None:
        self._peers = fellows
        self._key = key
        self._tried = tried
        self._found = found
        self._failed = failed
        self._may_follow = not tried
        self._has_chosen = False

    def begin(self) -> None:
        self._peers.survey([self._key], self._heard)

    def _heard(self, answers: Mapping[NodeId, Holdings], is_last: bool) -> None:
        if self._has_chosen:
            return
        holders = [node for node, said in answers.items() if said.get(self._key) is Holding.HELD]
        untried = [node for node in holders if node not in self._tried]
        if untried:
            self._choose(untried[0])
        elif is_last and holders:
            self._choose(min(holders, key=self._tried.index))
        elif is_last:
            self._failed(NOBODY_HAS_IT)

    def _choose(self, holder: NodeId) -> None:
        self._has_chosen = True
        self._tried[:] = [*(node for node in self._tried if node != holder), holder]
        self._peers.ask_for_ticket(holder, self._key, self._given, self._failed)

    def _given(self, holder: Source, before: NodeId) -> None:
        if before and self._may_follow:
            self._peers.ask_for_ticket(
                before, self._key, lambda link, _: self._found((link, holder)), lambda _: self._found((holder,))
            )
        else:
            self._found((holder,))
