"""What one node believes about the cluster, as far as the decisions about a deployment depend on it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from gary.identity import NodeId


class BootEpochs(Protocol):
    """The boot epoch of each of some nodes, in no order that means anything: a dict, or ``gossip.Layered``."""

    def __len__(self) -> int: ...

    def __contains__(self, node: NodeId, /) -> bool: ...

    def __iter__(self) -> Iterator[NodeId]: ...

    def __getitem__(self, node: NodeId, /) -> int: ...

    def get(self, node: NodeId, /) -> int | None: ...


@dataclass(frozen=True, slots=True)
class ClusterView:
    """What one node believes about the cluster.

    ``alive``: the boot epoch of every node it holds alive, itself included. ``left``: nodes that said they left.
    ``eligible``: for each global service the live nodes that satisfy its constraints, sorted. ``draining``: live nodes
    that are about to leave. ``behind``: live nodes whose Gary cannot read the document. ``owners``: nodes, alive or
    not, that have data of the deployment from before, and have not said in the document of which slots. ``awaited``:
    nodes that are not alive, while their hosts are: their containers run on, and their agents may be back soon.
    ``entries``: for each service that says which nodes are to answer at its ports, the live ones that are, sorted.
    ``node_names``: the names of the nodes that keep slots, if a hostname of the deployment has a template.
    ``host_epoch(node)``: a node's first boot epoch since its host booted; 0: no reboot is known.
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

    @property
    def entry_nodes(self) -> frozenset[NodeId]:
        return frozenset(node for nodes in self.entries.values() for node in nodes)
