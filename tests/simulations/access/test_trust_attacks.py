"""Simulated attacks on cluster trust by a joining node, a hostile member and a node with a stolen token."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any, get_args

import msgpack
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gary.core.access.trust.join_request import Approval, JoinRequest, Rejection, create_join_request
from gary.core.access.trust.join_request import encode as encode_entry
from gary.core.access.trust.keys import KeyPair, node_id_of
from gary.core.access.trust.ledger_entries import Expulsion, OperatorAdmission, Root, Rotation, sign
from gary.core.agent import Agent
from gary.core.io.effects import Effect, Persist, Reply
from gary.core.io.io_requests import RequestIo
from gary.core.messaging.messages import (
    CertificateExchange,
    CompareLedger,
    Entrust,
    Entrusted,
    LedgerStatements,
    Message,
    encode,
)
from gary.core.nodes.node_profile import encode_profile
from gossip import Advertisement, Lane, Send, Status
from gossip.membership.directory import Publication
from gossip.membership.member import Claim, Incarnation, Member
from gossip.membership.messages import Payload, Records, frame, frame_head
from gossip.membership.messages import encode as encode_message
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, cluster_of, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
STRANGER, THIEF = KeyPair(b"x" * 32), KeyPair(b"y" * 32)
ID = "1" * 32


def trust_snapshot(host: Host) -> tuple[object, ...]:
    """Return all of the host's state that an attacker might want to change."""
    assert host.agent is not None
    trust = host.agent.standing
    heads = [(id, d.document.replica.heads()) for id, d in sorted(host.agent.deployments.items())]
    return (
        trust.tls,
        trust.ledger.digest,
        trust.ledger.present,
        trust.vouches,
        tuple(host.agent.alive),
        tuple(heads),
        host.storage.load().records,
    )


def deliver(host: Host, sender: str, data: bytes, now: float) -> list[Effect]:
    assert host.agent is not None
    return host.agent.received(sender, Lane.BULK, data, now)


def payload(host: Host, sender: str, *messages: Message) -> bytes:
    """Return a frame that carries ``messages`` from the member ``sender`` to ``host``."""
    assert host.agent is not None
    head = frame_head(host.agent.swim.cluster, sender)
    return frame(head, [encode_message(Payload(encode(message))) for message in messages])


@functools.cache
def pair() -> Cluster:
    """Return a cached cluster of two members with a deployment. Tests share it, so they must not change it."""
    cluster = cluster_of(2, 1)
    cluster.deploy(cluster.hosts[0], app(2))
    cluster.run(3.0)
    cluster.invite(cluster.hosts[0], uses=3, expires_s=10**6)
    cluster.run(1.0)
    return cluster


def is_harmless(effects: list[Effect]) -> bool:
    return not any(isinstance(effect, Persist | RequestIo | Reply) for effect in effects)


ENTRIES: list[Any] = [
    create_join_request(STRANGER, b"tls", "x", vouches=True),
    JoinRequest(STRANGER.public, b"tls", THIEF.sign(b"tls"), True, "x"),
    JoinRequest(b"no key".ljust(32), b"tls", THIEF.sign(b"tls"), True, "x"),
    Approval(b"c" * 16, b"s" * 32, Root(STRANGER.public, "<root>"), (), STRANGER.public, "<leaf>", b""),
    Rejection("no"),
]


@settings(suppress_health_check=[HealthCheck.too_slow], deadline=None)
@given(st.one_of(st.binary(max_size=200), st.sampled_from([encode_entry(entry) for entry in ENTRIES])), st.booleans())
def test_messages_from_a_joining_node_without_a_valid_invitation_change_nothing(data: bytes, is_known: bool) -> None:
    cluster = pair()
    host = cluster.hosts[0]
    assert host.agent is not None
    before = trust_snapshot(host)
    name = ID if is_known else "2" * 32
    effects = deliver(host, f"guest:{name}", data, cluster.clock.now)
    assert is_harmless(effects)
    assert all(effect.peer.node.startswith("guest:") for effect in effects if isinstance(effect, Send))
    assert trust_snapshot(host) == before


