"""Start the agent on a full or failing disk: it contacts no peers until the start is recorded on disk (rule 3).

Until the new boot epoch is written, the node runs the containers that its stored promises list and accepts no new work.
Gossip has not started, so peers consider the node dead. Once the write succeeds, the node contacts its peers as after
any restart.
"""

from __future__ import annotations

from gary.core.boot import Boot
from gary.core.node import Node
from gary.model.errors import CommandError, ErrorCode
from gary.protocol.operations import OPERATIONS, Trait

_FIX = "free up space or repair the disk; the agent resumes automatically"


class FullDiskStart:
    """The degraded mode of an agent that could not write to its disk at startup.

    ``reason`` is the write error. It is empty once the write has succeeded.
    """

    def __init__(self, here: Node, boot: Boot) -> None:
        self.reason = boot.failure
        self._here = here
        self._boot = boot

    def begin(self) -> None:
        """Retry the startup writes that failed, ahead of all other writes."""
        self._here.events.tell("storage", f"{self._explanation}: {_FIX}")
        self._here.persist(self._boot.unwritten, self._end)

    def refusal(self, operation: str) -> CommandError | None:
        """Return an error if ``operation`` is unavailable while the disk is not writable, otherwise None."""
        if not self.reason or (operation in OPERATIONS and Trait.ON_FULL_DISK in OPERATIONS[operation].traits):
            return None
        return CommandError(ErrorCode.UNAVAILABLE, self._explanation, _FIX)

    @property
    def _explanation(self) -> str:
        return (
            f"this node cannot write to its disk ({self.reason}), so it only runs its existing containers and "
            "contacts no other nodes"
        )

    def _end(self, now: float) -> None:
        here, peers = self._here, self._boot.peers
        self.reason = ""
        here.events.tell("storage", "the disk is writable again; reconnecting to the other nodes")
        # No peer was contacted until now, so their downtime counts from this moment.
        here.cluster.start((peer.node for peer in peers), (), now)
        here.perform_swim(here.swim.start(now, peers))
        for deployment in here.deployments.values():
            deployment.sync.resume(now)
        here.evaluate_all()
