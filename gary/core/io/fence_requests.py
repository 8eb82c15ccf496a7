"""IO requests for the fence, which makes the kernel drop all traffic of a group's containers when its lease expires.

A fence has the ID of its group. It outlives the agent, but not a reboot, after which no container runs. Each request
may fail, with a reason that can be shown to users. The core sends one at a time for each fence.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.io.base import IoRequest


@dataclass(frozen=True, slots=True)
class PrepareLease:
    """Request to start a kernel timer that ends ``timeout_s`` from now at the latest. It has no effect yet.

    ``number`` is unique on this host. The timer replaces the fence's other timers, except the active one.
    """

    fence: str
    number: int
    timeout_s: float


@dataclass(frozen=True, slots=True)
class ActivateLease:
    """Request to let the traffic of the containers with the IPv4 ``addresses`` pass only while timer ``number`` runs.

    It creates the fence if necessary, and replaces its earlier timer and addresses in one step. It never restarts the
    timer, and fails if the timer is unknown.
    """

    fence: str
    number: int
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class CloseFence:
    """Request to end all timers of the fence at once, if the fence exists."""

    fence: str


@dataclass(frozen=True, slots=True)
class RemoveFence:
    """Request to remove the fence, if it exists, so that its addresses are unrestricted again."""

    fence: str


FenceRequest = PrepareLease | ActivateLease | CloseFence | RemoveFence


@dataclass(frozen=True, slots=True)
class ChangeFences(IoRequest[tuple[str, ...]]):
    """Request to execute several requests. The answer has the reason for each one's failure, or an empty string."""

    requests: tuple[FenceRequest, ...]


@dataclass(frozen=True, slots=True)
class FreezeContainer(IoRequest[bool]):
    """Request to freeze or thaw a container. The answer is False if its runtime cannot do that.

    ``only_suspension``: instead, begin or end the suspension of a frozen container (see ``SuspendingRuntime``).
    """

    runtime: str
    container_id: str
    is_frozen: bool
    only_suspension: bool = False
