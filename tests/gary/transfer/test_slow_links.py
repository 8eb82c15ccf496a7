"""Transfers over a real link with a long round trip, a low rate and a deep queue."""

from __future__ import annotations

import random
import statistics
from functools import partial
from pathlib import Path

import pytest

from gary.transfer.base import Blob
from gary.transfer.images.blob_store import digest_of
from tests.engines.namespaces import address
from tests.gary.transfer.links import SENDER, linked, requests, start_in
from tests.gary.transfer.workers import Host

pytestmark = pytest.mark.long


def test_transfers_do_not_double_the_latency_of_requests(tmp_path: Path) -> None:
    files = [random.Random(seed).randbytes(4 * 10**6) for seed in range(2)]
    blobs = [Blob(digest_of(file), len(file)) for file in files]
    sender, receiver = Host(tmp_path / "a", ip=address(SENDER)).holding(*files), Host(tmp_path / "b")
    with linked() as link, link.switch.slowing(SENDER, 60, "10mbit"), requests(link) as latencies_s:
        source = start_in(link.sender, partial(sender.source, *blobs)).result()
        for fetch in [start_in(link.receiver, partial(receiver.fetch, blob, source)) for blob in blobs]:
            fetch.result(60)
        sender.server.keep(())
    # A full queue lets fewer requests through, so each counts for as long as it took.
    assert statistics.fmean(latencies_s, weights=latencies_s) < 2 * 0.12
