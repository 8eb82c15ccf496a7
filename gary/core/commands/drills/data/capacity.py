"""Refuse a drill for which its host lacks the memory or the disk."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from gary.core.commands.drills.data.measuring import measure_everywhere
from gary.core.commands.drills.data.sources import DrillSource
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.status.stats import usage_reports
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.io.drill_requests import InspectDrillDisk
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, service_of
from gary.protocol import operations as ops
from gary.spec import PartKind, Service, Spec
from gary.text.shell_commands import shell_command

MARGIN = 1.25
"""A drill needs this multiple of what was measured, because it writes, and the host's other services grow."""


@dataclass(frozen=True, slots=True)
class Memory:
    """In bytes: the most that a replica of each running service uses, and what each measured host has available."""

    used: Mapping[str, int]
    available: Mapping[NodeId, int]

    def needed_bytes(self, services: Iterable[Service]) -> int:
        """A service that was not measured counts with its reservation, or else with its limit."""

        def of_replica(service: Service) -> float:
            if service.name in self.used:
                return MARGIN * self.used[service.name]
            return service.resources.reserve_memory_bytes or service.resources.limit_memory_bytes

        return round(sum(of_replica(service) * service.replicas for service in services if not service.schedule))


async def measure_memory(here: CommandedNode, original: Deployment) -> Memory:
    members = {here.node, *live_members(original.state, original.view())}
    used, available = dict[str, int](), dict[NodeId, int]()
    for node, report in (await usage_reports(here, members, ops.LOCAL_STATS, {"deployment": original.id})).items():
        if (host := report.get("host", {})).get("memory_total_bytes"):
            available[node] = host["memory_total_bytes"] - host.get("memory_bytes", 0)
        for row in report.get("replicas", ()):
            if row.get("memory_bytes"):
                name = service_of(row["slot"])
                used[name] = max(used.get(name, 0), row["memory_bytes"])
    return Memory(used, available)


async def check(here: CommandedNode, original: Deployment, spec: Spec, source: DrillSource) -> None:
    """Raise ``CommandError`` unless this host has room for the drill's isolated ``spec`` and its data."""
    failure = f"cannot drill {original.name} on {here.settings.name}"

    def require(what: str, needed_bytes: float, free_bytes: int) -> None:
        if needed_bytes > (free_bytes := max(0, free_bytes)):
            amounts = f"{-(-needed_bytes // 10**6):.0f} MB of {what}, and {free_bytes // 10**6} MB are available"
            raise CommandError(
                ErrorCode.REFUSED, f"{failure}: it needs {amounts}", f"make room on {here.settings.name}"
            )

    disk = await here.tasks.io(InspectDrillDisk(source.instance))
    if disk.volumes and source.instance not in here.deployments:  # The drill would use them, and then delete them.
        message = f"{failure}: an earlier application named {spec.name} has left the volumes {listed(disk.volumes)}"
        remove = shell_command("gary volumes --remove {}", disk.volumes[0])
        raise CommandError(
            ErrorCode.CONFLICT, message, f"if you no longer need them, remove each with '{remove}' there"
        )
    require("disk space", MARGIN * await _restored_bytes(here, original, source), disk.free_bytes)
    memory, included = await measure_memory(here, original), {service.name for service in spec.services}
    unreserved_bytes = here.advertising.room().free_memory_bytes
    needed_bytes = memory.needed_bytes(each for each in source.spec.services if each.name in included)
    require("memory", needed_bytes, memory.available.get(here.node, unreserved_bytes))


async def _restored_bytes(here: CommandedNode, original: Deployment, source: DrillSource) -> int:
    """Estimate the restored data. A loaded dump takes about as much space as the live data that it was made from."""
    dumps = {part.name for part in source.parts if part.kind is PartKind.DUMP}
    live = (await measure_everywhere(here, original)).sizes if dumps else {}
    saved = Counter[str]()
    for part in source.parts:
        saved[part.slots[0]] += part.size_bytes
    return sum(
        max(saved_bytes, sum(size.size_bytes for mount, size in live.items() if mount.slot == slot and slot in dumps))
        for slot, saved_bytes in saved.items()
    )
