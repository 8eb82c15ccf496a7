"""One node's view of the cluster, limited to what decisions about a deployment need."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from gary.core.deployments.scheduling.zones import NO_ZONES, Zones
from gary.model.host_faults import HostFault, Overload
from gary.model.identity import NodeId
from gary.spec import Service


class BootEpochs(Protocol):
    """A read-only, unordered mapping from node id to boot epoch: a dict or a ``gossip.Layered``."""

    def __len__(self) -> int: ...

    def __contains__(self, node: NodeId, /) -> bool: ...

    def __iter__(self) -> Iterator[NodeId]: ...

    def __getitem__(self, node: NodeId, /) -> int: ...

    def get(self, node: NodeId, /) -> int | None: ...


@dataclass(frozen=True, slots=True)
class ClusterView:
    """One node's view of which nodes are up, and of their roles for one deployment.

    - ``alive``: the boot epoch of each node that is considered up, including this one.
    - ``left``: nodes that announced that they left the cluster.
    - ``eligible``: for each global service, the sorted live nodes that satisfy its constraints.
    - ``draining``: nodes that take no new work, because they are drained, are shutting down or are leaving.
    - ``drained``: those of them that an operator has drained. They stay in the cluster.
    - ``vote_only``: nodes that run no replicas and keep no copies.
    - ``behind``: live nodes with another data format.
    - ``owners``: nodes, up or down, that have data from an earlier deploy and have not recorded for which slots.
    - ``awaited``: nodes whose agent is down while the host is up. Their containers still run.
    - ``answering``: nodes that count as down, but whose tunnel answers. Their containers are still reached.
    - ``unwatched``: those of them that have been down for so long that their containers may have stopped.
    - ``entries``: for each service that selects the nodes that publish its ports, the sorted live ones.
    - ``entries_of(service)``: the same for an earlier version of a service.
    - ``node_names``: the names of the nodes that run slots, if a hostname in the deployment uses a template.
    - ``host_epoch(node)``: the node's first boot epoch since its host booted, or 0 if no reboot is known.
    - ``faults``: what each node, up or down, last reported to be wrong with its host. Only nodes with a fault appear.
    - ``overloads``: the same for what a host has run out of.
    - ``unreachable``: likewise, the peers that each node's container traffic does not reach.
    - ``cannot_hold(node, service, address)``: why the node's host cannot serve a floating address; empty if it can.
    - ``refused_members``: the version of each live or awaited member with another data format.
    """

    node: NodeId
    alive: BootEpochs
    left: frozenset[NodeId] = frozenset()
    eligible: Mapping[str, tuple[NodeId, ...]] = field(default_factory=dict)
    draining: frozenset[NodeId] = frozenset()
    behind: frozenset[NodeId] = frozenset()
    owners: frozenset[NodeId] = frozenset()
    awaited: frozenset[NodeId] = frozenset()
    entries: Mapping[str, tuple[NodeId, ...]] = field(default_factory=dict)
    node_names: Mapping[NodeId, str] = field(default_factory=dict)
    host_epoch: Callable[[NodeId], int] = field(default=lambda node: 0, compare=False, repr=False)
    drained: frozenset[NodeId] = frozenset()
    vote_only: frozenset[NodeId] = frozenset()
    faults: Mapping[NodeId, tuple[HostFault, ...]] = field(default_factory=dict)
    overloads: Mapping[NodeId, tuple[Overload, ...]] = field(default_factory=dict)
    unreachable: Mapping[NodeId, tuple[NodeId, ...]] = field(default_factory=dict)
    cannot_hold: Callable[[NodeId, Service, str], str] = field(default=lambda *_: "", compare=False, repr=False)
    answering: frozenset[NodeId] = frozenset()
    unwatched: frozenset[NodeId] = frozenset()
    zones: Zones = field(default=NO_ZONES, compare=False, repr=False)
    refused_members: Mapping[NodeId, str] = field(default_factory=dict)
    entries_of: Callable[[Service], tuple[NodeId, ...]] = field(default=lambda _: (), compare=False, repr=False)

    @property
    def unwritable(self) -> frozenset[NodeId]:
        """The nodes that cannot write to their disks. They cannot change their promises or confirm any change."""
        return frozenset(node for node, faults in self.faults.items() if HostFault.STATE_UNWRITABLE in faults)

    @property
    def departing(self) -> frozenset[NodeId]:
        """The nodes that are about to leave the cluster or to shut down."""
        return self.draining - self.drained

    @property
    def entry_nodes(self) -> frozenset[NodeId]:
        return frozenset(node for nodes in self.entries.values() for node in nodes)
