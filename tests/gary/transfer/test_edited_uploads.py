"""After an edit of a large upload, only about the change is sent and stored, and every version still opens."""

from __future__ import annotations

import io
import random
import shutil
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import chain, pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gary.backups.contents import adopt_contents, link_contents
from gary.transfer.base import Blob
from gary.transfer.errors import Damaged, DiskFull, TransferFailed
from gary.transfer.images.blob_store import DELTA, PIECES, Store, digest_of
from gary.transfer.images.packing import Packing
from gary.transfer.images.pieces import cut, read_range
from gary.transfer.protocol import dial
from tests.gary.transfer.test_transfers import send
from tests.gary.transfer.workers import APP, DATA, OTHER, Host, until

SMALL_BYTES = len(DATA) // 8
FIRST = DATA
SECOND = FIRST[:1_000_000] + b"inserted" + FIRST[1_000_000:]
THIRD = SECOND[:2_500_000] + b"x" + SECOND[2_500_001:]
UNRELATED = DATA[::-1]

Hosts = Callable[..., Host]


def blob(data: bytes) -> Blob:
    return Blob(digest_of(data), len(data))


def pack(store: Store, *versions: bytes, current: int = 1) -> None:
    """Clean up and pack as an agent does for ``versions``, which are newest first."""
    blobs = [*map(blob, versions)]
    store.keep(APP, blobs)
    Packing(store, APP, threading.Event()).run(blobs, blobs[current:])


def read(store: Store, data: bytes) -> bytes:
    with store.open(APP, digest_of(data)) as file:
        return file.readall()


def stored_bytes(store: Store) -> int:
    return sum(path.stat().st_size for path in store.directory(APP).iterdir())


def is_whole(store: Store, data: bytes) -> bool:
    return store.path(APP, digest_of(data)).exists()


def flip(store: Store, data: bytes, offset: int, suffix: str = "") -> None:
    path = store.path(APP, digest_of(data)).with_suffix(suffix)
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Hosts]:
    hosts: list[Host] = []

    def make(*versions: bytes) -> Host:
        hosts.append(Host(tmp_path / f"n{len(hosts)}").holding(*versions))
        pack(hosts[-1].store, *versions)
        return hosts[-1]

    yield make
    for each in hosts:
        each.server.keep(())


def by_download(sender: Host, receiver: Host, data: bytes, deployment: str = APP) -> None:
    receiver.fetch(blob(data), sender.source(blob(data)), deployment=deployment)


def by_upload(_sender: Host, receiver: Host, data: bytes, deployment: str = APP) -> None:
    send(receiver.source(blob(data), to_upload=True, deployment=deployment), blob(data), io.BytesIO(data))


transfers = pytest.mark.parametrize("transfer", [by_download, by_upload])


@settings(max_examples=20)
@given(st.lists(st.integers(0, 600_000), max_size=6))
def test_pieces_do_not_depend_on_how_the_bytes_arrive(ends: list[int]) -> None:
    data = DATA[:600_000]
    chunks = [data[start:end] for start, end in pairwise((0, *sorted(ends), len(data)))]
    pieces = [*map(bytes, chain.from_iterable(cut(chunks)))]
    assert pieces == [*map(bytes, chain.from_iterable(cut([data])))]
    assert b"".join(pieces) == data


@transfers
def test_only_the_change_is_sent(host: Hosts, transfer: Callable[..., None]) -> None:
    receiver = host(UNRELATED, FIRST)
    transfer(host(SECOND), receiver, SECOND)
    assert read(receiver.store, SECOND) == SECOND
    assert 0 < receiver.counters["received_bytes"] == len(SECOND) - receiver.counters["reused_bytes"] < SMALL_BYTES


@transfers
def test_no_piece_of_another_deployment_is_offered(host: Hosts, transfer: Callable[..., None]) -> None:
    transfer(host(SECOND), receiver := host(FIRST), SECOND, OTHER)
    assert receiver.counters["received_bytes"] == len(SECOND)


@transfers
def test_an_interrupted_transfer_resumes_with_reused_pieces(host: Hosts, transfer: Callable[..., None]) -> None:
    receiver = host(FIRST)
    receiver.store.partial(APP, digest_of(SECOND)).write_bytes(SECOND[:1_500_001])
    transfer(host(SECOND), receiver, SECOND)
    assert read(receiver.store, SECOND) == SECOND
    assert receiver.counters["received_bytes"] < SMALL_BYTES


