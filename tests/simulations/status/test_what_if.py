"""Compare the predictions of ``gary what-if`` with what happens in a simulated cluster."""

from __future__ import annotations

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

from gary.cli.deploy.plan_output import warning_lines
from gary.cli.setup.uninstalling import protection_warnings
from gary.cli.status.host_loss_output import host_loss_lines
from gary.cli.status.protection import (
    CAPACITY_NOT_CHECKED,
    loss_lines,
    removal_warnings,
    with_present_outcomes,
    worst_outcomes,
)
from gary.cli.status.what_if_facts import cluster_facts
from gary.cli.status.what_if_output import loss_page, losses_table
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.spec import Constraint, Mode, Partition, Port, Resources, Service, Spec, to_json
from simulations.cluster import Cluster
from tests.simulations.networks.test_network_operation import shown
from tests.simulations.replicated import VOLUME, Replicated, database
from tests.simulations.support import app, settled, soak

pytestmark = pytest.mark.long


def caller(cluster, host):
    return lambda operation, **arguments: list(cluster.operator(host).command(operation, arguments))[-1]


def facts_of(cluster):
    """Collect the facts one request at a time, because the simulator is not thread-safe."""
    call = caller(cluster, cluster.live()[-1])
    answers = {(ops.PS, None): call(ops.PS), (ops.NODES, None): call(ops.NODES)}
    answers |= {
        (ops.PLACEMENT, row["name"]): call(ops.PLACEMENT, app=row["name"]) for row in call(ops.PS)["deployments"]
    }
    return cluster_facts(lambda operation, app=None: answers[operation, app])


def healthy(cluster):
    """Return the host of each healthy replica, by application and slot."""
    call = caller(cluster, cluster.live()[-1])
    statuses = [call(ops.STATUS, app=row["name"]) for row in call(ops.PS)["deployments"]]
    rows = ((status["name"], row) for status in statuses for row in status["slots"])
    return {(name, row["slot"]): row["node_name"] for name, row in rows if row["state"] == "healthy"}


def mixed_cluster(seed):
    cluster = Cluster(5, seed, has_private_networks=True)
    for host, zone in zip(cluster.hosts, "aabbc", strict=True):
        host.labels = {"zone": zone}
    cluster.form()
    large = Resources(
        reserve_memory_bytes=int(0.6 * cluster.answer(cluster.hosts[0], "nodes")["nodes"][0]["memory_bytes"])
    )
    shop = (
        Service("api", "img", replicas=6),
        Service("db", "img", mounts=(VOLUME,), partition=Partition.HOLD),
        Service("edge", "img", replicas=4, ports=(Port(80, host=80),)),
        Service("pinned", "img", constraints=(Constraint("node.labels.zone", True, "a"),)),
        Service("probe", "img", mode=Mode.GLOBAL),
        Service("reader", "img", mounts=(replace(VOLUME, read_only=True),)),
        Service("vpn", "img", network_mode="none", network_of="pinned"),
    )
    replicated = (replace(database(mode), name=f"db-{mode}") for mode in Partition)
    for spec in (
        Spec("shop", shop),
        app(5, name="large", resources=large),
        app(1, name="alone", resilience=1),
        *replicated,
    ):
        settled(cluster, spec)
    cluster.run(60.0)
    return cluster


CASES = [(1, ["n0"], []), soak(1, [], ["b"]), (2, [], ["a"])]
MORE = [
    (seed, hosts, zones)
    for seed in (3, 4, 5)
    for hosts, zones in [*(([f"n{n}"], []) for n in range(5)), ([], ["a"]), ([], ["b"])]
]


@pytest.mark.parametrize(
    ("seed", "hosts", "zones"), [*CASES, *(pytest.param(*case, marks=pytest.mark.soak) for case in MORE)], ids=str
)
def test_the_prediction_matches_what_happens(seed, hosts, zones):
    cluster = mixed_cluster(seed)
    facts, before = facts_of(cluster), healthy(cluster)
    lost = facts.lost_nodes(hosts, zones)
    loss = facts.detailed_loss(lost)
    assert all(row["slot"] in str(shown(loss_page(loss))) for row in loss["replicas"])
    losses = facts.each_loss()
    assert ["zone", "c"] in [line[:2] for line in shown(losses_table(losses))]
    assert ["Only", "writes", "to", "disk"] in [line[:4] for line in shown(losses_table(losses))]
    has_copy = any(row["lost_writes_s"] is not None for row in loss["replicas"])
    assert (["Only", "writes", "to", "disk"] in [line[:4] for line in shown(loss_page(loss))]) is has_copy
    harm = [[each["counts"][outcome] for outcome in ("stays_down", "does_not_fit", "fails_over")] for each in losses]
    assert harm == sorted(harm, reverse=True)
    for node in lost:
        cluster.kill(cluster.host_of(node))
    cluster.run(90.0)

    after, rows = healthy(cluster), {(row["application"], row["slot"]): row for row in loss["replicas"]}
    assert rows.keys() == {key for key, host in before.items() if after.get(key) != host}

    def running(keys):
        """Of a service's replicas, any may be the one that gets the last free place."""
        return sorted((name, slot.partition("/")[0]) for name, slot in keys)

    returning = [key for key, row in rows.items() if row["outcome"] in ("moves", "fails_over")]
    assert running(returning) == running(rows.keys() & after.keys())
    messages = (each.message for host in cluster.live() for each in host.agent.events)
    told = [message for message in messages if "starting from a snapshot" in message]
    ages_s = sorted(int(re.findall(r"(\d+) s\b", message)[0]) for message in told)
    predicted_s = sorted(row["lost_writes_s"] for row in rows.values() if row["outcome"] == "fails_over")
    # The reported loss is a bound, which may include the time that the takeover took.
    assert all(-12 <= age_s - lost_s <= 30 for age_s, lost_s in zip(ages_s, predicted_s, strict=True))


