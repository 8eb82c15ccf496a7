"""Simulation tests of cluster trust: invitations, expulsions and root CA rotation."""

from __future__ import annotations

import math
from typing import Any

import pytest

from gary.core.io.effects import Reply
from gary.core.messaging.messages import Entrusted
from gary.spec import to_json
from gary.storage.base import DeleteRecord, PutRecord, Table
from simulations.checkers import liveness
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, Safely, app, cluster_of, runs, settled

pytestmark = pytest.mark.long

seeds = pytest.mark.parametrize("seed", SEEDS)


def refusal(reply: Reply) -> str:
    """Return the error message and hint that the user sees."""
    assert reply.error is not None, reply.item
    error: Any = reply.error["error"]
    return f"{error['message']} {error['hint']}"


def events(host: Host, kind: str) -> list[str]:
    assert host.agent is not None
    return [event.message for event in host.agent.events if event.kind == kind]


def started(count: int, seed: int) -> Cluster:
    cluster = Cluster(count, seed)
    for host in cluster.hosts:
        cluster.start(host)
    cluster.run(0.5)
    return cluster


def doctor(host: Host, cluster: Cluster) -> dict[str, str]:
    """Return the message and fix of each ``gary doctor`` finding, keyed by check name."""
    findings = cluster.answer(host, "doctor")["findings"]
    return {finding["check"]: f"{finding['what']} {finding['remedy']}" for finding in findings}


def root_of(host: Host) -> str:
    assert host.agent is not None
    return host.agent.standing.ledger.present.name


def holds_secret(host: Host, root: str) -> bool:
    """Whether the host's disk has the private key of the root CA named ``root``."""
    return any(name.startswith(f"secret/{root.split()[-1]}") for name in host.storage.load().records[Table.TRUST])


def is_certified(host: Host) -> bool:
    assert host.agent is not None
    return host.agent.standing.is_certified


# Invitations


@seeds
def test_an_invitation_admits_its_number_of_nodes_and_both_sides_report_when_it_is_used_up(seed: int) -> None:
    cluster = started(4, seed)
    token = cluster.invite(cluster.hosts[0], uses=2)
    for host in cluster.hosts[1:3]:
        cluster.answer(host, "join", {"token": token})
    late = cluster.command(cluster.hosts[3], "join", {"token": token})
    assert "maximum number of uses" in refusal(late)
    assert "gary invite" in refusal(late)
    assert any(
        "refused the join request of n3" in message and "maximum number of uses" in message
        for message in events(cluster.hosts[0], "invitation")
    )
    assert any("maximum number of uses" in message for message in events(cluster.hosts[3], "invitation"))
    cluster.run(2.0)
    assert [len(host.agent.alive) for host in cluster.hosts if host.agent] == [3, 3, 3, 1]


@seeds
def test_a_join_fails_while_the_issuer_is_down_and_succeeds_later_with_the_same_invitation(seed: int) -> None:
    cluster = started(2, seed)
    inviting, joiner = cluster.hosts
    token = cluster.invite(inviting)
    cluster.kill(inviting, with_host=False)
    reply = cluster.command(joiner, "join", {"token": token})
    assert reply.error is not None
    error: Any = reply.error["error"]
    assert error["code"] == "unavailable"
    assert f"cannot reach the node that issued the invitation: {inviting.address}: " in error["message"]
    assert "check that the agent on that node is running" in error["hint"]
    cluster.start(inviting)
    cluster.run(0.5)
    assert cluster.answer(joiner, "join", {"token": token})["nodes"] == 2


@seeds
def test_the_use_limit_holds_for_parallel_joins(seed: int) -> None:
    cluster = started(8, seed)
    token = cluster.invite(cluster.hosts[0], uses=3)
    numbers = [(host, cluster.post(host, "join", {"token": token})) for host in cluster.hosts[1:]]
    cluster.run(20.0)
    answers = [host.replies[number][-1] for host, number in numbers]
    assert sum(answer.error is None for answer in answers) == 3


@seeds
def test_a_join_is_done_within_two_seconds_and_the_node_is_usable_then(seed: int) -> None:
    cluster = Cluster(4, seed)
    late = cluster.hosts.pop()
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 10.0)
    settled(cluster, app(3))
    cluster.hosts.append(late)
    cluster.start(late)
    cluster.run(0.5)
    token = cluster.invite(cluster.hosts[1])
    before = cluster.clock.now
    assert cluster.answer(late, "join", {"token": token})["nodes"] == 4
    assert cluster.clock.now - before < 2.0
    assert cluster.answer(late, "status", {"app": "shop"})["state"] == "whole"


