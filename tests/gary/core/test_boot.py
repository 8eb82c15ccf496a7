"""Tests of how a starting node derives its identity from its disk, whatever the disk contains."""

from __future__ import annotations

import random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.boot import boot, peer_writes
from gary.core.storage.stored_records import put_cluster, put_ids
from gary.model.identity import is_node_id
from gary.storage.base import PutRecord, Stored, Table
from gary.storage.memory import MemoryStorage
from tests.gary.core.access.trust.standings import founded
from tests.gary.facts import A, B, C


def entropy(count: int) -> bytes:
    return random.Random(count).randbytes(count)


def stored(**node: bytes) -> Stored:
    storage = MemoryStorage()
    storage.write([PutRecord(Table.NODE, key, value) for key, value in node.items()])
    return storage.load()


def test_an_empty_disk_creates_a_new_node_in_its_own_cluster() -> None:
    booted, writes = boot(stored(), entropy)
    assert is_node_id(booted.node)
    assert (booted.epoch, len(booted.cluster), len(booted.secret)) == (1, 16, 32)
    assert (booted.former, booted.peers) == ((), ())
    assert not booted.is_founded
    storage = MemoryStorage()
    storage.write([*writes, *founded(booted.key)])
    again, _ = boot(storage.load(), lambda count: b"?" * count)
    assert again.is_founded
    assert (again.node, again.cluster, again.secret) == (booted.node, booted.cluster, booted.secret)


def test_a_node_with_incomplete_trust_records_creates_its_own_cluster() -> None:
    storage = MemoryStorage()
    booted, writes = boot(storage.load(), entropy)
    half = [write for write in founded(booted.key) if not isinstance(write, PutRecord) or write.key != "tls"]
    storage.write([*writes, *half])
    again, writes = boot(storage.load(), lambda count: b"?" * count)
    assert (again.node, again.is_founded) == (booted.node, False)
    assert again.cluster != booted.cluster
    storage.write(writes)
    assert storage.load().records[Table.TRUST] == {}


def test_every_start_writes_a_higher_boot_epoch() -> None:
    storage = MemoryStorage()
    for start in range(1, 5):
        booted, writes = boot(storage.load(), entropy)
        assert booted.epoch == start
        assert PutRecord(Table.NODE, "epoch", msgpack.packb(start)) in writes
        storage.write(writes)


def test_the_cluster_that_was_joined_the_peers_and_the_former_ids_are_read_back() -> None:
    storage = MemoryStorage()
    booted, writes = boot(storage.load(), entropy)
    storage.write(writes + founded(booted.key) + put_cluster(b"c" * 16, b"s" * 32) + [put_ids((booted.node, B, C))])
    storage.write(peer_writes({}, {A: "10.0.0.1:7", B: "10.0.0.2:7", booted.node: "10.0.0.3:7"}))
    again, _ = boot(storage.load(), entropy)
    assert (again.cluster, again.secret) == (b"c" * 16, b"s" * 32)
    assert again.former == (B, C)
    assert [(peer.node, peer.address) for peer in again.peers] == [(A, "10.0.0.1:7"), (B, "10.0.0.2:7")]


def test_peers_are_written_when_they_join_move_or_leave() -> None:
    storage = MemoryStorage()
    before = {A: "1:1", B: "2:2"}
    after = {B: "2:3", C: "3:3"}
    storage.write(peer_writes({}, before))
    storage.write(peer_writes(before, after))
    assert storage.load().records[Table.PEER] == {B: b"2:3", C: b"3:3"}
    assert peer_writes(after, after) == []


def test_a_node_whose_boot_epoch_is_unreadable_gets_a_new_id() -> None:
    """Peers would ignore a node whose boot epoch is lower than before."""
    storage = MemoryStorage()
    booted, writes = boot(storage.load(), entropy)
    storage.write([*writes, PutRecord(Table.NODE, "epoch", b"\xc1")])
    again, _ = boot(storage.load(), lambda size: b"n" * size)
    assert again.node != booted.node
    assert again.former == (booted.node,)


@pytest.mark.parametrize("seed", [b"", b"damaged", b"d" * 32])
def test_a_host_with_a_damaged_key_remembers_its_previous_id(seed: bytes) -> None:
    storage = MemoryStorage()
    booted, writes = boot(storage.load(), entropy)
    storage.write([*writes, PutRecord(Table.NODE, "seed", seed)])
    again, writes = boot(storage.load(), lambda size: b"n" * size)
    assert again.node != booted.node
    assert again.former == (booted.node,)
    storage.write(writes)
    assert boot(storage.load(), entropy)[0].former == (booted.node,)


@given(st.dictionaries(st.sampled_from(["seed", "epoch", "cluster", "secret", "ids"]), st.binary(max_size=40)))
def test_a_node_boots_from_any_bytes_on_disk(records: dict[str, bytes]) -> None:
    booted, writes = boot(stored(**records), entropy)
    assert is_node_id(booted.node)
    assert booted.epoch >= 1
    assert (len(booted.cluster), len(booted.secret)) == (16, 32)
    assert all(map(is_node_id, booted.former))
    storage = MemoryStorage()
    storage.write(writes)
    assert boot(storage.load(), entropy)[0].epoch == booted.epoch + 1


@pytest.mark.parametrize(
    ("boot_ids", "host_epochs"),
    [
        pytest.param(("a", "a", "b", "b", "c"), [0, 0, 3, 3, 5], id="reboots"),
        pytest.param(("", "a", "a"), [0, 0, 0], id="upgraded from a version without the record"),
        pytest.param(("a", "", "b", "c"), [0, 0, 0, 4], id="such a version ran in between"),
    ],
)
def test_the_host_epoch_is_that_of_the_first_start_after_a_reboot(
    boot_ids: tuple[str, ...], host_epochs: list[int]
) -> None:
    storage, found = MemoryStorage(), []
    for boot_id in boot_ids:
        booted, writes = boot(storage.load(), entropy, boot_id)
        storage.write(writes)
        found.append(booted.host_epoch)
    assert found == host_epochs
