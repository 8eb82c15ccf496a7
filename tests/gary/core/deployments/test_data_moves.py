"""The pure decisions of a data move, and its entries in the document."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.deployments.volumes.data_mounts import data_group, data_mounts, omitted_mounts
from gary.core.deployments.volumes.data_moves import digest_of, has_expected_data, next_stage, paused_slots
from gary.core.deployments.volumes.move_records import (
    DataMove,
    MoveReply,
    MoveResult,
    MoveStage,
    decode_move,
    decode_reply,
    encode_move,
)
from gary.spec import Mount, MountType, Partition
from gary.volumes.base import DataKind, DataMount, FoundData
from tests.gary.facts import G1, INSTANCE, A, B, Copy, promise, service, spec, state, view

DATA = Mount(MountType.VOLUME, "data", "/data")
FOUND = FoundData(
    DataMount(DataKind.VOLUME, "shop_data", "web/1"), "shop_data", 10, 2, is_file=True, owner_offset=3, largest_bytes=4
)


def writer(name: str, *mounts: Mount, **fields):
    return service(name, mounts=mounts, partition=Partition.HOLD, **fields)


def running(*services, **fields) -> State:
    """Return a state in which node A runs all replicas."""
    slots = [f"{each.name}/{index + 1}" for each in services for index in range(each.replicas)]
    return state(*(promise(A, slot) for slot in slots), specs={G1: spec(*services)}, format=3, **fields)


DATABASE = running(writer("web", DATA))
MOVE = DataMove(A, B, "0" * 16, 1, INSTANCE, digest_of(DATABASE, ["web/1"]), ("web/1",), (FOUND,))


def bind(path: str, **fields) -> Mount:
    return Mount(MountType.BIND, path, f"/in{path}", **fields)


def test_each_writable_mount_is_either_copied_or_listed_with_a_reason() -> None:
    mounts = (
        *(DATA, Mount(MountType.VOLUME, "", "/e", external_name="outside"), bind("/srv/a"), bind("/srv/a/inner")),
        Mount(MountType.VOLUME, "bound", "/b", options=(("device", "/mnt/big/"), ("o", "bind"), ("type", "none"))),
        Mount(MountType.VOLUME, "disk", "/d", options=(("device", "/dev/sdb"), ("type", "ext4"))),
        *(bind("/mnt/nfs"), bind("/var/log/shop"), Mount(MountType.TMPFS, "", "/t"), bind("/srv/ro", read_only=True)),
    )
    home = HomeRecord(A, "web/1", 0, 0, ("data", "old"), "a")
    known = running(writer("web", *mounts, same_everywhere=("/mnt/nfs",)), homes=(home,))
    assert [(mount.kind, mount.name) for mount in data_mounts(known, ["web/1"])] == [
        *(("path", "/mnt/big"), ("path", "/srv/a"), ("volume", "outside"), ("volume", "shop_data"))
    ]
    omitted = {mount.name: mount.is_data for mount in omitted_mounts(known, ["web/1"])}
    assert omitted == {"disk": True, "/mnt/nfs": False, "/var/log/shop": False, "/t": False, "old": False}


PLACES = st.sampled_from([DATA, replace(DATA, source="other"), bind("/srv/a"), bind("/srv/a/b"), bind("/srv/c")])
MOUNTS = st.lists(st.builds(replace, PLACES, read_only=st.booleans()), max_size=2)


@given(st.lists(st.tuples(MOUNTS, st.integers(1, 2)), min_size=1, max_size=4))
def test_no_slot_outside_a_group_uses_the_data_that_the_group_takes_away(wanted: list) -> None:
    known = running(*(writer(f"s{n}", *mounts, replicas=count) for n, (mounts, count) in enumerate(wanted)))
    group = data_group(known, A, ["s0/1"])
    taken = [mount.name.removeprefix("shop_") for mount in data_mounts(known, group)]
    for slot in set(known.replicas) - set(group):
        used = [mount.source for mount in known.service(slot).mounts]
        assert not any(f"{one}/".startswith(f"{other}/") for one in used for other in taken)
    assert all(data_group(known, A, [slot]) == group for slot in group)


@given(
    st.sampled_from([MoveStage.STOPPED, MoveStage.CANCELLING]),
    st.sampled_from([None, MoveResult.READY, MoveResult.DONE]),
    st.sampled_from(
        [DATABASE, running(writer("web", DATA, image="changed")), running(writer("web", DATA, replicas=2))]
    ),
    st.sampled_from([(), (B,)]),
    st.sampled_from(["", "the target is gone"]),
)
def test_a_stopped_source_stays_stopped_unless_the_target_declines(stage, result, known, alive, reason) -> None:
    move = replace(MOVE, stage=stage)
    known = replace(known, sends=(move,), receives=() if result is None else (MoveReply(B, move.id, result),))
    after = replace(known, sends=(replace(move, stage=next_stage(known, view(A, alive), move, reason)[0]),))
    assert "web/1" in paused_slots(after, A)
    assert not paused_slots(replace(after, receives=(MoveReply(B, move.id, MoveResult.DECLINED),)), A)


def test_the_reply_to_an_earlier_move_does_not_count() -> None:
    move = replace(MOVE, stage=MoveStage.STOPPED)
    known = replace(DATABASE, sends=(move,), receives=(MoveReply(B, "1" * 16, MoveResult.DECLINED),))
    assert "web/1" in paused_slots(known, A)


@pytest.mark.parametrize(
    "mounts",
    [
        (),
        (FOUND.mount, DataMount(DataKind.PATH, "/etc", "web/1")),
        (FOUND.mount, DataMount(DataKind.ANONYMOUS, "/data", "other/1")),
    ],
)
def test_a_target_takes_only_the_data_that_the_spec_names(mounts: tuple) -> None:
    assert has_expected_data(DATABASE, MOVE)
    assert not has_expected_data(DATABASE, replace(MOVE, data=tuple(map(FoundData, mounts))))


def test_each_node_writes_only_its_own_entry() -> None:
    source, target, reply = Copy(A), Copy(B), MoveReply(B, MOVE.id, MoveResult.DONE, "", ("old",), is_starting=True)
    sent, received = source.draft(), target.draft()
    sent.send_data(MOVE)
    received.receive_data(MOVE, reply)
    assert target.hear([source.write(sent)]) == source.hear([target.write(received)]) == ()
    assert (source.state.sends, source.state.receives) == ((MOVE,), (reply,))
    assert target.hear([source.write_raw("meta", f"receives/{B}/{A}/web/1", b"")]) != ()


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-2, 2) | st.sampled_from(["", "stopped", "done", "volume", B]), st.lists
)


@given(st.integers(0, 7), VALUES)
def test_a_malformed_entry_is_rejected_as_a_value_error(index: int, value: object) -> None:
    fields = msgpack.unpackb(msgpack.packb(encode_move(MOVE)))
    assert decode_move(A, [*fields, "a later field"]) == MOVE
    fields[index] = value
    for decode, entry in ((decode_move, fields), (decode_move, value), (decode_reply, value)):
        try:
            decoded = decode(A, entry)
        except ValueError:
            continue
        assert isinstance(decoded, MoveReply) or all(isinstance(slot, str) for slot in decoded.slots)
