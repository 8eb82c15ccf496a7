"""Tests that a node's disk records keep their format, and that fields added by later versions are ignored."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.access.trust.state import RootSecret
from gary.core.storage.stored_records import (
    put_cluster,
    put_epoch,
    put_ids,
    put_invitation,
    put_peer,
    put_root,
    put_root_secret,
    put_seed,
    put_statement,
    put_tls,
    put_tombstone,
    read_invitations,
    read_node,
    read_peers,
    read_root,
    read_root_secrets,
    read_statements,
    read_tls,
    read_tombstone,
)
from gary.storage.base import PutRecord, Table, Write
from tests.gary.facts import A, B

KEY = b"k" * 32
SECRET = RootSecret(KEY, "<key>")

RELEASED = [
    (put_seed(KEY), ("node", "seed", KEY)),
    (put_epoch(300), ("node", "epoch", b"\xcd\x01\x2c")),
    (put_cluster(b"c" * 16, b"s" * 32)[0], ("node", "cluster", b"c" * 16)),
    (put_cluster(b"c" * 16, b"s" * 32)[1], ("node", "secret", b"s" * 32)),
    (put_ids((A, B)), ("node", "ids", f"{A} {B}".encode())),
    (put_peer(A, "10.0.0.1:7"), ("peer", A, b"10.0.0.1:7")),
    (put_tombstone("d", ("1", "2")), ("tombstone", "d", b"\x92\xa11\xa12")),
    (put_root(KEY, "<root>"), ("trust", "root", b"\x92\xc4\x20" + KEY + b"\xa6<root>")),
    (put_tls("<k>", "<c>", KEY, 7), ("trust", "tls", b"\x94\xa3<k>\xa3<c>\xc4\x20" + KEY + b"\x07")),
    (put_root_secret(KEY, SECRET.encode()), ("trust", f"secret/{KEY.hex()}", b"\x92\xc4\x20" + KEY + b"\xa5<key>")),
    (put_statement(b"\xab", b"said"), ("trust", "statement/ab", b"said")),
    (
        put_invitation(("1f", 2, 9, True, (A,), False)),
        ("trust", "invitation/1f", b"\x95\x02\x09\xc3\x91\xd9\x20" + A.encode() + b"\xc2"),
    ),
]
"""The bytes on disk. A change needs a new format."""


@pytest.mark.parametrize(("write", "released"), RELEASED, ids=[" ".join(place[:2]) for _, place in RELEASED])
def test_the_bytes_of_a_record_do_not_change(write: Write, released: tuple[str, str, bytes]) -> None:
    table, name, value = released
    assert write == PutRecord(Table(table), name, value)


@pytest.mark.parametrize(
    ("write", "read"),
    [
        (put_root(KEY, "<root>"), read_root),
        (put_tls("<key>", "<certificate>", KEY, 7), read_tls),
        (put_invitation(("1f", 2, 9, True, (A,), False)), lambda all: list(read_invitations(all))),
        (
            put_root_secret(KEY, SECRET.encode()),
            lambda all: [RootSecret.decode(raw) for _, raw in read_root_secrets(all)],
        ),
    ],
    ids=["root", "tls", "invitation", "secret"],
)
def test_extra_fields_from_a_later_version_are_ignored(
    write: PutRecord, read: Callable[[dict[str, bytes]], object]
) -> None:
    longer = msgpack.packb([*msgpack.unpackb(write.value), {"of": "the future"}, 1])
    assert read({write.key: longer}) == read({write.key: write.value})


def test_tombstone_entries_of_an_unknown_type_are_skipped() -> None:
    assert read_tombstone(msgpack.packb(["1", ["of the future"], "2"])) == ("1", "2")


@given(
    st.dictionaries(
        st.sampled_from(["seed", "epoch", "ids", "root", "tls", "invitation/1", "statement/x"]), st.binary()
    )
)
def test_any_records_are_read_or_skipped(records: dict[str, bytes]) -> None:
    assert isinstance(read_node(records).epoch, int)
    assert read_peers(records) == {}
    assert list(read_statements(records)) == []
    assert all(id == "1" for id, *_ in read_invitations(records))
    for read in (read_root, read_tls):
        with suppress(ValueError):
            read(records)
