"""Tests that a deployment is not ``whole`` while a host fails it, and that reports name the host and the cause."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from gary.api.metric_registry import Metrics
from gary.cli.deploy.deploy_wait import DeployWatch, Progress
from gary.cli.nodes.nodes_output import nodes_table
from gary.cli.status.problems_output import degraded_lines, other_lines
from gary.cli.status.status_output import status_page
from gary.cli.terminal import show
from gary.compose import load
from gary.core.agent import Agent
from gary.core.commands.doctor.conditions import application_findings
from gary.core.commands.problem_json import PROBLEMS_MAX, problem_gauges
from gary.core.commands.status import application_metrics
from gary.protocol.operations import OPERATIONS
from gary.runtime.memory import Behaviour
from gary.spec import Partition, Spec
from simulations.checkers.problems import Problems
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.replicated import OFTEN, Replicated, database
from tests.simulations.support import app, cluster_of, settled


class Shop:
    """An application on three of four hosts. ``host`` runs ``web/1``, and ``outsider`` is no member."""

    def __init__(self, web: str) -> None:
        self.cluster = cluster_of(4, 1, has_private_networks=True)
        text = f"{{name: shop, services: {{web: {{image: web, {web}}}}}, volumes: {{data: }}}}"
        settled(self.cluster, load(None, {}, text=text))
        self.outsider = next(host for host in self.cluster.hosts if host.agent and not host.agent.deployments)
        self.host = self.cluster.host_of(self.ask("status", app="shop")["slots"][0]["node"])
        self.witness = next(host for host in self.cluster.hosts if host not in (self.host, self.outsider))

    def ask(self, operation: str, host: Host | None = None, **arguments: object) -> Mapping[str, Any]:
        *_, answer = self.cluster.operator(host or self.outsider).command(OPERATIONS[operation], arguments)
        return answer

    def events(self) -> list[str]:
        assert isinstance(self.witness.agent, Agent)
        return [event.message for event in self.witness.agent.here.events.past if event.kind == "problem"]

    def assert_reported(self, code: str, cause: str) -> None:
        line, agent, metrics = f"{self.host.name}: {cause}", self.witness.agent, Metrics()
        for host in self.cluster.hosts:
            assert f"  {line}" in degraded_lines(self.ask("ps", host))
            doctor = self.ask("doctor", host)
            rows = [
                *doctor["findings"],
                *(each.to_json() for each in application_findings(doctor["other_deployments"])),
            ]
            assert ("problem", line) in [(row["verdict"], row["why"]) for row in rows]
        assert self.ask("status", app="shop")["state"] == "degraded"
        assert self.events() == [f"began on {line}"]
        assert isinstance(agent, Agent)
        metrics.add_gauges("node", lambda: problem_gauges(agent.here))
        own = application_metrics.gauges(agent.here)
        assert own["problem"][("application", "shop"), ("cause", code)] == 1
        assert [dict(labels)["verdict"] for labels, value in own["verdict"].items() if value] == ["degraded"]
        assert f'gary_node_problems{{cause="{code}",host="{self.host.name}"}} 1.0' in metrics.render().decode()

    def deploy_progress(self) -> Progress:
        return DeployWatch(1, 60.0, 0.0).judge(dict(self.ask("status", app="shop")), 0.0)


@pytest.mark.long
def test_a_run_that_makes_later_runs_be_skipped_is_reported_until_it_is_stopped() -> None:
    shop = Shop("x-gary: {schedule: '* * * * *'}")
    assert shop.cluster.run_until(lambda: bool(shop.cluster.running()), 70.0)
    shop.cluster.run(55.0)
    assert shop.ask("status", app="shop")["state"] == "whole"
    shop.cluster.run(6.0)
    shop.assert_reported("run_overdue", "a run of web/1 has not ended, so later runs are skipped")
    assert shop.deploy_progress() is Progress.WHOLE
    shop.ask("stop", app="shop", service="web")
    shop.cluster.run(20.0)
    assert (shop.ask("status", app="shop")["state"], shop.events()[-1].split()[0]) == ("whole", "ended")


def test_a_deployment_is_not_whole_while_the_host_of_a_replica_is_suspected() -> None:
    shop = Shop("")
    shop.cluster.kill(shop.host)
    assert shop.cluster.run_until(lambda: "suspect" in str(shop.ask("nodes", shop.witness)), 10.0)
    assert degraded_lines(shop.ask("ps", shop.witness))[1:] == [f"  {shop.host.name}: the node is not responding"]


@pytest.mark.long
def test_commands_answer_on_hosts_that_cannot_reach_one_member() -> None:
    shop = Shop("")
    for host in (shop.outsider, shop.witness):
        shop.cluster.network.block_one_way(host.address, shop.host.address)
        shop.cluster.network.block_one_way(shop.host.address, host.address)
    for host in (shop.outsider, shop.witness) * 3:
        assert shop.ask("status", host, app="shop")["name"] == shop.ask("ps", host)["deployments"][0]["name"] == "shop"


@pytest.mark.long
def test_the_fault_of_a_host_is_reported_until_it_ends(capsys: pytest.CaptureFixture[str]) -> None:
    shop, cause = Shop("volumes: ['data:/data']"), "the container engine is not responding"
    shop.cluster.driver.set_engine_hanging(shop.host, hangs=True)
    shop.cluster.run(30.0)
    shop.assert_reported("engine_not_responding", cause)
    assert shop.deploy_progress() is Progress.GOING_ON
    nodes = shop.ask("nodes")
    conditions = next(row["conditions"] for row in nodes["nodes"] if row["name"] == shop.host.name)
    assert conditions == {"engine": False, "storage": True, "network": True}
    show(nodes_table(dict(nodes)))
    show(status_page(dict(shop.ask("status", app="shop"))))
    assert capsys.readouterr().out.count(f"{shop.host.name}: {cause}; check") == 2
    shop.cluster.driver.set_engine_hanging(shop.host, hangs=False)
    shop.cluster.run(120.0)
    assert (shop.ask("status", app="shop")["state"], shop.events()[-1].split()[0]) == ("whole", "ended")


@pytest.mark.long
def test_a_deployment_is_whole_again_once_it_needs_nothing_on_a_host_whose_disk_stays_full() -> None:
    shop = Shop("")
    shop.host.storage.failing = "no space left"
    shop.ask("scale", shop.witness, app="shop", services={"web": 2})
    shop.cluster.run(60.0)
    states = [shop.ask("ps", host)["deployments"][0]["state"] for host in (shop.witness, shop.host)]
    assert states == ["whole", "degraded"]
    found = next(row for row in shop.ask("doctor", shop.host)["findings"] if row["check"] == "conditions")
    assert found["verdict"] == "problem"
    assert "no space left" in found["why"]


@pytest.mark.long
def test_a_port_that_is_used_twice_degrades_only_the_applications_that_publish_it() -> None:
    cluster = cluster_of(2, 1, has_private_networks=True)
    cluster.cut(cluster.hosts[1])  # Otherwise the second deploy is refused.
    for name, port, host in (("a", 80, 0), ("b", 80, 1), ("c", 81, 0)):
        web = f"{{image: web, ports: [{{target: 80, published: {port}, mode: ingress}}]}}"
        cluster.deploy(cluster.hosts[host], load(None, {}, text=f"{{name: {name}, services: {{web: {web}}}}}"))
    cluster.heal()
    cluster.run(30.0)
    listing = cluster.answer(cluster.hosts[0], "ps")
    assert [row["state"] for row in listing["deployments"]] == ["degraded", "degraded", "whole"]
    assert "  n1: another program or application also uses port 80/tcp" in degraded_lines(listing)


@pytest.mark.long
def test_an_ingress_port_is_reported_while_a_route_keeps_a_member_out_of_the_network() -> None:
    cluster = cluster_of(2, 1, has_private_networks=True)
    first, second = cluster.hosts
    assert second.private_network is not None
    second.private_network.routes = ("10.0.0.0/8",)
    cluster.run(61.0)
    web = "{image: web, ports: [{target: 80, published: 80, mode: ingress}]}"
    cluster.deploy(first, load(None, {}, text=f"{{name: shop, services: {{web: {web}}}}}"))
    cluster.run(15.0)
    cause = "port 80/tcp is closed, because the network's address range is in use on the host"
    assert degraded_lines(cluster.answer(first, "ps"))[1:] == [f"  {second.name}: {cause}"]
    second.private_network.routes = ()
    cluster.run(61.0)
    assert cluster.answer(first, "ps")["deployments"][0]["state"] == "whole"


@pytest.mark.long
def test_a_node_does_not_say_whole_before_it_has_synced() -> None:
    shop = Shop("")
    assert isinstance(shop.witness.agent, Agent)
    (deployment,) = shop.witness.agent.deployments.values()
    assert shop.ask("ps", shop.witness)["deployments"][0]["state"] == "whole"
    shop.cluster.cut(shop.witness)
    deployment.sync.resume(shop.witness.agent.here.clock.now)
    assert shop.cluster.answer(shop.witness, "ps")["deployments"][0]["state"] == "converging"


@pytest.mark.long
def test_a_home_without_a_lease_has_an_event_and_a_metric_until_it_serves_again() -> None:
    world = Replicated()
    home, cluster = world.deploy(database()), world.cluster
    assert isinstance(home.agent, Agent)
    here, others = home.agent.here, [host for host in cluster.hosts if host is not home]
    cluster.run(20.0)
    for host in others:
        cluster.kill(host)
    cluster.run(25.0)
    line = f"{home.name}: the data of web/1 is not served: it has no lease"
    assert degraded_lines(cluster.answer(home, "ps"))[1:] == [f"  {line}"]
    assert problem_gauges(here)["problems"] == {(("host", home.name), ("cause", "data_not_served")): 1}
    for host in others:
        cluster.start(host)
    world.until_served(30.0)
    assert [each.message for each in here.events.past if each.kind == "problem"] == [
        f"began on {line}",
        f"ended on {line}",
    ]


def findings(cluster: Cluster, host: Host, check: str) -> list[tuple[str, str]]:
    rows = cluster.answer(host, "doctor")["findings"]
    return [(row["verdict"], row["what"]) for row in rows if row["check"] == check]


def codes(status: Mapping[str, Any]) -> tuple[str, list[str], list[str]]:
    degrading, others = ([row["code"] for row in status[key]] for key in ("problems", "other_problems"))
    return status["state"], degrading, others


@pytest.mark.long
def test_a_replica_that_was_never_placed_has_a_problem_a_metric_and_a_finding() -> None:
    cluster = cluster_of(2, 1)
    host = cluster.hosts[0]
    assert isinstance(host.agent, Agent)
    cluster.deploy(host, app(3, replicas_per_node_max=1))
    cluster.run(15.0)
    assert degraded_lines(cluster.answer(host, "ps")) == [
        "shop is degraded; see: gary status shop",
        "  web/3 has no node",
    ]
    assert problem_gauges(host.agent.here)["problems"] == {(("host", ""), ("cause", "replica_unplaced")): 1}
    assert findings(cluster, host, "applications") == [("warning", "shop is degraded")]
    cluster.answer(host, "scale", {"app": "shop", "services": {"web": 2}})
    cluster.run(15.0)
    assert codes(cluster.answer(host, "status", {"app": "shop"})) == ("whole", [], [])


def test_the_metric_counts_problems_beyond_those_that_a_status_lists() -> None:
    cluster = cluster_of(1, 1)
    (host,) = cluster.hosts
    assert isinstance(host.agent, Agent)
    host.engine.behave("img", Behaviour(ends_after_s=0.5, exit_code=1))
    (failing,) = app(1).services
    crowded = replace(failing, name="api", image="fine", replicas=PROBLEMS_MAX + 2, replicas_per_node_max=1)
    cluster.deploy(host, Spec("shop", (crowded, failing), 1))

    def causes() -> set[str]:
        assert isinstance(host.agent, Agent)
        return {dict(labels)["cause"] for labels in problem_gauges(host.agent.here)["problems"]}

    assert cluster.run_until(lambda: causes() == {"replica_unplaced", "replica_failing"}, 30.0, 0.5)


@pytest.mark.long
def test_doctor_does_not_call_the_copy_of_a_dead_host_current() -> None:
    world = Replicated()
    home, cluster = world.deploy(database(replicate=replace(OFTEN, max_data_loss_s=600.0))), world.cluster
    cluster.run(30.0)
    dead, live = (host for host in cluster.hosts if host is not home)
    assert findings(cluster, home, "replication") == [
        ("ok", f"shop/web/1 has a current copy on {dead.name}, {live.name}")
    ]
    cluster.kill(dead)
    cluster.run(15.0)
    assert findings(cluster, home, "replication") == [
        ("warning", f"the copy of shop/web/1 on {dead.name} is unreachable")
    ]
    assert codes(cluster.answer(home, "status", {"app": "shop"})) == ("whole", [], ["copy_unreachable"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_on_home", "expected"), [(True, ("degraded", ["data_damaged"], [])), (False, ("whole", [], ["copy_damaged"]))]
)
def test_damage_degrades_an_application_only_on_its_home(is_on_home: bool, expected: object) -> None:
    world = Replicated()
    home, cluster = world.deploy(database(Partition.HOLD)), world.cluster
    cluster.run(20.0)
    host, stores = next(each for each in cluster.hosts if (each is home) == is_on_home), cluster.transfer_service.stores
    assert isinstance(agent := host.agent, Agent)
    stores.damage(host)
    stores.blocks[next(iter(host.data.stores.values()))].read_errors += 1
    assert cluster.run_until(lambda: bool(agent.gauges()["copies_damaged"]), 90.0, 0.05)
    metric, code = ("problems", "data_damaged") if is_on_home else ("other_problems", "copy_damaged")
    assert problem_gauges(agent.here)[metric] == {(("host", host.name), ("cause", code)): 1}
    assert codes(cluster.answer(host, "status", {"app": "shop"})) == expected


@pytest.mark.long
def test_data_that_cannot_be_replicated_has_a_problem_and_a_message_until_it_is() -> None:
    cluster = Replicated().cluster
    phone = Phone(cluster)
    for host in cluster.hosts:
        host.lacks_btrfs = True
    replicated = database(Partition.HOLD)
    settled(cluster, replace(replicated, services=tuple(replace(each, replicate=None) for each in replicated.services)))
    cluster.deploy(cluster.hosts[0], replicated)
    assert phone.during(200.0) == ["the data of shop/web/1 is not replicated"]
    assert codes(cluster.answer(cluster.hosts[0], "status", {"app": "shop"})) == (
        "degraded",
        ["data_not_replicated"],
        [],
    )
    for host in cluster.hosts:
        host.lacks_btrfs = False
    assert phone.during(200.0) == ["Resolved: the data of shop/web/1 is not replicated"]


@pytest.mark.long
def test_a_failed_job_is_reported_on_every_host_but_does_not_degrade() -> None:
    shop, title = Shop("x-gary: {schedule: '* * * * *'}"), "the job shop/web failed"
    shop.host.engine.behave("web", Behaviour(ends_after_s=2.0, exit_code=3))
    shop.cluster.run(70.0)
    assert codes(shop.ask("status", app="shop")) == ("whole", [], ["job_failed"])
    assert shop.deploy_progress() is Progress.WHOLE
    (line,) = other_lines(shop.ask("ps")["deployments"][0])
    assert (line.startswith(title), line.endswith("run: gary logs shop/web --previous")) == (True, True)
    assert findings(shop.cluster, shop.witness, "applications") == [("warning", title)]
    assert [each.what for each in application_findings(shop.ask("doctor")["other_deployments"])] == [title]


def test_a_code_of_a_later_version_is_as_serious_as_the_list_that_has_it() -> None:
    row = {"node_name": "n1", "code": "later", "cause": "a cause", "fix": "a fix"}
    summary = {"name": "shop", "problems": [row], "other_problems": [{**row, "title": "shop is odd"}]}
    assert [(each.verdict, each.what) for each in application_findings([summary])] == [
        ("problem", "shop is degraded"),
        ("warning", "shop is odd"),
    ]


@pytest.mark.long
@pytest.mark.parametrize(
    ("target", "fault", "expected"),
    [
        ("gary.core.deployments.status.problems._of_replica", lambda *_: (), "although web/2 does not run"),
        ("gary.core.commands.problem_json.PROBLEMS_MAX", 0, "calls shop degraded, but names no problem"),
    ],
)
def test_the_simulator_demands_a_problem_for_a_degraded_application(
    monkeypatch: pytest.MonkeyPatch, target: str, fault: object, expected: str
) -> None:
    cluster, honest, checker = cluster_of(1, 1), Problems(), Problems()
    cluster.deploy(cluster.hosts[0], app(2, replicas_per_node_max=1))
    cluster.run(10.0)
    honest.look(cluster)
    monkeypatch.setattr(target, fault)
    checker.look(cluster)
    assert (honest.findings, [each.said.endswith(expected) for each in checker.findings]) == ([], [True])
