"""Tests that ledger statements reach every node, including nodes that cannot interpret them."""

from __future__ import annotations

import msgpack

from gary.core.access.trust.ledger_entries import read
from gary.core.storage.stored_records import put_statement
from simulations.cluster import Cluster


def test_a_statement_from_a_later_version_is_saved_on_every_node() -> None:
    cluster = Cluster(4, seed=1)
    cluster.form()
    first = cluster.hosts[0]
    assert first.agent is not None
    standing = first.agent.standing
    assert standing.current_ca_key is not None
    root, id = standing.current_ca_key.key, standing.ledger.cluster
    body = msgpack.packb(["of the future", 1])
    statement = read(msgpack.packb([root.public, root.sign(b"gary statement 1\0" + id + body), body]), id)
    cluster.kill(first, with_host=False)
    first.storage.write([put_statement(statement.id, statement.raw)])
    cluster.start(first)
    cluster.run(10.0)
    for host in cluster.hosts:
        cluster.restart(host)  # The restart shows that the statement is on disk.
        assert host.agent is not None
        assert host.agent.standing.ledger.statements == [statement]
