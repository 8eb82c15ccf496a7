"""What is removed is erased from the disks of all nodes: URLs of receivers, and secrets that no generation needs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.documents.document import Document
from gary.spec import Payload
from gary.storage.base import Table
from tests.simulations.access.test_external_secrets import FILE, put
from tests.simulations.support import app, cluster_of, growth, settled

URL = "https://hooks.test/canary-token"


def has_url(host):
    return any(URL.encode() in value for value in host.storage.load().records[Table.TRUST].values())


def stored_values(cluster):
    """Return the values in all specs of all documents, with their whole history."""
    documents: list[Document] = [each.document for host in cluster.hosts for each in host.agent.deployments.values()]
    specs = [spec for document in documents for spec in document.state.specs.values()]
    payloads = [spec.value for spec in specs] + [f.payload for spec in specs for s in spec.services for f in s.files]
    return {payload.data for payload in payloads if payload}


def test_a_removed_url_is_erased_also_from_a_node_that_was_down_and_reaches_no_new_node():
    cluster = cluster_of(3, 1)
    first, _, away = cluster.hosts
    name = cluster.answer(first, "add_receiver", {"url": URL})["name"]
    cluster.run(3.0)
    assert all(map(has_url, cluster.hosts))
    cluster.kill(away)
    cluster.answer(first, "remove_receiver", {"name": name})
    cluster.start(new := cluster.add())
    assert cluster.join(new, first).error is None
    assert not has_url(new)
    cluster.start(away)
    cluster.run(20.0)
    assert not any(map(has_url, cluster.hosts))
    assert len({host.agent.standing.ledger.digest for host in cluster.hosts}) == 1


@pytest.mark.long
def test_only_the_values_that_a_rollback_can_bring_back_stay():
    cluster = cluster_of(3, 1)
    for number in range(6):
        put(cluster, b"external %d" % number)
        own = replace(FILE, name="own", target="/own", external="", payload=Payload.of(b"own %d" % number))
        settled(cluster, app(2, files=(own,)))
    cluster.run(5.0)
    assert stored_values(cluster) == {b"external 5", b"own 2", b"own 3", b"own 4", b"own 5"}
    assert growth(cluster, 40.0) == []
    assert cluster.answer(cluster.hosts[0], "rollback", {"app": "shop", "generation": 3})["old_secrets"] == ["own"]
