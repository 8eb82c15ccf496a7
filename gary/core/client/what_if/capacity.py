"""Decide whether a replica finds a place in whichever order the agents replace the lost ones. No IO.

Applications do not coordinate, so one placement that fits does not show that the real one will.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Mapping

from gary.core.deployments.scheduling.placement import requirement
from gary.core.host.memory_room import MemoryNeed
from gary.core.host.resources import AvailableResources
from gary.spec import Service

Amounts = Mapping[str, int]
"""By the name of a resource. Each host port is one, and so are a service's places on a node."""
MEASURED = "measured memory"


def needs_of(service: Service, places: str, memory: MemoryNeed) -> Counter[str]:
    """Return what one replica takes. ``places`` names the resource for its limit of replicas per node."""
    needed = requirement(service)
    amounts = Counter(millicpus=round(1000 * needed.cpus), memory=needed.memory_bytes, containers=1)
    amounts.update([places] if service.replicas_per_node_max and not needed.ports else map(str, needed.ports))
    amounts[MEASURED] = memory.expected_bytes if memory.must_fit else 0
    return +amounts


def free_on(room: AvailableResources) -> dict[str, int]:
    """Return what a node has free. It has one of each resource that is not listed."""
    amounts = {"millicpus": round(1000 * room.free_cpus), "memory": room.free_memory_bytes}
    amounts[MEASURED] = room.memory.usable_bytes if room.memory else sys.maxsize
    return amounts | {"containers": room.free_containers} | dict.fromkeys(map(str, room.ports), 0)


class Demand:
    """What all the replicas need that look for a new node."""

    def __init__(self, needs: Iterable[Amounts]) -> None:
        self._total = Counter[str]()
        self._smallest: dict[str, int] = {}
        for each in needs:
            self._total.update(each)
            self._smallest |= {name: min(amount, self._smallest.get(name, amount)) for name, amount in each.items()}

    def leaves_room(self, own: Amounts, nodes: Iterable[Amounts]) -> bool:
        """Whether the others are too few to fill all the ``nodes`` on which the replica that needs ``own`` fits.

        To fill a node takes a share of their demand for some resource. The shares of each resource add up to 1 at most.
        """
        shares, scarce = 0.0, set[str]()
        for free in (free for free in nodes if all(free.get(name, 1) >= own[name] for name in own)):
            filling = {
                name: max(free.get(name, 1) - amount + 1, self._smallest[name]) / (self._total[name] - amount)
                for name, amount in own.items()
                if self._total[name] > free.get(name, 1)
            }
            shares += min(filling.values(), default=0.0)
            scarce.update(filling)
            if not filling or shares > len(scarce) + 1e-9:
                return True
        return False
