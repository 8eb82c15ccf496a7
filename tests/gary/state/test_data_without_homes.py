"""Data for which its release has recorded no home binds its service after the upgrade. See ``harvesting``."""

from __future__ import annotations

from typing import Any

import pytest

from gary.core.access.trust.keys import node_id_of
from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.model.errors import CommandError
from simulations.cluster import Cluster
from simulations.host import Host
from tests.gary.spec.test_ties import HOST, mounts
from tests.gary.spec.test_ties import shop as tied_shop
from tests.gary.state.simulated import start_all, stopped, upgraded
from tests.gary.state.test_simulated_clusters import mounted_data
from tests.simulations.access.test_external_secrets import holders
from tests.simulations.replication.test_data_coverage import Shop
from tests.simulations.support import first_of
from tests.simulations.volumes.test_host_directories import MYSQL, shop
from tests.simulations.volumes.test_ties import LOG, LOGGED, PAGES, Tied

pytestmark = pytest.mark.long


def ask(cluster: Cluster, operation: str, **arguments: object) -> Any:
    member = next(host for host in cluster.live() if host.agent.deployments)
    return cluster.answer(member, operation, {"app": "shop", **arguments})


def without_first_host(name: str) -> tuple[Cluster, Host]:
    """Upgrade all hosts but the one with the database, which is switched off."""
    cluster = stopped(f"0.18.0/{name}")
    home, *others = cluster.hosts
    assert home.data.contents
    cluster.start(home)
    cluster.kill(home)
    for host in others:
        cluster.start(host)
    cluster.run(30.0)
    return cluster, home


@pytest.mark.parametrize("fate", first_of("expelled", "forgotten"))
def test_a_database_of_format_1_whose_host_is_lost_does_not_start_empty(fate: str) -> None:
    cluster, home = without_first_host("format-1-unhealthy")
    node = node_id_of(home.public_key)
    if fate == "expelled":
        cluster.answer(cluster.live()[0], "expel", {"node": node})
    else:
        for host in cluster.live():
            cluster.driver.skip_time(host, 2 * FORGET_AFTER_S)
    cluster.run(100.0)
    assert not any(node in each.state.holders for h in cluster.live() for each in h.agent.deployments.values())
    assert "db/1" not in cluster.running()
    ask(cluster, "release", slot="db/1")
    assert cluster.run_until(lambda: "db/1" in cluster.running(), 30.0)


def test_a_stopped_database_of_format_1_waits_until_the_operator_names_its_host() -> None:
    cluster, home = without_first_host("format-1-stopped")
    data = dict(home.data.contents)
    ask(cluster, "scale", services={"db": 1})
    cluster.run(120.0)
    assert "db/1" not in cluster.running()
    assert "gary release shop/db/1 --to HOST" in ask(cluster, "status")["slots"][0]["reason"]

    cluster.start(home)
    cluster.run(10.0)
    ask(cluster, "release", slot="db/1", to=home.name)
    assert cluster.run_until(lambda: cluster.running("db/1") == {"db/1": [home.name]}, 30.0)
    assert {key: runs[:-1] for key, runs in mounted_data(cluster).items()} == data


@pytest.mark.parametrize(
    ("name", "slot", "source"),
    [("anonymous-volume", "db/1", "anonymous volumes"), ("system-path", "db/1", MYSQL), ("two-writers", "one/1", "")],
)
def test_a_service_waits_for_the_host_that_has_its_files(name: str, slot: str, source: str) -> None:
    cluster = stopped(f"0.18.0/earlier-{name}")
    cluster.registry.volumes["db"] = ("/db",) if name == "anonymous-volume" else ()
    start_all(cluster)
    home, data = cluster.hosts[0], dict(cluster.hosts[0].data.contents)
    assert [row["source"] for row in ask(cluster, "status")["data"]] == [source] * bool(source)
    cluster.kill(home)
    assert not cluster.run_until(lambda: bool(cluster.running(slot)), 45.0, 1.0)
    cluster.start(home)
    assert cluster.run_until(lambda: cluster.running(slot) == {slot: [home.name]}, 30.0, 1.0)
    assert {key: runs[:1] for key, runs in home.data.contents.items()} == data != {}


def test_a_deploy_does_not_choose_between_two_writers_of_a_path() -> None:
    it = Shop(cluster=upgraded("0.18.0/earlier-two-writers"))
    with pytest.raises(CommandError, match=f"its services have written {MYSQL} on"):
        it.up(shop(one=[f"{MYSQL}:/data"], two=[f"{MYSQL}:/data"], web=[f"{MYSQL}:/data:ro"]))


def test_the_upgrade_adds_no_directory_to_replicated_data() -> None:
    cluster = upgraded("0.18.0/earlier-replicated-path")
    assert all(MYSQL in host.files.own for host in cluster.hosts)
    states = [each.state for host in cluster.hosts for each in host.agent.deployments.values()]
    assert {entry.sources for state in states for entry in state.groups} == {("data",)}


def test_services_with_optional_ties_stay_apart_until_their_next_deploy() -> None:
    it = Tied(cluster=upgraded("0.18.0/earlier-ties"))
    before = it.cluster.started()
    it.ask("scale", services={"api": 2})
    it.cluster.run(20.0)
    assert len(it.hosts()) == 3
    assert before.items() <= it.cluster.started().items()
    it.up(tied_shop(**PAGES["hook"], log=LOG, api=LOGGED, proxy=mounts("site:/s:ro", **HOST)))
    assert it.settles_on_one_host()
    assert it.host_of("web").name in dict(it.runs.values())


def test_an_unused_secret_with_one_copy_gets_three() -> None:
    cluster = stopped("0.18.0/earlier-secret")
    assert sum(len(host.storage.load().documents) for host in cluster.hosts) == 1
    start_all(cluster)
    assert cluster.run_until(lambda: len(holders(cluster, "secret.DB.password")) == 3, 60.0)
