"""What each step of a deploy's planner knows about the hosts, and what it adds to the plan."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from gary.core.commands.node_names import listed
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.volumes.claims import HomeRecord, VolumeClaim
from gary.core.host.resources import AvailableResources
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot
from gary.spec import Service


@dataclass(frozen=True, slots=True)
class Hosts:
    """The cluster's hosts, as the planning ``node`` knows them without asking.

    - ``rooms``: the free capacity of each live host. ``capacities``: the same without the application.
    - ``away``: the unreachable hosts.
    - ``other_rooms``: the last known capacity, if any, of hosts that are unreachable or have not advertised yet.
    - ``client_node``: the host on which the user ran the command, if known.
    - ``allows_new_data``: the user lets services start without data that other hosts have.
    - ``owners``: the hosts with data of a removed deployment with this name. ``retained`` has this node's records of
      it, and ``stores`` the IDs of its replicated groups here.
    - ``details``: the size and age of each volume or path on each node, for messages, once they are measured.
    """

    rooms: Mapping[NodeId, AvailableResources]
    name: Callable[[NodeId], str]
    node: NodeId = ""
    capacities: Sequence[AvailableResources] = ()
    away: Sequence[NodeId] = ()
    other_rooms: Mapping[NodeId, AvailableResources | None] = field(default_factory=dict)
    client_node: NodeId = ""
    allows_new_data: bool = False
    owners: Collection[NodeId] = ()
    retained: Sequence[HomeRecord] = ()
    stores: Collection[str] = ()
    details: Mapping[tuple[str, NodeId], str] = field(default_factory=dict)

    @property
    def have_homes(self) -> bool:
        """Whether some hosts have data of an earlier deployment with this name, and will report its slots."""
        return bool(self.owners or self.retained)

    def named(self, nodes: Sequence[NodeId]) -> str:
        return listed(sorted(map(self.name, nodes)))

    def can_run(self, services: Iterable[Service], node: NodeId) -> bool:
        """Whether nothing that is known rules out ``node``. It may be full at the moment."""
        room = self.rooms.get(node)
        return room is None or all(is_suitable(service, room, is_running_there=True) for service in services)

    def check_may_start_without(self, application: str, cause: str, fix: str) -> None:
        """Raise ``CommandError`` unless new data is allowed. ``fix`` says how to use the data that ``cause`` names."""
        if not self.allows_new_data:
            hint = f"to use that data, {fix}; to start without it, add --new-data, which deletes nothing"
            raise CommandError(ErrorCode.CONFLICT, f"cannot deploy {application}: {cause}", hint)


@dataclass(slots=True)
class MountPlan:
    """Where the steps so far have put the data, and what they tell the user. These become fields of ``DeployPlan``."""

    homes: dict[Slot, NodeId] = field(default_factory=dict)
    read_volumes: dict[str, NodeId] = field(default_factory=dict)
    locations: list[VolumeClaim] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