@seeds
def test_a_join_during_a_ca_rotation_is_refused_until_the_issuer_has_the_new_ca_key(seed: int) -> None:
    cluster = started(7, seed)
    *members, joiner = cluster.hosts
    cluster.join_all(members)
    cluster.run(2.0)
    tokens = {host.name: cluster.invite(host) for host in members}
    cluster.answer(members[0], "rotate", {"overlap_s": 3600})
    issuer = next(host for host in members if not holds_secret(host, root_of(members[0])))
    token = tokens[issuer.name]
    issuer.timing.write_s = (4.0, 4.0)
    cluster.run(1.0)
    assert issuer.unwritten, "the issuer should have received the new root CA but not saved it yet"
    issuer.timing.write_s = (0.001, 0.001)  # Later writes finish right after the slow one.
    request = cluster.post(joiner, "join", {"token": token})
    assert cluster.run_until(lambda: any(reply.last for reply in joiner.replies[request]), 20.0)
    assert "does not hold the cluster's current CA key" in refusal(joiner.replies[request][-1])
    cluster.run(30.0)
    assert cluster.command(joiner, "join", {"token": token}).error is None
    assert cluster.run_until(lambda: len(joiner.agent.alive if joiner.agent else ()) == 7, 20.0)


@seeds
def test_a_node_that_gets_a_deployment_while_joining_stays_in_its_own_cluster(seed: int) -> None:
    cluster = started(4, seed)
    issuer, peer_host, standalone, _ = cluster.hosts
    assert cluster.join(peer_host, issuer).error is None
    token = cluster.invite(issuer)
    joining = cluster.post(standalone, "join", {"token": token})
    assert cluster.deploy(standalone, app(1)).error is None
    cluster.run(20.0)
    assert "runs its own deployments (shop)" in refusal(standalone.replies[joining][-1])
    assert standalone.agent is not None
    assert len(standalone.agent.alive) == 1
    cluster.answer(standalone, "remove", {"app": "shop"})
    cluster.run(5.0)
    assert cluster.join(standalone, issuer).error is None
    assert cluster.run_until(lambda: len(peer_host.agent.alive if peer_host.agent else ()) == 3, 10.0)


@seeds
def test_a_node_that_gains_a_peer_while_joining_stays_in_its_own_cluster(seed: int) -> None:
    cluster = started(4, seed)
    issuer, peer_host, standalone, joiner = cluster.hosts
    assert cluster.join(peer_host, issuer).error is None
    token, own = cluster.invite(issuer), cluster.invite(standalone)
    cluster.partition([issuer, peer_host], [standalone, joiner])
    joining = cluster.post(standalone, "join", {"token": token})
    cluster.answer(joiner, "join", {"token": own})
    cluster.heal()
    cluster.run(20.0)
    assert "already in a cluster with 1 other node" in refusal(standalone.replies[joining][-1])
    assert [len(host.agent.alive) for host in cluster.hosts if host.agent] == [2, 2, 2, 2]


@seeds
def test_an_expired_revoked_or_foreign_invitation_admits_no_node(seed: int) -> None:
    cluster = started(5, seed)
    issuer, peer_host, joiner, stranger, _ = cluster.hosts
    assert cluster.join(peer_host, issuer).error is None

    expiring = cluster.invite(issuer, expires_s=60)
    cluster.run(61.0)
    assert "expired" in refusal(cluster.command(joiner, "join", {"token": expiring}))
    joiner.wall_skew_s = -3600.0  # Only the issuer's clock decides expiry.
    assert "expired" in refusal(cluster.command(joiner, "join", {"token": expiring}))
    assert any("expired" in message for message in events(issuer, "invitation"))
    joiner.wall_skew_s = 0.0

    revoked = cluster.invite(issuer)
    [known] = [
        invitation
        for invitation in cluster.answer(issuer, "invitations")["invitations"]
        if invitation["state"] == "open"
    ]
    cluster.answer(issuer, "revoke", {"invitation": known["id"][:8]})
    assert "revoked" in refusal(cluster.command(joiner, "join", {"token": revoked}))

    token = cluster.invite(issuer)
    wrong_node = cluster.command(joiner, "join", {"token": token, "peer": peer_host.address})
    assert "only the node that created it" in refusal(wrong_node)
    other_cluster = cluster.command(joiner, "join", {"token": token, "peer": stranger.address})
    assert other_cluster.error is not None
    assert "itself" in refusal(cluster.command(issuer, "join", {"token": token}))
    for nonsense in ("gary1.", "gary1.AAAA", token[:-9], "hello", token.replace("A", "B")):
        assert "token" in refusal(cluster.command(joiner, "join", {"token": nonsense}))
    assert joiner.agent is not None
    assert len(joiner.agent.alive) == 1
    cluster.answer(joiner, "join", {"token": token})


