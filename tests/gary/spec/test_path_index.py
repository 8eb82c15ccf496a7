"""The index gives the answers that a comparison with every path would."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gary.spec.host_data import is_within
from gary.spec.path_index import PathIndex

NAMES = st.sampled_from(["a", "a.b", "a0", "b"])
PATHS = st.tuples(st.sampled_from(["", "/"]), st.lists(NAMES, max_size=3).map("/".join)).map("".join)


@given(st.sets(PATHS, max_size=30), PATHS)
def test_it_finds_what_is_within_and_around_a_path(paths: set[str], path: str) -> None:
    index = PathIndex(paths)
    assert index.inside(path) == sorted(other for other in paths if is_within(other, path))
    assert index.around(path) == sorted((other for other in paths if is_within(path, other)), key=len, reverse=True)
    assert index.overlaps(path) == any(is_within(path, other) or is_within(other, path) for other in paths)
