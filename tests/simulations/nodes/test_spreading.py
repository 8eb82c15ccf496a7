"""Replicas are spread over distant hosts with the default settings, and those that are not spread are reported."""

import pytest

from gary.cli.status.problems_output import replica_warnings
from gary.core.commands.doctor.conditions import application_findings
from simulations.cluster import Cluster
from simulations.network import Link
from tests.simulations.support import app, cluster_of, per_host, settled

pytestmark = pytest.mark.long


def test_replicas_are_spread_over_distant_hosts() -> None:
    cluster = Cluster(3, 1, link=Link(delay_s=(0.21, 0.22)))
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 60.0)
    cluster.run(10.0)
    assert per_host(settled(cluster, app(3))) == {"n0": 1, "n1": 1, "n2": 1}


def test_replicas_on_one_host_are_a_problem_only_while_another_host_could_take_one() -> None:
    cluster = cluster_of(2, 1)
    host, other = cluster.hosts
    cluster.shut_down(other)
    cluster.run(10.0)
    settled(cluster, app(2))
    assert cluster.answer(host, "status", {"app": "shop"})["other_problems"] == []

    cluster.start(other)
    cluster.run(10.0)
    status = cluster.answer(host, "status", {"app": "shop"})
    assert (status["state"], [row["code"] for row in status["other_problems"]]) == ("whole", ["replicas_not_spread"])
    (warning,) = replica_warnings(status)
    assert "all 2 replicas of shop/web run on n0" in warning
    assert warning.endswith("run: gary rebalance shop")
    (finding,) = application_findings([status])
    assert (finding.verdict, finding.what) == ("warning", "all 2 replicas of shop/web run on n0")

    cluster.answer(host, "rebalance", {"app": "shop"})
    assert cluster.answer(host, "status", {"app": "shop"})["other_problems"] == []
