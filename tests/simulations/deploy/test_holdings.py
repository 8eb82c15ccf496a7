"""Until an update has succeeded, its old ingress ports stay open, and nobody gets what its rollback needs."""

from dataclasses import replace

import pytest

from gary.network.checks import checked
from gary.runtime.base import ContainerState
from gary.spec import Constraint, Mode, Order, Port, Spec, Update
from tests.simulations.deploy.test_automatic_changes import ADDRESS, API, BROKEN, DOMAIN, PORT, WEB, running, shop
from tests.simulations.support import deployed, is_whole, soak

pytestmark = pytest.mark.long

ON_N0, ON_N1 = ((Constraint("node.hostname", True, name),) for name in ("n0", "n1"))
OLD, NEW = replace(WEB, **PORT), replace(WEB, image="next", ingress=(Port(80, host=9090),))
HOST_PORT = {"ports": (Port(80, host=8080),), "constraints": ON_N0}
PAUSES = replace(BROKEN, update=Update())


def routes(cluster, host=0):
    """Return the container port and the images to which a host forwards each ingress port."""
    images = {
        attachment.address: request.service.image
        for each in cluster.live()
        for container in each.engine.present(cluster.clock.now)
        if container.state is ContainerState.RUNNING and (request := each.data.requests.get(container.id))
        for attachment in request.attachments
    }
    wanted, errors = checked(cluster.hosts[host].private_network.applied)
    assert not errors
    ports = (port for network in wanted.networks for port in network.ingress)
    return {port.host_port: (port.port, sorted({images.get(each, "") for each in port.replicas})) for port in ports}


def update(cluster, *services, seconds):
    deployed(cluster, cluster.hosts[0], shop(*services))
    cluster.run(seconds)


def refusal(cluster, settings):
    reply = cluster.deploy(cluster.hosts[1], Spec("blog", (replace(WEB, **settings),)), dry_run=True)
    return reply.error["error"]["message"] if reply.error else ""


def is_back(cluster):
    def runs_old_version():
        status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
        return status["state"] == "whole" and {each["image"] for each in status["services"]} == {"good"}

    return cluster.run_until(runs_old_version, 60.0, 1.0)


@pytest.mark.parametrize("port", [Port(80, host=9090), Port(81, host=8080), soak(Port(81, host=9090))])
def test_an_ingress_port_serves_the_old_containers_throughout_a_failed_update_and_its_rollback(port):
    cluster = running(shop(replace(OLD, replicas=2)), ends_after_s=0.1)
    update(cluster, replace(PAUSES, replicas=2, ingress=(port,)), seconds=0.0)
    for step in range(80):
        cluster.run(0.5)
        assert [routes(cluster, host).get(8080) for host in (0, 1)] == [(80, ["good"])] * 2, step
        if step == 40:
            listed = cluster.answer(cluster.hosts[0], "endpoints", {"app": "shop"})["ingress"]
            assert sorted(row["port"] for row in listed) == sorted([*{8080, port.host}] * 2)
            cluster.answer(cluster.hosts[1], "rollback", {"app": "shop"})
    assert list(routes(cluster)) == [8080]


def test_the_old_port_closes_when_the_update_has_succeeded_and_nothing_opens_it_again():
    watched = Update(order=Order.START_FIRST, monitor_s=20.0)
    cluster = running(shop(OLD))
    update(cluster, replace(NEW, update=watched), seconds=10.0)
    assert routes(cluster) == {8080: (80, ["next"]), 9090: (80, ["next"])}
    assert "another application" in refusal(cluster, PORT)
    cluster.run(20.0)
    assert not refusal(cluster, PORT)

    def stays_closed(seconds):
        return not cluster.run_until(lambda: 8080 in routes(cluster), seconds, 0.1)

    for command in ("restart", "stop", "start"):
        cluster.answer(cluster.hosts[0], command, {"app": "shop"})
        assert stays_closed(8.0), command
    update(cluster, replace(NEW, image="broken"), seconds=0.0)
    assert stays_closed(10.0)


