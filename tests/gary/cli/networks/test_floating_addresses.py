"""What the commands and the dashboard say about floating addresses, on a simulated cluster."""

from __future__ import annotations

import threading
from dataclasses import replace

import pytest

from gary.cli.connection.client import Client
from gary.cli.dashboard import losses
from gary.cli.dashboard.application import application_page
from gary.cli.deploy.deploy_wait import STALL_TIMEOUT_S, wait_until_converged
from gary.cli.deploy.plan_output import change_lines
from gary.cli.deploy.progress_output import address_lines
from gary.cli.exit_codes import NotConverged
from gary.cli.networks.endpoints_output import endpoints_table
from gary.cli.nodes.nodes_output import nodes_table
from gary.cli.status.host_loss_output import host_loss_lines
from gary.cli.status.ps_output import ps_table
from gary.cli.status.status_output import status_page
from gary.cli.status.what_if_facts import cluster_facts
from gary.cli.status.what_if_output import loss_page, losses_table
from gary.core.commands.doctor.conditions import application_findings
from gary.core.commands.doctor.findings import Severity
from gary.core.host.host_policy import Policy
from gary.protocol import operations as ops
from gary.spec import Constraint, Mode, Partition, Port, Service, Spec, to_json
from simulations.cluster import Cluster
from tests.gary.cli.dashboard.simulated import page_data, text_of
from tests.simulations.networks.test_network_operation import shown
from tests.simulations.replicated import VOLUME, database
from tests.simulations.support import settled

pytestmark = pytest.mark.long

IP, SUBNET, NAME = "192.168.1.50", "192.168.1.0/24", "shop.example.com"
HTTP = Port(80, host=8080)
PLAIN = Service("web", "img", ports=(HTTP,))
WEB = replace(PLAIN, floating_addresses=(IP,))
INGRESS = replace(WEB, ports=(), ingress=(HTTP,))
CLAIMED = (Service("dns", "nsupdate", replicas=0), replace(WEB, floating_addresses=(NAME,), address_claim="dns"))
ON_N0 = (Constraint("node.hostname", True, "n0"),)
ADVICE = "clients must use another address; to keep one, add 'address: IP' to x-gary"


class Shop(Client):
    """A cluster and its client. The hosts ``outside`` are in another subnet, and ``declining`` decline addresses."""

    def __init__(self, *services, count=3, outside=(), declining=()):
        self.cluster, self._lock = Cluster(count, 1, has_private_networks=True, subnets=(SUBNET,)), threading.Lock()
        for host in self.cluster.hosts:
            host.subnets = ("192.168.2.0/24",) if host.name in outside else host.subnets
            host.policy = Policy(("addresses",)) if host.name in declining else host.policy
        self.cluster.form()
        self.cluster.run(2.0)
        if services:
            settled(self.cluster, Spec("shop", services))

    def stream(self, operation, **arguments):
        with self._lock:
            given = {key: value for key, value in arguments.items() if value is not None}
            return iter(list(self.cluster.operator(self.cluster.live()[-1]).command(operation, given)))

    def plan(self, *services, dry_run=True):
        return self.call(ops.DEPLOY, spec=to_json(Spec("shop", services)), dry_run=dry_run)

    def deploy_and_wait(self, *services):
        generation, cluster = self.plan(*services, dry_run=False)["generation"], self.cluster
        return wait_until_converged(self, "shop", generation, 120.0, clock=lambda: cluster.clock.now, sleep=cluster.run)

    def status(self):
        return self.call(ops.STATUS, app="shop")

    def holder(self):
        return self.cluster.lan.reached(IP)

    def loss(self, name):
        facts = cluster_facts(self.call)
        return facts.detailed_loss(facts.lost_nodes([name], []))

    def page(self, build, *arguments):
        """Return the text of a page of the dashboard."""
        return text_of(build(page_data(self.cluster, self.cluster.live()[-1]), *arguments))


def text(renderable):
    return [" ".join(line) for line in shown(renderable)]


