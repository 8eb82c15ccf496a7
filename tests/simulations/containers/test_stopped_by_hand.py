"""A container stays stopped after ``docker stop``."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from gary.cli.status.replica_table import problem_lines
from gary.compose import load
from gary.runtime.base import Container, ContainerState, Health
from gary.runtime.memory import Behaviour
from gary.spec import fingerprint
from gary.spec.changes import changes
from simulations.host import Host
from tests.simulations.containers.test_paused_and_stopped import CHECK, Shop
from tests.simulations.replication.test_fenced_services import World
from tests.simulations.support import growth

DATA = "image: web, volumes: [/data]"
UNLESS_STOPPED = "image: web, restart: unless-stopped"


def stop(shop: Shop, run_s: float = 10.0) -> tuple[Host, Container]:
    host, container = shop.web()
    host.engine.stop_by_hand(container.id, shop.cluster.clock.now)
    shop.cluster.run(run_s)
    return host, container


def runs(shop: Shop) -> bool:
    return bool(shop.cluster.running("web/1"))


def command(shop: Shop, operation: str, **arguments: object) -> None:
    shop.cluster.answer(shop.cluster.hosts[0], operation, {"app": "shop", **arguments})
    shop.cluster.run(10.0)


@pytest.mark.parametrize("web", [DATA, UNLESS_STOPPED, "image: web", "image: web, restart: always"])
def test_it_stays_stopped_through_outages_and_other_changes_and_is_reported(web: str) -> None:
    shop = Shop(web)
    host, _ = stop(shop)
    command(shop, "scale", services={"client": 2})
    command(shop, "start", services=["client"])
    host.engine.go_down()
    shop.cluster.run(5.0)
    host.engine.lose_power(shop.cluster.clock.now)  # The next engine does not know who has stopped it.
    shop.cluster.restart(host)
    shop.cluster.run(5.0)
    host.engine.come_up()
    shop.cluster.run(30.0)
    assert growth(shop.cluster, 60.0) == []
    status, fix = shop.ask(), "unless a backup is copying its data, run: gary start shop/web"
    assert (runs(shop), status["state"]) == (False, "degraded")
    assert [(each["cause"], each["fix"]) for each in status["problems"]] == [("web/1 was stopped by hand", fix)]
    assert problem_lines(status) == [f"web/1 stopped on {host.name}: the container was stopped by hand; {fix}"]


ENDS: dict[str, Callable[[Shop], None]] = {
    "docker start": lambda shop: shop.web()[0].engine.start_by_hand(shop.web()[1].id, shop.cluster.clock.now),
    "gary start": lambda shop: command(shop, "start"),
    "gary restart": lambda shop: command(shop, "restart", service="web"),
    "change": lambda shop: shop.deploy(f"{DATA}, user: u{shop.cluster.clock.now:.0f}", 5.0),
}


@pytest.mark.parametrize("end", ENDS)
def test_a_stop_ends_and_the_next_one_lasts_again(end: str) -> None:
    shop = Shop(f"{DATA}, restart: 'no'")
    for _ in range(2):
        shop.cluster.restart(stop(shop)[0])
        shop.cluster.run(10.0)
        assert not runs(shop)
        ENDS[end](shop)
        shop.cluster.run(5.0)
        assert (runs(shop), shop.ask()["state"]) == (True, "whole")


def test_gary_start_replaces_a_removed_container_and_leaves_the_other_replicas_alone() -> None:
    shop = Shop(f"{UNLESS_STOPPED}, deploy: {{replicas: 2, endpoint_mode: dnsrr}}")
    host, container = stop(shop)
    host.engine.stop(container.id, 0.0, shop.cluster.clock.now)
    shop.cluster.run(10.0)
    others = shop.cluster.started()
    assert shop.serving() == 1
    command(shop, "start")
    assert shop.serving() == 2
    assert others.items() < shop.cluster.started().items()
    assert not any(service["labels"] for service in shop.ask()["services"])


def test_a_crash_after_docker_start_is_no_stop() -> None:
    shop = Shop(f"{DATA}, restart: always")
    host, container = stop(shop)
    host.engine.start_by_hand(container.id, shop.cluster.clock.now)
    host.engine.crash(container.id, shop.cluster.clock.now, exit_code=0)
    shop.cluster.run(10.0)
    assert runs(shop)


def test_docker_restart_is_no_problem() -> None:
    shop = Shop(DATA)
    stop(shop, 1.0)
    assert (runs(shop), shop.ask()["problems"]) == (False, [])


@pytest.mark.parametrize(("policy", "starts"), [("always", True), ("unless-stopped", False), ("no", False)])
def test_a_reboot_follows_the_restart_policy(policy: str, starts: bool) -> None:
    shop = Shop(f"{DATA}, restart: '{policy}'")
    host, _ = stop(shop)
    shop.cluster.kill(host)
    shop.cluster.start(host)
    shop.cluster.run(30.0)
    assert runs(shop) == starts


@pytest.mark.parametrize("was_healthy", [True, False])
def test_a_stop_while_the_agent_is_down_counts_unless_the_agent_may_have_asked_for_it(was_healthy: bool) -> None:
    shop = Shop(f"{UNLESS_STOPPED}, {CHECK}")
    host, container = shop.web()
    host.engine.set_health(container.id, Health.HEALTHY if was_healthy else Health.UNHEALTHY)
    shop.cluster.run(0.5)
    shop.cluster.kill(host, with_host=False)
    stop(shop, 0.5)
    shop.cluster.start(host)
    shop.cluster.run(20.0)
    assert runs(shop) != was_healthy


def test_a_stop_that_begins_after_a_restart_of_the_agent_counts_although_the_replica_was_not_healthy() -> None:
    shop = Shop(f"{UNLESS_STOPPED}, {CHECK}")
    host, container = shop.web()
    host.engine.set_health(container.id, Health.UNHEALTHY)
    shop.cluster.run(0.5)
    shop.cluster.kill(host, with_host=False)
    host.engine.set_health(container.id, Health.HEALTHY)
    shop.cluster.start(host)
    shop.cluster.run(4.0)
    stop(shop, 20.0)
    assert not runs(shop)


@pytest.mark.parametrize("web", [DATA, "image: web"])
def test_a_stopped_job_has_not_completed(web: str) -> None:
    shop = Shop("image: old")
    shop.deploy(f"{web}, deploy: {{mode: replicated-job}}", 10.0)
    shop.behave("web", Behaviour(ends_after_s=15.0, exit_code=0))
    _, first = stop(shop)
    assert all(slot.get("job") != "completed" for slot in shop.ask()["slots"])
    command(shop, "start")
    shop.cluster.run(10.0)
    assert shop.ask()["state"] == "whole"
    assert shop.web()[1].started_at_s > first.started_at_s


def test_a_stop_does_not_fail_an_update() -> None:
    shop = Shop(DATA)
    shop.deploy(f"{DATA}, user: new, deploy: {{update_config: {{monitor: 20s, failure_action: rollback}}}}", 8.0)
    _, new = stop(shop, 30.0)
    ENDS["docker start"](shop)
    shop.cluster.run(30.0)
    assert (shop.ask()["state"], shop.ask()["rolled_back_from"], shop.web()[1].id) == ("whole", None, new.id)


@pytest.mark.long
def test_a_replicated_home_keeps_its_stopped_container_until_its_host_dies() -> None:
    world = World()
    world.home.engine.stop_by_hand(world.first.id, world.cluster.clock.now)
    world.cluster.run(150.0)
    world.black_out()
    world.cluster.heal()
    world.cluster.run(20.0)
    world.cluster.restart(world.home)
    world.cluster.run(20.0)
    assert (world.serving(), world.container.id, world.container.state) == ([], world.first.id, ContainerState.EXITED)
    world.cluster.kill(world.home)
    new = world.until_served(but=world.home)
    world.cluster.start(world.home)
    world.cluster.run(30.0)
    assert (world.serving(), world.present, world.safely.violations) == ([new], (), [])


def test_unless_stopped_needs_no_new_container() -> None:
    texts = (f"{{name: shop, services: {{web: {{{web}}}}}}}" for web in ("image: web, restart: always", UNLESS_STOPPED))
    old, new = (load(None, {}, text=text) for text in texts)
    assert fingerprint(old.services[0]) == fingerprint(new.services[0])
    assert [change.detail for change in changes(old, new)] == ["restart unless-stopped no -> yes"]
