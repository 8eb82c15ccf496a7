"""A generation that Gary writes by itself passes the checks of a deploy, and is not written if it fails one."""

from dataclasses import replace

import pytest

from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.deployments.generations.proposals import Proposal
from gary.runtime.memory import Behaviour
from gary.spec import (
    FailureAction,
    Mount,
    MountType,
    Network,
    Partition,
    Port,
    Service,
    Spec,
    Update,
    to_json,
)
from gary.spec.domains import domain_labels
from gary.spec.external import secret
from gary.spec.repositories import secret_file
from tests.simulations.access import test_previews as previews
from tests.simulations.access.test_confinement import PROXY, TOKEN
from tests.simulations.backups.test_backups import SECRET, SETTINGS, on
from tests.simulations.support import asked, cluster_of, deployed, is_whole, settled, soak

pytestmark = pytest.mark.long

WEB, API = Service("web", "good"), Service("api", "good")
BROKEN = replace(WEB, image="broken", update=Update(failure_action=FailureAction.ROLLBACK))
PORT = {"ingress": (Port(80, host=8080),)}
DOMAIN = {"labels": tuple(sorted(domain_labels(["shop.example.com"], 80).items()))}
ADDRESS = {"floating_addresses": ("192.168.1.50",), "ports": (Port(80, host=80),)}
DATA = {"mounts": (Mount(MountType.VOLUME, "data", "/data"),), "partition": Partition.HOLD}


def shop(*services, **settings):
    return Spec("shop", services, **settings)


def prepared(cluster, ends_after_s=2.0):
    for host in cluster.hosts:
        host.engine.behave("broken", Behaviour(ends_after_s=ends_after_s))
    return cluster


def running(spec, ends_after_s=2.0):
    cluster = cluster_of(2, 1, has_private_networks=True)
    for host in cluster.hosts:
        host.subnets = ("192.168.1.0/24",)
        cluster.restart(host)
    cluster.run(5.0)
    deployed(prepared(cluster, ends_after_s), cluster.hosts[0], spec)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 30.0, 0.5)
    return cluster


def state_of(cluster, name="shop"):
    return next(each.state for each in cluster.hosts[0].agent.deployments.values() if each.name == name)


def events(cluster, name="shop"):
    return [each["message"] for each in asked(cluster, cluster.hosts[0], "events", {"app": name}) if each]


def assert_not_rolled_back(cluster, cause, name="shop"):
    cluster.run(40.0)
    assert state_of(cluster, name).services["web"].image == "broken"
    (refusal,) = {message for message in events(cluster, name) if "cannot roll back web" in message}
    (row,) = cluster.answer(cluster.hosts[0], "status", {"app": name})["updates"]
    assert (cause in refusal, row["state"], cause in row["reason"]) == (True, "paused", True), (refusal, row)


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [
        ((API, replace(WEB, **PORT)), (replace(API, **PORT), BROKEN), "port 8080/tcp"),
        soak((API, replace(WEB, **DOMAIN)), (replace(API, **DOMAIN), BROKEN), "shop.example.com"),
        soak((replace(WEB, **DATA),), (replace(BROKEN, replicas=2),), "replicas on different hosts cannot share"),
        soak(
            (on(API, "n0"), on(replace(WEB, network_mode="none", network_of="api"), "n0")),
            (on(API, "n1"), BROKEN),
            "on one host",
        ),
    ],
)
def test_a_rollback_does_not_combine_services_into_a_spec_that_a_deploy_would_refuse(before, after, cause):
    cluster = running(shop(*before))
    deployed(cluster, cluster.hosts[0], shop(*after))
    assert_not_rolled_back(cluster, cause)


@pytest.mark.parametrize("settings", [DOMAIN, soak(ADDRESS)])
def test_a_rollback_does_not_take_back_what_another_application_has_got_in_a_partition(settings):
    cluster = running(shop(on(replace(WEB, **settings), "n0"), resilience=1), ends_after_s=40.0)
    broken = replace(BROKEN, update=replace(BROKEN.update, monitor_s=50.0))
    deployed(cluster, cluster.hosts[0], shop(on(broken, "n0"), resilience=1))
    cluster.cut(cluster.hosts[1])
    cluster.run(10.0)
    deployed(cluster, cluster.hosts[1], Spec("blog", (replace(WEB, **settings),)), new_data=True)
    cluster.heal()
    cluster.run(10.0)
    assert_not_rolled_back(cluster, "another application")

    cluster.answer(cluster.hosts[0], "remove", {"app": "blog"})
    assert cluster.run_until(lambda: state_of(cluster).services["web"].image == "good", 90.0, 1.0)


@pytest.mark.soak
def test_a_manual_rollback_does_not_take_the_floating_address_of_another_application():
    cluster = running(shop(replace(WEB, **ADDRESS)))
    settled(cluster, shop(WEB))
    settled(cluster, Spec("blog", (replace(WEB, **ADDRESS),)))
    assert "another application uses it" in str(cluster.command(cluster.hosts[0], "rollback", {"app": "shop"}).error)


