"""Tests transfers of images and blobs between transfer workers, and uploads from the CLI."""

from __future__ import annotations

import io
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from gary.spec import Origin, Pin, Variant
from gary.transfer.base import Blob, Content, Image, Source
from gary.transfer.errors import TransferFailed
from gary.transfer.images import downloads
from gary.transfer.images.blob_store import digest_of
from gary.transfer.images.upload import upload
from gary.transfer.protocol import GREETING, dial
from gary.transfer.server import SESSIONS_MAX, TICKET_S, UNAUTHENTICATED_MAX
from tests.gary.transfer.workers import APP, BLOB, DATA, OTHER, Built, Host, until

Hosts = Callable[..., Host]
WEB, NEXT = Built(DATA, b"one"), Built(DATA, b"two")
BASE_DIGEST, BASE = next(iter(WEB.layers.items()))


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    threads = ThreadPoolExecutor(4)
    yield threads
    threads.shutdown(wait=False)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Hosts]:
    hosts: list[Host] = []

    def make(free_bytes: int = 0, timeout_s: float = 60) -> Host:
        hosts.append(Host(tmp_path / f"n{len(hosts)}", free_bytes, timeout_s))
        return hosts[-1]

    yield make
    for each in hosts:
        each.server.keep(())


def send(source: Source, content: Content, stream: io.BytesIO) -> int:
    sent = [0]
    upload(socket.create_connection((source.host, source.ticket.port)), source.ticket, content, stream, sent.append)
    return sent[-1]


@pytest.mark.long
@pytest.mark.parametrize("names_layers", [False, True])
def test_images_are_transferred_between_engines_and_no_layer_is_sent_twice(host: Hosts, names_layers: bool) -> None:
    first, second = host(), host()
    first.engine.names_layers = names_layers
    same_size = Built(DATA[::-1])
    both = Built(DATA, DATA[::-1])
    images = (WEB, NEXT, both, same_size)
    for built in images:
        first.engine.built[built.image] = built
        second.fetch(built.image, first.source(built.image), loads=True)
    assert second.engine.loaded == [built.image for built in images]
    blobs = {blob for built in images for blob in built.blobs.values()}
    assert second.counters["received_bytes"] == sum(map(len, blobs))


def test_an_image_whose_files_are_readable_is_not_saved(host: Hosts) -> None:
    first, second = host(), host()
    first.engine.built[WEB.image], first.engine.files = WEB, WEB.blobs
    second.fetch(WEB.image, first.source(WEB.image), loads=True)
    assert (second.engine.loaded, first.engine.saves) == ([WEB.image], 0)


def test_a_layer_that_is_wrong_in_the_engines_files_is_taken_from_the_archive(host: Hosts) -> None:
    first, second = host(), host()
    first.engine.built[WEB.image], first.engine.files = WEB, WEB.blobs | {BASE_DIGEST: BASE[::-1]}
    second.fetch(WEB.image, first.source(WEB.image), loads=True)
    assert (second.engine.loaded, first.engine.saves) == ([WEB.image], 1)
    assert first.files() == {digest[7:] for digest in WEB.blobs}


def test_layers_that_the_engine_has_are_not_transferred(host: Hosts) -> None:
    first, second = host().holding(*WEB.blobs.values()), host()
    second.engine.present = 1
    second.fetch(WEB.image, first.source(WEB.image), loads=True)
    assert second.counters["received_bytes"] == WEB.size_bytes - len(BASE)


def test_a_public_image_is_transferred_though_its_pin_has_no_id(host: Hosts) -> None:
    image = Image("web", Pin(Origin.PUBLIC, (Variant("linux/amd64"),), digest_of(b"list")), "linux/amd64")
    first, second = host(), host()
    first.engine.built[image] = WEB
    second.fetch(image, first.source(image), loads=True)
    assert second.engine.loaded == [image]