def forged() -> list[bytes]:
    """Return ledger statements that are not signed with the CA key."""
    cluster = pair().hosts[0].agent
    assert cluster is not None
    id = cluster.standing.ledger.cluster
    victim = pair().hosts[1].node
    return [
        sign(Expulsion(victim, "n1", victim, b"", 1), STRANGER, id).raw,
        sign(OperatorAdmission(STRANGER.public, victim, 1), STRANGER, id).raw,
        sign(Rotation(Root(STRANGER.public, "<mine>"), "<cross>", 10**9, False), STRANGER, id).raw,
        sign(Expulsion(victim, "n1", victim, b"", 1), STRANGER, b"e" * 16).raw,
    ]


@pytest.mark.parametrize("number", range(4))
def test_a_statement_not_signed_by_the_ca_changes_nothing_and_is_not_forwarded(number: int) -> None:
    cluster = pair()
    host, member = cluster.hosts
    before = trust_snapshot(host)
    raw = forged()[number]
    effects = deliver(host, member.node, payload(host, member.node, LedgerStatements((raw,))), cluster.clock.now)
    assert is_harmless(effects)
    assert not any(isinstance(effect, Send) and raw in effect.frame for effect in effects)
    assert trust_snapshot(host) == before


def test_a_farewell_with_a_forged_proof_changes_nothing() -> None:
    cluster = pair()
    host, member = cluster.hosts
    assert isinstance(member.agent, Agent)
    before, id = trust_snapshot(host), member.agent.swim.cluster
    expulsion = Expulsion(host.node, "n0", member.node, b"", 1)
    rotation = Rotation(Root(STRANGER.public, "<mine>"), "<cross>", 10**9, False)
    for proof in ([sign(expulsion, STRANGER, id)], [sign(rotation, STRANGER, id), sign(expulsion, STRANGER, id)]):
        frame = member.agent.swim.farewell([signed.raw for signed in proof])
        assert is_harmless(deliver(host, member.node, frame, cluster.clock.now))
        assert trust_snapshot(host) == before


@settings(suppress_health_check=[HealthCheck.too_slow], deadline=None)
@given(
    st.one_of(
        st.binary(max_size=100).map(CertificateExchange),
        st.sampled_from(ENTRIES).map(encode_entry).map(CertificateExchange),
        st.lists(st.binary(max_size=20), max_size=5).map(lambda ids: CompareLedger(tuple(ids), is_answer=False)),
        st.lists(st.binary(max_size=60), max_size=5).map(lambda raws: LedgerStatements(tuple(raws))),
        st.builds(Entrust, st.binary(max_size=60) | st.sampled_from(forged()), st.tuples(st.binary(max_size=200))),
        st.binary(max_size=40).map(Entrusted),
    )
)
def test_trust_messages_from_a_member_without_the_ca_key_change_nothing(message: Message) -> None:
    cluster = pair()
    host, member = cluster.hosts
    before = trust_snapshot(host)
    assert is_harmless(deliver(host, member.node, payload(host, member.node, message), cluster.clock.now))
    assert trust_snapshot(host) == before


def test_a_member_cannot_get_a_certificate_for_another_key() -> None:
    cluster = pair()
    host, member = cluster.hosts
    assert member.agent is not None
    other = encode_entry(create_join_request(STRANGER, b"tls", "x", vouches=True))
    effects = deliver(host, member.node, payload(host, member.node, CertificateExchange(other)), cluster.clock.now)
    assert is_harmless(effects)


@seeds
def test_a_node_that_left_no_longer_answers_ledger_requests(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(1))
    cluster.answer(cluster.hosts[0], "admit", {"key": "1" * 64})
    cluster.run(5.0)
    host, other = cluster.hosts[3], cluster.hosts[0]
    agent, asker = host.agent, other.node
    assert agent is not None
    cluster.answer(host, "leave")
    frame = payload(host, asker, CompareLedger((), is_answer=False))
    assert not any(isinstance(effect, Send) for effect in agent.received(asker, Lane.BULK, frame, cluster.clock.now))


