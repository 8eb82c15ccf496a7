"""The record of a crash loop survives its encoding, and other values are refused."""

from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.containers.crash_records import MEMORY_S, CrashLoop, decode_crash_loop, encode_crash_loop
from tests.gary.facts import G1, A

loops = st.builds(
    CrashLoop,
    st.just(A),
    st.just("web/1"),
    st.just(G1),
    st.text(),
    st.text(),
    st.integers(0, MEMORY_S),
    st.booleans(),
    st.booleans(),
    st.integers(0, 2**37),
)
values = st.none() | st.booleans() | st.integers() | st.floats() | st.text()


@given(loops, st.lists(values, max_size=2))
def test_a_record_is_read_back_whatever_a_later_version_appends(loop: CrashLoop, more: list[object]) -> None:
    assert decode_crash_loop(f"{A}/web/1", [*encode_crash_loop(loop), *more]) == loop


@given(loops, st.integers(0, 5), values)
def test_a_damaged_record_is_refused_or_still_ends_in_time(loop: CrashLoop, index: int, value: object) -> None:
    fields = encode_crash_loop(loop)
    fields[index] = value
    with suppress(ValueError):
        assert 0 <= decode_crash_loop(f"{A}/web/1", fields).proof_s <= MEMORY_S