@seeds
def test_an_invitation_and_its_use_count_survive_a_restart_of_the_issuer(seed: int) -> None:
    cluster = started(4, seed)
    token = cluster.invite(cluster.hosts[0], uses=2)
    cluster.answer(cluster.hosts[1], "join", {"token": token})
    cluster.restart(cluster.hosts[0])
    cluster.run(1.0)
    cluster.answer(cluster.hosts[2], "join", {"token": token})
    assert "maximum number of uses" in refusal(cluster.command(cluster.hosts[3], "join", {"token": token}))


@seeds
def test_a_host_that_runs_deployments_alone_does_not_join_another_cluster(seed: int) -> None:
    cluster = started(2, seed)
    cluster.deploy(cluster.hosts[1], app(1))
    token = cluster.invite(cluster.hosts[0])
    refused = refusal(cluster.command(cluster.hosts[1], "join", {"token": token}))
    assert "shop" in refused
    assert "remove the deployments" in refused


@seeds
def test_a_node_that_is_cut_off_in_the_middle_of_joining_can_try_again_with_the_same_token(seed: int) -> None:
    cluster = started(2, seed)
    token = cluster.invite(cluster.hosts[0])
    cluster.post(cluster.hosts[1], "join", {"token": token})
    cluster.run(0.103)
    cluster.cut(cluster.hosts[1])
    cluster.run(20.0)
    cluster.heal()
    cluster.answer(cluster.hosts[1], "join", {"token": token})
    assert cluster.run_until(cluster.sees_all, 5.0)


@seeds
def test_a_node_without_the_ca_key_cannot_invite_and_names_a_node_that_can(seed: int) -> None:
    cluster = Cluster(3, seed)
    cluster.hosts[1].vouches = False
    for host in cluster.hosts:
        cluster.start(host)
    cluster.run(0.5)
    assert cluster.join(cluster.hosts[1], cluster.hosts[0]).error is None
    cluster.run(2.0)
    refused = refusal(cluster.command(cluster.hosts[1], "invite", {}))
    assert "does not hold the cluster's CA key" in refused
    assert "n0" in refused
    token = cluster.answer(cluster.hosts[0], "invite", {"vouch": False})["token"]
    cluster.answer(cluster.hosts[2], "join", {"token": token})
    assert "does not hold the cluster's CA key" in refusal(cluster.command(cluster.hosts[2], "invite", {}))


@seeds
def test_a_node_that_has_not_received_the_new_ca_key_yet_refuses_to_invite(seed: int) -> None:
    cluster = cluster_of(24, seed)
    cluster.answer(cluster.hosts[0], "rotate", {})
    assert cluster.run_until(lambda: len({root_of(host) for host in cluster.hosts}) == 1, 2.0)
    waiting = next(host for host in cluster.hosts if host.agent is not None and not host.agent.standing.vouches)
    refused = refusal(cluster.command(waiting, "invite", {}))
    assert "new CA key yet" in refused
    assert "wait a few seconds" in refused


# Expulsions


@seeds
def test_all_nodes_reject_an_expelled_node_at_once_and_replace_its_slots(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    victim, others = cluster.hosts[2], [host for host in cluster.hosts if host is not cluster.hosts[2]]
    expelled_id = victim.node
    cluster.answer(cluster.hosts[0], "expel", {"node": "n2"})
    cluster.run(1.0)
    for operation, arguments in (
        ("scale", {"services": {"web": 3}}),
        ("remove", {}),
        ("deploy", {"spec": to_json(app(3))}),
        ("grant", {"operator": "00", "revoke": True}),
    ):
        assert "the change would not reach any other node" in refusal(
            cluster.command(victim, operation, {"app": "shop", **arguments})
        )
    for host in others:
        assert host.agent is not None
        assert expelled_id not in host.agent.alive
        assert host.agent.swim.member(expelled_id) is None
        assert any("n2 was expelled from the cluster by n0" in message for message in events(host, "expelled"))
    assert any("expelled this node" in message for message in events(victim, "expelled"))
    assert "gary leave" in doctor(victim, cluster)["expulsions"]
    names = {host.name for host in others}
    assert cluster.run_until(lambda: all(names & set(where) for where in cluster.running().values()), 6.0)
    assert len(cluster.running()) == 10
    frames = cluster.network.counters["refused"]
    cluster.run(5.0)
    assert cluster.network.counters["refused"] > frames
    assert all(expelled_id not in host.agent.alive for host in others if host.agent)


@seeds
def test_an_offline_node_learns_of_an_expulsion_on_return(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), app(6))
    expelled_id = cluster.hosts[5].node
    cluster.kill(cluster.hosts[4], with_host=False)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(5.0)
    cluster.answer(cluster.hosts[0], "expel", {"node": "n5"})
    cluster.run(20.0)
    cluster.heal()
    cluster.start(cluster.hosts[4])
    stay = cluster.hosts[:5]

    def is_out() -> bool:
        return all(host.agent is not None and sorted(host.agent.alive) == sorted(h.node for h in stay) for host in stay)

    assert cluster.run_until(is_out, 20.0)
    cluster.run(30.0)
    assert is_out()
    for host in stay:
        assert host.agent is not None
        assert expelled_id in host.agent.standing.ledger.expulsions
        for deployment in host.agent.deployments.values():
            assert expelled_id not in deployment.state.holders


