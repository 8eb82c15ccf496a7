"""Joins, refused joins, leaves, rejoins, and duplicate node ids."""

import pytest

from gossip import Advertisement, Forgotten, Incarnation, Joined, JoinFailed, JoinFailure, Peer, Status, SwimConfig
from gossip.membership.directory import Publication
from gossip.membership.member import Claim, Member
from gossip.membership.messages import VERSIONS, Join, Ping, Refuse, Welcome, frame, frame_head
from tests.gossip.harness import CLUSTER, Network, Solo, address_of, alive, dead, left, node_id, of_type, suspect

OTHER_CLUSTER = b"another cluster!"


def only_failure(solo: Solo) -> JoinFailed:
    (failure,) = of_type(solo.events, JoinFailed)
    return failure


def test_a_node_joins_another_cluster_and_takes_over_its_id_members_and_advertisements() -> None:
    network = Network(seed=1)
    hosts = network.cluster_of(3)
    network.perform(hosts[1], hosts[1].swim.advertise(Advertisement(("app",), b"body"), network.now))
    network.run(5)
    newcomer = network.host(9, cluster=OTHER_CLUSTER)
    network.start(newcomer)
    network.perform(newcomer, newcomer.swim.join(hosts[2].address, network.now))
    network.run(0.01)
    assert network.joins(newcomer) == [Joined(CLUSTER, b"secret")]
    assert newcomer.swim.cluster == CLUSTER
    assert newcomer.swim.alive() == tuple(sorted(host.node for host in (*hosts, newcomer)))
    assert newcomer.swim.directory.responsible("app") == (hosts[1].node,)
    network.wait(lambda: network.see_each_other([*hosts, newcomer]), 1.0)


def test_a_join_gets_through_a_lossy_network() -> None:
    for seed in range(20):
        network = Network(seed=seed, loss=0.3)
        member, newcomer = network.host(1), network.host(2, cluster=OTHER_CLUSTER)
        network.start(member)
        network.start(newcomer)
        network.perform(newcomer, newcomer.swim.join(member.address, network.now))
        network.run(5.1)
        assert [type(answer) for answer in network.joins(newcomer)] == [Joined]


def test_joining_the_own_cluster_again_is_a_success() -> None:
    network = Network()
    hosts = network.cluster_of(3)
    hosts[1].events.clear()
    network.perform(hosts[1], hosts[1].swim.join(hosts[2].address, network.now))
    network.run(1.0)
    assert network.joins(hosts[1]) == [Joined(CLUSTER, b"secret")]


def test_an_unanswered_join_is_retried_until_it_times_out() -> None:
    solo = Solo()
    solo.perform(solo.swim.join("10.0.0.2:7946", solo.now))
    solo.passes(4.9)
    assert len([message for _, message in solo.sent if isinstance(message, Join)]) == 10
    assert solo.events == []
    solo.passes(0.2)
    assert only_failure(solo).reason is JoinFailure.TIMEOUT
    solo.forget()
    solo.passes(10)
    assert solo.events == []


@pytest.mark.parametrize(
    ("reason", "failure"),
    [
        ("connection refused", JoinFailure.UNREACHABLE),
        ("not a Gary node: handshake failed", JoinFailure.NOT_GARY),
        ("protocol error", JoinFailure.NOT_GARY),
    ],
)
def test_a_failed_join_reports_the_transports_reason(reason: str, failure: JoinFailure) -> None:
    solo = Solo()
    solo.perform(solo.swim.join("10.0.0.2:7946", solo.now))
    solo.perform(solo.swim.unreachable(Peer("", "10.0.0.2:7946"), reason, solo.now))
    assert solo.events == [JoinFailed("10.0.0.2:7946", failure, reason)]


def test_joining_the_own_address_fails_as_self() -> None:
    solo = Solo()
    solo.perform(solo.swim.join(address_of(1), solo.now))
    assert only_failure(solo).reason is JoinFailure.SELF


def test_joining_oneself_under_another_address_fails_as_self() -> None:
    network = Network()
    host = network.host(1)
    network.listens_at("localhost:7946", host)
    network.perform(host, host.swim.join("localhost:7946", network.now))
    network.run(1.0)
    (failed,) = network.joins(host)
    assert isinstance(failed, JoinFailed)
    assert failed.reason is JoinFailure.SELF
    assert network.conflicts(host) == []


