"""Memory use per member, and the data that cores in one process share."""

import gc
import random
import tracemalloc
from collections.abc import Iterable, Sequence
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip import Advertisement, Claim, Incarnation, Lane, Member, Publication, Roll, Status, SwimConfig
from gossip.membership.member_table import Roster
from gossip.membership.messages import Join, Records, Welcome, frame, frame_head
from tests.gossip.harness import (
    CLUSTER,
    CONFIG,
    Network,
    Solo,
    address_of,
    alive,
    buckets_of,
    left,
    make_swim,
    member,
    node_id,
)

MEMBER_BYTES_MAX = 512
ENTRY_BYTES_MAX = 8
# The decoder caches this many claims and publications.
REMEMBERED = 2048


def all_members(count: int) -> list[Member]:
    """Return members with unique ids and addresses, as if they had arrived over the network."""
    rng = random.Random(count)
    return [
        Member(
            f"{rng.getrandbits(128):032x}",
            f"10.{n // 65536}.{n // 256 % 256}.{n % 256}:7946",
            Incarnation(1, 0),
            Status.ALIVE,
        )
        for n in range(count)
    ]


def allocated_bytes() -> int:
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


@pytest.fixture
def traced() -> Iterable[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


def learn(solo: Solo, members: Sequence[Member]) -> None:
    """Deliver the full member list in several messages, as during a join."""
    for start in range(0, len(members), 500):
        piece = members[start : start + 500]
        solo.hears(2, Records(tuple(Claim(known) for known in piece), ()))


@pytest.mark.long
@pytest.mark.usefixtures("traced")
@pytest.mark.parametrize("count", [2000, 8000])
def test_a_member_takes_under_half_a_kilobyte_of_memory_at_any_cluster_size(count: int) -> None:
    solo = Solo()
    learn(solo, all_members(REMEMBERED + 1))
    solo = Solo()
    members = all_members(count)
    before = allocated_bytes()
    solo.perform(solo.swim.join(address_of(2), solo.now))
    attempt = next(message.attempt for _, message in solo.sent if isinstance(message, Join))
    solo.hears(2, Welcome(attempt, b""))
    learn(solo, members)
    # Each member sends its own frames and refutes a suspicion.
    learn(solo, [replace(known, incarnation=Incarnation(1, 1)) for known in members])
    for n, known in enumerate(members):
        empty = frame(frame_head(CLUSTER, known.node), [])
        solo.perform(solo.swim.receive(known.node, Lane.PROBE, empty, solo.now + n))
    assert len(solo.swim.alive()) == len(solo.swim.members()) == count + 1
    solo.forget()
    assert (allocated_bytes() - before) / count < MEMBER_BYTES_MAX


def test_a_member_that_changes_keeps_the_strings_that_stay_the_same() -> None:
    solo = Solo(knows=[2, 3])
    before = solo.swim.member(node_id(2))
    solo.hears(3, alive(2, counter=1))
    after = solo.swim.member(node_id(2))
    assert before
    assert after
    assert after.incarnation == Incarnation(1, 1)
    assert after.node is before.node
    assert after.address is before.address


@pytest.mark.long
@pytest.mark.usefixtures("traced")
def test_thousands_of_members_that_join_and_leave_leak_no_memory() -> None:
    solo = Solo(config=SwimConfig(forget_after_s=600.0), knows=[2])
    solo.answering = (2,)

    def come_and_go(count: int) -> None:
        learn(solo, [alive(number).member for number in range(10, 10 + count)])
        for number in range(10, 10 + count):
            solo.hears(number, left(number))
            solo.forget()
        solo.passes(700.0)
        solo.forget()
        assert len(solo.swim.members()) == 2

    come_and_go(REMEMBERED + 1)
    before = allocated_bytes()
    come_and_go(5000)
    assert allocated_bytes() - before < 16 * 1024


@pytest.mark.long
@pytest.mark.usefixtures("traced")
def test_cores_in_one_process_share_the_tables_of_a_formed_cluster() -> None:
    members = all_members(5000)
    roll = Roll(members)
    swims = [make_swim(address=known.address, node=known.node) for known in members[:10]]
    before = allocated_bytes()
    for swim in swims:
        swim.adopt(roll, 1.0)
    assert (allocated_bytes() - before) / (len(swims) * len(members)) < ENTRY_BYTES_MAX
    assert swims[0].member(members[7].node) is swims[1].member(members[7].node)


def test_adopting_a_roll_gives_the_same_view_as_gossip() -> None:
    members = [member(number, Status.ALIVE) for number in range(1, 41)]
    published = Publication(node_id(5), Incarnation(1, 1), Advertisement(("app",), b"body"))
    told = Solo(knows=range(2, 41))
    told.hears(5, published)
    swim = make_swim(1)
    swim.adopt(Roll(members, [published]), 1.0)
    assert swim.members() == told.swim.members()
    assert swim.alive() == told.swim.alive()
    assert swim.directory.responsible("app") == (node_id(5),)
    assert swim.digest == told.swim.digest
    assert buckets_of(swim) == buckets_of(told.swim)


def test_a_cluster_that_starts_formed_has_nothing_to_gossip_and_detects_deaths() -> None:
    network = Network(seed=1)
    hosts = network.formed(40)
    network.run(10)
    assert network.frames == pytest.approx(40 * 2 * 10 / CONFIG.probe_interval_s, rel=0.01)
    assert not any(host.events for host in hosts)
    network.kill(hosts[3])
    network.wait(lambda: all(network.died_at(host, hosts[3]) for host in hosts if host.is_up), 8)
    assert hosts[3].node in hosts[3].swim.alive(), "an update to one core must not change the others"


@pytest.mark.parametrize(
    "members",
    [
        [member(2, Status.ALIVE)],
        [member(1, Status.ALIVE, epoch=2)],
        [member(1, Status.ALIVE), member(2, Status.DEAD)],
        [member(1, Status.ALIVE), member(1, Status.ALIVE)],
        [member(1, Status.ALIVE), member(2, Status.ALIVE, address=address_of(1))],
    ],
    ids=["without itself", "itself in another life", "somebody dead", "a node twice", "an address twice"],
)
def test_an_inconsistent_roll_is_refused(members: list[Member]) -> None:
    swim = make_swim(1)
    with pytest.raises(ValueError, match=r"invalid member list"):
        swim.adopt(Roll(members), 1.0)
    assert swim.alive() == (node_id(1),)


def test_an_advertisement_of_a_node_outside_the_roll_is_refused() -> None:
    with pytest.raises(ValueError, match="has no member"):
        Roll([member(1, Status.ALIVE)], [Publication(node_id(2), Incarnation(1, 0), Advertisement())])


# Rosters


class Model:
    """A roster and its expected contents."""

    def __init__(self) -> None:
        self.nodes: set[str] = set()
        self.roster = Roster(self.nodes.__contains__)

    def toggle(self, node: str) -> None:
        if node in self.nodes:
            self.nodes.remove(node)
            self.roster.remove(node)
        else:
            self.nodes.add(node)
            self.roster.add(node)


@given(st.lists(st.integers(0, 12)), st.integers(0, 6), st.integers(0, 3), st.randoms(use_true_random=False))
def test_a_roster_draws_different_nodes_that_are_in_it(
    steps: list[int], count: int, excluded: int, rng: random.Random
) -> None:
    model = Model()
    for step in steps:
        model.toggle(str(step))
        without = [str(number) for number in range(excluded)]
        drawn = model.roster.sample(rng, count, without=without)
        eligible = model.nodes - set(without)
        assert len(model.roster) == len(model.nodes)
        assert len(drawn) == len(set(drawn)) == min(count, len(eligible))
        assert set(drawn) <= eligible
        assert not model.nodes or model.roster.first() in model.nodes


def test_a_roster_draws_each_of_its_nodes_about_as_often() -> None:
    model, rng = Model(), random.Random(1)
    for number in [*range(30), *range(0, 30, 3), *range(0, 30, 6)]:
        model.toggle(str(number))
    drawn = [node for _ in range(5000) for node in model.roster.sample(rng, 5)]
    expected = len(drawn) / len(model.nodes)
    assert [drawn.count(node) for node in model.nodes] == pytest.approx([expected] * len(model.nodes), rel=0.15)
