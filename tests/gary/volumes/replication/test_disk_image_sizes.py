"""The sizes that an image gets, for any usage."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from gary.volumes.replication.disk_image_sizes import DiskImageUsage, Sizes, wanted_sizes
from gary.volumes.replication.snapshots import IMAGE_BYTES_MIN, MIB

SIZES = st.one_of(st.integers(0, 600), st.integers(0, 40_000)).map(lambda size: size * MIB)


@st.composite
def usages(draw) -> DiskImageUsage:
    reserved = IMAGE_BYTES_MIN + draw(SIZES)
    size = reserved + draw(SIZES)
    chunk_bytes, chunks_end = sorted(draw(st.integers(20, size // MIB)) * MIB for _ in range(2))
    limits = Sizes(*sorted(reserved + draw(SIZES) for _ in range(2)))
    is_live = draw(st.booleans())
    return DiskImageUsage(
        Sizes(reserved, size), limits, draw(SIZES), chunk_bytes, chunks_end, is_live, draw(SIZES) * is_live
    )


@given(usages(), st.booleans())
def test_an_image_keeps_its_chunks_and_grows_only_within_the_hosts_limits(usage, may_give_back) -> None:
    reserved, size = wanted_sizes(usage, may_give_back=may_give_back)
    assert max(reserved, usage.chunks_end) <= size <= max(usage.limits.size_bytes, usage.chunks_end)
    assert reserved >= usage.chunks_end
    assert reserved <= max(usage.limits.reserved_bytes, usage.chunks_end)
    assert reserved >= (IMAGE_BYTES_MIN if may_give_back else usage.present.reserved_bytes)


@given(usages(), st.booleans())
def test_the_wanted_sizes_stay_once_they_are_reached(usage, may_give_back) -> None:
    wanted = wanted_sizes(usage, may_give_back=may_give_back)
    assert wanted_sizes(replace(usage, present=wanted), may_give_back=may_give_back) == wanted


@given(usages())
def test_live_data_can_grow_by_2_gib_if_the_host_has_room(usage) -> None:
    roomy = replace(usage, is_live=True, limits=Sizes(2**50, 2**50))
    assert wanted_sizes(roomy, may_give_back=True).size_bytes > max(usage.needed_bytes, usage.chunks_end) + 2**31