def test_a_failover_does_not_open_the_port_of_an_earlier_release():
    cluster = running(shop(OLD))
    update(cluster, NEW, seconds=15.0)
    (name,) = cluster.running()["web/1"]
    (other,) = (index for index, host in enumerate(cluster.hosts) if host.name != name)
    cluster.kill(cluster.hosts[1 - other])
    assert not cluster.run_until(lambda: 8080 in routes(cluster, other), 40.0, 0.1)
    assert routes(cluster, other) == {9090: (80, ["next"])}


def test_the_old_entry_host_keeps_its_port_and_stays_a_member():
    cluster = running(shop(replace(OLD, replicas=2, entries=ON_N1, constraints=ON_N0), resilience=1), 0.1)
    broken = replace(PAUSES, replicas=2, entries=ON_N0, constraints=ON_N0, **PORT)
    deployed(cluster, cluster.hosts[0], shop(broken, resilience=1))
    cluster.run(60.0)
    assert routes(cluster, 1) == {8080: (80, ["good"])}


@pytest.mark.parametrize("settings", [PORT, DOMAIN, ADDRESS])
def test_another_application_gets_nothing_that_an_automatic_rollback_needs(settings):
    cluster = running(shop(replace(WEB, **settings)), ends_after_s=20.0)
    update(cluster, replace(BROKEN, update=replace(BROKEN.update, monitor_s=30.0)), seconds=10.0)
    assert "another application" in refusal(cluster, settings)
    assert is_back(cluster)
    update(cluster, replace(WEB, image="next"), seconds=15.0)
    assert not refusal(cluster, settings)


@pytest.mark.parametrize(
    "failed",
    [
        (API, PAUSES),
        (replace(API, image="broken"), WEB),
        (replace(API, image="broken", update=BROKEN.update), WEB),
        (API, WEB, replace(PAUSES, name="worker")),
        (API, replace(PAUSES, name="migrate", is_job=True), WEB),
        soak((API, replace(PAUSES, name="renamed"))),
        soak((replace(API, image="broken", mode=Mode.GLOBAL), WEB)),
    ],
)
def test_a_manual_rollback_finds_its_port_whichever_service_has_failed_and_however_often(failed):
    cluster = running(shop(API, OLD), ends_after_s=0.1)
    for attempt in range(2):
        marked = {"environment": (("ATTEMPT", str(attempt)),)}
        update(cluster, *(replace(each, **marked) if each.image == "broken" else each for each in failed), seconds=25)
        assert "another application" in refusal(cluster, PORT), attempt
    cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"})
    assert is_back(cluster)
    assert routes(cluster) == {8080: (80, ["good"])}


def test_a_stopped_service_holds_no_port_of_its_earlier_versions():
    cluster = running(shop(API, OLD), ends_after_s=0.1)
    update(cluster, replace(API, image="broken"), NEW, seconds=15.0)
    cluster.answer(cluster.hosts[0], "stop", {"app": "shop", "services": ["web"]})
    cluster.run(5.0)
    assert (refusal(cluster, PORT), 8080 in routes(cluster)) == ("", False)


def test_a_host_port_is_kept_free_for_the_rollback_and_given_up_after_a_success():
    cluster = running(shop(replace(WEB, **HOST_PORT)), ends_after_s=0.1)
    update(cluster, replace(PAUSES, constraints=ON_N0), seconds=10.0)
    assert "another application" in refusal(cluster, PORT)
    deployed(cluster, cluster.hosts[0], Spec("blog", (replace(API, **HOST_PORT),)))
    cluster.run(15.0)
    cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"})
    assert is_back(cluster)
    assert cluster.running() == {"web/1": ["n0"]}
    update(cluster, replace(WEB, image="next", constraints=ON_N0), seconds=0.0)
    assert cluster.run_until(lambda: "api/1" in cluster.running(), 90.0, 1.0)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ((API, OLD), (API, replace(WEB, **HOST_PORT))),
        ((API, replace(WEB, **HOST_PORT)), (API, replace(OLD, constraints=ON_N0))),
        (
            (replace(API, constraints=ON_N0), replace(WEB, **HOST_PORT)),
            (replace(API, **HOST_PORT), replace(WEB, constraints=ON_N0)),
        ),
    ],
)
def test_an_update_does_not_wait_for_a_port_that_it_holds_itself(before, after):
    cluster = running(shop(*before))
    update(cluster, *after, seconds=0.5)
    assert (8080 in routes(cluster)) == bool(after[1].ingress)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 40.0, 1.0)
