"""A slot with data keeps its hostname, and the application's containers resolve it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from gary.runtime.base import ContainerState
from gary.spec import Mode, Mount, MountType, Network, Partition, Service, Spec, to_json
from gary.spec.hostnames import with_hostnames
from simulations.cluster import Cluster
from simulations.faults.replication import OFTEN
from simulations.host import Host
from tests.simulations.backups.test_backups import GIVEN, Site
from tests.simulations.backups.test_backups import shop as with_backups
from tests.simulations.networks.test_names import Containers
from tests.simulations.replicated import VOLUME, Replicated
from tests.simulations.support import cluster_of, first_of, settled

pytestmark = pytest.mark.long

DB = Service("db", image="db", mounts=(VOLUME,), partition=Partition.HOLD)
REPLICATED = replace(DB, partition=Partition.FAILOVER, replicate=OFTEN)
WEB = Service("web", image="web")
COMPOSE_ID = "3f2a9c1b7e44"


def shop(db: Service = DB) -> Spec:
    return Spec("shop", (db, WEB))


def running(cluster: Cluster, service: str = "db") -> dict[str, tuple[Host, str]]:
    """Return the host and the hostname of each running container of ``service``, by its ID."""
    return {
        container.id: (host, container.hostname)
        for host in cluster.live()
        for container in host.engine.present(cluster.clock.now)
        if container.state is ContainerState.RUNNING and container.labels.slot.startswith(f"{service}/")
    }


def only(cluster: Cluster, service: str = "db") -> tuple[Host, str]:
    (found,) = running(cluster, service).values()
    return found


def after(cluster: Cluster, action: Callable[[], object]) -> str:
    """Return the hostname of the new container that ``db`` gets because of ``action``."""
    before = running(cluster).keys()
    action()
    assert cluster.run_until(lambda: len(now := running(cluster)) == 1 and before.isdisjoint(now), 120.0, 0.5)
    cluster.run(15.0)
    return only(cluster)[1]


def ask(cluster: Cluster, operation: str, **arguments: Any) -> None:
    cluster.answer(only(cluster, "web")[0], operation, {"app": "shop", **arguments})


def deploy(cluster: Cluster, spec: Spec) -> None:
    member = next((host for host in cluster.live() if host.agent.deployments), cluster.live()[0])
    cluster.answer(member, "deploy", {"spec": to_json(spec)})


def stop_and_start(cluster: Cluster) -> None:
    ask(cluster, "stop", services=["db"])
    assert cluster.run_until(lambda: not running(cluster), 30.0)
    cluster.run(5.0)
    ask(cluster, "restart", service="db", recreate=True)  # A start would keep the container.


def remove_and_deploy(cluster: Cluster, spec: Spec) -> None:
    ask(cluster, "remove")
    assert cluster.run_until(lambda: not any(host.agent.deployments for host in cluster.live()), 60.0)
    for host in cluster.hosts:
        cluster.restart(host)
    cluster.run(10.0)
    deploy(cluster, spec)


@pytest.mark.parametrize("stated", first_of(COMPOSE_ID, "", "shop-db-1-0a1b2c-3d4e5f"))
def test_a_slot_keeps_its_hostname_wherever_its_data_goes(stated: str) -> None:
    world = Replicated()
    cluster, containers, name = world.cluster, Containers(world.cluster), stated or "shop-db-1"
    settled(cluster, with_hostnames(shop(), {"db/1": stated} if stated else {}))
    assert only(cluster)[1] == name
    newer = replace(REPLICATED, image="db:2")

    def fail_over() -> None:
        cluster.kill(home := only(cluster)[0])
        assert cluster.run_until(lambda: bool(running(cluster)), 60.0)
        cluster.start(home)

    steps: dict[str, Callable[[], object]] = {
        "restart": lambda: ask(cluster, "restart", service="db", recreate=True),
        "move": lambda: ask(cluster, "move", slot="db/1"),
        "replicate": lambda: deploy(cluster, shop(REPLICATED)),
        "failover": fail_over,
        "update": lambda: deploy(cluster, shop(newer)),
        "stop and start": lambda: stop_and_start(cluster),
        "end replication": lambda: deploy(cluster, shop()),
        "remove and deploy": lambda: remove_and_deploy(cluster, shop(replace(DB, image="db:3"))),
    }
    for step, action in steps.items():
        assert after(cluster, action) == name, step
        assert containers.reached("shop-web-1", name) == containers.reached("shop-db-1", name) == {"shop-db-1"}, step
    assert world.safely.violations == []


def test_a_stated_hostname_is_not_part_of_the_stored_spec() -> None:
    cluster = settled(cluster_of(1, 1), with_hostnames(shop(), {"db/1": COMPOSE_ID}))
    assert cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(shop())})["generation"] == 1

    invalid = to_json(shop())
    invalid["services"]["db"]["hostnames"] = {"1": "two/words"}
    assert (
        "must be a hostname" in cluster.command(cluster.hosts[0], "deploy", {"spec": invalid}).error["error"]["message"]
    )


@pytest.mark.parametrize(
    "db",
    [
        replace(DB, partition=Partition.HEAL),
        replace(DB, mode=Mode.GLOBAL),
        replace(DB, mounts=(Mount(MountType.VOLUME, "", "/data"),)),
        replace(DB, network_mode="none"),
    ],
    ids=["cache", "global", "anonymous volume", "no network"],
)
def test_every_kind_of_data_keeps_the_hostname_but_a_stateless_slot_does_not(db: Service) -> None:
    cluster = settled(cluster_of(1, 1, has_private_networks=True), shop(db))
    name, stateless = only(cluster)[1], only(cluster, "web")[1]
    assert after(cluster, lambda: ask(cluster, "restart", recreate=True)) == name
    assert only(cluster, "web")[1] != stateless


def test_a_hostname_in_the_file_wins() -> None:
    cluster = settled(cluster_of(1, 1, has_private_networks=True), shop())
    assert after(cluster, lambda: deploy(cluster, shop(replace(DB, hostname="primary")))) == "primary"
    assert after(cluster, lambda: deploy(cluster, shop())) == "shop-db-1"


def test_another_application_in_a_shared_network_resolves_a_kept_hostname() -> None:
    cluster, proxy = cluster_of(2, 1, has_private_networks=True), (Network("proxy", external_name="proxy"),)
    containers = Containers(cluster)
    settled(cluster, Spec("proxy", (), networks=(Network("default"),)))
    key = cluster.answer(cluster.hosts[0], "network", {"app": "proxy"})["key"]
    networks = (replace(proxy[0], key=key),)
    db, web = (replace(service, networks=("proxy",)) for service in (DB, WEB))
    settled(cluster, with_hostnames(Spec("shop", (db,), networks=networks), {"db/1": COMPOSE_ID}))
    settled(cluster, Spec("blog", (web,), networks=networks))
    assert containers.reached("blog-web-1", COMPOSE_ID) == {"shop-db-1"}


def test_a_restore_brings_the_hostname_back_with_the_data() -> None:
    old = Site(with_hostnames(with_backups(), {"db/1": COMPOSE_ID}), hosts=1)
    old.backup()
    for present in (None, with_backups()):
        new = Site(present, hosts=1, seed=2, after=old)
        new.restore(**GIVEN)
        new.until(new.is_restored)
        assert only(new.cluster)[1] == COMPOSE_ID
        assert not new.state.services["db"].service_labels
