"""The decisions and the records about measured memory."""

from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.containers.replica_memory import GROWTH, SHRINK_S, SizeFilter
from gary.core.deployments.scheduling.memory_records import MemoryRecord, decode_memory, encode_memory
from gary.core.deployments.scheduling.placement import DEFAULT_MEMORY_BYTES, Vacancy, distribute
from gary.core.host.memory_room import MIB, MemoryNeed, MemoryRoom
from gary.core.host.resources import AvailableResources
from gary.core.messaging.messages import decode_resources, encode_resources
from gary.model.identity import NODE_ID_SIZE_BYTES
from gary.spec import Service

NODES = [digit * 2 * NODE_ID_SIZE_BYTES for digit in "abc"]
SIZES = st.integers(0, 2000).map(MIB.__mul__)
MEMORY = st.builds(MemoryRoom, SIZES, st.integers(-500, 2000).map(MIB.__mul__), SIZES, SIZES)


@given(st.lists(SIZES, min_size=1, max_size=20), SIZES)
def test_a_repeating_use_settles_on_one_size_near_its_peak(cycle, recorded):
    size_filter, sizes = SizeFilter(0.0), [max(recorded, DEFAULT_MEMORY_BYTES)]
    for step in range(int(4 * SHRINK_S / 10)):
        sizes.append(size_filter.size_bytes(sizes[-1], cycle[step % len(cycle)], 10.0 * step))
    (size,) = set(sizes[len(sizes) // 2 :])
    assert max(cycle) / GROWTH <= size <= max(cycle) * 4 / 3 + DEFAULT_MEMORY_BYTES


@given(st.tuples(MEMORY, MEMORY, MEMORY), st.lists(SIZES, max_size=8), st.booleans())
def test_a_replica_waits_exactly_if_it_must_fit_and_would_exhaust_every_host(memories, sizes, must_fit):
    free = {"runtimes": ("docker",), "free_memory_bytes": 2**40, "free_containers": 99}
    rooms = [AvailableResources(node, memory=each, **free) for node, each in zip(NODES, memories, strict=True)]
    needs = {f"web/{index}": size for index, size in enumerate(sizes, 1)}
    vacancies = [Vacancy(slot, Service("web", "img"), memory=MemoryNeed(needs[slot], 0, must_fit)) for slot in needs]
    result = distribute(vacancies, rooms, {}, {})
    left = {r.node: r.memory.usable_bytes - sum(map(needs.get, result.invited.get(r.node, ()))) for r in rooms}
    assert all(must_fit and needs[slot] > max(left.values()) for slot in result.declined)
    assert not must_fit or all(left[node] >= 0 for node in result.invited)


@given(st.none() | MEMORY)
def test_an_offer_carries_the_measured_memory(memory):
    room = AvailableResources(NODES[0], memory=memory)
    assert decode_resources(encode_resources(room)) == room


@given(st.integers(0, 5), st.none() | st.integers() | st.text() | st.floats())
def test_a_record_with_any_field_is_read_or_rejected(index, value):
    record = MemoryRecord(1, "web/1", "instance", NODES[0], MIB, True)
    key, fields = f"{NODES[1]}/web/1", [*encode_memory(record), "later"]
    assert decode_memory(key, fields) == record
    fields[index] = value
    with suppress(ValueError):
        assert max(record, decode_memory(key, fields)).used_bytes >= 0
