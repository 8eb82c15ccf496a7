"""The pure parts of following another application's data."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.borrowed_data import loan_of, loan_records, must_follow, named_data, node_of
from gary.core.deployments.volumes.chosen_locations import with_locations
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.volumes.data_users import read_uses
from gary.model.identity import Generation
from gary.spec import Mode, Mount, MountType, Partition, Service, Spec

THEIRS = Mount(MountType.VOLUME, "", "/certs", external_name="front_certs")
WRITER = Service("smtp", mounts=(THEIRS,), partition=Partition.HOLD)
READER = Service("smtp", mounts=(replace(THEIRS, read_only=True),))
nodes = st.sampled_from("abc")


def borrowable(service):
    return [name for name, data in named_data(Spec("mail", (service,))).items() if data.may_be_borrowed]


def test_only_a_single_copy_can_be_borrowed():
    assert borrowable(WRITER) == borrowable(replace(READER, replicas=3)) == ["front_certs"]
    assert not borrowable(replace(WRITER, replicas=2))
    assert not borrowable(replace(READER, replicas=2, replicas_per_node_max=1))
    assert not borrowable(replace(READER, mode=Mode.GLOBAL))
    assert not borrowable(replace(READER, same_everywhere=("front_certs",)))
    assert not borrowable(replace(READER, mounts=(Mount(MountType.BIND, "/etc/localtime", "/t", read_only=True),)))


@given(st.sampled_from((READER, WRITER)), st.lists(st.tuples(st.booleans(), nodes, st.sets(nodes)), max_size=8))
def test_one_record_is_enough_to_follow_and_a_writer_never_leaves_its_own_copy(service, steps):
    state = State({Generation("i", 1, "a"): Spec("mail", (service,))})
    data = named_data(state.spec)["front_certs"]
    state = with_locations(state, loan_records(state, data, "front/1", "a", 1))
    for is_release, node, alive in steps:
        view, loan, own = ClusterView("a", dict.fromkeys(alive, 1)), loan_of(state, data), node_of(state, data)
        if is_release:
            since = 1 + max(each.since for each in state.volume_claims)
            state = with_locations(state, [VolumeClaim(data.key, "1", node, since, 1)])
        elif must_follow(state, view, data, loan, node):
            assert service is READER or own in (loan.node, node)
            state = with_locations(state, loan_records(state, data, loan.lender, node, 1))
            assert node_of(state, data) == node
            assert not must_follow(state, view, data, loan_of(state, data), node)


@given(st.recursive(st.none() | st.integers() | st.text(), lambda x: st.lists(x) | st.dictionaries(st.just("uses"), x)))
def test_an_invalid_reply_says_nothing(reply):
    assert read_uses([reply], ["front_certs"]) == {"front_certs": []}