@seeds
def test_nodes_that_expel_each_other_in_a_partition_are_both_expelled_with_an_event(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), app(6))
    first, second = cluster.hosts[0], cluster.hosts[3]
    cluster.partition(cluster.hosts[:3], cluster.hosts[3:])
    cluster.run(15.0)
    cluster.answer(first, "expel", {"node": "n3"})
    cluster.answer(second, "expel", {"node": "n0"})
    cluster.run(5.0)
    cluster.heal()
    stay = [host for host in cluster.hosts if host not in (first, second)]

    def agree() -> bool:
        wanted = sorted(host.node for host in stay)
        return all(host.agent is not None and sorted(host.agent.alive) == wanted for host in stay)

    assert cluster.run_until(agree, 40.0)
    cluster.run(60.0)
    assert agree()
    for host in stay:
        assert any("have expelled each other" in message for message in events(host, "expelled"))
        assert "n0 and n3 have expelled each other" in doctor(host, cluster)["expulsions"]
        assert cluster.answer(host, "status", {"app": "shop"})["state"] == "whole"


@seeds
def test_an_expelled_node_starts_nothing_and_gets_a_new_identity_after_leaving(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(4))
    victim = cluster.hosts[3]
    before = victim.node
    cluster.answer(cluster.hosts[0], "expel", {"node": before[:8]})
    cluster.run(40.0)
    held = [where for where in cluster.running().values() if victim.name in where]
    assert len(held) <= 1, "the expelled node took over slots that other nodes run"
    cluster.restart(victim)
    cluster.run(5.0)
    assert victim.node == before
    assert cluster.run_until(lambda: victim.agent is not None, 1.0)
    cluster.answer(victim, "leave", {"timeout_s": 60.0})
    cluster.run(2.0)
    cluster.start(victim)
    cluster.run(1.0)
    assert victim.node != before
    assert cluster.join(victim, cluster.hosts[1]).error is None
    assert cluster.run_until(cluster.sees_all, 10.0)
    assert cluster.run_until(lambda: runs(cluster, 4), 30.0)


def slots_on(cluster: Cluster, host: Host) -> int:
    return sum(host.name in where for where in cluster.running().values())


@seeds
def test_a_node_expelled_while_down_is_notified_on_return_and_takes_over_no_slots(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    victim = cluster.hosts[2]
    cluster.kill(victim)
    cluster.run(20.0)
    cluster.answer(cluster.hosts[0], "expel", {"node": "n2"})
    cluster.run(10.0)
    cluster.start(victim)
    assert cluster.run_until(
        lambda: any("expelled this node" in message for message in events(victim, "expelled")), 1.0
    )
    cluster.run(60.0)
    assert slots_on(cluster, victim) == 0
    assert "this node was expelled" in doctor(victim, cluster)["expulsions"]
    cluster.restart(victim)
    cluster.run(1.0)
    assert victim.agent is not None
    assert victim.node in victim.agent.standing.ledger.expulsions


@seeds
def test_expel_rejects_an_unknown_node_or_itself_and_is_idempotent(seed: int) -> None:
    cluster = cluster_of(3, seed)
    assert "no such node" in refusal(cluster.command(cluster.hosts[0], "expel", {"node": "n9"}))
    assert "cannot expel itself" in refusal(cluster.command(cluster.hosts[0], "expel", {"node": "n0"}))
    cluster.answer(cluster.hosts[0], "expel", {"node": "n1"})
    cluster.run(2.0)
    cluster.answer(cluster.hosts[2], "expel", {"node": "n1"})
    assert len(events(cluster.hosts[0], "expelled")) == 1


# Root CA rotation


@seeds
def test_a_new_root_ca_reaches_all_nodes_without_any_being_suspected(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), app(6))
    before = cluster.started()
    suspicions = {host.name: host.agent.swim.counters().get("suspicions", 0) for host in cluster.hosts if host.agent}
    old = root_of(cluster.hosts[0])
    cluster.answer(cluster.hosts[1], "rotate", {"overlap_s": 60.0})
    assert cluster.run_until(lambda: all(map(is_certified, cluster.hosts)), 20.0)
    assert {root_of(host) for host in cluster.hosts} != {old}
    assert len({root_of(host) for host in cluster.hosts}) == 1
    assert all(host.agent is not None and host.agent.standing.vouches for host in cluster.hosts)
    cluster.run(70.0)
    for host in cluster.hosts:
        assert host.agent is not None
        assert host.agent.swim.counters().get("suspicions", 0) == suspicions[host.name]
        assert len(host.agent.standing.ledger.trusted(1_700_000_000.0 + cluster.clock.now)) == 1
    assert cluster.started() == before


