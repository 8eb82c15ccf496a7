"""Complete clusters in simulated time: failure detection, partitions, packet loss, and idle traffic."""

import statistics
from collections.abc import Callable

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossip import Advertisement, Incarnation, Member, Peer, Roll, Status, SwimConfig
from gossip.membership.digest import BUCKETS, LATEST_MAX, Digest
from gossip.membership.directory import Publication
from gossip.membership.messages import Buckets, Message, Records, Versions, Wanted
from simulations import gossip_cluster
from simulations.gossip_cluster import Agent
from tests.gossip.harness import (
    CONFIG,
    Network,
    Solo,
    alive,
    buckets_of,
    dead,
    hold_dead,
    node_id,
    ping,
    settled_cluster,
)

SEEDS = range(12)


# Detection


def test_a_silent_node_among_five_is_declared_dead_by_all_within_about_three_seconds() -> None:
    times = []
    for seed in SEEDS:
        network, hosts = settled_cluster(seed)
        network.isolate(hosts[2])
        others = [host for host in hosts if host is not hosts[2]]
        times.append(network.wait(lambda h=hosts, o=others: hold_dead(o, [h[2]]), 4.0))  # type: ignore[misc]
    assert statistics.median(times) < 2.8
    assert max(times) < 3.8


@pytest.mark.long
def test_the_last_of_five_declares_all_others_dead_within_five_seconds() -> None:
    for seed in SEEDS:
        network, hosts = settled_cluster(seed)
        network.isolate(*hosts[1:])
        network.wait(lambda h=hosts: hold_dead(h[:1], h[1:]), 5.0)  # type: ignore[misc]


@pytest.mark.long
def test_a_killed_process_is_declared_dead_sooner_than_a_silent_one() -> None:
    times = []
    for seed in SEEDS:
        network, hosts = settled_cluster(seed)
        network.kill(hosts[4])
        times.append(network.wait(lambda h=hosts: hold_dead(h[:4], h[4:]), 4.0))  # type: ignore[misc]
    assert statistics.median(times) < 2.3


def test_a_member_that_others_reach_is_not_declared_dead_by_one_that_cannot() -> None:
    network, hosts = settled_cluster(1)
    network.cut = lambda sender, receiver: {sender, receiver} == {1, 2}
    network.run(60)
    assert network.see_each_other(hosts)
    assert all(network.died_at(host, other) is None for host in hosts for other in hosts)


@pytest.mark.long
def test_five_per_cent_loss_causes_no_false_deaths() -> None:
    network, hosts = settled_cluster(3)
    network.loss = 0.05
    network.run(120)
    assert all(network.died_at(host, other) is None for host in hosts for other in hosts)


# Healing partitions


def test_advertisements_from_both_sides_of_a_partition_reach_all_after_it_heals() -> None:
    network, hosts = settled_cluster(5, 6)
    network.partition(hosts[:3])
    network.run(30)
    for host in hosts:
        network.perform(host, host.swim.advertise(Advertisement((f"app{host.index}",), b"x"), network.now))
    network.run(30)
    network.heal()
    names = tuple(f"app{host.index}" for host in hosts)
    network.wait(lambda: all(host.swim.directory.names() == names for host in hosts), 8.0)


@pytest.mark.long
def test_the_dead_are_dialled_at_a_rate_that_does_not_grow_with_the_cluster() -> None:
    for count in (5, 25):
        network, hosts = settled_cluster(6, count)
        network.kill(hosts[0])
        network.run(40)
        before = sum(host.swim.counters()["unreachable"] for host in hosts[1:])
        network.run(60)
        dials = sum(host.swim.counters()["unreachable"] for host in hosts[1:]) - before
        assert 60 < dials < 250


# State sync (anti-entropy)


@pytest.mark.long
def test_an_idle_cluster_sends_only_probes_and_their_size_does_not_grow_with_it() -> None:
    rates = []
    for count in (6, 30):
        network, _ = settled_cluster(8, count)
        network.run(20)
        frames, size_bytes = network.frames, network.bytes_sent
        network.run(20)
        assert network.frames - frames == pytest.approx(count * 2 * 20 / CONFIG.probe_period_s(count), rel=0.02)
        rates.append((network.bytes_sent - size_bytes) / count / 20)
    assert rates[1] == pytest.approx(rates[0] * CONFIG.probe_period_s(6) / CONFIG.probe_period_s(30), rel=0.05)
    assert rates[1] < 200


