"""What a replica needs from a node, and what a node has free. Calls for volunteers and offers carry these."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from gary.core.host.capabilities import Capabilities
from gary.core.host.host_policy import SERVICES, HostUse, Policy
from gary.core.host.memory_room import NO_NEED, MemoryNeed, MemoryRoom
from gary.model.identity import NodeId
from gary.spec import Constraint, RuntimeName
from gary.spec.engine_versions import NO_API_NEED, ApiNeed

ZONE = "zone"
"""The node label for a failure domain: nodes that may fail together, such as a rack or an availability zone."""


@dataclass(frozen=True, slots=True)
class Requirement:
    """The resources and features that one replica needs from a node. ``ports``: fixed host ports as (port, protocol).

    ``platforms``: the node must support one of them; empty means any. ``image_platforms``: the same, but only if the
    node runs the pinned image. ``addresses``: the floating addresses in whose subnets the host must be.
    ``memory_bytes`` is what the replica reserves, and ``memory`` what it really uses.
    """

    runtime: RuntimeName
    cpus: float
    memory_bytes: int
    ports: tuple[tuple[int, str], ...] = ()
    constraints: tuple[Constraint, ...] = ()
    platforms: frozenset[str] = frozenset()
    engine_runtime: str = ""
    gpus: bool = False
    has_image: bool = True
    use: HostUse = field(default_factory=HostUse)
    image_platforms: frozenset[str] = frozenset()
    addresses: tuple[str, ...] = ()
    memory: MemoryNeed = NO_NEED
    api: ApiNeed = NO_API_NEED

    def using(self, memory: MemoryNeed) -> Requirement:
        return self if memory == self.memory else replace(self, memory=memory)

    def shown(self) -> Requirement:
        """Return the part of the requirement that is sent to other nodes. The sender checks the rest against their
        offers.
        """
        return Requirement(self.runtime, self.cpus, self.memory_bytes, self.ports, self.constraints)


@dataclass(frozen=True, slots=True)
class AvailableResources:
    """A node's free capacity, labels and features. ``free_*`` excludes reserved resources; ``ports`` are in use.

    ``memory``: what the host really has free. It is None until that is measured.
    """

    node: NodeId
    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    runtimes: tuple[str, ...] = ()
    free_cpus: float = 0.0
    free_memory_bytes: int = 0
    free_containers: int = 0
    ports: frozenset[tuple[int, str]] = frozenset()
    accepting: bool = True
    abilities: Capabilities = field(default_factory=Capabilities)
    policy: Policy = field(default_factory=Policy)
    memory: MemoryRoom | None = None

    def is_exhausted_by(self, need: MemoryNeed) -> bool:
        """Whether a replica with ``need`` must wait rather than start on this node."""
        return (
            self.memory is not None and need.must_fit_on(self.node) and need.expected_bytes > self.memory.usable_bytes
        )

    @property
    def zone(self) -> str:
        """The node's failure domain, from its ``zone`` label. All nodes without the label form one zone."""
        return self.labels.get(ZONE, "")

    @property
    def only_votes(self) -> bool:
        """Whether the node runs no replicas and keeps no copies. It stores documents, and votes in failovers."""
        return SERVICES in self.policy.declines

    def attribute(self, name: str) -> str:
        """Return the node attribute that a placement constraint or preference calls ``name``; empty if unset."""
        match name.split(".", 2):
            case ["node", "id"]:
                return self.node
            case ["node", "hostname"]:
                return self.name
            case ["node", "labels", label]:
                return self.labels.get(label, "")
            case ["node", "platform", "os"]:
                return self.abilities.os
            case ["node", "platform", "arch"]:
                return self.abilities.architecture
            case ["engine", "labels", label]:
                return dict(self.abilities.labels).get(label, "")
            case _:
                return ""