@seeds
def test_a_new_ca_key_survives_losing_the_disk_of_the_node_that_created_it(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    new_root = cluster.answer(cluster.hosts[1], "rotate", {"overlap_s": 3600.0})["root"]
    cluster.kill(cluster.hosts[1])
    cluster.hosts[1].storage.wipe()
    others = [host for host in cluster.hosts if host is not cluster.hosts[1]]
    assert any(holds_secret(host, new_root) for host in others)
    assert cluster.run_until(lambda: all(is_certified(host) and root_of(host) == new_root for host in others), 20.0)
    assert all(host.agent is not None and host.agent.standing.vouches for host in others)


@seeds
def test_a_rotation_is_refused_if_no_other_node_stores_the_key_unless_it_is_urgent(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(4))
    host, old = cluster.hosts[1], root_of(cluster.hosts[1])
    cluster.cut(host)
    refused = cluster.command(host, "rotate", {"overlap_s": 3600.0})  # The node has not detected its isolation yet.
    assert "cannot store a copy of the new CA key on another node" in refusal(refused)
    cluster.run(20.0)
    assert "n0, n2, n3" in refusal(cluster.command(host, "rotate", {"overlap_s": 3600.0}))  # Now it has.
    assert {root_of(other) for other in cluster.hosts} == {old}
    new_root = cluster.answer(host, "rotate", {"urgent": True})["root"]
    assert root_of(host) == new_root != old


@seeds
def test_the_last_node_can_rotate_after_expelling_the_lost_nodes(seed: int) -> None:
    cluster = settled(cluster_of(3, seed), app(1))
    host = cluster.hosts[1]
    for other in (cluster.hosts[0], cluster.hosts[2]):
        cluster.kill(other)
    cluster.run(20.0)
    assert "expel" in refusal(cluster.command(host, "rotate", {"overlap_s": 3600.0}))
    for name in ("n0", "n2"):
        cluster.answer(host, "expel", {"node": name})
    assert cluster.answer(host, "rotate", {"overlap_s": 3600.0})["root"] == root_of(host)


@pytest.mark.parametrize("is_connected", [True, False])
@seeds
def test_a_node_that_just_started_does_not_assume_that_it_alone_holds_the_ca_key(seed: int, is_connected: bool) -> None:
    cluster = cluster_of(3, seed)
    host, others = cluster.hosts[0], cluster.hosts[1:]
    cluster.run(15.0)
    old = root_of(host)
    if not is_connected:
        cluster.cut(host)
    cluster.restart(host)
    reply = cluster.command(host, "rotate", {"overlap_s": 3600.0})
    if is_connected:
        assert any(holds_secret(other, str(reply.item["root"])) for other in others)
    else:
        assert "cannot store a copy of the new CA key on another node" in refusal(reply)
        assert root_of(host) == old


@seeds
def test_the_key_of_an_immediate_second_rotation_is_also_stored_on_other_nodes(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    first = cluster.answer(cluster.hosts[1], "rotate", {"overlap_s": 3600.0})["root"]
    second = cluster.answer(cluster.hosts[1], "rotate", {"overlap_s": 3600.0})["root"]
    assert first != second
    cluster.kill(cluster.hosts[1])
    cluster.hosts[1].storage.wipe()
    others = [host for host in cluster.hosts if host is not cluster.hosts[1]]
    assert cluster.run_until(lambda: all(is_certified(host) and root_of(host) == second for host in others), 20.0)


@seeds
def test_a_ca_key_storage_acknowledgement_counts_only_from_a_node_that_was_asked(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(1))
    host, old = cluster.hosts[1], root_of(cluster.hosts[1])
    cluster.cut(host)
    cluster.post(host, "rotate", {"overlap_s": 3600.0})
    cluster.run(1.0)
    agent = host.agent
    assert agent is not None
    secrets = [name for name in host.storage.load().records[Table.TRUST] if name.startswith("secret/")]
    assert len(secrets) == 2
    for name in secrets:
        acknowledgement = Entrusted(bytes.fromhex(name.removeprefix("secret/")))
        agent.here.trust.ca_rotation.entrusted("f" * 32, acknowledgement)
    cluster.run(1.0)
    assert root_of(host) == old


@seeds
def test_joining_another_cluster_discards_a_rotation_in_progress(seed: int) -> None:
    cluster = started(2, seed)
    host, other = cluster.hosts
    old = root_of(other)
    token = cluster.invite(other)
    host.storage.failing = "no space left"
    rotation = cluster.post(host, "rotate", {"overlap_s": 3600.0})
    cluster.run(0.2)
    cluster.post(host, "join", {"token": token})
    cluster.run(0.2)
    host.storage.failing = None
    assert cluster.run_until(lambda: bool(host.replies[rotation]), 10.0)
    assert "another cluster" in refusal(host.replies[rotation][0])
    cluster.restart(host)
    cluster.run(5.0)
    assert root_of(host) == old
    assert cluster.sees_all()


@seeds
def test_a_leaving_node_propagates_a_pending_expulsion_before_it_leaves(seed: int) -> None:
    cluster, watching = cluster_of(4, seed), Safely()
    cluster.watch(watching)
    leaving, expelled, *others = cluster.hosts
    leaving.storage.failing = "no space left"
    expulsion = cluster.post(leaving, "expel", {"node": expelled.name})
    cluster.post(leaving, "leave", {})
    cluster.run(0.5)
    leaving.storage.failing = None
    assert cluster.run_until(lambda: leaving.agent is None, 30.0)
    assert leaving.replies[expulsion][0].error is None
    assert all(host.agent is not None and expelled.node in host.agent.standing.ledger.expulsions for host in others)
    assert watching.violations == []


@seeds
def test_the_only_ca_key_holder_can_rotate_alone(seed: int) -> None:
    cluster = Cluster(3, seed)
    for host in cluster.hosts[1:]:
        host.vouches = False
    cluster.join_all()
    cluster.run(5.0)
    new_root = cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 3600.0})["root"]
    assert not any(holds_secret(host, new_root) for host in cluster.hosts[1:])
    assert cluster.run_until(lambda: all(map(is_certified, cluster.hosts)), 20.0)


