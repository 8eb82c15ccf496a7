"""Limits on what a hostile member can make other nodes believe, do and store."""

from collections.abc import Sequence

import pytest

from gossip import Advertisement, Claim, Incarnation, Lane, Member, MemberChanged, Peer, Status, SwimConfig
from gossip.membership.directory import Directory, Publication
from gossip.membership.messages import (
    Ack,
    Join,
    Message,
    Ping,
    PingRequest,
    Records,
    Refuse,
    Welcome,
    encode,
    frame,
    frame_head,
)
from simulations.gossip_cluster import Agent
from tests.gossip.harness import (
    CLUSTER,
    CONFIG,
    Network,
    Solo,
    address_of,
    alive,
    assert_bounded,
    dead,
    left,
    member,
    node_id,
    ping,
    suspect,
)

NOWHERE = "10.6.6.6:1"
VICTIM, HOSTILE = 3, 6


def settled_cluster(count: int = 6, seed: int = 1) -> tuple[Network, list[Agent]]:
    network = Network(seed=seed)
    hosts = network.cluster_of(count)
    network.run(10)
    return network, hosts


def say(network: Network, hosts: Sequence[Agent], *messages: Message, sender: int = HOSTILE) -> None:
    """Send a crafted frame from the hostile node to each of ``hosts``."""
    data = frame(frame_head(CLUSTER, node_id(sender)), [encode(message) for message in messages])
    for host in hosts:
        network.perform(host, host.swim.receive(node_id(sender), Lane.PROBE, data, network.now))


def held_down(hosts: Sequence[Agent], victim: Agent) -> list[Status]:
    """Return the down statuses that were reported for ``victim``."""
    events = [event for host in hosts for _, event in host.events if isinstance(event, MemberChanged)]
    return [e.member.status for e in events if e.member.node == victim.node and not e.member.status.live]


def above(held: Member, by: int = 1) -> Incarnation:
    return Incarnation(held.incarnation.epoch, held.incarnation.counter + by)


def forged(victim: Member) -> dict[str, Claim]:
    """Return messages that falsely report ``victim`` as gone or moved."""
    node, address, now = victim.node, victim.address, victim.incarnation
    accusers = tuple(node_id(number) for number in (1, 2, 4, 5))
    return {
        "it is dead": Claim(Member(node, address, now, Status.DEAD)),
        "it is dead in an incarnation to come": Claim(Member(node, address, above(victim), Status.DEAD)),
        "it is dead for ages": Claim(Member(node, address, above(victim), Status.DEAD), down_for_s=2**32),
        "it left": Claim(Member(node, address, now, Status.LEFT)),
        "all suspect it": Claim(Member(node, address, now, Status.SUSPECT), accusers),
        "a stranger lives at its address": alive(77, address=address),
        "I live at its address": alive(HOSTILE, counter=now.counter + 50, address=address),
        "it lives at mine": Claim(Member(node, address_of(HOSTILE), above(victim), Status.ALIVE)),
        "it lives nowhere": Claim(Member(node, NOWHERE, above(victim), Status.ALIVE)),
        "it is suspected nowhere": Claim(Member(node, NOWHERE, above(victim), Status.SUSPECT), accusers),
        "it is dead nowhere": Claim(Member(node, NOWHERE, above(victim), Status.DEAD)),
    }


@pytest.mark.long
@pytest.mark.parametrize("lie", forged(member(VICTIM, Status.ALIVE)))
@pytest.mark.parametrize("also_to_the_victim", [True, False])
def test_repeated_forged_updates_never_mark_a_responsive_member_down(lie: str, also_to_the_victim: bool) -> None:
    network, hosts = settled_cluster()
    honest, victim = hosts[:5], hosts[VICTIM - 1]
    audience = [host for host in honest if also_to_the_victim or host is not victim]
    for _ in range(20):
        held = audience[0].swim.member(victim.node)
        assert held is not None
        say(network, audience, forged(held)[lie])
        network.run(0.4)
    assert held_down(honest, victim) == []
    network.run(15)
    for host in honest:
        assert {other.node for other in honest} <= set(host.swim.alive())
        held = host.swim.member(victim.node)
        assert held is not None
        assert held.address == victim.address
    assert held_down(honest, victim) == []


@pytest.mark.parametrize(
    "held",
    [alive(3, counter=5, address=NOWHERE), suspect(3, 2, counter=5), left(3)],
    ids=["elsewhere", "suspect", "left"],
)
def test_a_ping_is_answered_at_its_source_address_with_the_senders_known_status(held: Claim) -> None:
    solo = Solo(config=SwimConfig(probe_interval_s=100, probe_window_s=100, probe_timeout_s=50), knows=[2, 3])
    solo.hears(2 if held.member.status.live else 3, held)
    solo.passes(1.0)
    assert not solo.swim.has_news
    solo.forget()
    solo.hears(3, ping(3))
    assert solo.sent_to(3, Ack)
    assert {peer.address for peer, _ in solo.sent} == {address_of(3)}
    assert [claim.member for claim in solo.sent_to(3, Claim)] == [held.member]


