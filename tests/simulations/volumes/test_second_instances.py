"""A second instance of a service on its data is reported, and a backup tool is not."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.notifications.application_alerts import of_document
from gary.runtime.other_containers import OtherMount, OtherWriter
from gary.spec import Mount, MountType
from simulations.faults.replication import OFTEN
from tests.simulations.deploy.test_from_compose import COMPOSE_DB, DB, SHOP_DATA, composed, deploy, on, shop
from tests.simulations.support import cluster_of, growth

SERVER = replace(DB, command=("postgres",))
SAME_IMAGE = replace(OtherWriter.of(COMPOSE_DB), repository="docker.io/library/postgres", command=("postgres",))
UNLABELLED = replace(SAME_IMAGE, project="", service="", number=0)


def deployed(service=SERVER):
    cluster = cluster_of(2, 1, has_private_networks=True)
    deploy(cluster, shop(replace(service, constraints=on(cluster.hosts[1]) if not service.replicate else ())))
    return cluster, next(host for host in cluster.hosts if host.engine.living(cluster.clock.now))


def reported(cluster):
    status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
    codes = (each["code"] for each in (*status["problems"], *status["other_problems"]))
    return status["state"], [code for code in codes if code.startswith("second_instance")]


def test_only_another_instance_is_reported_and_a_guess_is_a_warning():
    cluster, home = deployed()
    certain, guess, nothing = ("degraded", ["second_instance"]), ("whole", ["second_instance_suspected"]), ("whole", [])
    for other, expected in [
        (COMPOSE_DB, certain),
        (replace(COMPOSE_DB, is_running=False), nothing),
        (replace(COMPOSE_DB, number=0, is_in_stack=True), certain),
        (replace(SAME_IMAGE, number=0, command=("pg_dump",)), nothing),
        (replace(SAME_IMAGE, project="renamed"), certain),
        (replace(SAME_IMAGE, service="backup", command=("tar",)), nothing),
        (UNLABELLED, guess),
        (replace(UNLABELLED, repository="docker.io/library/restic"), nothing),
        (composed("db", OtherMount("/data", volume="shop_data", is_writable=False)), nothing),
        (composed("db", OtherMount("/data", volume="b" * 64)), nothing),
    ]:
        home.projects.containers = [other]
        cluster.run(31.0)
        assert reported(cluster) == expected, other


@pytest.mark.parametrize(
    "service", [replace(DB, mounts=(Mount(MountType.VOLUME, "", "/data"),)), replace(DB, replicate=OFTEN)]
)
def test_anonymous_and_replicated_volumes_count(service):
    cluster, home = deployed(service)
    (own,) = home.engine.present(cluster.clock.now)
    volume = next(iter(own.anonymous_volumes), "shop_data")
    home.projects.containers.append(composed("db", OtherMount("/data", volume=volume)))
    cluster.run(31.0)
    assert reported(cluster) == ("degraded", ["second_instance"])


def test_the_alert_has_the_command_and_the_problem_lasts_until_the_container_is_seen_to_be_gone():
    cluster, home = deployed()
    home.projects.containers.append(COMPOSE_DB)
    cluster.run(31.0)
    assert growth(cluster, 60.0) == []
    agent = cluster.hosts[0].agent
    (alert,) = of_document(agent.here, next(iter(agent.deployments.values())))
    assert (alert.title, alert.patience_s) == (f"shop/db/1 runs twice on {home.name}", 5.0)
    assert alert.action == "On that host, run: docker stop shop-db-1"
    home.engine.go_down()
    cluster.restart(home)
    cluster.run(10.0)
    assert reported(cluster)[1] == ["second_instance"]
    home.projects.containers.clear()
    home.engine.come_up()
    cluster.run(15.0)
    assert reported(cluster) == ("whole", [])


def test_a_take_over_is_no_second_instance():
    cluster = cluster_of(2, 1)
    home = cluster.hosts[1]
    home.projects.containers, home.projects.volumes = [COMPOSE_DB], [SHOP_DATA]
    cluster.run(31.0)
    deploy(cluster, shop(), take_over=True)
    assert "second instance" not in str(list(home.agent.here.events.past))