@pytest.mark.parametrize(("operation", "arguments"), [("admit", {"key": "1" * 64}), ("rotate", {})])
@seeds
def test_a_ledger_statement_changes_no_node_advertisement(
    seed: int, operation: str, arguments: dict[str, object]
) -> None:
    cluster = settled(cluster_of(8, seed), app(1))
    agents = [host.agent for host in cluster.hosts if host.agent is not None]
    before = [agent.swim.publication(agent.node) for agent in agents]
    cluster.answer(cluster.hosts[0], operation, arguments)
    cluster.run(10.0)
    assert len({agent.standing.ledger.digest for agent in agents}) == 1
    assert all(agent.standing.ledger.ids and agent.standing.vouches for agent in agents)
    assert [agent.swim.publication(agent.node) for agent in agents] == before


@seeds
def test_a_new_ca_key_spreads_between_nodes_without_events_about_refused_renewals(seed: int) -> None:
    cluster = cluster_of(24, seed)
    cluster.answer(cluster.hosts[0], "rotate", {"urgent": True})
    cluster.run(1.0)
    new_root = root_of(cluster.hosts[0])
    cluster.cut(cluster.hosts[0])
    others = cluster.hosts[1:]
    assert cluster.run_until(lambda: all(root_of(host) == new_root and is_certified(host) for host in others), 15.0)
    assert sum(host.agent.counters["members_sent_on"] for host in others if host.agent is not None) > 0
    assert not any(
        "refused to renew this node's certificate" in message for host in others for message in events(host, "trust")
    )


@seeds
def test_a_missed_ledger_statement_is_detected_by_the_next_ping(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(1))
    cluster.cut(cluster.hosts[3])
    cluster.answer(cluster.hosts[0], "admit", {"key": "1" * 64})
    cluster.run(1.5)  # The node is still considered alive, and the statement is no longer gossiped when it reconnects.
    cluster.heal()
    agent = cluster.hosts[3].agent
    assert agent is not None
    assert not agent.standing.ledger.operators
    assert cluster.run_until(lambda: bool(agent.standing.ledger.operators), 5.0)


