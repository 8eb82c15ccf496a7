"""A stopped or scaled-down slot returns to its unwritten anonymous volumes, as it may have written when it exited."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.commands.volumes.volumes import slots_needing
from gary.core.deployments.volumes.anonymous_volumes import SETTLE_S
from gary.runtime.base import Volume
from gary.spec import Mount, MountType, Partition, Service, Spec, to_json
from simulations.host import Host
from tests.simulations.support import Safely, app, cluster_of, settled

ANONYMOUS = Mount(MountType.VOLUME, "", "/data")
SHOP = app(1, mounts=(ANONYMOUS,))


class Shop:
    """``home`` has the volume of ``web/1``. Commands go to ``other``."""

    def __init__(self, spec: Spec = SHOP, count: int = 3, **options: Any) -> None:
        self.cluster, self._safely = cluster_of(count, 1, **options), Safely()
        self.cluster.watch(self._safely)
        self.cluster.registry.not_writing.update(service.image for service in SHOP.services)
        settled(self.cluster, spec)
        (self.home,) = self.hosts()
        self.other = next(host for host in self.cluster.hosts if host is not self.home)

    def run(self, operation: str, then_s: float = 3.0, **arguments: Any) -> None:
        self.cluster.answer(self.other, operation, {"app": "shop", **arguments})
        self.cluster.run(then_s)
        assert self._safely.violations == []

    def hosts(self) -> list[Host]:
        return [host for host in self.cluster.hosts if host.name in self.cluster.running().get("web/1", ())]

    def drain(self, host: Host) -> None:
        """Keep slots that may run anywhere away from ``host``, so that none returns by chance."""
        self.cluster.answer(host, "drain")
        self.cluster.run(2.0)

    def undrain_all(self) -> None:
        for host in self.cluster.hosts:
            self.cluster.answer(host, "undrain")
        self.cluster.run(5.0)

    def lose_home(self) -> None:
        self.cluster.kill(self.home)
        self.cluster.run(15.0)

    def boot_home(self) -> None:
        self.cluster.start(self.home)
        self.cluster.run(10.0)


@pytest.mark.long
def test_replicas_return_to_their_hosts_after_a_long_time_and_compactions() -> None:
    shop = Shop(app(5, mounts=(ANONYMOUS,)), 6, changes_per_epoch=8)
    before = shop.cluster.running()
    shop.run("scale", 60.0, services={"web": 1})
    for _ in range(6):
        shop.run("restart")
    for host in shop.cluster.hosts[::2]:
        if host.name not in before["web/1"]:
            shop.drain(host)
    shop.run("scale", services={"web": 5})
    shop.undrain_all()
    assert shop.cluster.running() == before


@pytest.mark.long
@pytest.mark.parametrize("pause_s", [0.0, 0.05, 0.5])
def test_a_start_that_is_stopped_again_keeps_the_host(pause_s: float) -> None:
    shop = Shop()
    shop.run("stop")
    shop.run("start", pause_s)
    shop.run("stop")
    shop.drain(shop.home)
    shop.run("start")
    shop.undrain_all()
    assert shop.hosts() == [shop.home]


def test_a_start_waits_for_the_host_and_the_running_slot_fails_over_as_before() -> None:
    shop = Shop()
    shop.run("stop")
    shop.lose_home()
    shop.run("start")
    assert [slot["state"] for slot in shop.cluster.answer(shop.other, "status", {"app": "shop"})["slots"]] == ["held"]
    shop.boot_home()
    assert shop.hosts() == [shop.home]
    shop.cluster.run(SETTLE_S)
    shop.lose_home()
    assert len(shop.hosts()) == 1


@pytest.mark.long
def test_a_released_slot_starts_without_its_host() -> None:
    shop = Shop()
    shop.run("stop")
    shop.lose_home()
    shop.run("start")
    assert shop.hosts() == []
    shop.run("release", slot="web/1")
    (new,) = shop.hosts()
    shop.boot_home()
    assert shop.hosts() == [new]


@pytest.mark.long
def test_a_host_that_was_replaced_before_the_stop_does_not_get_the_slot_back() -> None:
    shop = Shop()
    shop.cluster.run(SETTLE_S)
    shop.lose_home()
    (new,) = shop.hosts()
    shop.run("stop")
    shop.boot_home()
    shop.drain(new)
    shop.run("start")
    shop.undrain_all()
    assert shop.hosts() == [new]


@pytest.mark.long
def test_a_deploy_that_adds_shared_data_starts_both_services_on_the_host() -> None:
    shop, named = Shop(), Mount(MountType.VOLUME, "files", "/files")
    shop.run("stop")
    shop.drain(shop.home)
    api = Service("api", image="img", mounts=(named,), partition=Partition.HOLD)
    web = replace(api, name="web", mounts=(ANONYMOUS, named))
    shop.run("deploy", spec=to_json(replace(SHOP, services=(api, web))))
    shop.undrain_all()
    assert shop.cluster.running() == {"api/1": [shop.home.name], "web/1": [shop.home.name]}


@pytest.mark.long
def test_the_volume_is_needed_until_a_release_which_covers_only_one_stop() -> None:
    shop = Shop(count=2)
    shop.drain(shop.other)
    (container,) = shop.home.engine.present(shop.cluster.clock.now)
    volume = Volume("0" * 64, labels=container.labels.of_volumes, is_anonymous=True)
    (deployment,) = shop.home.agent.deployments.values()
    for _ in range(2):
        shop.run("stop")
        assert slots_needing(deployment.state, shop.home.node, volume) == ["web/1"]
        shop.run("release", slot="web/1")
        assert slots_needing(deployment.state, shop.home.node, volume) == []
        shop.run("start")


@pytest.mark.long
def test_the_host_leaves_only_if_the_data_is_abandoned() -> None:
    shop = Shop()
    shop.run("stop")
    assert "gary start" in str(shop.cluster.command(shop.home, "leave", {}).error)
    shop.cluster.answer(shop.home, "leave", {"abandon_data": True})
    shop.run("start")
    assert len(shop.hosts()) == 1


def test_a_deploy_that_renames_a_service_says_that_its_written_anonymous_volumes_stay() -> None:
    cluster = settled(cluster_of(2, 1), Spec("shop", (*SHOP.services, Service("other", "img"))))
    cluster.run(10.0)
    renamed = Spec("shop", (replace(SHOP.services[0], name="site"), Service("other", "img")))
    (note,) = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(renamed), "dry_run": True})["notes"]
    assert note.startswith(f"the anonymous volumes of web/1 stay on {cluster.running()['web/1'][0]};")
