"""What commands, the dashboard and notifications say when an application has less protection."""

from __future__ import annotations

import json

import pytest

from gary.cli.dashboard.application import application_page
from gary.cli.dashboard.losses import loss_page
from gary.cli.dashboard.overview import overview_page
from gary.cli.status.protection import removal_warnings
from gary.spec import Partition
from simulations.cluster import Cluster
from tests.gary.cli.dashboard.simulated import page_data
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.replicated import Replicated, database
from tests.simulations.replication.test_replication_commands import it as it
from tests.simulations.status.test_lost_applications import shop_on
from tests.simulations.status.test_what_if import caller
from tests.simulations.support import app, cluster_of, settled

pytestmark = pytest.mark.long
HELD = """
name: shop
services:
  web: {image: img, volumes: ["data:/data"], x-gary: {replicate: true, partition: hold}}
volumes: {data: {}}
"""


@pytest.mark.parametrize("command", ["drain", "leave"])
def test_the_first_line_of_json_has_the_lowered_protection(it, command):
    it.begin(Partition.FAILOVER)
    lines = [json.loads(line) for line in it.run(f"{command} --json").splitlines()]
    first, last = lines[0], lines[-1]
    assert command == "leave" or all("moving" in line for line in lines[:-1])
    assert "the loss of a host can stop shop/web" in first["warnings"][0]
    assert last.get("drained") or last["left"]


def test_a_deploy_and_a_rollback_warn_once_before_they_end_a_failover(it, tmp_path):
    it.begin(Partition.FAILOVER)
    (file := tmp_path / "compose.yaml").write_text(HELD)
    warning = "web will no longer fail over"
    before, after = it.run(f"deploy {file} --replace -d").split("shop: changed")
    assert (warning in before, warning in after) == (True, False)
    assert warning not in it.run("rollback shop -d")
    *earlier, answer = it.run("rollback shop -d --json").splitlines()
    assert warning in str(earlier)
    assert warning in json.loads(answer)["warnings"][0]


def test_the_dashboard_lists_an_application_that_only_a_down_host_stores():
    cluster = cluster_of(2, 1)
    id = shop_on(cluster, cluster.hosts[1])
    cluster.kill(cluster.hosts[1])
    cluster.run(20.0)
    totals, applications, *_ = map(str, overview_page(page_data(cluster)))
    assert "1 unreachable" in totals
    assert all(text in applications for text in (id[:8], "only on hosts that are down", "n1"))
    assert not any(text in applications for text in ("Nothing is deployed", "no response"))


def test_the_dashboard_predicts_a_loss_and_the_protection_that_is_left():
    world = Replicated()
    home = world.deploy(database())
    world.cluster.run(12.0)
    data = page_data(world.cluster)
    assert f"{home.name}: web/1 fails over" in str(application_page(data, "shop", ""))
    assert f"without {home.name}, the loss of a host can stop shop/web" in str(loss_page(data, "node", home.name))


def test_removing_the_last_host_of_the_second_zone_warns_about_the_first():
    cluster = Cluster(3, 1)
    for host, zone in zip(cluster.hosts, "aab", strict=True):
        host.labels = {"zone": zone}
    cluster.form()
    call = caller(settled(cluster, app(2)), cluster.hosts[0])
    (warning,) = removal_warnings(call, "n2")
    assert warning.startswith("without n2, the loss of a zone can stop shop/web")
    assert removal_warnings(call, "n1") == []


@pytest.mark.parametrize(("later", "titles"), [("", ["n1 is down"]), ("restart", ["n1 is down"]), ("move", [])])
def test_a_failed_drain_delays_no_alarm_until_the_replicas_have_moved(later, titles):
    cluster = cluster_of(2, 1)
    phone, (other, host) = Phone(cluster), cluster.hosts
    cluster.answer(other, "drain")
    settled(cluster, app(1), host).run(3.0)
    assert cluster.command(host, "drain", {}).error
    cluster.run(5.0)
    if later == "restart":
        cluster.restart(host)
    elif later == "move":
        cluster.answer(other, "undrain")
    cluster.run(20.0)
    cluster.kill(host)
    assert phone.during(40.0) == titles
