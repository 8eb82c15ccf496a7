"""Check that after all faults every agent sees all live nodes and has the same trust ledger."""

from __future__ import annotations

from collections.abc import Iterator

from gary.model.identity import NodeId
from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.visibility import ViewChecker


def expelled(cluster: Cluster) -> set[NodeId]:
    """Return the nodes that a running agent knows to be expelled, ignoring expulsions known only to expelled nodes.

    An expelled node whose key is corrupt gets a new ID, and stays expelled until it leaves.
    """
    ledgers = {host.node: host.agent.standing.ledger for host in cluster.live() if host.agent}
    out = {node for node, ledger in ledgers.items() if node in ledger.expulsions}
    out |= {other for node, ledger in ledgers.items() if node not in out for other in ledger.expulsions}
    agents = (host.agent for host in cluster.live() if host.agent is not None) if out else ()
    return out | {each.node for each in agents if each.here.enrolment.was_expelled and out & {*each.observed_nodes}}


def active_hosts(cluster: Cluster) -> list[Host]:
    """Return the running hosts that are not expelled. Checkers ignore the behaviour of expelled nodes."""
    out = expelled(cluster)
    return [host for host in cluster.live() if host.node not in out]


class Membership(Checker):
    name = "membership"
    about = "every agent considers exactly the running nodes alive"

    def __init__(self) -> None:
        super().__init__()
        self._view_checker = ViewChecker()

    def judge(self, cluster: Cluster) -> Iterator[str]:
        members = active_hosts(cluster)
        truth = {host.node for host in members}
        for host in self._view_checker.with_wrong_view(members):
            assert host.agent is not None
            seen = set(host.agent.alive)
            yield (
                f"{host.name} does not see {len(truth - seen)} live nodes, and considers {len(seen - truth)} dead "
                "or expelled nodes alive"
            )


class Trust(Checker):
    name = "trust"
    about = "all nodes have the same trust ledger, a certificate from the current CA, and its key if they should"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        digests: set[int] = set()
        for host in active_hosts(cluster):
            assert host.agent is not None
            standing = host.agent.standing
            digests.add(standing.ledger.digest)
            if f" by {standing.ledger.present.certificate}>" not in host.credentials.certificate:
                yield f"{host.name} presents a certificate that the current CA did not sign"
            if host.vouches and not standing.vouches:
                yield f"{host.name} should hold the current CA key but does not"
        if len(digests) > 1:
            yield f"the nodes have {len(digests)} different versions of the trust ledger"
