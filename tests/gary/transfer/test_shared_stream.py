"""Readers share a stream while they keep up, and each gets all of it whatever the others do."""

from __future__ import annotations

import math
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.transfer.errors import TransferFailed
from gary.transfer.shared_stream import SharedStream


class Source:
    def __init__(self, *chunks):
        self.chunks, self.made, self.open = chunks, 0, 0

    def __call__(self):
        self.made, self.open = self.made + 1, self.open + 1
        try:
            for chunk in self.chunks:
                yield memoryview(chunk() if callable(chunk) else chunk)
        finally:
            self.open -= 1


@given(st.lists(st.binary(max_size=4)), st.integers(0, 20), st.lists(st.integers(0, 3)))
def test_each_reader_gets_everything_at_any_speed_even_if_another_leaves(chunks, window_bytes, turns):
    shared = SharedStream(source := Source(*chunks), window_bytes)
    readers, received = [shared.read() for _ in range(3)], [b""] * 3
    for turn in turns:
        if turn == 3:
            readers[2].close()
        else:
            received[turn] += next(readers[turn], b"")
    readers[2].close()
    assert [received[each] + b"".join(readers[each]) for each in (0, 1)] == [b"".join(chunks)] * 2
    assert (source.open, shared.unused_since < math.inf) == (0, True)


def test_readers_that_keep_up_share_a_stream_that_is_larger_than_the_window():
    shared = SharedStream(source := Source(*[b"ab"] * 100), 4)
    assert len(list(zip(shared.read(), shared.read(), strict=True))) == 100
    assert source.made == 1


@pytest.mark.parametrize(("window_bytes", "made"), [(4, 1), (3, 2)])
def test_a_later_reader_shares_only_a_stream_that_fits_the_window(window_bytes, made):
    shared = SharedStream(source := Source(b"ab", b"cd"), window_bytes)
    assert (b"".join(shared.read()), b"".join(shared.read()), source.made) == (b"abcd", b"abcd", made)


def test_no_reader_takes_a_failure_for_the_end():
    def fail():
        raise TransferFailed("cannot read")

    shared = SharedStream(Source(b"ab", fail), 10)
    readers = shared.read(), shared.read()
    assert list(map(next, readers)) == [b"ab"] * 2
    for reader in readers:
        with pytest.raises(TransferFailed, match="cannot read"):
            list(reader)


def test_a_reader_gets_heartbeats_while_another_waits_for_the_disk():
    meeting = threading.Barrier(2, timeout=30)

    def read_slowly():
        meeting.wait()
        meeting.wait()
        return b"ab"

    shared = SharedStream(Source(read_slowly), 10)
    with ThreadPoolExecutor(1) as thread:
        first, second = thread.submit(b"".join, shared.read()), shared.read()
        meeting.wait()
        assert next(second) == b""
        meeting.wait()
        assert first.result() == b"".join(second) == b"ab"
