"""One host, two hosts, and two hosts with a third machine that only votes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.cli.status.host_loss_output import host_loss_lines
from gary.core.client.what_if.prediction import predict
from gary.core.host.host_policy import VOTE_ONLY
from gary.runtime.memory import Behaviour
from gary.spec import Mode, Partition, Service
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.images.test_content import ONE, built, holders, status
from tests.simulations.notifications.test_notifications import QUIET_S, Phone
from tests.simulations.replicated import Replicated, database
from tests.simulations.replication.test_deploying_replication import planned
from tests.simulations.status.test_what_if import facts_of
from tests.simulations.support import app, cluster_of, settled

pytestmark = pytest.mark.long
EVERYWHERE = Service("logs", image="img", mode=Mode.GLOBAL)


def add_voter(cluster: Cluster) -> Host:
    voter = cluster.add()
    voter.policy, voter.lacks_btrfs = VOTE_ONLY, True
    cluster.start(voter)
    cluster.run(0.1)
    assert cluster.join(voter, cluster.hosts[0]).error is None
    cluster.run(3.0)
    return voter


@pytest.mark.parametrize(
    ("count", "has_voter", "mode"),
    [(1, False, Partition.HOLD), (2, False, Partition.HOLD), (2, True, Partition.FAILOVER)],
)
def test_a_healthy_small_cluster_is_quiet(count: int, has_voter: bool, mode: Partition) -> None:
    cluster, spec = Replicated(count).cluster, database(mode)
    if has_voter:
        add_voter(cluster)
    phone = Phone(cluster)
    reply = cluster.deploy(cluster.hosts[0], replace(spec, services=(EVERYWHERE, *spec.services))).item
    assert (reply["warnings"], reply["without_network"]) == ([], [])
    assert phone.during(QUIET_S) == []
    assert len(cluster.running()) == 1 + count
    for host in cluster.hosts:
        found = cluster.answer(host, "status", {"app": "shop"})
        (group,) = found["replication"]
        assert (found["problems"], found.get("other_problems", []), group["problems"]) == ([], [], [])
        assert (len(group["copies"]), len(group["voters"])) == (count - 1, 3 if has_voter else 1)
        assert [each for each in cluster.answer(host, "doctor")["findings"] if each["verdict"] != "ok"] == []


def test_the_advice_of_a_deploy_on_two_hosts_can_be_followed() -> None:
    it = Replicated(2)
    cluster, first = it.cluster, it.cluster.hosts[0]
    unfenced = planned(cluster, database(Partition.HOLD, network_mode="host"))
    assert "partition: failover" not in str(host_loss_lines(unfenced))
    assert "gary setup --voter" in str(host_loss_lines(cluster.deploy(first, database(Partition.HOLD)).item))
    voter = add_voter(cluster)
    assert cluster.deploy(first, database()).item["host_loss"] == [{"service": "web", "outcome": "fails_over"}]
    cluster.run(20.0)
    home, nodes = it.until_served(), cluster.answer(first, "nodes")["nodes"]
    assert [row["node"] for row in nodes if row["only_votes"]] == [voter.node]
    facts = [cluster.answer(first, "placement", {"app": "shop"})]
    assert predict(nodes, facts, {voter.node}) == []
    assert [each.to for each in predict(nodes, facts, {home.node})] == [h.node for h in it.holders() if h is not home]


def test_the_first_message_about_one_of_two_hosts_has_a_promote_command_that_works() -> None:
    it = Replicated(2)
    phone, home = Phone(it.cluster), it.deploy(database(Partition.HOLD))
    assert phone.during(30.0) == []
    it.cluster.kill(home)
    first = phone.next(40.0)
    assert first.startswith(f"{home.name} is down")
    assert first.index(f"make sure that {home.name} is switched off") < first.index("gary promote shop/web/1 --force")
    it.cluster.answer(it.cluster.live()[0], "promote", {"app": "shop", "slot": "web/1", "force": True})
    it.until_served(but=home)
    phone.until(f"Resolved: shop/web/1 waits for {home.name}", QUIET_S)


def test_no_promotion_is_advised_when_the_host_with_the_copy_dies() -> None:
    it = Replicated(2)
    phone, home = Phone(it.cluster), it.deploy(database(Partition.HOLD))
    it.cluster.run(10.0)
    it.cluster.kill(next(host for host in it.cluster.hosts if host is not home))
    assert "promote" not in phone.next(40.0)


def test_a_voter_gets_no_data_and_lets_two_hosts_fail_over_in_both_directions() -> None:
    it = Replicated(2)
    voter = add_voter(it.cluster)
    voter.lacks_btrfs = False
    home = it.deploy(database())
    for _ in range(2):
        it.cluster.run(30.0)
        it.cluster.kill(former := home)
        home = it.until_served(30.0, but=former)
        it.cluster.start(former)
        it.cluster.run(10.0)
        it.cluster.kill(voter)  # It has no engine whose first answer would resume its work.
        it.cluster.start(voter)
    it.cluster.run(30.0)
    assert not voter.data.stores
    it.cluster.kill(voter)
    assert not it.cluster.run_until(lambda: it.serving() != [home], 60.0)
    assert it.safely.violations == []


@pytest.mark.parametrize("command", ["remove", "leave"])
def test_a_voter_needs_no_engine_to_give_up_an_application(command: str) -> None:
    it = Replicated(2)
    voter = add_voter(it.cluster)
    it.deploy(database())
    it.cluster.run(15.0)
    it.cluster.answer(voter, command, {"app": "shop"} if command == "remove" else {})
    assert it.cluster.run_until(lambda: voter.agent is None or not voter.agent.deployments, 120.0)


def test_a_voter_stores_no_images() -> None:
    cluster = cluster_of(2, 1)
    add_voter(cluster)
    settled(cluster, built(cluster, ONE))
    assert (holders(cluster, ONE), status(cluster)["images"][0]["wanted"]) == (cluster.hosts[:2], 2)


def test_a_former_home_dates_its_data_from_before_its_power_loss() -> None:
    it = Replicated(2)
    cluster, voter = it.cluster, add_voter(it.cluster)
    first = it.deploy(database())
    cluster.run(15.0)
    cluster.kill(first)
    lost_at, second = cluster.clock.now, it.until_served(but=first)
    cluster.run(30.0)
    cluster.kill(second)
    cluster.run(15.0)
    assert f"or {first.name} with a copy" in str(cluster.answer(voter, "status", {"app": "shop"}))
    cluster.start(first)
    cluster.run(10.0)
    missing_s = cluster.clock.now - lost_at
    (group,) = cluster.answer(first, "status", {"app": "shop"})["replication"]
    assert missing_s - 1 <= group["copies"][0]["age_s"] < missing_s + 10


def test_a_replica_returns_to_the_host_on_which_it_has_failed_if_no_other_is_left() -> None:
    cluster = cluster_of(2, 1)
    settled(cluster, spec := app(1))
    first, second = sorted(cluster.hosts, key=lambda host: host.name not in cluster.running()["web/1"])
    first.engine.behave(spec.services[0].image, Behaviour(ends_after_s=0.1, exit_code=1))
    first.engine.crash(first.engine.present(cluster.clock.now)[0].id, cluster.clock.now)
    cluster.run(40.0)
    assert cluster.running() == {"web/1": [second.name]}
    first.engine.behave(spec.services[0].image, Behaviour())
    cluster.kill(second)
    assert cluster.run_until(lambda: cluster.running() == {"web/1": [first.name]}, 150.0, 1.0)


def test_the_prediction_includes_the_only_data_of_a_stopped_service() -> None:
    it = Replicated(2)
    home = it.deploy(database(Partition.HOLD, replicate=None))
    it.cluster.answer(home, "stop", {"app": "shop"})
    it.cluster.run(15.0)
    (row,) = facts_of(it.cluster).loss({home.node})["replicas"]
    assert (row["outcome"], "only copy" in row["reason"], it.serving()) == ("stays_down", True, [])