def test_a_replaced_member_that_refutes_does_not_replace_its_successor() -> None:
    solo = Solo(knows=[2, 8])
    solo.answering = (2, 8)
    solo.hears(8, alive(8, counter=1, address=address_of(2)))
    assert solo.status(2) is Status.SUSPECT
    solo.hears(2, alive(2, counter=1))
    assert [solo.status(number) for number in (2, 8)] == [Status.ALIVE] * 2
    solo.hears(8, alive(8, counter=2, address=address_of(2)))
    assert [solo.status(number) for number in (2, 8)] == [Status.ALIVE] * 2


def test_a_node_refutes_a_claim_that_it_has_another_address() -> None:
    solo = Solo(knows=[2])
    solo.hears(2, alive(1, counter=5, address=NOWHERE))
    assert solo.swim.incarnation == Incarnation(1, 6)
    solo.hears(2, suspect(1, 2, counter=6, epoch=1))
    assert solo.swim.incarnation == Incarnation(1, 7)


def test_a_leave_reported_by_others_counts_once_the_member_confirms_it_or_is_silent() -> None:
    for confirms in (True, False):
        solo = Solo(knows=[2, 3])
        solo.answering = (3,)
        solo.hears(3, left(2))
        assert solo.status(2) is Status.SUSPECT
        if confirms:
            solo.hears(2, left(2))
        else:
            solo.passes(1.6)
        assert solo.status(2) is Status.LEFT


def test_a_node_that_has_left_confirms_it_when_probed() -> None:
    solo = Solo(knows=[2, 3])
    solo.perform(solo.swim.leave(solo.now))
    solo.forget()
    solo.hears(2, suspect(1, 2))
    assert solo.sent_to(2, Claim) == [left(1)]


def test_a_death_reported_by_others_starts_only_the_minimum_suspicion_timeout() -> None:
    solo = Solo(config=SwimConfig(probe_interval_s=100, probe_window_s=100, probe_timeout_s=50), knows=range(2, 9))
    solo.hears(3, suspect(2, 3))
    solo.passes(1.0)
    solo.hears(4, dead(2))
    assert solo.status(2) is Status.SUSPECT
    solo.passes(0.51)
    assert solo.status(2) is Status.DEAD


def test_other_nodes_cannot_set_how_long_a_member_has_been_down() -> None:
    solo = Solo(config=SwimConfig(forget_after_s=60.0), knows=[2, 3])
    solo.answering = (3,)
    solo.hears(2, Publication(node_id(2), Incarnation(1, 1), Advertisement(("app",), b"")), left(2))
    solo.hears(3, Claim(member(2, Status.LEFT, epoch=2), down_for_s=2**32))
    solo.passes(50.0)
    assert solo.swim.directory.names() == ("app",)
    solo.passes(15.0)
    assert solo.swim.directory.names() == ()


# Work that a hostile member can cause


def test_a_frame_with_a_thousand_joins_or_pings_is_answered_with_nothing() -> None:
    solo = Solo(knows=[2])
    solo.receives(frame(frame_head(b"", node_id(2)), [encode(Join(5, address_of(2), Incarnation(1, 0)))] * 1000))
    solo.receives(frame(frame_head(CLUSTER, node_id(2)), [encode(ping(2))] * 1000))
    assert solo.sent == []
    assert solo.swim.counters()["drop_malformed"] == 2


def test_repeated_join_requests_are_answered_at_the_normal_rate() -> None:
    solo = Solo(config=SwimConfig(joins_answered_max=3), knows=[2])
    for number in (2, 2, 2, 3, 4, 5):
        solo.hears(number, Join(number, address_of(number), Incarnation(1, 0)), cluster=b"")
    assert [len(solo.sent_to(number, Welcome)) for number in (2, 3, 4, 5)] == [1, 1, 1, 0]
    assert solo.swim.counters()["drop_join"] == 3
    solo.now += CONFIG.join_retry_s / 2
    solo.hears(5, Join(5, address_of(5), Incarnation(1, 0)), cluster=b"")
    assert len(solo.sent_to(5, Welcome)) == 1


def test_a_frame_full_of_false_claims_about_its_receiver_is_answered_once() -> None:
    solo = Solo(knows=[2])
    claims = [Claim(member(1, Status.DEAD, 1, counter)) for counter in range(500)]
    solo.hears(2, *claims, Records(tuple(claims), ()))
    assert len(solo.sent) == 1


# Memory that a hostile member can use