def test_equal_views_are_not_compared() -> None:
    network, hosts = settled_cluster(9)
    before = [host.swim.counters().get("syncs_started", 0) for host in hosts]
    network.run(30)
    assert [host.swim.counters().get("syncs_started", 0) for host in hosts] == before


def test_anti_entropy_recovers_updates_that_gossip_lost() -> None:
    network, hosts = settled_cluster(10)
    network.partition(hosts[:1])
    network.perform(hosts[0], hosts[0].swim.advertise(Advertisement(("lost",), b""), network.now))
    network.run(0.4)
    network.heal()
    network.wait(lambda: all(host.swim.directory.names() == ("lost",) for host in hosts), 5)


def test_a_member_that_is_down_everywhere_is_learned_as_dead() -> None:
    solo = Solo(knows=[2])
    solo.hears(2, Records((dead(7),), ()))
    assert solo.status(7) is Status.DEAD


def test_a_comparison_sends_only_the_differences() -> None:
    solo = Solo(knows=[2, 3, 4])
    theirs = list(buckets_of(solo.swim))
    theirs[int(node_id(3)[:2], 16) % BUCKETS] ^= 1
    solo.forget()
    solo.hears(2, Buckets(tuple(theirs)))
    (versions,) = solo.sent_to(2, Versions)
    assert [version.node for version in versions.versions] == [node_id(3)]
    solo.hears(2, Versions(versions.buckets, ()))
    (records,) = solo.sent_to(2, Records)
    assert records.claims == (alive(3),)


def pair_among(count: int, differences: int) -> tuple[Solo, Solo]:
    """Return the nodes 1 and 2 of a cluster of ``count``. Each alone has the advertisements of some other members."""
    others = [
        Member(gossip_cluster.node_id(index), f"other:{index}", Incarnation(1, 0), Status.ALIVE)
        for index in range(1, count - 1)
    ]
    pair = Solo(), Solo(number=2)
    for solo, first in zip(pair, (0, differences), strict=True):
        news = [Publication(each.node, Incarnation(1, 1), Advertisement()) for each in others[first:][:differences]]
        solo.swim.adopt(Roll([alive(1).member, alive(2).member, *others], news), solo.now)
    return pair


def compare(one: Solo, other: Solo, arrives: Callable[[Buckets], Buckets] = lambda buckets: buckets) -> int:
    """Let ``one`` start a comparison, run it to its end, and return the number of versions that it took."""
    one.hears(2, ping(2, digest=other.swim.digest))
    other.hears(1, *map(arrives, one.sent_to(2, Buckets)))
    (versions,) = other.sent_to(1, Versions)
    one.hears(2, versions)
    other.hears(1, *one.sent_to(2, Records), *one.sent_to(2, Wanted))
    one.hears(2, *other.sent_to(1, Records))
    return len(versions.versions)


def test_one_comparison_in_a_large_cluster_repairs_many_differences_with_a_few_versions_each() -> None:
    one, other = pair_among(3000, differences=40)
    assert compare(one, other) < 4 * 80
    assert one.swim.digest == other.swim.digest


@pytest.mark.parametrize("short_hashes", [b"", b"odd"])
def test_a_peer_without_usable_short_hashes_is_compared_by_whole_buckets(short_hashes: bytes) -> None:
    one, other = pair_among(3000, differences=2)
    assert compare(one, other, lambda buckets: Buckets(buckets.hashes, short_hashes)) > 4 * 40
    assert one.swim.digest == other.swim.digest


def test_a_difference_that_the_short_hashes_miss_is_found_in_its_whole_bucket() -> None:
    digest = Digest([alive(3).member])
    assert digest.differing(Digest().buckets, digest.short_hashes) == [int(node_id(3)[:2], 16) % BUCKETS]


def test_a_comparison_waits_for_the_end_of_a_burst_of_updates_but_not_for_ever() -> None:
    solo = Solo(knows=[2])
    solo.hears(2, ping(2, digest=solo.swim.digest))
    solo.hears(2, *map(alive, range(3, 3 + 2 * LATEST_MAX)))
    for wait_s, comparisons in ((10.0, 0), (solo.config.sync_interval_max_s, 1)):
        solo.stands_still(wait_s)
        solo.hears(2, ping(2, digest=1))
        assert len(solo.sent_to(2, Buckets)) == comparisons


