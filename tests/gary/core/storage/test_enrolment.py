"""Tests that the cluster, peers and previous node ids are written to disk only when they change (rule 6)."""

from __future__ import annotations

from gary.core.access.trust.keys import KeyPair
from gary.core.boot import Boot
from gary.core.storage.enrolment import Enrolment
from gary.storage.base import DeleteRecord, PutRecord, Table
from gossip import Peer
from tests.gary.facts import B, C

SECRET, OTHER = b"s" * 32, b"o" * 32


def enrolment() -> Enrolment:
    return Enrolment(Boot(KeyPair(b"k" * 32), 1, b"c" * 16, SECRET, peers=(Peer(B, "b:1"),)))


def test_a_deployment_name_has_a_different_id_in_another_cluster() -> None:
    here = enrolment()
    before = here.id_of("shop")
    assert here.joined(b"c" * 16, SECRET) == []
    assert here.id_of("shop") == before
    writes = here.joined(b"d" * 16, OTHER)
    assert PutRecord(Table.NODE, "secret", OTHER) in writes
    assert here.id_of("shop") != before


def test_peers_are_written_when_they_change_and_an_empty_list_deletes_none() -> None:
    here = enrolment()
    assert here.remember([Peer(B, "b:1")]) == []
    assert here.remember([]) == []
    moved = here.remember([Peer(B, "b:2"), Peer(C, "c:1")])
    assert moved == [PutRecord(Table.PEER, B, b"b:2"), PutRecord(Table.PEER, C, b"c:1")]
    assert here.remember([Peer(C, "c:1")]) == [DeleteRecord(Table.PEER, B)]
    assert DeleteRecord(Table.PEER, C) in here.left(is_expelled=False)


def test_a_previous_node_id_is_written_once_and_counts_as_this_host() -> None:
    here = enrolment()
    assert list(here.nodes) == [here.node]
    assert here.add_previous_id(C) == [PutRecord(Table.NODE, "ids", f"{here.node} {C}".encode())]
    assert here.add_previous_id(C) == []
    assert list(here.nodes) == [here.node, C]
    assert here.remember([Peer(B, "b:1"), Peer(C, "here:1")]) == [], "a previous id of this host is not a peer"


def test_a_known_peer_or_a_removed_id_is_never_recorded_as_a_previous_id() -> None:
    here = enrolment()
    assert here.add_previous_id(B) == []
    here.add_previous_id(C)
    assert here.remove_previous_id(C) == [PutRecord(Table.NODE, "ids", here.node.encode())]
    assert here.add_previous_id(C) == []
    assert list(here.nodes) == [here.node]