@transfers
@pytest.mark.parametrize("suffix", ["", PIECES, "truncated"])
def test_a_corrupt_earlier_upload_does_not_fail_a_transfer(
    host: Hosts, transfer: Callable[..., None], suffix: str
) -> None:
    receiver = host(FIRST)
    if suffix == "truncated":
        receiver.store.path(APP, digest_of(FIRST)).write_bytes(FIRST[:100])
    else:
        flip(receiver.store, FIRST, 19, suffix)
    transfer(host(SECOND), receiver, SECOND)
    assert read(receiver.store, SECOND) == SECOND


def test_a_corrupt_source_is_still_found_out(host: Hosts) -> None:
    flip((sender := host(SECOND)).store, SECOND, 5)
    with pytest.raises(TransferFailed, match="is corrupt"):
        by_download(sender, host(FIRST), SECOND)
    assert not sender.store.has(APP, digest_of(SECOND))


def test_a_change_is_relayed_while_it_arrives(host: Hosts) -> None:
    stalling, relay, last = host(), host(FIRST), host(FIRST)
    sources = stalling.source(blob(SECOND)), host(SECOND).source(blob(SECOND))
    with ThreadPoolExecutor(2) as pool:
        with stalling.halfway(SECOND):
            relaying = pool.submit(relay.fetch, blob(SECOND), *sources)
            until(lambda: not relay.downloads.is_idle)
            fetching = pool.submit(by_download, relay, last, SECOND)
            until(lambda: last.counters["reused_bytes"])
        relaying.result(60)
        fetching.result(60)
    assert last.counters["received_bytes"] < SMALL_BYTES


def test_a_client_that_knows_no_pieces_gets_and_sends_plain_bytes(host: Hosts) -> None:
    member, received = host(SECOND, FIRST), b""
    source = member.source(blob(FIRST))
    with closing(dial(source.host, source.ticket, digest_of(FIRST), 60)) as connection:
        connection.send_message(get=digest_of(FIRST), offset=7)
        size_bytes = connection.receive_message()["size"]
        while len(received) < size_bytes - 7:
            received += connection.data(connection.receive_message())
    assert received == FIRST[7:]
    source = member.source(blob(THIRD), to_upload=True)
    with closing(dial(source.host, source.ticket, digest_of(THIRD), 60)) as connection:
        connection.receive_message()
        connection.send_message(put=digest_of(THIRD), size=len(THIRD))
        connection.send(THIRD[connection.receive_message()["offset"] :])
        assert connection.receive_message() == {"missing": []}


@pytest.mark.parametrize("indexes", [[], [-1], [10**6], ["0"], [0] * 1000, 0])
def test_a_bad_list_of_pieces_is_refused(host: Hosts, indexes: object) -> None:
    source = host(FIRST).source(blob(SECOND), to_upload=True)
    with closing(dial(source.host, source.ticket, digest_of(SECOND), 60)) as connection:
        connection.receive_message()
        connection.send_message(put=digest_of(SECOND), size=len(SECOND), takes_pieces=True)
        connection.receive_message()
        connection.data(connection.receive_message())
        connection.send_message(reuse=indexes)
        with pytest.raises(TransferFailed, match="'reuse' must be"):
            connection.receive_message()


def test_only_the_current_upload_stays_whole_through_deploys_and_rollbacks(host: Hosts) -> None:
    member = host(FIRST)
    for versions in ((SECOND, FIRST), (THIRD, SECOND, FIRST), (FIRST, THIRD, SECOND), (SECOND, THIRD)):
        if not member.store.has(APP, digest_of(versions[0])):
            member.holding(versions[0])
        pack(member.store, *versions)
        assert [read(member.store, each) == each for each in versions] == [True] * len(versions)
        assert [is_whole(member.store, each) for each in versions] == [True] + [False] * (len(versions) - 1)
        assert member.store.size_bytes(APP, digest_of(versions[1])) == len(versions[1])
        member.store.keep(APP, map(blob, versions))
        assert stored_bytes(member.store) < len(DATA) + 2 * SMALL_BYTES
    assert not member.store.has(APP, digest_of(FIRST))


