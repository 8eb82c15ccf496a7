"""Only holders of the CA key get the next one, and ``gary rotate --no-overlap`` ends the power of a stolen key."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.access.trust.ledger_entries import (
    Expulsion,
    OperatorAdmission,
    Revocation,
    Root,
    Rotation,
    grant_id,
    read,
    retirement,
    sign,
)
from gary.core.messaging.messages import Entrusted, LedgerStatements
from gary.core.nodes import advertising
from gossip import Lane
from simulations.cluster import Cluster
from tests.simulations.access.test_trust import events, holds_secret, is_certified, refusal, root_of
from tests.simulations.access.test_trust_attacks import payload
from tests.simulations.support import cluster_of

OWNER, THIEF = KeyPair(b"o" * 32).public, KeyPair(b"t" * 32).public
FORKS = [KeyPair(bytes([number]) * 32) for number in range(1, 4)]


def ledger(host):
    return host.agent.standing.ledger


def trusts(host):
    return root_of(host), set(ledger(host).expulsions), set(ledger(host).operators), ledger(host).digest


def tell(cluster, host, sender, raws):
    frame = payload(host, sender.node, LedgerStatements(tuple(raws)))
    cluster.act(host, lambda agent, now: agent.received(sender.node, Lane.BULK, frame, now))
    cluster.run(0.5)


def forgeries(host, key, victim):
    """Return a back-dated expulsion and admission, and a chain of three rotations, all made with the CA key ``key``."""
    id = ledger(host).cluster
    made = [sign(Expulsion(victim.node, victim.name, host.node, b"", 1), key, id)]
    made.append(sign(OperatorAdmission(THIEF, host.node, 1), key, id))
    for signer, new in zip([key, *FORKS], FORKS, strict=False):
        made.append(sign(Rotation(Root(new.public, "<fork>"), "<cross>", 2**39, False), signer, id))
    return [signed.raw for signed in made]


def recover(cluster, host):
    answer = cluster.answer(host, "rotate", {"urgent": True})
    cluster.run(5.0)
    return answer


def with_one_node_without_the_key(count):
    cluster = Cluster(count, 1)
    cluster.hosts[-1].vouches = False
    cluster.join_all()
    cluster.run(5.0)
    return cluster


def test_a_node_that_only_claims_to_hold_the_ca_key_cannot_read_the_next_one(monkeypatch):
    honest = advertising.Advertising.profile
    monkeypatch.setattr(advertising.Advertising, "profile", lambda self: replace(honest(self), vouches=True))
    cluster = with_one_node_without_the_key(3)
    liar = cluster.hosts[2].agent
    liar.here.settings = replace(liar.here.settings, vouches=True)
    monkeypatch.setattr(type(liar.standing), "lacks_secret", False)
    root = cluster.answer(cluster.hosts[0], "rotate", {})["root"]
    assert cluster.run_until(lambda: all(root_of(host) == root and is_certified(host) for host in cluster.hosts), 20.0)
    assert [holds_secret(host, root) for host in cluster.hosts] == [True, True, False]


def test_a_node_cannot_confirm_a_copy_of_the_new_key_without_having_read_it():
    cluster = cluster_of(2, 1)
    owner, liar = cluster.hosts
    here = liar.agent.here

    def confirm(sender, message):
        here.outbox.send(sender, Entrusted(read(message.rotation, ledger(liar).cluster).statement.root.public))

    here.trust.ca_rotation.entrust = confirm
    assert "cannot store a copy" in refusal(cluster.command(owner, "rotate", {}))


def test_a_retired_key_cannot_be_exchanged_for_the_new_one():
    cluster = with_one_node_without_the_key(3)
    owner, _, accomplice = cluster.hosts
    stolen = owner.agent.standing.current_ca_key
    root = recover(cluster, owner)["root"]
    cluster.run(120.0)
    here = accomplice.agent.here
    here.settings = replace(here.settings, vouches=True)
    here.standing.store_ca_key(stolen.key.public, stolen)
    ledger(accomplice).entitling_roots = lambda *node: (stolen.key.public,)
    cluster.act(accomplice, lambda agent, now: here.trust.renewal.check_now() or here.take_effects())
    cluster.run(10.0)
    assert not holds_secret(accomplice, root)


@pytest.mark.long
def test_a_retired_key_changes_nothing_also_after_restarts_and_earlier_statements_stay():
    cluster = cluster_of(4, 1)
    *hosts, lost = cluster.hosts
    stolen = lost.agent.standing.current_ca_key.key
    cluster.answer(hosts[0], "admit", {"key": OWNER.hex()})
    cluster.answer(hosts[0], "expel", {"node": lost.name})
    root = recover(cluster, hosts[0])["root"]
    expected = (root, {lost.node}, {OWNER}, ledger(hosts[0]).digest)
    revocation = Revocation(OWNER, (grant_id(ledger(hosts[0]).operators[OWNER][0]),), lost.node, 1)
    raws = [*forgeries(hosts[0], stolen, hosts[2]), sign(revocation, stolen, ledger(hosts[0]).cluster).raw]
    for _ in range(2):
        tell(cluster, hosts[1], hosts[0], raws)
        cluster.run(5.0)
        assert [trusts(host) for host in hosts] == [expected] * 3
        for host in hosts:
            cluster.restart(host)
        cluster.run(5.0)


def test_a_recovery_ends_the_overlap_of_earlier_rotations():
    cluster = cluster_of(2, 1)
    host = cluster.hosts[0]
    cluster.answer(host, "rotate", {})
    cluster.run(5.0)
    root = recover(cluster, host)["root"]
    cluster.run(30.0)
    assert cluster.answer(host, "trust")["roots"] == [root]


@pytest.mark.long
@pytest.mark.parametrize("retires", [False, True])
def test_a_returning_node_that_hears_the_thief_first_forgets_that_when_it_is_invited_again(retires):
    cluster = cluster_of(3, 1)
    owner, victim, back = cluster.hosts
    stolen = owner.agent.standing.current_ca_key.key
    cluster.kill(back, with_host=False)
    recover(cluster, owner)
    cluster.run(40.0)
    cluster.start(back)
    cluster.run(1.0)
    tell(cluster, back, owner, forgeries(owner, stolen, victim))
    if retires:
        [rival] = retirement(ledger(back).ids, [], [])
        tell(cluster, back, owner, [sign(rival, FORKS[-1], ledger(back).cluster).raw])
        assert ledger(back).pin.root == FORKS[-1].public
    assert THIEF in ledger(back).operators
    cluster.answer(back, "join", {"token": cluster.invite(owner)})
    assert trusts(back) == trusts(owner)
    assert any("restart this node's agent" in message for message in events(back, "trust"))
    cluster.restart(back)
    assert cluster.run_until(cluster.sees_all, 30.0)
    assert trusts(back) == trusts(owner) == trusts(victim)
    assert THIEF not in ledger(owner).operators


@pytest.mark.long
def test_a_revocation_that_the_recovering_node_had_missed_reaches_all_nodes():
    cluster = cluster_of(3, 1)
    owner, _, apart = cluster.hosts
    cluster.answer(owner, "admit", {"key": THIEF.hex()})
    cluster.run(2.0)
    cluster.cut(apart)
    revocation = Revocation(THIEF, (grant_id(ledger(apart).operators[THIEF][0]),), apart.node, 1)
    tell(cluster, apart, owner, [apart.agent.standing.sign(revocation).raw])
    assert cluster.answer(owner, "rotate", {"urgent": True})["operators"] == [THIEF.hex()]
    cluster.heal()
    cluster.run(25.0)
    assert not any(ledger(host).operators for host in cluster.hosts)
    assert len({trusts(host)[3] for host in cluster.hosts}) == 1


@pytest.mark.long
def test_a_node_that_appears_after_a_recovery_gets_no_certificate_from_a_restarted_node():
    cluster = cluster_of(3, 1)
    owner, other, unknown = cluster.hosts
    here = owner.agent.here
    cluster.kill(other)
    cluster.cut(unknown)
    here.known_members = here.cluster.ca_key_holders = list
    cluster.answer(owner, "rotate", {"urgent": True})
    cluster.restart(owner)
    cluster.heal()
    cluster.run(20.0)
    assert root_of(unknown) == root_of(owner)
    assert not is_certified(unknown)


def test_a_node_that_joins_after_a_recovery_follows_later_rotations():
    cluster = Cluster(2, 1)
    owner, new = cluster.hosts
    for host in cluster.hosts:
        cluster.start(host)
    cluster.run(1.0)
    recover(cluster, owner)
    new.vouches = False
    cluster.restart(new)
    cluster.run(70.0)
    cluster.answer(new, "join", {"token": cluster.invite(owner)})
    root = cluster.answer(owner, "rotate", {})["root"]
    assert cluster.run_until(lambda: root_of(new) == root and is_certified(new), 20.0)


@pytest.mark.long
def test_grants_leave_room_in_the_ledger_for_expulsions_and_a_recovery():
    cluster = cluster_of(3, 1)
    owner, other, lost = cluster.hosts
    for number in range(2000):
        signed = owner.agent.standing.sign(OperatorAdmission(OWNER, owner.node, number))
        for host in cluster.hosts:
            ledger(host).take(signed)
            host.storage.write([host.agent.standing.save_statement(signed)])
    assert "ledger" in refusal(cluster.command(owner, "admit", {"key": THIEF.hex()}))
    cluster.answer(owner, "expel", {"node": lost.name})
    stolen = owner.agent.standing.current_ca_key.key
    recover(cluster, owner)
    cluster.run(5.0)
    tell(cluster, other, owner, forgeries(owner, stolen, owner))
    assert trusts(other) == trusts(owner)
    assert len(ledger(other).operators[OWNER]) == 2000