def test_comparisons_are_answered_at_a_bounded_rate() -> None:
    solo = Solo(knows=range(2, 12))
    for _ in range(5):
        for number in range(2, 12):
            solo.hears(number, Buckets((1,) * BUCKETS))
    answered = [len(solo.sent_to(number, Versions)) for number in range(2, 12)]
    assert sum(answered) == solo.config.sync_answers_max
    solo.hears(2, Buckets((1, 2, 3)))
    assert solo.swim.counters()["drop_sync"] == 43
    solo.now += 1.0
    solo.hears(2, Buckets((1,) * BUCKETS))
    assert len(solo.sent_to(2, Versions)) == answered[0] + 1


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        (Buckets((1,) * BUCKETS), Versions),
        (Versions(tuple(range(BUCKETS)), ()), Records),
        (Wanted((node_id(3),)), Records),
    ],
    ids=["buckets", "versions", "wanted"],
)
def test_one_member_that_repeats_requests_does_not_starve_others(question: Message, answer: type) -> None:
    solo = Solo(knows=[2, 3])
    for _ in range(50):
        solo.hears(2, question)
    solo.hears(3, question)
    assert len(solo.sent_to(2, answer)) == solo.config.sync_answers_per_member
    assert len(solo.sent_to(3, answer)) == 1


def test_comparisons_that_find_nothing_back_off() -> None:
    solo = Solo(knows=[2])
    solo.answering = (2,)
    solo.passes(10.0)
    solo.forget()
    for _ in range(600):
        solo.hears(2, ping(2, digest=1))
        solo.passes(0.2)
    assert 2 <= len(solo.sent_to(2, Buckets)) <= 7


def test_an_answer_is_cut_into_pieces() -> None:
    config = SwimConfig(sync_piece_bytes=1024, sync_pieces_max=3)
    solo = Solo(config=config, knows=range(2, 60))
    solo.hears(2, Wanted(tuple(node_id(number) for number in range(2, 60))))
    pieces = solo.sent_to(2, Records)
    assert len(pieces) == 3
    assert all(len(piece.claims) <= 9 for piece in pieces)


# Convergence under any network faults


@pytest.mark.long
@settings(max_examples=15)
@given(
    seed=st.integers(0, 10_000),
    loss=st.floats(0, 0.3),
    duplication=st.floats(0, 0.5),
    steps=st.lists(st.tuples(st.sampled_from(["cut", "kill", "restart", "leave", "advertise"]), st.integers(1, 6))),
)
@example(seed=0, loss=0.0, duplication=0.0, steps=[*(("kill", number) for number in range(2, 7)), ("leave", 1)])
def test_views_converge_once_the_network_faults_stop(
    seed: int, loss: float, duplication: float, steps: list[tuple[str, int]]
) -> None:
    # With this much loss, one join in 2,000 would exceed the default timeout.
    config = SwimConfig(join_timeout_s=10.0)
    network = Network(seed=seed, config=config, delay_s=(0.0002, 0.05), loss=loss, duplication=duplication)
    for number in range(1, 7):
        network.start(network.host(number))
    for number in range(2, 7):
        network.perform(network.hosts[number], network.hosts[number].swim.join(network.hosts[1].address, network.now))
    network.run(10)
    for turn, (what, number) in enumerate(steps[:8]):
        disturb(network, what, network.hosts[number], turn)
        network.run(2)
    network.heal()
    network.loss = network.duplication = 0
    for host in list(network.hosts.values()):
        if not host.is_up:
            disturb(network, "restart", host, 99)
    network.run(60)

    hosts = [host for host in network.hosts.values() if host.node in host.swim.alive()]
    expected = tuple(sorted(host.node for host in hosts))
    assert [host.swim.alive() for host in hosts] == [expected] * len(hosts)
    assert len({host.swim.digest for host in hosts}) == 1


def disturb(network: Network, what: str, host: Agent, turn: int) -> None:
    if what == "cut":
        network.partition([host])
    elif what == "kill":
        network.kill(host)
    elif what == "restart":
        again = network.host(host.index, epoch=host.swim.incarnation.epoch + 1)
        network.start(again, [Peer(each.node, each.address) for each in network.hosts.values() if each is not host])
    elif what == "advertise" and host.is_up:
        network.perform(host, host.swim.advertise(Advertisement((f"app{turn}",), b""), network.now))
    elif what == "leave" and host.is_up:
        network.perform(host, host.swim.leave(network.now))