def flood(solo: Solo, first: int, count: int, status: Status = Status.ALIVE) -> None:
    solo.hears(2, *(Claim(member(number, status)) for number in range(first, first + count)))


def test_a_table_full_of_fake_members_admits_real_ones_once_the_fakes_are_dead() -> None:
    solo = Solo(config=SwimConfig(members_max=50), knows=[2])
    solo.answering = (2,)
    flood(solo, 100, 200)
    assert len(solo.swim.members()) == 50
    solo.hears(3, Join(1, address_of(3), Incarnation(1, 0)), cluster=b"")
    assert [refusal.reason for refusal in solo.sent_to(3, Refuse)] == ["full"]
    solo.passes(120.0)
    assert len(solo.swim.alive()) == 2
    solo.hears(3, Join(1, address_of(3), Incarnation(1, 0)), cluster=b"")
    solo.hears(3, ping(3))
    assert len(solo.sent_to(3, Welcome)) == 1
    assert solo.status(3) is Status.ALIVE
    assert len(solo.swim.members()) == 50
    flood(solo, 400, 200, Status.DEAD)
    assert solo.status(3) is Status.ALIVE
    assert len(solo.swim.members()) == 50


def test_oversized_advertisements_are_not_kept() -> None:
    solo = Solo(config=SwimConfig(advertisement_bytes_max=100), knows=[2])
    for number, body in ((2, bytes(101)), (9, bytes(101)), (2, bytes(100))):
        solo.hears(2, Publication(node_id(number), Incarnation(1, len(body)), Advertisement((), body)))
    assert solo.swim.counters()["drop_advertisement_too_large"] == 2
    assert solo.swim.advertisement(node_id(2)) == Advertisement((), bytes(100))


def test_names_are_compared_with_few_others_however_many_an_advertisement_has() -> None:
    """One frame can hold 60 advertisements with 4,096 names each, which replace one another."""

    class Name(str):
        __slots__ = ()
        __hash__ = str.__hash__
        compared = 0

        def __eq__(self, other: object) -> bool:
            Name.compared += 1
            return str.__eq__(self, other)

    directory = Directory(orphans_max=0)
    for version in (1, 2):
        names = tuple(Name(f"{version}-{number}") for number in range(1000))
        assert directory.publish(Publication(node_id(2), Incarnation(1, version), Advertisement(names)))
    assert set(directory.names()) == set(names)
    assert Name.compared < 10_000


def test_the_total_size_of_advertisements_is_bounded_and_those_of_dead_members_are_evicted() -> None:
    def publication(number: int, counter: int, size_bytes: int) -> Publication:
        return Publication(node_id(number), Incarnation(1, counter), Advertisement((), bytes(size_bytes)))

    solo = Solo(config=SwimConfig(directory_bytes_max=1000), knows=[2, 3, 4, 5])
    solo.answering = (2, 3, 4)
    for number in (3, 4, 5):
        solo.hears(2, publication(number, 1, 300))
    solo.hears(2, publication(2, 1, 200))
    assert solo.swim.advertisement(node_id(2)) is None
    assert solo.swim.counters()["drop_directory_full"] == 1
    solo.hears(2, publication(3, 2, 400))
    assert solo.swim.directory.size_bytes == 1000
    solo.hears(2, dead(5))
    solo.passes(5.0)
    solo.hears(2, publication(2, 1, 200))
    assert solo.swim.advertisement(node_id(2)) is not None
    assert solo.swim.member(node_id(5)) is None
    assert solo.swim.directory.size_bytes == 900


@pytest.mark.long
def test_state_caused_by_a_hostile_member_is_bounded() -> None:
    solo = Solo(config=SwimConfig(members_max=200), knows=[2, 3])
    for turn in range(50):
        numbers = range(100 * turn, 100 * turn + 100)
        solo.hears(2, *(suspect(number, *range(number, number + 8)) for number in numbers))
        solo.hears(2, *(Publication(node_id(n), Incarnation(1, 1), Advertisement(("x",), b"")) for n in numbers))
        solo.hears(2, PingRequest(turn, node_id(3)))
    swim = solo.swim
    assert len(swim.members()) <= 200
    assert_bounded(swim, SwimConfig(members_max=200, relayed_probes_max=CONFIG.relayed_probes_per_member))
    assert not [message for _, message in solo.sent if isinstance(message, Ping)][CONFIG.relayed_probes_per_member :]


def test_a_member_reported_as_moved_is_probed_at_its_old_address_and_sent_the_claim() -> None:
    solo = Solo(knows=[2, 3])
    solo.hears(3, alive(2, counter=1, address=NOWHERE))
    there = [message for peer, message in solo.sent if peer == Peer(node_id(2), address_of(2))]
    assert [type(message) for message in there[:2]] == [Ping, Claim]
    assert there[1] == alive(2, counter=1, address=NOWHERE)
