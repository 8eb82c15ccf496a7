"""Simulated transfer workers fail in the same situations as real ones."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from gary.core.images.io_requests import Fetch, Find, IssueTicket, Keep, Presence, Pull, QueryRegistry
from gary.core.io.io_requests import IoFailure
from gary.model.errors import CommandError
from gary.runtime.errors import RegistryTrouble
from gary.spec import Origin
from gary.transfer.base import Blob, Image, Source
from simulations.cluster import Cluster
from simulations.content.images import LOGIN, PLATFORM, make_image
from tests.simulations.content import answer, source_of

SIZE_BYTES = 400_000_000
IMAGE = Image("img", make_image("img", size_bytes=SIZE_BYTES), PLATFORM)


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(3, 1)
    cluster.form()
    cluster.transfer_service.give(cluster.hosts[0], "img", IMAGE.pin)
    return cluster


def source(cluster: Cluster, index: int) -> Source:
    return source_of(cluster, cluster.hosts[index], "id", IMAGE)


def fetch(cluster: Cluster, *sources: Source) -> Any:
    return answer(cluster, cluster.hosts[2], Fetch("id", IMAGE, sources, loads=True))


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        (lambda cluster: cluster.cut(cluster.hosts[0]), "received no data"),
        (lambda cluster: cluster.kill(cluster.hosts[0]), "received no data"),
        (lambda cluster: cluster.restart(cluster.hosts[0]), "the peer rejected the transfer ticket"),
        (lambda cluster: setattr(cluster.hosts[0].content_store, "damages", True), "does not match its digest"),
        (lambda cluster: setattr(cluster.hosts[2].storage, "failing", "full"), "no space left"),
    ],
)
def test_an_interrupted_transfer_resumes_where_it_stopped(
    cluster: Cluster, fault: Callable[[Cluster], None], reason: str
) -> None:
    cluster.clock.after(2.0, fault, cluster)
    assert reason in fetch(cluster, source(cluster, 0)).reason
    presence = answer(cluster, cluster.hosts[2], Find("id", IMAGE))
    assert not presence.is_loaded
    assert 0 < presence.stored_bytes < SIZE_BYTES
    cluster.hosts[2].storage.failing = None
    cluster.transfer_service.give(cluster.hosts[1], "img", IMAGE.pin)
    assert fetch(cluster, source(cluster, 1)) is None
    assert cluster.counters["content_bytes"] == SIZE_BYTES


def test_an_image_is_forwarded_while_it_is_still_downloading(cluster: Cluster) -> None:
    cluster.transfer_service.ask(cluster.hosts[1], Fetch("id", IMAGE, (source(cluster, 0),)), lambda answer: None)
    began = cluster.clock.now
    assert answer(cluster, cluster.hosts[2], Fetch("id", IMAGE, (source(cluster, 1),))) is None
    assert 4.0 <= cluster.clock.now - began < 4.5


def test_a_ticket_is_only_valid_for_its_content(cluster: Cluster) -> None:
    first, blob = cluster.hosts[0], Blob("sha256:1", 10)
    for other in (source_of(cluster, first, "other", IMAGE), source_of(cluster, first, "id", blob)):
        assert fetch(cluster, other) == IoFailure("n0: the peer rejected the transfer ticket")
    with pytest.raises(CommandError, match="the peer rejected the transfer ticket"):
        cluster.upload(cluster.hosts[1], other.ticket, blob)
    cluster.upload(cluster.hosts[1], answer(cluster, first, IssueTicket("id", (blob,), to_upload=True)), blob)
    assert cluster.transfer_service.holders(cluster.hosts, blob.digest) == [first]


def test_cleanup_removes_only_images_that_gary_fetched(cluster: Cluster) -> None:
    fetch(cluster, source(cluster, 0))
    answer(cluster, cluster.hosts[2], Keep({"id": None}))
    assert answer(cluster, cluster.hosts[2], Find("id", IMAGE)) == Presence(True, True, SIZE_BYTES)
    for host in cluster.hosts:
        answer(cluster, host, Keep({}))
    assert cluster.transfer_service.holders(cluster.hosts, IMAGE.pin.variants[0].id) == cluster.hosts[:1]


def test_a_private_image_is_pulled_by_digest_with_credentials_after_its_tag_moved(cluster: Cluster) -> None:
    host, first = cluster.hosts[1], make_image("img", Origin.PRIVATE)
    cluster.registry.push("img", first)
    assert RegistryTrouble.LOGIN_REFUSED in answer(cluster, host, QueryRegistry("img")).reason
    image = replace(IMAGE, pin=answer(cluster, host, QueryRegistry("img", LOGIN)))
    cluster.registry.push("img", make_image("img", Origin.PRIVATE, version=2))
    assert answer(cluster, host, Pull("id", image, LOGIN)) == first
    cluster.registry.is_silent = True
    assert RegistryTrouble.OUT_OF_REACH in answer(cluster, host, Pull("id", image, LOGIN)).reason