def test_applications_compete_for_the_last_free_capacity():
    cluster = Cluster(2, 1, has_private_networks=True)
    cluster.form()
    half = Resources(
        reserve_memory_bytes=int(0.4 * cluster.answer(cluster.hosts[0], "nodes")["nodes"][0]["memory_bytes"])
    )
    for name in "abc":
        settled(cluster, app(1, name=name, resources=half))
    cluster.run(30.0)
    facts = facts_of(cluster)
    counts = [loss["counts"] for loss in facts.each_loss() if loss["kind"] == "node"]
    assert sorted((each["moves"], each["does_not_fit"]) for each in counts) == [(0, 1), (1, 1)]
    assert all(row["is_contested"] for loss in facts.each_loss() for row in loss["replicas"] if row["to"])
    for hosts, zones, message in ((["n9"], [], "no such node"), ([], ["x"], "no such zone")):
        with pytest.raises(CommandError, match=message):
            facts.lost_nodes(hosts, zones)


def plan(cluster, spec):
    return cluster.answer(cluster.live()[0], "deploy", {"spec": to_json(spec), "dry_run": True})


def test_all_commands_agree_when_three_hosts_become_two():
    it = Replicated()
    cluster, home = it.cluster, it.deploy(database())
    cluster.run(12.0)
    call, leaver = caller(cluster, home), next(host for host in cluster.hosts if host is not home)
    first = plan(cluster, database())
    assert "restarts on another host" in host_loss_lines(with_present_outcomes(call, first))[1]
    line, unchecked = loss_lines(call, "shop")
    assert (line.startswith(f"{home.name}: web/1 fails over"), unchecked) == (True, CAPACITY_NOT_CHECKED)
    assert "web will no longer fail over" in warning_lines(plan(cluster, database(Partition.HOLD)))[0]
    for host in (home, leaver):
        (warning,) = removal_warnings(caller(cluster, host), None)
        assert warning.startswith(f"without {host.name}, the loss of a host can stop shop/web: too few hosts")
    facts = facts_of(cluster)
    shell = SimpleNamespace(gary=lambda _, *ids: facts.protection_without(facts.lost_nodes(ids, ())) | {"left_out": []})
    assert protection_warnings([SimpleNamespace(shell=shell, facts=SimpleNamespace(agent=leaver))]) == [warning]

    cluster.answer(leaver, "leave")
    cluster.run(5.0)
    assert "web/1 stays down: too few hosts are left" in loss_lines(call, "shop")[0]
    assert "cannot fail over yet: if n" in host_loss_lines(with_present_outcomes(call, first))[1]
    for mode in (Partition.FAILOVER, Partition.HOLD):
        assert "add a third machine" in host_loss_lines(plan(cluster, database(mode)))[1]


def test_ps_counts_the_other_services_that_stay_down():
    it, spec = Replicated(), database(Partition.HOLD, None)
    (web,) = spec.services
    settled(it.cluster, replace(spec, services=(replace(web, name="cron"), web)))
    call = caller(it.cluster, it.cluster.hosts[0])
    assert worst_outcomes(call, call(ops.PS)) == {"shop": "cron (+1) stays down"}


def test_a_fourth_host_may_go_without_a_warning():
    it = Replicated(4)
    call = caller(it.cluster, it.deploy(database()))
    it.cluster.run(12.0)
    assert [removal_warnings(call, name) for name in ("n0", "n3", "unknown")] == [[]] * 3


def test_a_replicated_service_without_a_mount_is_not_said_to_keep_its_data():
    it, spec = Replicated(), database(mounts=())
    home = it.deploy(spec)
    it.cluster.run(12.0)
    (row,) = facts_of(it.cluster).loss({home.node})["replicas"]
    assert (row["outcome"], row["lost_writes_s"], row["data_from"]) == ("moves", None, None)
    answer = plan(it.cluster, spec)
    assert "it starts EMPTY" in host_loss_lines(with_present_outcomes(caller(it.cluster, home), answer))[1]


def test_a_group_does_not_fit_on_a_holder_whose_host_port_is_taken():
    it, ports = Replicated(2), (Port(80, host=80),)
    home = it.deploy(database(Partition.HEAL, ports=ports))
    settled(it.cluster, app(1, name="blog", ports=ports)).run(10.0)
    (row,) = facts_of(it.cluster).loss({home.node})["replicas"]
    assert row["outcome"] == "does_not_fit"