@pytest.mark.long
@seeds
def test_a_flood_of_ledger_requests_is_rate_limited(seed: int) -> None:
    cluster = cluster_of(2, seed)
    host, member = cluster.hosts
    for number in range(50):
        cluster.answer(host, "admit", {"key": f"{number:064x}"})
    cluster.run(5.0)
    request = payload(host, member.node, CompareLedger((), is_answer=False))
    answers = [deliver(host, member.node, request, cluster.clock.now) for _ in range(20)]
    sent = [
        effect for effects in answers for effect in effects if isinstance(effect, Send) and len(effect.frame) > 1000
    ]
    assert len(sent) == 1


@seeds
def test_a_stolen_used_token_is_refused_and_the_issuer_logs_it_once(seed: int) -> None:
    cluster = Cluster(3, seed)
    for host in cluster.hosts:
        cluster.start(host)
    cluster.run(0.5)
    issuer, joiner, thief = cluster.hosts
    token = cluster.invite(issuer)
    cluster.answer(joiner, "join", {"token": token})
    for _ in range(5):
        assert cluster.command(thief, "join", {"token": token}).error is not None
    assert issuer.agent is not None
    refusals = [event for event in issuer.agent.events if "refused the join request of n2" in event.message]
    assert len(refusals) == 1
    assert issuer.agent.counters["guests_rejected"] == 5


@seeds
def test_nothing_secret_is_in_any_frame_reply_or_event(seed: int) -> None:
    """CA keys, node keys and the cluster secret are encrypted whenever they have to be sent."""
    cluster = Cluster(4, seed)
    seen: list[bytes] = []

    class EffectRecorder:
        watches = get_args(Effect)

        def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
            if not isinstance(effect, Persist | RequestIo):
                seen.append(getattr(effect, "frame", b"") + repr(effect).encode())

        def wrote(self, cluster: Cluster, host: Host, writes: Any) -> None: ...

    cluster.watch(EffectRecorder())
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 10.0)
    cluster.answer(cluster.hosts[0], "rotate", {})
    cluster.run(20.0)
    everything = b"\n".join(seen)
    for host in cluster.hosts:
        assert host.agent is not None
        for secret in secrets_of(host):
            assert secret not in everything
            assert secret.hex().encode() not in everything


def secrets_of(host: Host) -> list[bytes]:
    records = host.storage.load().records
    by_table: dict[str, Callable[[bytes], bytes]] = {"seed": bytes, "secret": bytes}
    found = [
        read(value)
        for table in records.values()
        for key, value in table.items()
        for name, read in by_table.items()
        if key == name
    ]
    for table in records.values():
        found += [msgpack.unpackb(value)[0] for key, value in table.items() if key.startswith("secret/")]
    assert len(found) >= 4
    return found


def test_random_frames_from_every_kind_of_sender_do_no_harm() -> None:
    cluster = pair()
    host, member = cluster.hosts
    rng = random.Random(1)
    before = trust_snapshot(host)
    for _ in range(500):
        data = rng.randbytes(rng.randrange(120))
        for sender in (f"guest:{ID}", member.node, "0" * 32):
            deliver(host, sender, data, cluster.clock.now)
    assert trust_snapshot(host) == before
    assert isinstance(host.agent, Agent)


def test_the_ca_key_is_not_sent_to_a_forged_node_with_an_invalid_public_key() -> None:
    cluster = cluster_of(2, 1)
    host, liar = cluster.hosts
    key = b"no key".ljust(32)
    node = node_id_of(key)
    assert host.agent is not None
    assert liar.agent is not None
    profile = liar.agent.here.advertising.profile()
    body = encode_profile(replace(profile, key=key, room=replace(profile.room, node=node)))
    known = Claim(Member(node, "10.9.9.9:1", Incarnation(1, 0), Status.ALIVE))
    records = Records((known,), (Publication(node, Incarnation(1, 0), Advertisement((), body)),))
    deliver(
        host,
        liar.node,
        frame(frame_head(host.agent.swim.cluster, liar.node), [encode_message(records)]),
        cluster.clock.now,
    )
    assert node in host.agent.alive
    cluster.answer(host, "rotate", {"overlap_s": 3600.0})
