"""The promises in a deployment's document: which node runs which slot, and how that goes."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from gary.model.identity import Claim, Generation, NodeId, Slot
from gary.model.reasons import NONE, Reason, ReasonCode


class PromiseState(StrEnum):
    STARTING = "starting"
    HEALTHY = "healthy"
    FAILING = "failing"
    WITHDRAWN = "withdrawn"
    UNFAMILIAR = "unfamiliar"
    """A state that only a newer Gary version knows. The node counts as running the slot."""


@dataclass(frozen=True, slots=True)
class Promise:
    """A node's record that it runs a slot (one replica) at a generation, with the replica's current state.

    ``boot_epoch``: the agent's boot epoch when it wrote this. A promise from before the agent's last start is no
    evidence of health. ``once_healthy``: the slot has been healthy at ``generation``; never reset. ``yielding``:
    another node may take over, because the slot keeps failing here or is being handed over. ``instead_of``: the
    yielding nodes that this promise replaces. ``further``: packed extra fields written by a newer Gary version.
    ``has_anonymous_data``: the slot has been healthy here with anonymous volumes. ``is_reserved``: because of such
    volumes, the slot waits for this node if it goes down. ``exposed``: the container's ports, if a proxy may need
    them. ``is_stopped``: the slot was stopped or scaled down, and its anonymous volumes are on this node.
    ``is_unwritten``: the node has seen that the service writes no files to them (see ``anonymous_volumes``).
    ``old_run``: the run of the container that a restart or a stop ends (see ``kept_containers``).
    ``wiring``: takes the place of that label of a sidecar which was restarted with its owner.
    ``databases``: the program and directory of each one that the container has outside its mounts (see ``layer_data``).
    ``filled_paths``: the host paths that the slot needs, and in which this node has seen files (see ``inventory``).
    """

    node: NodeId
    slot: Slot
    claim: Claim
    generation: Generation
    boot_epoch: int
    state: PromiseState
    once_healthy: bool = False
    yielding: bool = False
    instead_of: tuple[NodeId, ...] = ()
    reason: Reason = NONE
    further: bytes = b""
    has_anonymous_data: bool = False
    is_reserved: bool = False
    exposed: tuple[str, ...] = ()
    is_stopped: bool = False
    is_unwritten: bool = False
    old_run: str = ""
    wiring: str = ""
    databases: tuple[tuple[str, str], ...] = ()
    filled_paths: tuple[str, ...] = ()

    @property
    def reason_code(self) -> ReasonCode:
        return self.reason.code

    @property
    def has_data_outside_volumes(self) -> bool:
        """Whether the slot has data here that no volume has, such as a database in its container's own layer.

        Only this lists the kinds of such data. Placement, ties, drains, stops and predictions all follow from it.
        """
        return bool(self.databases)

    @property
    def has_unnamed_data(self) -> bool:
        """Whether the slot may have data here that the spec does not show, now or later."""
        return self.has_anonymous_data or self.has_data_outside_volumes

    @property
    def has_unnamed_files(self) -> bool:
        """Whether it may have written some of that already."""
        return (self.has_anonymous_data and not self.is_unwritten) or self.has_data_outside_volumes

    @property
    def is_slow_to_start(self) -> bool:
        """Whether a container with data fails its health check, and keeps running because it has not passed it yet."""
        return self.state is PromiseState.FAILING and self.reason.has_failed_checks

    @property
    def is_restarting(self) -> bool:
        """Whether a replica that has been healthy is expected back in a moment. It gets no traffic meanwhile."""
        return self.state is PromiseState.STARTING and self.once_healthy and self.reason_code is ReasonCode.RESTARTING

    @property
    def is_working(self) -> bool:
        """Whether the replica is healthy or restarting, so that an update must not give up its container lightly."""
        return self.state is PromiseState.HEALTHY or self.is_restarting

    @property
    def has_failed_to_start(self) -> bool:
        """Whether the slot is failing, and nothing shows that its program has ever run."""
        has_run = self.once_healthy or self.reason_code in (ReasonCode.EXITED, ReasonCode.UNHEALTHY, ReasonCode.STARTED)
        return self.state is PromiseState.FAILING and not has_run

    @property
    def precedence(self) -> tuple[int, int, int, str]:
        """The sort key for competing promises on one slot. The higher generation wins, then the lower claim."""
        clock, author, _ = self.generation.order
        return (-clock, -author, self.claim.lamport, self.claim.node)
