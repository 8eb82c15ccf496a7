"""This node's assessment of its own host and of its paths to other hosts.

Both are published in the node's profile, which needs no disk. They are observations, not promises, so a restarted agent
makes them again and rule 3 does not apply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from gary.host_faults import HostFault
from gary.identity import NodeId


class Conditions:
    """Collects the results of the node's checks. ``changed`` is called when what the node publishes has changed.

    ``errors``: the error text of each current fault. ``unreachable``: the live peers that container traffic from this
    host does not reach, sorted.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        self.errors: dict[HostFault, str] = {}
        self.faults: tuple[HostFault, ...] = ()
        self.unreachable: tuple[NodeId, ...] = ()
        self._changed = changed

    def report(self, fault: HostFault, error: str) -> None:
        """Record that the host has ``fault``, or with an empty ``error`` that it does not."""
        if error:
            self.errors[fault] = error
        else:
            self.errors.pop(fault, None)
        faults = tuple(each for each in HostFault if each in self.errors)
        if faults != self.faults:
            self.faults = faults
            self._changed()

    def report_unreachable(self, peers: Iterable[NodeId]) -> None:
        unreachable = tuple(sorted(peers))
        if unreachable != self.unreachable:
            self.unreachable = unreachable
            self._changed()