def test_a_node_that_speaks_another_version_is_named_as_the_reason() -> None:
    solo = Solo()
    solo.perform(solo.swim.join("10.0.0.2:7946", solo.now))
    newer = bytes((0x95, VERSIONS.highest + 1)) + frame(frame_head(OTHER_CLUSTER, node_id(2)), [])[2:]
    solo.receives(newer)
    assert only_failure(solo).reason is JoinFailure.VERSION


def test_a_node_with_live_peers_cannot_join_another_cluster() -> None:
    solo = Solo(knows=[2])
    solo.perform(solo.swim.join("10.0.0.9:7946", solo.now))
    (join,) = [message for _, message in solo.sent if isinstance(message, Join)]
    solo.hears(9, Welcome(join.attempt, b"come"), cluster=OTHER_CLUSTER)
    assert only_failure(solo).reason is JoinFailure.REFUSED
    assert solo.swim.cluster == CLUSTER


def test_an_unsolicited_welcome_changes_nothing() -> None:
    solo = Solo()
    solo.hears(9, Welcome(123, b"come"), cluster=OTHER_CLUSTER)
    solo.hears(9, Welcome(123, b"come"))
    assert solo.swim.cluster == CLUSTER
    assert solo.events == []


def test_a_joining_node_becomes_a_member_only_when_it_sends_as_one() -> None:
    solo = Solo()
    solo.hears(2, Join(1, address_of(2), Incarnation(1, 0)), cluster=b"")
    assert len(solo.sent_to(2, Welcome)) == 1
    assert solo.status(2) is None
    solo.hears(2, alive(2))
    assert solo.status(2) is Status.ALIVE


def test_a_full_cluster_and_a_leaving_node_refuse() -> None:
    solo = Solo(config=SwimConfig(members_max=3), knows=[2, 3])
    solo.hears(4, Join(1, address_of(4), Incarnation(1, 0)), cluster=b"")
    assert [refusal.reason for refusal in solo.sent_to(4, Refuse)] == ["full"]
    solo.hears(3, alive(5))
    assert solo.status(5) is None
    assert solo.swim.counters()["drop_members_full"] == 1
    solo.perform(solo.swim.leave(solo.now))
    solo.hears(2, Join(1, address_of(2), Incarnation(1, 0)), cluster=b"")
    assert [refusal.reason for refusal in solo.sent_to(2, Refuse)] == ["leaving"]


# Leaving and coming back


def test_a_leave_is_known_to_all_at_once_as_left_not_dead() -> None:
    network = Network(seed=2)
    hosts = network.cluster_of(5)
    network.run(5)
    network.perform(hosts[2], hosts[2].swim.leave(network.now))
    network.run(1.0)
    network.kill(hosts[2])
    network.run(10.0)
    for host in hosts:
        member = host.swim.member(hosts[2].node)
        assert member is not None
        assert member.status is Status.LEFT


def test_a_node_that_left_does_not_refute_and_does_not_probe() -> None:
    solo = Solo(knows=[2, 3])
    solo.perform(solo.swim.leave(solo.now))
    solo.passes(2.0)
    solo.forget()
    solo.hears(2, dead(1), left(1))
    solo.passes(5.0)
    assert solo.status(1) is Status.LEFT
    assert solo.sent == []
    assert solo.swim.leave(solo.now) == []


def test_nodes_that_crashed_together_find_each_other_in_any_start_order() -> None:
    network = Network(seed=6)
    peers = {host.index: host.swim.peers() for host in network.cluster_of(4)}
    again = []
    for number in peers:
        network.kill(network.hosts[number])
        again.append(network.host(number, epoch=2))
        network.kill(again[-1])
    for host in again:
        host.is_up = True
        network.start(host, peers[host.index])
        network.run(1.0)
    network.wait(lambda: network.see_each_other(again), 15.0)