def test_status_endpoints_and_the_dashboard_name_the_host_that_clients_reach():
    shop = Shop(replace(WEB, replicas=2))
    status, endpoints, holder = shop.status(), shop.call(ops.ENDPOINTS, app="shop"), shop.holder()
    row = {"address": IP, "services": ["web"], "ports": [{"service": "web", "port": 8080, "protocol": "tcp"}]}
    row |= {"node": holder.node, "node_name": holder.name, "claim": None, "problem": None}
    assert status["addresses"] == endpoints["addresses"] == [row]
    assert [each["slot"] for each in endpoints["endpoints"] if each["address"] != IP] == ["web/1", "web/2"]
    for page in (status_page(status), endpoints_table(endpoints)):
        assert f"{IP} {holder.name} web 8080/tcp" in text(page)
    assert f"{IP} ✓ {holder.name} web 8080/tcp" in shop.page(application_page, "shop", "")


def test_a_deploy_ends_with_the_floating_address_in_place_of_the_hosts_own():
    admin = Port(81, host=8081, host_ip="127.0.0.1")
    shop = Shop(replace(WEB, ports=(HTTP, admin)), replace(INGRESS, name="dns", ingress=(Port(53, "udp", 53),)))
    status, holder = shop.status(), shop.holder().name
    assert sorted(address_lines(status, shop.call(ops.ENDPOINTS, app="shop"))) == [
        f"dns at {IP}:53/udp, held by {holder}",
        f"web at {IP}:8080, held by {holder}",
        f"web/1 on {holder} at 127.0.0.1:8081",
    ]
    status["addresses"][0]["address"] = "2001:db8::50"
    assert f"web at [2001:db8::50]:8080, held by {holder}" in address_lines(status, None)


def test_a_claim_command_is_not_shown_as_a_service_without_replicas():
    assert change_lines(Shop().plan(*CLAIMED)["changes"])[0] == f"+ dns: nsupdate, runs only to claim {NAME}"
    shop = Shop(*CLAIMED)
    lines = text(status_page(shop.status()))
    assert any(line.startswith("dns claim command - nsupdate") for line in lines)
    assert f"{NAME} {shop.cluster.provider.records[NAME].name} web 8080/tcp dns" in lines
    assert "dns claim command nsupdate" in shop.page(application_page, "shop", "")
    shop.call(ops.STOP, app="shop", services=["web"])
    shop.cluster.run(15.0)
    assert text(ps_table(shop.call(ops.PS)))[-1].startswith("shop stopped 0/0 1 ")


def test_a_deploy_waits_for_a_slow_claim_command(capsys):
    shop = Shop()
    shop.cluster.provider.takes_s = 2 * STALL_TIMEOUT_S
    shop.deploy_and_wait(*CLAIMED)
    progress = [line for line in capsys.readouterr().err.splitlines() if NAME in line]
    assert progress == [f"{NAME} not held yet", f"{NAME} held by {shop.cluster.provider.records[NAME].name}"]


def test_a_deploy_fails_with_the_output_of_a_failing_claim_command_and_doctor_reports_it():
    shop = Shop()
    shop.cluster.provider.refused = set(shop.cluster.hosts)
    with pytest.raises(NotConverged) as raised:
        shop.deploy_and_wait(*CLAIMED)
    message = " ".join(str(raised.value).split())
    assert f"cannot hold {NAME}: the claim command dns exited with code 1" in message
    assert "dns/1 (generation 1) failed on" in message
    assert "0 of 0" not in message
    (row,) = shop.status()["addresses"]
    assert (row["node"], row["claim"]) == (None, "dns")
    assert row["problem"].endswith("exited with code 1")
    assert {each.verdict for each in application_findings(shop.call(ops.PS)["deployments"])} == {Severity.PROBLEM}


def test_a_deploy_fails_if_every_node_declines_the_address_of_ingress_ports():
    shop = Shop(declining=("n0", "n1", "n2"))
    with pytest.raises(NotConverged, match=f"no node can hold {IP}: the node declines addresses"):
        shop.deploy_and_wait(INGRESS)
    assert f"{IP} none web 8080/tcp" in text(status_page(shop.status()))
    assert "n0, n1, n2: declines addresses" in text(nodes_table(shop.call(ops.NODES)))