@seeds
def test_two_rotations_at_once_merge_into_one_root(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), app(6))
    cluster.partition(cluster.hosts[:3], cluster.hosts[3:])
    cluster.run(10.0)
    cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 3600.0})
    cluster.answer(cluster.hosts[5], "rotate", {"overlap_s": 3600.0})
    cluster.run(10.0)
    assert len({root_of(host) for host in cluster.hosts}) == 2
    cluster.heal()
    assert cluster.run_until(lambda: len({root_of(host) for host in cluster.hosts}) == 1, 40.0)
    assert cluster.run_until(lambda: all(map(is_certified, cluster.hosts)), 30.0)
    assert all(host.agent is not None and host.agent.standing.vouches for host in cluster.hosts)
    assert cluster.run_until(cluster.sees_all, 10.0)


@seeds
def test_a_node_without_the_ca_key_gets_a_new_certificate_but_not_the_new_key(seed: int) -> None:
    cluster = Cluster(3, seed)
    cluster.hosts[2].vouches = False
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 10.0)
    cluster.run(2.0)
    cluster.answer(cluster.hosts[0], "rotate", {})
    assert cluster.run_until(lambda: all(map(is_certified, cluster.hosts)), 20.0)
    assert cluster.hosts[2].agent is not None
    assert not cluster.hosts[2].agent.standing.vouches
    assert cluster.hosts[1].agent is not None
    assert cluster.hosts[1].agent.standing.vouches


@seeds
def test_a_new_root_ca_is_not_announced_before_it_is_saved(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(4))
    host = cluster.hosts[1]
    host.storage.failing = "no space left on the disk"
    old = root_of(host)
    cluster.post(host, "rotate", {"overlap_s": 3600.0})
    cluster.cut(cluster.hosts[3])
    cluster.run(15.0)
    cluster.heal()
    cluster.run(15.0)
    assert {root_of(other) for other in cluster.hosts} == {old}
    cluster.kill(host, with_host=False)
    host.storage.failing = None
    cluster.start(host)
    cluster.run(15.0)
    assert {root_of(other) for other in cluster.hosts} == {old}
    cluster.answer(host, "rotate", {"overlap_s": 3600.0})
    assert cluster.run_until(lambda: all(map(is_certified, cluster.hosts)), 20.0)
    assert {root_of(other) for other in cluster.hosts} != {old}


@seeds
def test_a_node_that_missed_several_rotations_gets_the_latest_ca_key(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(4))
    absent = cluster.hosts[3]
    cluster.kill(absent)
    cluster.run(10.0)
    for host in cluster.hosts[:3]:
        cluster.answer(host, "rotate", {"overlap_s": 3600.0})
        cluster.run(10.0)
    cluster.start(absent)

    def holds_latest_key() -> bool:
        assert absent.agent is not None
        return root_of(absent) == root_of(cluster.hosts[0]) and absent.agent.standing.vouches and is_certified(absent)

    assert cluster.run_until(holds_latest_key, 30.0)


@seeds
def test_a_partitioned_node_learns_of_a_new_root_ca_as_soon_as_it_reconnects(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), app(1))
    cluster.cut(cluster.hosts[3])
    cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 3600.0})
    cluster.run(10.0)
    cluster.heal()
    assert cluster.run_until(cluster.sees_all, 40.0)
    assert cluster.run_until(lambda: len({root_of(host) for host in cluster.hosts}) == 1, 2.0)