@pytest.mark.long
@pytest.mark.parametrize("versions", [(THIRD, SECOND, FIRST), (FIRST, THIRD, SECOND)], ids=["deploy", "rollback"])
def test_every_version_opens_after_a_kill_at_any_step(
    host: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, versions: tuple[bytes, ...]
) -> None:
    store, leftovers = host(SECOND, FIRST).holding(THIRD).store, list[Store]()

    def copying(change: Callable[..., object]) -> Callable[..., object]:
        def copy_and_change(*arguments: object, **named: object) -> object:
            leftovers.append(Store(shutil.copytree(store.root, tmp_path / f"left{len(leftovers)}"), 0))
            return change(*arguments, **named)

        return copy_and_change

    with monkeypatch.context() as patch:
        for name in ("rename", "unlink"):
            patch.setattr(Path, name, copying(getattr(Path, name)))
        pack(store, *versions)
    assert len(leftovers) > 5
    for left in leftovers:
        assert all(read(left, each) == each for each in versions)
        pack(left, *versions)
        assert all(read(left, each) == each for each in versions)
        assert stored_bytes(left) == stored_bytes(store)


def test_current_and_unrelated_uploads_are_no_deltas(host: Hosts) -> None:
    store = host().holding(SECOND, FIRST, UNRELATED).store
    pack(store, SECOND, FIRST, UNRELATED, current=2)
    assert all(is_whole(store, each) for each in (SECOND, FIRST, UNRELATED))


def test_a_delta_can_be_read_anywhere(host: Hosts) -> None:
    chance = random.Random(1)
    with host(THIRD, FIRST).store.open(APP, digest_of(FIRST)) as file:
        for offset in (*chance.sample(range(len(FIRST)), 30), len(FIRST), len(FIRST) + 1):
            assert read_range(file, offset, 300_000) == FIRST[offset : offset + 300_000]


def test_a_base_stays_while_a_delta_needs_it_even_if_the_disk_is_full(host: Hosts) -> None:
    store = host(SECOND, FIRST).store
    with pytest.raises(DiskFull):
        pack(Store(store.root, 2**60), FIRST)
    assert read(store, FIRST) == FIRST


def test_a_blob_stays_whole_for_a_delta_that_the_pass_does_not_know(host: Hosts) -> None:
    store = host(SECOND, FIRST).holding(THIRD).store
    Packing(store, APP, threading.Event()).run([blob(THIRD), blob(SECOND)], [blob(SECOND)])
    assert read(store, FIRST) == FIRST


def test_a_corrupt_upload_does_not_become_a_base(host: Hosts) -> None:
    store = host().holding(SECOND, FIRST).store
    pack(store, SECOND, FIRST, current=2)
    flip(store, SECOND, 5)
    with pytest.raises(Damaged):
        pack(store, SECOND, FIRST)
    assert (store.has(APP, digest_of(SECOND)), read(store, FIRST) == FIRST) == (False, True)


@pytest.mark.parametrize(
    ("damaged", "offset", "suffix"),
    [(FIRST, 3, DELTA), (FIRST, 64, DELTA), (FIRST, 80, DELTA), (FIRST, -1, DELTA), (SECOND, 5, "")],
    ids=["name", "header", "table", "data", "base"],
)
def test_a_corrupt_delta_is_fetched_again(host: Hosts, damaged: bytes, offset: int, suffix: str) -> None:
    member, other = host(SECOND, FIRST), host(SECOND, FIRST)
    flip(member.store, damaged, offset, suffix)
    for data in (FIRST, SECOND):
        by_download(other, member, data)
    pack(member.store, SECOND, FIRST)
    assert [read(member.store, each) == each for each in (FIRST, SECOND)] == [True, True]
    assert not is_whole(member.store, FIRST)


def test_a_backup_has_a_delta_as_a_whole_file(host: Hosts, tmp_path: Path) -> None:
    restored = host().store
    link_contents(host(SECOND, FIRST).store, APP, [blob(FIRST)], tmp_path / "backup")
    adopt_contents(restored, APP, [blob(FIRST)], tmp_path / "backup")
    assert read(restored, FIRST) == FIRST