def test_a_preview_cannot_prepare_a_way_into_a_shared_network_for_an_old_version():
    scene, api = previews.Scene(), Service("api", "img", pin=previews.ONE)
    sidecar = replace(api, name="web", cap_add=("NET_ADMIN",), network_mode="none", network_of="api")
    scene.deploy(Spec("shop-pr-1", (api, sidecar)))
    scene.deploy(Spec("shop-pr-2", (replace(api, name="web", hostname="shop_web", networks=("proxy",)),)))
    for name in ("shop-pr-1", "shop-pr-2"):
        shared = Spec(name, (replace(api, networks=("proxy",)), replace(BROKEN, pin=api.pin)), networks=(PROXY,))
        assert "the old version of web would join" in scene.refusal("deploy", spec=to_json(shared))


def test_no_automatic_change_takes_a_preview_beyond_the_limits_of_its_key():
    scene = previews.Scene()
    scene.deploy(previews.site())
    (deployment,) = (each for each in scene.first.agent.deployments.values() if each.name == "shop-pr-1")
    (web,) = (spec := deployment.state.spec).services

    def refusal(earlier=(), **settings):
        changed, results = replace(spec, services=(replace(web, **settings),)), []

        def check(agent, now):
            proposal = Proposal("change it", changed, (changed,) if earlier else ())
            results.append(agent.here.check_change(deployment.id, proposal))
            return agent.here.take_effects()

        scene.cluster.act(scene.first, check)
        assert scene.cluster.run_until(lambda: results[0].is_done, 10.0)
        return str(results[0].error or "")

    large = replace(web.resources, limit_memory_bytes=1 << 40)
    assert (refusal(), refusal(earlier=True, resources=large)) == ("", "")
    assert "a memory limit above" in refusal(resources=large)
    assert "their grant allows" in refusal(replicas=500, mounts=())
    assert "privileged" in refusal(privileged=True)
    assert "another application has it" in refusal(labels=previews.site(domain=previews.TAKEN).services[0].labels)
    assert "traefik.http.routers.x.rule" in refusal(labels=(("traefik.http.routers.x.rule", "PathPrefix(`/`)"),))


@pytest.mark.soak
def test_a_merge_does_not_start_a_service_whose_port_another_application_has_got():
    cluster = running(shop(API, replace(WEB, **PORT)))
    first, second = cluster.hosts
    cluster.answer(first, "stop", {"app": "shop", "services": ["web"]})
    cluster.run(10.0)
    cluster.partition([first], [second])
    cluster.run(20.0)
    cluster.answer(first, "deploy", {"spec": to_json(shop(API, replace(WEB, replicas=0, **PORT))), "force": True})
    cluster.answer(first, "deploy", {"spec": to_json(Spec("blog", (replace(WEB, **PORT),))), "force": True})
    cluster.run(5.0)
    cluster.answer(second, "scale", {"app": "shop", "services": {"web": 1}})
    cluster.heal()
    cluster.run(40.0)
    assert state_of(cluster).services["web"].replicas == 0
    assert any("cannot merge" in message and "port 8080/tcp" in message for message in events(cluster))


def test_a_value_that_cannot_open_the_backups_is_not_applied_and_holds_back_no_other_secret():
    cluster = cluster_of(2, 1)

    def set_secret(name, value):
        cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(secret(name, value))})
        cluster.run(10.0)

    set_secret("backup", SECRET.encode())
    set_secret("token", b"first")
    settings = replace(SETTINGS, secret=secret_file("backup", external="backup"))
    spec = to_json(shop(replace(WEB, files=(TOKEN,)), backup=settings))
    cluster.operator(cluster.hosts[0]).deploy({"spec": spec}, LocalArtifacts(pytest.fail, lambda line: None))
    set_secret("backup", b"only a password")
    set_secret("token", b"second")
    spec = state_of(cluster).spec
    assert (spec.backup.secret.payload.data, spec.services[0].files[0].payload.data) == (SECRET.encode(), b"second")
    assert any("invalid backup secret" in message for message in events(cluster))
    (problem,) = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})["problems"]
    assert "old value of secret backup: invalid backup secret" in problem["cause"]


@pytest.mark.soak
def test_a_new_value_does_not_replace_a_container_that_has_a_database_inside():
    cluster = running(shop(Service("db", "redis", files=(TOKEN,))))
    before = cluster.started()
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(secret("token", b"second"))})
    cluster.run(20.0)
    assert cluster.started() == before
    assert any("would be deleted with its container" in message for message in events(cluster))


@pytest.mark.soak
def test_a_container_of_an_earlier_generation_keeps_its_internal_network():
    back = Network("back", internal=True)
    cluster = running(shop(replace(WEB, replicas=2, networks=("back",)), networks=(back,)))
    starts = []
    cluster.driver.watch_starts(lambda host, request: starts.append(request))
    deployed(cluster, cluster.hosts[0], shop(replace(BROKEN, replicas=2, update=Update())))
    cluster.run(30.0)
    assert [each.name for each in starts if each.service.image == "good"] == []