def test_an_empty_blob_is_transferred(host: Hosts) -> None:
    empty, second = Blob(digest_of(b""), 0), host()
    second.fetch(empty, host().holding(b"").source(empty))
    assert second.store.is_complete(APP, empty)


@pytest.mark.long
def test_a_layer_is_relayed_and_loaded_while_it_arrives_and_resumes_from_the_next_source(
    host: Hosts, pool: ThreadPoolExecutor
) -> None:
    failing, complete, relay, last = (
        host().holding(WEB.configuration),
        host().holding(*WEB.blobs.values()),
        host(),
        host(),
    )
    with failing.halfway(BASE):
        relaying = pool.submit(relay.fetch, WEB.image, failing.source(WEB.image), complete.source(WEB.image))
        until(lambda: not relay.downloads.is_idle)
        loading = pool.submit(last.fetch, WEB.image, relay.source(WEB.image), loads=True)
        until(lambda: last.engine.read_bytes == len(BASE) // 2)
    relaying.result(60)
    loading.result(60)
    assert last.engine.loaded == [WEB.image]
    assert relay.counters["received_bytes"] == last.counters["received_bytes"] == WEB.size_bytes


@pytest.mark.parametrize(
    ("begun", "received"),
    [(DATA[:1000], len(DATA) - 1000), (DATA, 0), (bytes(1000), 2 * len(DATA) - 1000), (DATA + b"x", len(DATA))],
    ids=["intact", "complete", "damaged", "too long"],
)
def test_a_transfer_resumes_unless_the_partial_file_is_corrupt(host: Hosts, begun: bytes, received: int) -> None:
    second = host()
    second.store.partial(APP, BLOB.digest).write_bytes(begun)
    second.fetch(BLOB, host().holding(DATA).source(BLOB))
    assert second.store.path(APP, BLOB.digest).read_bytes() == DATA
    assert second.counters["received_bytes"] == received


def test_a_corrupt_layer_is_reported_not_loaded_and_deleted_at_its_source(host: Hosts) -> None:
    bad, second = host().holding(*WEB.blobs.values()), host()
    bad.store.path(APP, BASE_DIGEST).write_bytes(BASE[::-1])
    with pytest.raises(TransferFailed, match=f"from n0: blob {BASE_DIGEST[:19]} is corrupt"):
        second.fetch(WEB.image, bad.source(WEB.image), loads=True)
    assert second.engine.read_bytes < len(BASE)
    assert second.files() == {WEB.id[7:]}
    assert not bad.store.has(APP, BASE_DIGEST)


@pytest.mark.long
@pytest.mark.parametrize("digest", [BASE_DIGEST, WEB.id], ids=["layer", "configuration"])
def test_a_blob_that_is_corrupt_locally_and_at_one_source_comes_from_another(host: Hosts, digest: str) -> None:
    bad, good, own = (host().holding(*WEB.blobs.values()) for _ in range(3))
    for each in (bad, own):
        each.store.path(APP, digest).write_bytes(WEB.blobs[digest][::-1])
    own.fetch(WEB.image, bad.source(WEB.image), good.source(WEB.image), loads=True)
    assert own.engine.loaded == [WEB.image]


def test_a_closed_port_and_a_stalled_source_are_both_named(host: Hosts) -> None:
    ticket = host().source(BLOB).ticket
    with socket.socket() as closed, socket.create_server(("127.0.0.1", 0)) as mute:
        closed.bind(("127.0.0.1", 0))
        ports = {"closed": closed.getsockname()[1], "mute": mute.getsockname()[1]}
        sources = [Source(name, "127.0.0.1", replace(ticket, port=port)) for name, port in ports.items()]
        reasons = f"TCP port {ports['closed']} .*content_port .* host; from mute: .*timed out"
        with pytest.raises(TransferFailed, match=reasons):
            host(timeout_s=0.1).fetch(BLOB, *sources)


def test_a_full_disk_is_reported_and_leaves_no_partial_files(host: Hosts) -> None:
    full = host(free_bytes=2**60).holding(WEB.configuration)
    with pytest.raises(TransferFailed, match=r"^the disk is full.*disk_free_mb"):
        full.fetch(WEB.image, host().holding(*WEB.blobs.values()).source(WEB.image), loads=True)
    with pytest.raises(TransferFailed, match="the disk is full"):
        send(full.source(WEB.image, to_upload=True), WEB.image, WEB.saved())
    assert (full.files(), full.engine.loaded) == ({WEB.id[7:]}, [])


def test_a_host_with_a_full_disk_serves_images_from_its_engine(host: Hosts) -> None:
    full, second = host(free_bytes=2**60), host()
    full.engine.built[WEB.image] = WEB
    second.store.partial(APP, BASE_DIGEST).write_bytes(BASE[:1_500_000])
    second.fetch(WEB.image, full.source(WEB.image), loads=True)
    assert second.counters["received_bytes"] == WEB.size_bytes - 1_500_000
    assert (full.files(), second.engine.loaded) == (set(), [WEB.image])


def test_concurrent_fetches_share_a_layer_even_between_deployments(host: Hosts, pool: ThreadPoolExecutor) -> None:
    source, second = host().holding(*(WEB.blobs | NEXT.blobs).values()).source(WEB.image, NEXT.image), host()
    asked = [(WEB, APP), (NEXT, APP), (NEXT, OTHER), (WEB, APP)]
    for fetch in [pool.submit(second.fetch, built.image, source, deployment=app) for built, app in asked]:
        fetch.result(60)
    assert second.counters["received_bytes"] == WEB.size_bytes + NEXT.size_bytes - len(BASE)
    assert second.store.path(APP, BASE_DIGEST).samefile(second.store.path(OTHER, BASE_DIGEST))


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 2, 3])
def test_downloads_that_wait_for_each_other_fall_back_to_a_complete_source(
    host: Hosts, pool: ThreadPoolExecutor, size: int
) -> None:
    holder, ring = host().holding(*WEB.blobs.values()).source(WEB.image), [host() for _ in range(size)]
    sources = [each.source(WEB.image) for each in ring]
    for fetch in [pool.submit(each.fetch, WEB.image, sources[at - 1], holder) for at, each in enumerate(ring)]:
        fetch.result(60)


