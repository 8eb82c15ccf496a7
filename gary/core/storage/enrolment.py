"""The node's cluster membership as stored on disk: the cluster secret, the peers, and this host's previous node ids.

A restart begins with this data; liveness comes from ``gossip``. Methods return the disk writes that save a change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from gary.core.boot import Boot, peer_writes
from gary.core.storage.stored_records import drop_cluster, drop_peer, drop_seed, put_cluster, put_ids, put_peer_names
from gary.model.identity import PSEUDONYM_MARK, DeploymentId, NodeId, deployment_id, pseudonym
from gary.storage.base import Write
from gossip import Peer


class Enrolment:
    """The stored cluster membership of this node.

    ``former``: the node ids that this host had before its disk was lost. Its containers may still be labelled with
    them.
    """

    def __init__(self, boot: Boot) -> None:
        self.node = boot.node
        self.cluster = boot.cluster
        self.secret = boot.secret
        self.former = boot.former
        self.was_expelled = boot.was_expelled
        self.peers = {peer.node: peer.address for peer in boot.peers}
        """The peers to contact after a restart, with their addresses."""
        self._names = boot.peer_names
        self._others = set(self.peers)
        """Nodes known to be other hosts. They are never taken for a previous id of this host, whatever their address.
        """

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """This node's id and the host's previous node ids. The agent manages containers with any of them."""
        return (self.node, *self.former)

    @property
    def addresses(self) -> Collection[str]:
        """The last known addresses of this node's peers."""
        return self.peers.values()

    def name_of(self, peer: NodeId) -> str:
        """Return the last known name of ``peer``, or the start of its id if the name is unknown."""
        return self._names.get(peer, peer[:8])

    def id_of(self, app: str) -> DeploymentId:
        """Return the deployment id in this cluster for ``app``, an application name or its pseudonym (a hash)."""
        known = app if app.startswith(PSEUDONYM_MARK) else pseudonym(app, self.cluster)
        return deployment_id(known, self.secret)

    def joined(self, cluster: bytes, secret: bytes) -> list[Write]:
        """Switch to the given cluster id and secret. Return the disk writes, or none if the secret is unchanged."""
        is_new = secret != self.secret
        self.cluster, self.secret = cluster, secret
        return put_cluster(cluster, secret) if is_new else []

    def left(self, *, is_expelled: bool) -> list[Write]:
        """Return the disk writes that make the next start create a new cluster with no peers.

        An expelled node also gets a new identity, because its id is banned permanently.
        """
        another = [drop_seed(), put_ids(self.nodes)] if is_expelled else []
        return [*drop_cluster(), *another, *map(drop_peer, sorted(self.peers))]

    def remember(self, peers: Iterable[Peer], left: Collection[NodeId] = ()) -> list[Write]:
        """Update the peers to contact after a restart, and return the disk writes.

        If ``peers`` is empty, the stored peers are kept, except for those in ``left``.
        """
        seen = {peer.node: peer.address for peer in peers if peer.node not in self.former}
        seen = seen or {node: address for node, address in self.peers.items() if node not in left}
        if seen == self.peers:
            return []
        before, self.peers = self.peers, seen
        return peer_writes(before, seen)

    def remember_names(self, heard: Mapping[NodeId, str]) -> list[Write]:
        """Update the stored peer names from ``heard``, and return the disk writes. Other peers keep their names."""
        before = self._names
        self._names = {node: name for node, name in {**before, **heard}.items() if node in self.peers}
        return [] if self._names == before else [put_peer_names(self._names)]

    def add_previous_id(self, node: NodeId) -> list[Write]:
        """Record ``node`` as a previous id of this host, and return the disk writes.

        Does nothing if it is already recorded, or is known to be another host.
        """
        if node in self.former or node in self._others:
            return []
        self.former = (*self.former, node)
        return [put_ids(self.nodes)]

    def remove_previous_id(self, node: NodeId) -> list[Write]:
        """Record that ``node`` is another host, not a previous id of this one. Return the disk writes."""
        self._others.add(node)
        self.former = tuple(former for former in self.former if former != node)
        return [put_ids(self.nodes)]
