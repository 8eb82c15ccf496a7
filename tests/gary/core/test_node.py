"""Tests of which documents a node accepts from its peers, and of its request ids."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from crdt import CorruptReplica
from gary.core.access.trust.keys import KeyPair
from gary.core.boot import EPOCH_MAX, Boot
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.messaging.messages import Request, Response, decode, encode
from gary.core.messaging.rpc import RequestServer
from gary.core.node import Node
from gary.core.nodes.advertising import Settings
from gary.storage.memory import MemoryStorage
from gossip import SwimConfig
from tests.gary.core.access.trust.standings import CLUSTER, founded
from tests.gary.facts import G1, promise, spec


def node_number(number: int, epoch: int = 1) -> Node:
    key, storage = KeyPair(bytes([number]) * 32), MemoryStorage()
    storage.write(founded(key))
    return Node(
        settings=Settings("node-1", {}),
        boot=Boot(key, epoch, CLUSTER, b"s" * 32),
        stored=storage.load(),
        runtimes=("docker",),
        address="10.0.0.1:7946",
        swim_config=SwimConfig(),
        rng=random.Random(number),
        entropy=random.Random(number).randbytes,
        perform_swim=lambda effects: None,
    )


def document_of(node: Node) -> Document:
    document = node.blank_document()
    draft = document.draft()
    draft.stay(node.node)
    draft.deploy(replace(G1, author=node.node), spec())
    draft.promise(promise(node.node))
    document.commit(draft)
    return document


@pytest.mark.parametrize("epoch", [None, 1], ids=["invitation", "epoch"])
def test_a_document_with_a_forged_promise_is_rejected(epoch: int | None) -> None:
    one, other = node_number(1), node_number(2)
    document = document_of(one)
    if epoch:
        document, before = one.blank_document(), document
        document.commit_all(facts_to_copy(before, document))
    assert other.open_document(document.replica.save(), epoch).state == document.state
    document.replica.put({("promises", f"{other.node}/web/1"): b"forged"})
    with pytest.raises(CorruptReplica, match="cannot write another node's promise to run a replica"):
        other.open_document(document.replica.save(), epoch)


def test_request_ids_are_not_reused_after_a_restart() -> None:
    serving = RequestServer()
    for epoch in (1, 2, EPOCH_MAX - 1):
        node, sent = node_number(1, epoch), list[Response]()
        request = Request(node.next_number(), "clock", b"")
        assert decode(encode(request)) == request
        responder = serving.accept(node.node, request, sent.append)
        assert responder is not None
        responder.end({})
