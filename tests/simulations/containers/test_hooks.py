"""A ``pre_start`` hook never runs beside a service whose data it shares."""

import math

import pytest

from gary.compose import load
from gary.runtime.memory import Behaviour
from tests.simulations.support import cluster_of, growth, is_whole

FILE = """
name: shop
services:
  web:
    image: web
    volumes: {volumes}
    deploy: {{{deploy}}}
    x-gary: {settings}
    pre_start: [image: prepare, image: "migrate:{migration}"]
volumes: {{data: }}
"""


class Shop:
    def __init__(self, volumes="[data:/data]", deploy="replicas: 1", settings="{}"):
        self.cluster = cluster_of(3, 1, has_private_networks=True)
        self.keys = {"volumes": volumes, "deploy": deploy, "settings": settings}
        self.overlaps, self.fewest = False, math.inf
        for host in self.cluster.hosts:
            for image, code in (("prepare", 0), ("migrate:1", 0), ("migrate:2", 0), ("migrate:bad", 1)):
                host.engine.behave(image, Behaviour(ends_after_s=3.0, exit_code=code))
        self.deploy("1")
        assert self.becomes_whole()
        self.fewest = math.inf

    def deploy(self, migration):
        spec = load(None, {}, text=FILE.format(migration=migration, **self.keys))
        assert self.cluster.deploy(self.cluster.live()[0], spec).error is None

    def becomes_whole(self):
        def look():
            running = self.cluster.running()
            services = {slot.partition("/")[0] for slot in running}
            hosts = [host for slot, hosts in running.items() if slot.startswith("web/") for host in hosts]
            others = {host for slot, hosts in running.items() if not slot.startswith("web/") for host in hosts}
            self.overlaps |= not others.isdisjoint(hosts) if "data" in self.keys["volumes"] else bool(hosts and others)
            self.fewest = min(self.fewest, len(hosts))
            return services == {"web"} and is_whole(self.cluster, self.cluster.live()[0])

        return self.cluster.run_until(look, 60.0)


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"deploy": "replicas: 2", "settings": "{share_data: true}"},
        {"settings": "{replicate: true, partition: failover}"},
    ],
    ids=["one", "several", "replicated"],
)
def test_a_service_with_data_is_stopped_while_its_changed_hook_runs(keys):
    shop = Shop(**keys)
    before = shop.cluster.started()
    shop.deploy("2")
    assert shop.becomes_whole()
    assert shop.cluster.started().keys().isdisjoint(before)
    assert not shop.overlaps


def test_a_global_service_is_updated_with_its_hooks_on_one_host_after_another():
    shop = Shop(deploy="mode: global")
    before = shop.cluster.started()
    shop.deploy("2")
    assert shop.becomes_whole()
    assert shop.cluster.started().keys().isdisjoint(before)
    assert (shop.fewest, shop.overlaps) == (2, False)


def test_a_restart_runs_no_hook_and_so_keeps_one_replica_up():
    shop = Shop(deploy="replicas: 2", settings="{share_data: true}")
    shop.cluster.answer(shop.cluster.live()[0], "restart", {"app": "shop"})
    assert shop.becomes_whole()
    assert shop.fewest == 1


def test_a_service_without_data_serves_while_its_changed_hook_runs():
    shop = Shop(volumes="[]")
    shop.deploy("2")
    assert shop.becomes_whole()
    assert shop.overlaps


def test_a_service_with_data_stays_down_after_a_failed_hook_until_a_rollback_has_run_the_former_one():
    shop = Shop()
    shop.deploy("bad")
    assert not shop.becomes_whole()
    assert (shop.cluster.running(), growth(shop.cluster, 30.0)) == ({}, [])
    (update,) = shop.cluster.answer(shop.cluster.live()[0], "status", {"app": "shop"})["updates"]
    assert (update["service"], update["state"], update["under_way"]) == ("web", "paused", False)
    assert update["reason"].startswith("web-pre-start-2/1 has failed")
    shop.cluster.answer(shop.cluster.live()[0], "rollback", {"app": "shop"})
    assert shop.becomes_whole()
    assert not shop.overlaps


def test_an_update_is_paused_if_a_hook_before_the_last_one_has_failed():
    shop = Shop()
    for host in shop.cluster.hosts:
        host.engine.behave("prepare", Behaviour(ends_after_s=3.0, exit_code=1))
    shop.deploy("2")
    shop.cluster.run(20.0)
    updates = shop.cluster.answer(shop.cluster.live()[0], "status", {"app": "shop"})["updates"]
    assert {each["state"] for each in updates} == {"paused"}
    assert all(each["reason"].startswith("web-pre-start-1/1 has failed") for each in updates)


def test_no_hook_runs_beside_its_service_after_a_failover():
    shop = Shop(settings="{replicate: true, partition: failover}")
    shop.cluster.run(30.0)
    (home,) = shop.cluster.running()["web/1"]
    shop.cluster.kill(next(host for host in shop.cluster.hosts if host.name == home))
    assert shop.cluster.run_until(lambda: bool(shop.cluster.running()), 60.0)
    shop.becomes_whole()
    assert (list(shop.cluster.running()), shop.overlaps) == (["web/1"], False)
