"""Reading a document step by step gives the same facts as reading it at once."""

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from crdt import Replica
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS, FactReader

STATED = [("breaks", "a"), ("breaks", "b"), ("promises", "a/web/1"), ("meta", "guests/b/web/1"), ("meta", "epoch")]
CARRIED = [("carried", f"{by}/{place}") for by in "ab" for place in ("breaks/a", "promises/a/web/1", "guests/b/web/1")]
numbers = st.integers(0, 3).map(msgpack.packb)
copies = st.tuples(st.integers(0, 2), st.integers(0, 3), numbers).map(msgpack.packb)
writes = st.tuples(st.sampled_from(STATED), numbers) | st.tuples(st.sampled_from(CARRIED), copies | numbers)


@given(st.lists(st.lists(writes, max_size=3), max_size=12))
def test_a_reader_that_saw_every_change_agrees_with_a_new_one(changes):
    replica = Replica(b"a" * 24, MAPS)
    reader, document = FactReader(replica), Document(replica, "a")
    for change in ([(("meta", "epoch"), msgpack.packb(2))], *changes):
        replica.put(dict(change))
        (facts, malformed), (expected, count) = reader.read(), FactReader(replica).read()
        assert (list(facts.items()), malformed) == (list(expected.items()), count)
        assert document.state == Document(replica, "a").state
