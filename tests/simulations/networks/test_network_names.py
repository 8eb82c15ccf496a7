"""The name that Compose gives to a network leads to the same containers, or the deploy is refused."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.client.local_artifacts import LocalArtifacts
from gary.model.errors import CommandError
from gary.runtime.other_containers import OtherAttachment
from gary.spec import Network, Service, Spec, shared_network, to_json
from tests.simulations.deploy.test_from_compose import COMPOSE_DB, SHOP_DATA, shop
from tests.simulations.support import asked, cluster_of, is_whole

STORE = Spec("my_store", (Service("db", image="db"),))


def joining(name, application="report", key="theirs"):
    service = Service("app", image="app", networks=(key,))
    return Spec(application, (service,), networks=(Network(key, external_name=name),))


def deploy(cluster, spec, *external):
    artifacts = LocalArtifacts(lambda *_: None, lambda line: None, external_networks=frozenset(external))
    cluster.operator(cluster.hosts[0]).deploy({"spec": to_json(spec)}, artifacts)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0], spec.name), 30.0, 0.5)


def names(cluster):
    return {each.name for host in cluster.hosts for each in host.agent.deployments.values()}


def refusal(cluster, spec, *external):
    before = names(cluster)
    with pytest.raises(CommandError) as raised:
        deploy(cluster, spec, *external)
    assert names(cluster) == before
    return f"{raised.value.message}; {raised.value.hint}"


@pytest.fixture
def cluster():
    return cluster_of(3, 1, has_private_networks=True)


def test_another_applications_network_can_be_joined_only_once_its_file_names_it(cluster):
    deploy(cluster, STORE)
    report = joining("my_store_default")
    for external in ((), ("my_store_default",)):
        text = refusal(cluster, report, *external)
        assert "add 'networks: {default: {name: my_store_default}}' to the file of my_store" in text
    named = replace(STORE.services[0], networks=("default",))
    deploy(cluster, replace(joining("my_store_default", "my_store", "default"), services=(named,)))
    deploy(cluster, report, "my_store_default")
    attached = cluster.answer(cluster.hosts[0], "network", {"app": "my_store_default"})["services"]
    assert {each["service"] for each in attached} == {"app", "db"}


def test_a_new_private_network_is_refused_beside_a_shared_one_with_its_name(cluster):
    deploy(cluster, joining("my_store_default"))
    assert "add 'networks: {default: {name: my_store_default}}' to the file;" in refusal(cluster, STORE)


def test_names_that_only_resemble_a_private_network_are_free(cluster):
    deploy(cluster, replace(STORE, name="my_store_default"))
    deploy(cluster, STORE)
    deploy(cluster, joining("my_store_public"))


def test_an_external_network_must_exist_and_no_other_is_created_before_that_is_known(cluster):
    spec = joining("proxy")
    spec = replace(spec, networks=(Network("a", external_name="named"), *spec.networks))
    assert "run: gary network create proxy" in refusal(cluster, spec, "proxy")
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(shared_network("proxy"))})
    deploy(cluster, spec, "proxy")


def test_a_deploy_creates_no_network_beside_dockers_with_other_containers(cluster):
    cluster.hosts[2].projects.attachments = [OtherAttachment("Proxy", "report-app-1", "report")]
    deploy(cluster, joining("proxy"))
    cluster.hosts[2].projects.attachments = [OtherAttachment("Edge", "traefik")]
    text = refusal(cluster, joining("edge"))
    assert f"network edge on {cluster.hosts[2].name} has containers outside Gary (traefik)" in text
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(shared_network("edge"))})
    deploy(cluster, joining("edge"))


def test_a_take_over_is_refused_while_another_project_is_in_its_private_network(cluster):
    projects = cluster.hosts[1].projects
    projects.containers, projects.volumes = [COMPOSE_DB], [SHOP_DATA]
    projects.attachments = [OtherAttachment("shop_default", f"{name}-db-1", name) for name in ("shop", "report")]
    with pytest.raises(CommandError, match=r"has containers outside Gary \(report-db-1\)"):
        list(asked(cluster, cluster.hosts[0], "deploy", {"spec": to_json(shop()), "take_over": True}))
    assert not projects.stopped
