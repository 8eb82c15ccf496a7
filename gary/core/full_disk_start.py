"""A node that starts on a full disk is silent until its new boot epoch is written (rule 3).

Meanwhile it runs what its disk says that it promised, and takes on nothing. Gossip has not started, so its peers hold
it dead. Once the disk has taken the epoch, the node looks for them as after any restart.
"""

from __future__ import annotations

from gary.core.boot import Boot
from gary.core.node import Node
from gary.errors import CommandError, ErrorCode

_ANSWERED = frozenset(
    {
        *("version", "doctor", "events", "trust", "invitations", "volumes", "remove_volume"),
        *("ps", "status", "promises", "endpoints", "holders", "network", "secret", "logs"),
    }
)
"""The operations that need neither the disk nor a peer."""
_FIX = "make room or repair the disk; the agent goes on by itself"


class FullDiskStart:
    """``reason``: why the disk has not taken this node's start; empty once it has."""

    def __init__(self, here: Node, boot: Boot) -> None:
        self.reason = boot.failure
        self._here = here
        self._boot = boot

    def begin(self) -> None:
        """Give the disk once more what it has refused, ahead of all other writes."""
        self._here.events.tell("storage", f"{self._explanation}: {_FIX}")
        self._here.persist(self._boot.unwritten, self._end)

    def refusal(self, operation: str) -> CommandError | None:
        """Why a local command is not carried out; None if it is."""
        if not self.reason or operation in _ANSWERED:
            return None
        return CommandError(ErrorCode.UNAVAILABLE, self._explanation, _FIX)

    @property
    def _explanation(self) -> str:
        return f"this node cannot write to its disk ({self.reason}), so it runs what it promised and talks to no peer"

    def _end(self, now: float) -> None:
        here, peers = self._here, self._boot.peers
        self.reason = ""
        here.events.tell("storage", "the disk can be written again: this node looks for its peers")
        # Nobody was looked for until now, so nobody has been missing for long.
        here.cluster.start((peer.node for peer in peers), (), now)
        here.perform_swim(here.swim.start(now, peers))
        for deployment in here.deployments.values():
            deployment.replication.resume(now)
        here.evaluate_all()
