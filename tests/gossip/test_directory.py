"""The index from advertised names to nodes."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from gossip.membership.directory import Advertisement, Directory, Publication
from gossip.membership.member import Incarnation

CHANGES = st.lists(st.tuples(st.sampled_from("abc"), st.none() | st.text("xyz", max_size=3)), max_size=6)
"""Nodes with the letters that they advertise as names. None forgets the node."""


@given(st.lists(CHANGES, max_size=5))
def test_a_query_sees_all_changes_since_the_last_one(batches: Sequence[Sequence[tuple[str, str | None]]]) -> None:
    directory, expected = Directory(orphans_max=0), dict.fromkeys("abc", "")
    for epoch, changes in enumerate(batches):
        for counter, (node, names) in enumerate(changes):
            expected[node] = names or ""
            if names is None:
                directory.forget(node)
            else:
                directory.publish(Publication(node, Incarnation(epoch, counter), Advertisement(tuple(names))))
        if epoch % 2:
            assert set(directory.names()) == set("".join(expected.values()))
        for name in "xyz":
            assert directory.responsible(name) == tuple(node for node in expected if name in expected[node])