@seeds
def test_a_node_that_returns_within_the_overlap_catches_up_and_a_later_one_needs_an_invitation(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    soon, late = cluster.hosts[3], cluster.hosts[4]
    for host in (soon, late):
        cluster.kill(host, with_host=False)
    cluster.run(15.0)
    unreachable = cluster.answer(cluster.hosts[0], "rotate", {"overlap_s": 600.0})["away"]
    assert sorted(unreachable) == ["n3", "n4"]
    cluster.run(30.0)
    cluster.start(soon)
    assert cluster.run_until(lambda: is_certified(soon), 30.0)
    cluster.run(700.0)
    cluster.start(late)
    cluster.run(30.0)
    assert late.agent is not None
    assert len(late.agent.alive) == 1
    assert any("gary invite" in message for message in events(late, "trust"))
    assert "gary invite" in doctor(late, cluster)["certificate"]
    assert late.agent.deployments
    token = cluster.invite(cluster.hosts[0])
    cluster.answer(late, "join", {"token": token})
    assert cluster.run_until(cluster.sees_all, 20.0)
    assert is_certified(late)
    cluster.run(60.0)
    assert runs(cluster, 5)


@seeds
def test_an_urgent_rotation_retires_the_old_root_ca_within_half_a_minute(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    answer = cluster.answer(cluster.hosts[0], "rotate", {"urgent": True})
    assert answer["until"] <= 1_700_000_000 + cluster.clock.now + 31
    assert cluster.run_until(lambda: all(map(is_certified, cluster.hosts)), 15.0)
    cluster.run(40.0)
    assert cluster.sees_all()
    assert runs(cluster, 5)


@pytest.mark.parametrize("overlap_s", [0.0, 59.0, 1e13, math.inf, math.nan])
def test_an_overlap_too_short_for_renewal_or_longer_than_certificate_validity_is_refused(overlap_s: float) -> None:
    cluster = cluster_of(2, 1)
    refused = refusal(cluster.command(cluster.hosts[0], "rotate", {"overlap_s": overlap_s}))
    assert ("--no-overlap" if overlap_s < 60 else "366 days") in refused


@seeds
def test_statements_and_certificates_survive_restarts(seed: int) -> None:
    cluster = cluster_of(4, seed)
    cluster.answer(cluster.hosts[0], "expel", {"node": "n3"})
    cluster.answer(cluster.hosts[0], "rotate", {})
    cluster.run(10.0)
    for host in cluster.hosts[:3]:
        assert is_certified(host)
        root = root_of(host)
        cluster.restart(host)
        cluster.run(2.0)
        assert host.agent is not None
        assert root_of(host) == root
        assert host.agent.standing.vouches
        assert cluster.hosts[3].node in host.agent.standing.ledger.expulsions


# Operators of the cluster


@seeds
def test_a_corrupt_ledger_statement_does_not_prevent_startup_and_is_fetched_again(seed: int) -> None:
    cluster = cluster_of(3, seed)
    cluster.answer(cluster.hosts[0], "admit", {"key": "1" * 64})
    cluster.run(2.0)
    host = cluster.hosts[1]
    [name] = [name for name in host.storage.load().records[Table.TRUST] if name.startswith("statement/")]
    original = host.storage.record(Table.TRUST, name)
    cluster.kill(host, with_host=False)
    host.storage.write([PutRecord(Table.TRUST, name, b"nothing")])
    cluster.start(host)
    cluster.run(10.0)
    assert any("cannot read 1 of the trust ledger's entries" in event for event in events(host, "storage"))
    assert host.storage.record(Table.TRUST, name) == original


@seeds
def test_an_admitted_operator_can_manage_the_cluster_through_a_node_without_the_ca_key(seed: int) -> None:
    cluster = Cluster(4, seed)
    cluster.hosts[1].vouches = False
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 10.0)
    cluster.run(2.0)
    through = cluster.hosts[1]
    refused = refusal(cluster.command(through, "expel", {"node": "n3"}))
    assert "is not authorized for the cluster" in refused
    assert "gary grant --cluster" in refused
    assert cluster.sees_all()
    key = refused.split("the key ")[1].split()[0]

    cluster.answer(cluster.hosts[0], "admit", {"key": key})
    cluster.run(1.0)
    assert cluster.answer(through, "expel", {"node": "n3"})["name"] == "n3"
    assert cluster.answer(through, "rotate", {})["root"]
    assert cluster.run_until(lambda: all(map(is_certified, cluster.hosts[:3])), 20.0)
    assert through.agent is not None
    [expulsion] = through.agent.standing.ledger.expulsions[cluster.hosts[3].node]
    assert expulsion.operator.hex() == key


@seeds
def test_a_node_that_rejoins_through_a_peer_with_an_outdated_root_ca_converges(seed: int) -> None:
    cluster = cluster_of(5, seed)
    back, behind = cluster.hosts[3], cluster.hosts[4]
    cluster.cut(behind)
    cluster.answer(back, "rotate", {"overlap_s": 3600.0})
    cluster.run(5.0)
    cluster.kill(back, with_host=False)
    peers = back.storage.load().records[Table.PEER]
    back.storage.write([DeleteRecord(Table.PEER, node) for node in peers])
    cluster.partition([back, behind], cluster.hosts[:3])
    # Join immediately: once the two reconnect as former peers, the partitioned node learns of the new root CA.
    token = cluster.invite(behind)
    cluster.start(back)
    refusal = cluster.command(back, "join", {"token": token, "peer": behind.address}).error
    assert refusal is None or "current CA key" in str(refusal), "only a reconnection that wins the race may refuse it"
    cluster.heal()
    assert cluster.run_until(lambda: not liveness(cluster), 90.0, 1.0), liveness(cluster)