def test_a_transfer_is_cancelled_when_its_deployment_is_removed(host: Hosts, pool: ThreadPoolExecutor) -> None:
    first, second = host(), host()
    with first.halfway(DATA):
        fetch = pool.submit(second.fetch, BLOB, first.source(BLOB))
        until(lambda: second.store.size_bytes(APP, BLOB.digest))
        second.downloads.keep({})
        with pytest.raises(TransferFailed, match="no longer takes part"):
            fetch.result(60)
    assert not second.store.deployments()


def test_revoking_tickets_ends_the_downloads_of_their_owner_only(host: Hosts, pool: ThreadPoolExecutor) -> None:
    first, revoked, other = host(), host(), host()
    kept = first.source(BLOB, owner="other")
    with first.halfway(DATA):
        fetch = pool.submit(revoked.fetch, BLOB, first.source(BLOB, owner="revoked"))
        until(lambda: revoked.store.size_bytes(APP, BLOB.digest))
        first.server.revoke(APP, "revoked")
        with pytest.raises(TransferFailed):
            fetch.result(20)
    first.holding(DATA)
    other.fetch(BLOB, kept)


def test_a_ticket_is_only_valid_for_its_content(host: Hosts) -> None:
    first, second = host().holding(DATA), host()
    good = first.source(BLOB)
    refused = {
        "is unknown": replace(good, ticket=replace(good.ticket, secret="0" * 64)),
        "certificate": replace(good, ticket=replace(good.ticket, certificate="0" * 64)),
        "does not grant access": first.source(WEB.image),
        "does not have the requested": first.source(BLOB, deployment=OTHER),
        "'size' must be": first.source(BLOB, to_upload=True),
    }
    for reason, source in refused.items():
        with pytest.raises(TransferFailed, match=reason):
            second.fetch(BLOB, source)
    assert not first.counters["sent_bytes"]