@pytest.mark.long
@pytest.mark.parametrize("starts_again", [False, True])
@pytest.mark.parametrize("moved", [0, 3])
def test_nodes_that_crashed_together_merge_again_after_forming_separate_groups(starts_again: bool, moved: int) -> None:
    """``moved`` is the number of places by which the addresses were rotated during the outage."""
    network = Network(seed=8)
    hosts = network.cluster_of(7)
    peers = {host.index: host.swim.peers() for host in hosts}
    address = {number: address_of((number - 1 + moved) % 7 + 1) for number in peers}
    again = [network.host(number, epoch=2, address=address[number]) for number in peers]
    network.partition(again[:2])
    for host in again:
        network.start(host, peers[host.index])
    network.wait(lambda: network.see_each_other(again[:2]) and network.see_each_other(again[2:]), 20.0)
    network.run(60.0)
    if starts_again:
        peers = {host.index: host.swim.peers() for host in again}
        again = [network.host(number, epoch=3, address=address[number]) for number in peers]
        for host in again:
            network.start(host, peers[host.index])
        network.wait(lambda: network.see_each_other(again[:2]) and network.see_each_other(again[2:]), 20.0)
    network.heal()
    network.wait(lambda: network.see_each_other(again), 40.0)


@pytest.mark.long
@pytest.mark.parametrize("sides", [(1, 1), (1, 4), (2, 3), (3, 3)])
def test_a_partition_that_lasts_until_the_others_are_forgotten_heals_by_itself(sides: tuple[int, int]) -> None:
    network = Network(seed=3, config=SwimConfig(forget_after_s=120.0))
    hosts = network.cluster_of(sum(sides))
    for host in hosts:
        network.perform(host, host.swim.advertise(Advertisement((f"app-{host.index}",)), network.now))
    network.run(5.0)
    one, other = hosts[: sides[0]], hosts[sides[0] :]
    network.partition(one)
    network.run(600.0)
    assert all(len(host.swim.members()) == len(side) for side in (one, other) for host in side)
    network.heal()
    network.wait(lambda: network.see_each_other(hosts), 60.0)
    network.wait(lambda: len({host.swim.digest for host in hosts}) == 1, 20.0)
    assert all(host.swim.directory.names() == tuple(f"app-{host.index}" for host in hosts) for host in hosts)


@pytest.mark.long
def test_long_dead_members_are_redialled_until_most_members_are_alive() -> None:
    solo = Solo(config=SwimConfig(forget_after_s=60.0), knows=[2, 3])
    solo.answering = (3,)
    solo.hears(2, alive(2))
    solo.passes(100.0)
    assert solo.status(2) is None
    solo.forget()
    solo.passes(600.0)
    assert solo.sent_at(2, Ping) == []
    solo.answering = ()
    solo.passes(100.0)
    assert solo.status(3) is None
    solo.forget()
    solo.passes(600.0)
    assert 10 <= len(solo.sent_at(3, Ping)) <= 60
    assert solo.swim.peers() == [Peer(node_id(3), address_of(3))]
    solo.answering = (4,)
    solo.hears(4, alive(4))
    solo.passes(60.0)
    assert Forgotten(node_id(3)) in solo.events
    solo.forget()
    solo.passes(600.0)
    assert solo.sent_at(3, Ping) == []


def test_a_node_that_left_redials_no_peers() -> None:
    solo = Solo(config=SwimConfig(forget_after_s=60.0), knows=[2])
    solo.passes(30.0)
    assert solo.status(2) is Status.DEAD
    solo.perform(solo.swim.leave(solo.now))
    solo.forget()
    solo.passes(600.0)
    assert solo.status(2) is None
    assert solo.sent_at(2, Ping) == []


@pytest.mark.long
def test_a_restarted_node_redials_forgotten_peers_rarely_and_for_a_limited_time() -> None:
    solo = Solo(config=SwimConfig(forget_after_s=3600.0))
    solo.perform(solo.swim.start(solo.now, [Peer(node_id(number), address_of(number)) for number in (2, 3, 4)]))
    solo.hears(2, alive(2), alive(3))
    solo.answering = (2, 3)
    assert Peer(node_id(4), address_of(4)) in solo.swim.peers()
    solo.forget()
    solo.passes(600.0)
    assert 10 <= len(solo.sent_at(4, Ping)) <= 60
    solo.passes(3600.0)
    assert Forgotten(node_id(4)) in solo.events
    solo.forget()
    solo.passes(600.0)
    assert solo.sent_at(4, Ping) == []
    assert Peer(node_id(4), address_of(4)) not in solo.swim.peers()


