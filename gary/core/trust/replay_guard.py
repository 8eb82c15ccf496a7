"""Protection against replay: a node carries out each order once, and only a short time after it was given.

An order names the node and the boot epoch of its present life. So nothing has to be remembered over a restart: the next
life has another epoch, and refuses all orders of this one. Within a life, the ids of the latest orders are remembered.
When there are too many, the oldest is forgotten, and from then on every order that is as old is refused. So an order
that was forgotten cannot come again, even if the node's clock is set back.
"""

from __future__ import annotations

import heapq

from gary.core.trust.envelope import SignedCommand
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId

WINDOW_S = 300.0
"""How far the clocks of an operator and of a node may be apart."""
REMEMBERED_MAX = 4096


class ReplayGuard:
    """The orders that ``node`` has carried out. Times are seconds since 1970 by this node's clock."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._taken: set[bytes] = set()
        self._oldest: list[tuple[float, bytes]] = []
        self._forgotten_at_s = float("-inf")

    def check(self, order: SignedCommand, boot_epoch: int, wall_s: float) -> None:
        """Raises ``CommandError`` if the order is not for this node in its present life, or may be a repeated one."""
        if order.node != self._node:
            raise CommandError(ErrorCode.REFUSED, "the order is for another node")
        if order.boot_epoch != boot_epoch:
            message = "the order is for another life of this node, which has started anew since"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again")
        apart_s = wall_s - order.at_s
        if abs(apart_s) > WINDOW_S:
            message = (
                f"the order was given {abs(apart_s) / 60:.0f} minutes {'ago' if apart_s > 0 else 'from now'} by the "
                f"clock of the node that is to carry it out; it takes orders of {WINDOW_S / 60:.0f} minutes at most"
            )
            raise CommandError(ErrorCode.REFUSED, message, "one of the two clocks is wrong: set it right")
        if order.id in self._taken:
            raise CommandError(ErrorCode.REFUSED, "the order was carried out before")
        if order.at_s <= self._forgotten_at_s:
            message = "the order is older than those that the node remembers: it may have been carried out before"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again, or on another node")

    def take(self, order: SignedCommand) -> None:
        """Remember a checked order, so that ``check`` refuses it from now on."""
        self._taken.add(order.id)
        heapq.heappush(self._oldest, (order.at_s, order.id))
        if len(self._oldest) > REMEMBERED_MAX:
            self._forgotten_at_s, forgotten = heapq.heappop(self._oldest)
            self._taken.discard(forgotten)

    def __len__(self) -> int:
        """How many are remembered."""
        return len(self._taken)