def test_a_deploy_advises_an_address_only_where_one_would_keep_clients_served():
    stateful = replace(PLAIN, mounts=(VOLUME,), partition=Partition.HOLD)
    advised = {
        "moves": PLAIN,
        "ingress": replace(INGRESS, floating_addresses=()),
        "global": replace(PLAIN, mode=Mode.GLOBAL),
        "two-homes": replace(stateful, replicas=2),
        "replicated": database(ports=(HTTP,)).services[0],
    }
    spared = {
        "has-one": WEB,
        "private": replace(PLAIN, ports=()),
        "loopback": replace(PLAIN, ports=(replace(HTTP, host_ip="127.0.0.1"),)),
        "any-port": replace(PLAIN, ports=(Port(80),)),
        "stays": stateful,
        "pinned": replace(PLAIN, constraints=ON_N0),
        "scaled-down": replace(PLAIN, replicas=0),
        "job": replace(PLAIN, is_job=True),
    }
    shop = Shop()
    assert [name for name, each in (advised | spared).items() if shop.plan(each)["address_changes"]] == [*advised]
    assert host_loss_lines(shop.plan(replace(PLAIN, name="api"), PLAIN))[1:] == [f"  api, web: {ADVICE}"]
    assert host_loss_lines(Shop(count=1).plan(PLAIN)) == []


def test_what_if_advises_an_address_once_for_the_services_that_outlive_the_host():
    pinned = replace(PLAIN, name="admin", constraints=ON_N0, ports=(Port(80, host=81),))
    shop = Shop(pinned, replace(PLAIN, replicas=3))
    assert text(loss_page(shop.loss("n0")))[-2:] == ["Addresses:", f"shop/web: {ADVICE}"]
    summary = text(losses_table(cluster_facts(shop.call).each_loss()))
    assert [line for line in summary if ADVICE in line] == [f"shop/web: {ADVICE}"]
    assert shop.page(losses.losses_page).count(ADVICE) == 1
    assert Shop(PLAIN, count=1).loss("n0")["addresses"] == []


@pytest.mark.parametrize(
    "services",
    [
        (replace(WEB, replicas=2),),
        (INGRESS,),
        (replace(WEB, name="api", ports=(Port(80, host=81),)), WEB),
        (replace(database(ports=(Port(80, host=81),), floating_addresses=(IP,)).services[0], name="db"), WEB),
    ],
    ids=["two replicas", "ingress", "shared", "shared with data"],
)
def test_what_if_predicts_the_next_holder_within_the_subnet(services):
    shop = Shop(*services, count=4, outside=("n3",))
    shop.cluster.run(30.0)
    holder = shop.holder()
    assert all(shop.loss(host.name)["addresses"] == [] for host in shop.cluster.hosts if host is not holder)
    loss, page = shop.loss(holder.name), shop.page(losses.loss_page, "node", holder.name)
    shop.cluster.kill(holder)
    shop.cluster.run(60.0)
    assert text(loss_page(loss))[-1] == f"shop: {IP} moves, probably to {shop.holder().name}"
    assert f"{IP} moves, probably to {shop.holder().name}" in page
    running = shop.cluster.running()
    assert [[row["to"]] for row in loss["replicas"]] == [running[row["slot"]] for row in loss["replicas"]]


@pytest.mark.parametrize(
    ("service", "others", "reason"),
    [
        (WEB, "outside", f"no other host can hold it (the host is not in the subnet of {IP})"),
        (INGRESS, "declining", "no other host can hold it (the node declines addresses)"),
        (replace(INGRESS, entries=ON_N0), "", "no other host can hold it (x-gary.entries does not select the node)"),
        (replace(WEB, constraints=ON_N0), "", "none of its services would run"),
    ],
)
def test_what_if_says_why_an_address_is_lost(service, others, reason):
    shop = Shop(service, **({others: ("n1", "n2")} if others else {}))
    assert f"shop: {IP} is lost: {reason}" in text(loss_page(shop.loss("n0")))
    assert text(losses_table(cluster_facts(shop.call).each_loss()))[-1] == f"shop: {IP} is lost with n0 or zone z0"