@pytest.mark.long
def test_a_node_that_got_the_address_of_a_dead_one_does_not_dial_itself() -> None:
    solo = Solo()
    former = Member(node_id(2), solo.swim.address, Incarnation(1, 0), Status.DEAD)
    solo.hears(3, alive(3), Claim(former))
    solo.answering = (3,)
    solo.passes(600.0)
    assert solo.status(2) is Status.DEAD
    assert not [peer for peer, said in solo.sent if peer.address == solo.swim.address and isinstance(said, Ping)]


def test_a_restart_within_the_suspicion_is_no_death() -> None:
    network = Network(seed=7)
    hosts = network.cluster_of(4)
    network.run(5)
    network.kill(hosts[3])
    network.run(1.0)
    again = network.host(4, epoch=2)
    network.start(again, hosts[3].swim.peers())
    network.run(10)
    assert all(network.died_at(host, again) is None for host in hosts[:3])


# Identity


def test_a_known_address_with_a_new_id_replaces_the_old_member() -> None:
    solo = Solo(knows=[2, 3])
    solo.answering = (3, 8)
    solo.hears(8, alive(8, address=address_of(2)))
    assert solo.status(2) is Status.SUSPECT
    solo.passes(1.6)
    assert solo.status(2) is Status.DEAD
    assert solo.status(8) is Status.ALIVE


def test_the_previous_node_at_our_address_is_dead_unless_it_refutes() -> None:
    for objects in (False, True):
        solo = Solo(knows=[2])
        solo.answering = (2,)
        solo.hears(2, alive(7, address=address_of(1)))
        assert solo.status(7) is Status.SUSPECT
        if objects:
            solo.hears(7, alive(7, counter=1))
        solo.passes(1.6)
        assert (solo.status(7) is Status.DEAD) is not objects


def test_a_duplicate_node_id_is_reported_to_both_nodes() -> None:
    network = Network(seed=8)
    hosts = network.cluster_of(3)
    network.run(5)
    twin = network.host(2, address="10.7.7.7:1")
    hosts[1].is_up = True
    network.start(twin)
    network.perform(twin, twin.swim.join(hosts[0].address, network.now))
    network.run(2.0)
    assert [conflict.address for conflict in network.conflicts(twin)] == [hosts[1].address]
    assert [conflict.address for conflict in network.conflicts(hosts[1])] == [twin.address]
    (failed,) = network.joins(twin)
    assert isinstance(failed, JoinFailed)
    assert failed.reason is JoinFailure.REFUSED


def test_a_duplicate_node_id_is_reported_at_a_bounded_rate() -> None:
    solo = Solo(knows=[2])
    for _ in range(50):
        solo.hears(2, alive(1, address="10.7.7.7:1"))
    assert len(solo.events) == 1


def test_a_node_that_left_detects_no_failures_until_it_rejoins() -> None:
    solo = Solo(knows=[2, 3])
    solo.hears(3, suspect(2, 3))
    solo.perform(solo.swim.leave(solo.now))
    solo.hears(3, suspect(2, 4))
    solo.passes(30.0)
    assert solo.status(2) is Status.SUSPECT
    solo.perform(solo.swim.join(address_of(3), solo.now))
    join = next(message for _, message in solo.sent if isinstance(message, Join))
    solo.hears(3, Welcome(join.attempt, b""))
    solo.passes(0.01)
    assert solo.status(1) is Status.ALIVE
    assert solo.status(2) is Status.DEAD


def test_a_restarted_node_keeps_its_old_advertisement_until_it_publishes_a_new_one() -> None:
    solo = Solo(knows=[2])
    old = Advertisement(("app",), b"old")
    solo.hears(2, Publication(solo.swim.node, Incarnation(0, 3), old))
    assert solo.swim.advertisement(solo.swim.node) == old
    solo.perform(solo.swim.advertise(Advertisement(("app",), b"new"), solo.now))
    solo.hears(2, Publication(solo.swim.node, Incarnation(0, 3), old))
    assert solo.swim.advertisement(solo.swim.node) == Advertisement(("app",), b"new")
