"""Decide whether an agent may start as the node on its disk, before it gossips or touches a container."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from gary.core.nodes.clones.location import GAVE_WAY, WAITING, AgentLocation, LocationRecord
from gary.model.identity import NodeId
from gary.storage.base import DeleteRecord, DropDocument, Stored, Write
from gossip import Claim, Lane, Peer, Send, Status
from gossip.membership.inquiry import Answered, Asked, answer, inquiry, read

ROUND_S: Final = 0.5
"""The interval at which the driver calls ``ask``."""
PEERS_PER_ROUND: Final = 3
ANSWER_S: Final = 1.0
"""How long a host whose hardware is unchanged waits for answers."""
OTHER_MACHINE_ANSWER_S: Final = 5.0
REBOOT_S: Final = 60.0
"""How long the node must have been down before other hardware continues as it. The original may be rebooting."""
GIVE_WAY_S: Final = 30.0
"""How long a host that has not moved keeps asking whether the other one has given way."""


class StartCheck:
    """Asks ``peers`` where the node is, and asks each of its other addresses whether it runs there.

    ``original``: the address at which it does, or empty. That outlasts the original, whose data is newer than this
    host's. ``elsewhere``: the addresses that are asked.
    """

    def __init__(
        self, node: NodeId, peers: Sequence[Peer], last: LocationRecord, here: AgentLocation, now: float
    ) -> None:
        before = last.location
        self._node, self._peers, self._last, self._here = node, list(peers), last, here
        self._began_at = self._asked_at = now
        self._is_other_machine = before.machine != here.machine and before.boot_id != here.boot_id
        self._has_moved = last.is_recent or (before.local, before.machine) != (here.local, here.machine)
        self._unanswered = {peer.address for peer in peers}
        self._claim: Claim | None = None
        self._down_since = -math.inf
        self.original = last.original
        left = (before.local, before.advertised) if before.local != here.local else ()
        known = (last.original, *left, *(last.former if last.is_recent else ()))
        self.elsewhere = [address for address in dict.fromkeys(known) if address not in ("", here.local)]

    def ask(self, now: float) -> list[Send]:
        if self.original and (self._has_moved or now > self._began_at + GIVE_WAY_S):
            return []
        asked = self._peers[:PEERS_PER_ROUND]
        self._peers = self._peers[PEERS_PER_ROUND:] + asked
        # Each inquiry uses the lane of its answer, which then needs no connection to this host.
        sends = [Send(peer, Lane.BULK, inquiry(self._node, self._here.local, 0)) for peer in asked]
        return sends + [self._inquire(address) for address in self.elsewhere]

    def _inquire(self, address: str) -> Send:
        number = self.elsewhere.index(address)
        return Send(Peer(self._node, address), Lane.PROBE, inquiry(self._node, self._here.local, number))

    def received(self, sender: NodeId, frame: bytes, now: float) -> list[Send]:
        match read(self._node, sender, frame):
            case Asked(number, address) if self.original or not self._has_moved:
                reason = GAVE_WAY if self._has_moved else WAITING
                return [Send(Peer(self._node, address), Lane.PROBE, answer(self._node, number, reason))]
            case Answered(number, reason) if 0 <= number < len(self.elsewhere):
                if reason != GAVE_WAY:
                    self.original = self.elsewhere[number]
                elif not self._has_moved:
                    self.original = ""
            case Claim() as claim if self._claim is None or claim.member.precedence >= self._claim.member.precedence:
                return self._hear(claim, now)
        return []

    def _hear(self, claim: Claim, now: float) -> list[Send]:
        self._claim, address = claim, claim.member.address
        self._down_since = now - claim.down_for_s
        self._unanswered.clear()
        is_alive_there = claim.member.status is Status.ALIVE and address in self.elsewhere
        if is_alive_there and not self.original and now > self._began_at + REBOOT_S:
            self.original = address  # This host cannot reach it, but the peers would have noticed its death by now.
        if address in (*self.elsewhere, self._here.advertised, self._here.local):
            return []
        self.elsewhere.append(address)
        self._asked_at = now
        return [self._inquire(address)]

    def unreachable(self, peer: Peer) -> None:
        self._unanswered.discard(peer.address)

    def may_start(self, now: float) -> bool:
        if self.original:
            return False
        if self.elsewhere and self._is_other_machine:
            return now >= max(self._asked_at + OTHER_MACHINE_ANSWER_S, self._down_since + REBOOT_S)
        return not (self.elsewhere or self._unanswered) or now >= self._asked_at + ANSWER_S

    @property
    def record(self) -> LocationRecord:
        """The record to store once the agent may start, or has found the original."""
        last, here = self._last, self._here
        if self.original:
            return replace(last, original=self.original)
        was_local = here.advertised == here.local or (last.was_local and here.advertised == last.location.advertised)
        is_same_boot = (last.location.machine, last.location.boot_id) == (here.machine, here.boot_id)
        if self.elsewhere and self._has_moved and not is_same_boot:
            return LocationRecord(here, was_local, tuple(self.elsewhere), is_recent=True)
        return LocationRecord(here, was_local, last.former, last.is_recent)


def new_node_writes(stored: Stored) -> list[Write]:
    """Return the writes that make a clone a new node. The original has this state too, and no volume is touched."""
    records = (DeleteRecord(table, key) for table, keys in stored.records.items() for key in keys)
    return [*records, *map(DropDocument, stored.documents)]