@pytest.mark.parametrize("to_upload", [False, True])
@pytest.mark.parametrize(
    "message",
    [
        {},
        {"get": BLOB.digest, "offset": 0},
        {"get": "../lock", "offset": 0},
        {"get": [], "offset": 0},
        {"get": WEB.id, "offset": -1},
        {"put": digest_of(b"x"), "size": 1},
        {"put": BASE_DIGEST, "size": downloads.LAYER_BYTES_MAX + 1},
        {"get": "x" * 70_000},
    ],
)
def test_a_bad_request_is_refused_with_a_reason(host: Hosts, message: dict[str, object], to_upload: bool) -> None:
    source = host().holding(DATA, WEB.configuration).source(WEB.image, to_upload=to_upload)
    with closing(dial(source.host, source.ticket, WEB.id, 60)) as connection:
        if to_upload:
            connection.receive_message()
        connection.send_message(**message)
        with pytest.raises(
            TransferFailed, match=r"ticket does not (grant|allow)|must be an integer|expected a JSON object"
        ):
            connection.receive_message()


@pytest.mark.long
def test_connections_are_bounded_and_unauthenticated_ones_are_evicted(host: Hosts) -> None:
    source = host().source(BLOB)
    with ExitStack() as stack:
        address = (source.host, source.ticket.port)
        idle = [stack.enter_context(socket.create_connection(address, 60)) for _ in range(UNAUTHENTICATED_MAX)]
        for _ in range(SESSIONS_MAX):
            stack.enter_context(closing(dial(source.host, source.ticket, BLOB.digest, 60)))
        assert stack.enter_context(idle[0].makefile("rb")).read() in (GREETING, b"")
        with pytest.raises(TransferFailed, match=f"maximum of {SESSIONS_MAX} transfers"):
            dial(source.host, source.ticket, BLOB.digest, 60)


def test_the_port_closes_when_the_last_ticket_expires_for_good(host: Hosts) -> None:
    first = host().holding(DATA)
    old = first.source(BLOB)
    first.server.expire(time.monotonic() + TICKET_S + 1)
    assert first.server.is_idle
    new = first.source(BLOB)
    with pytest.raises(TransferFailed, match="has expired"):
        host().fetch(BLOB, replace(new, ticket=replace(new.ticket, secret=old.ticket.secret)))


@pytest.mark.long
@pytest.mark.parametrize("names_layers", [False, True])
def test_an_upload_sends_only_what_is_missing(host: Hosts, names_layers: bool) -> None:
    member = host()
    member.store.partial(APP, BASE_DIGEST).write_bytes(BASE[:1000])
    source = member.source(WEB.image, NEXT.image, to_upload=True)
    sent = [send(source, built.image, built.saved(names_layers=names_layers)) for built in (WEB, NEXT, NEXT)]
    assert sent == [WEB.size_bytes - 1000, NEXT.size_bytes - len(BASE), 0]
    member.fetch(NEXT.image, loads=True)


def test_an_upload_of_the_wrong_content_is_refused(host: Hosts) -> None:
    member = host()
    source = member.source(BLOB, WEB.image, to_upload=True)
    for reason, data in {"is corrupt": DATA[::-1], "has only": DATA[:5], "is larger": DATA * 2}.items():
        with pytest.raises(TransferFailed, match=reason):
            send(source, BLOB, io.BytesIO(data))
    with pytest.raises(TransferFailed, match="lacks"):
        send(source, WEB.image, NEXT.saved())
    assert all(name.endswith(".part") for name in member.files())
