"""Hand over this node's stateless replicas before its host shuts down, within a time limit.

1. The node drains, as for ``gary drain``, but does not store that. It waits only while the handovers make progress.
   Meanwhile it stops the replicated services, sends their final snapshots, and hands over its floating addresses.
2. It takes the remaining replicas out of service, if their services also run on other nodes.
3. It waits until the other members know all this, and exits. The container engine then stops what is left.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.deployments.containers.connection_draining import DRAIN_S, Wait
from gary.core.io.effects import Exit
from gary.core.node import Node
from gary.core.nodes.drain_progress import LocalSlot, is_advancing, is_stopping, unfinished_slots
from gary.core.storage.stored_records import put_shutdown

POLL_S = 0.25
STALLED_S = 8.0
"""The handovers are given up when none has advanced for this long. It allows for two members that fail to recruit."""
REPLICATION_S = 2.0
"""How long to wait for the other members to store this node's last changes."""
LAST_STEPS_S = POLL_S + REPLICATION_S + DRAIN_S


class HostShutdown:
    """One shutdown of the host. It ends with the effect ``Exit``, at the latest after ``limit_s``."""

    def __init__(self, here: Node, limit_s: float) -> None:
        now = here.clock.now
        self._here = here
        self._until = now + limit_s
        self._handovers_until = now + max(limit_s / 2, limit_s - LAST_STEPS_S)
        self._advanced_at = now

    def begin(self, exit_when_saved: Callable[[], None]) -> None:
        here = self._here
        here.persist([put_shutdown(here.boot_epoch)])
        here.replicator.begin_exit()
        if here.cluster.is_isolated or here.clock.now >= self._until:
            exit_when_saved()
            return
        here.events.tell("drain", "the host is shutting down; moving this node's stateless replicas to other nodes")
        here.advertising.is_shutting_down = True
        here.announce_offers()
        here.replicator.shut_down()
        here.clock.after(POLL_S, self._watch_handovers)

    def _watch_handovers(self, now: float) -> None:
        here = self._here
        unfinished = awaited = unfinished_slots(here.deployments.values(), here.node)
        if not here.cluster.has_accepting_peer:
            awaited = [local for local in unfinished if is_stopping(local, here.node)]
        if any(is_advancing(local, here.node) for local in awaited):
            self._advanced_at = now
        is_progressing = awaited and now < self._advanced_at + STALLED_S * here.pace
        has_address = any(map(here.addresses.is_handing_over, here.deployments))
        if (is_progressing or has_address or here.replicator.is_shutting_down) and now < self._handovers_until:
            here.clock.after(POLL_S, self._watch_handovers)
        else:
            self._take_out_of_service(unfinished)

    def _take_out_of_service(self, unfinished: Sequence[LocalSlot]) -> None:
        here, drain_s = self._here, 0.0
        for local in unfinished:
            message = "the replica was not handed over before the shutdown"
            here.events.tell("drain", message, deployment=local.application, slot=local.slot)
        for deployment in here.deployments.values():
            if deployment.handover.take_out_of_service(deployment.state, deployment.view()):
                here.evaluate(deployment.id)
                drain_s = DRAIN_S

        def replicate(now: float) -> None:
            until = now + REPLICATION_S * here.pace
            waits = [deployment.when_replicated(until) for deployment in here.deployments.values()]
            self._exit_after(waits, until, drain_s)

        here.clock.after(POLL_S, replicate)

    def _exit_after(self, waits: Sequence[Wait], until: float, drain_s: float) -> None:
        """Exit ``drain_s`` after all ``waits`` are over, or after they have timed out at ``until``."""
        clock = self._here.clock
        if clock.now < min(until, self._until - POLL_S) and not all(is_over() for is_over in waits):
            clock.after(POLL_S, lambda now: self._exit_after(waits, until, drain_s))
        else:
            clock.after(max(0.0, min(drain_s, self._until - clock.now)), lambda now: self._here.emit([Exit()]))
