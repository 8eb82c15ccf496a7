"""Hosts are upgraded from released versions to this one, one by one, and back, and nobody who uses them notices."""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from gary import formats
from gary.network.dns.process import PROCESS_NAME
from simulations.releases.archive import releases
from simulations.releases.release import format_of
from tests.engines.agents import AgentError
from tests.engines.applications import application, slots
from tests.engines.clients import Client, Counting, asking, web_page
from tests.engines.engines import IMAGE, image_archive
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster, Host, Placed, in_parallel
from tests.engines.namespaces import address
from tests.engines.networked import Inside, answering, anywhere, reaches
from tests.engines.releases import PRESENT, Release, released
from tests.engines.requirement import require_programs
from tests.engines.watch import watching

pytestmark = pytest.mark.engine

*OLDER, NEWEST = releases()
SETTLED_WITHIN_S = 20.0

SERVERS = "servers:1"
SITE_PORT, DATABASE_PORT = 8080, 6379
PAGE = b"welcome"
NGINX = f"""
daemon off;
user nobody;
pid /tmp/nginx.pid;
events {{}}
http {{
    access_log off;
    server {{ listen 80; location / {{ return 200 {PAGE.decode()}; }} }}
}}
"""
SHOP: dict[str, Any] = {
    "name": "shop",
    "services": {
        "database": {
            "image": SERVERS,
            "command": ["redis-server", "--dir", "/data", "--appendonly", "yes", "--protected-mode", "no"],
            "ports": [f"{DATABASE_PORT}:6379"],
            "volumes": ["orders:/data"],
        },
        "site": {
            "image": SERVERS,
            "command": [
                *("sh", "-c"),
                'mkdir -p /var/lib/nginx /var/log/nginx; echo "$$SETTINGS" > nginx.conf; exec nginx -c /nginx.conf',
            ],
            "environment": {"SETTINGS": NGINX},
            "ports": [f"{SITE_PORT}:80"],
            "deploy": {"replicas": 3},
        },
        "worker": {
            "image": SERVERS,
            "command": ["sh", "-c", "while true; do echo packing; sleep 1; done"],
            "stop_signal": "SIGKILL",
            "deploy": {"replicas": 6},
        },
    },
    "volumes": {"orders": {}},
}
SHOP_SLOTS = sorted(["database/1", *slots(3, "site"), *slots(6, "worker")])


@pytest.fixture(scope="module")
def servers(engines: Cluster) -> str:
    """The image of real servers, on every engine for as long as these live."""
    require_programs("redis-server", "nginx")
    archive = image_archive("redis-server", "nginx")
    in_parallel(lambda host: host.engine.import_image(archive, SERVERS), engines.hosts)
    return SERVERS


@pytest.mark.usefixtures("servers")
def test_the_newest_release_is_upgraded_with_all_its_features_at_work_and_no_user_notices(hosts: Cluster) -> None:
    former = released(NEWEST)
    everyone, shop = run_shop(hosts, former, 3)
    first, second, third = everyone

    def change(host: Host, release: Release) -> None:
        restart(host, release)
        eventually_settled(hosts, everyone, shop)

    with watching(everyone) as watch, used(shop, hosts.hosts[5]):
        change(first, PRESENT)
        deploy_blog(hosts, everyone, first, "from the new version")
        change(first, former)
        change(second, PRESENT)
        deploy_blog(hosts, everyone, first, "from the old version")
        assert f"h3 runs Gary {NEWEST}" in second.agent.run("upgrade", "--finish").talk
        change(first, PRESENT)
        change(third, PRESENT)
        finish_and_try_to_go_back(hosts, everyone, NEWEST)
        eventually_settled(hosts, everyone, shop)
        touched = [happening for happening in watch.history() if happening.slot in SHOP_SLOTS]
        assert not touched, f"{touched}\n{hosts.report()}"


@pytest.mark.parametrize("version", [OLDER[0], *(pytest.param(one, marks=pytest.mark.soak) for one in OLDER[1:])])
def test_an_older_release_is_upgraded_in_one_step(hosts: Cluster, version: str) -> None:
    former = released(version)
    with first_served():
        everyone = hosts.start_agents(2, release=former)
    hosts.deploy(everyone[0], application(2, name="jobs"))
    running = hosts.placed()
    for host in everyone:
        assert everyone[0].agent.run("upgrade", "--finish").exit_code != 0, "not before all are upgraded"
        restart(host, PRESENT)
        hosts.eventually(lambda: all(hosts.sees(one, everyone) for one in everyone), SETTLED_WITHIN_S, "all see all")
    finish_and_try_to_go_back(hosts, everyone, version)
    late = everyone[-1].agent
    hosts.eventually(lambda: late.ask("/v1/deployments/jobs")["state"] == "whole", SETTLED_WITHIN_S, "it is back")
    assert hosts.placed() == running


@pytest.mark.soak
@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("version", releases())
def test_an_upgrade_and_the_way_back_touch_no_container_and_fail_no_user(hosts: Cluster, version: str) -> None:
    former = released(version)
    everyone, shop = run_shop(hosts, former, 5)
    hosts.deploy(everyone[0], application(5, name="jobs"))
    steps = [(host, release) for release in (PRESENT, former) for host in everyone]

    with watching(everyone) as watch, used(shop, hosts.hosts[5]), ThreadPoolExecutor(1) as operator:
        for number, (host, release) in enumerate(steps):
            # Meanwhile somebody commands, in turn through the node that was before this one and the one that is next.
            other = everyone[(everyone.index(host) + (1 if number % 2 else -1)) % len(everyone)]
            commanded = operator.submit(command, hosts, other, number)
            restart(host, release)
            commanded.result()

            eventually_settled(hosts, everyone, shop)
            commands = itertools.cycle((["status", "shop"], ["ps"], ["nodes"]))
            in_parallel(lambda asked: asked[0].agent.gary(*asked[1]), zip(everyone, commands, strict=False))
            touched = [happening for happening in watch.history() if happening.slot in SHOP_SLOTS]
            assert not touched, f"{touched}\n{hosts.report()}"


@pytest.mark.soak
@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("version", releases())
def test_a_host_that_dies_during_an_upgrade_is_replaced_and_returns_upgraded(hosts: Cluster, version: str) -> None:
    everyone, shop = run_shop(hosts, released(version), 5)
    database = next(one.host for one in shop if one.slot == "database/1")
    lost = next(host for host in everyone if host.name != database and any(is_site(one, host) for one in shop))
    left = [host for host in everyone if host is not lost]
    spared = [one for one in shop if one.host != lost.name]

    with used(spared, hosts.hosts[5]):
        for host in left[:2]:
            restart(host, PRESENT)
            eventually_settled(hosts, everyone, shop)
        lost.power_off()
        hosts.eventually_each_once(SHOP_SLOTS, TAKE_OVER_TIMEOUT_S, f"all run without {lost}", on=left)
        moved = [one for one in hosts.placed(left) if one not in spared]
        assert sorted(one.slot for one in moved) == sorted(one.slot for one in shop if one.host == lost.name)
        with used(moved, hosts.hosts[5]):
            lost.power_on()
            with first_served():
                lost.agent.start(release=PRESENT)
            eventually_settled(hosts, everyone, [*spared, *moved])


def finish_and_try_to_go_back(hosts: Cluster, everyone: Sequence[Host], version: str) -> None:
    """End the upgrade. ``version`` then starts on the last host only if it reads the format. This one goes on."""
    assert everyone[0].agent.gary("upgrade", "--finish")["has_ended"]
    late = everyone[-1].agent
    hosts.eventually(lambda: late.ask("/v1/upgrade")["has_ended"], SETTLED_WITHIN_S, "all have heard of it")
    late.stop()
    if format_of(version) < formats.READS:
        with pytest.raises(AgentError, match="a later version of Gary has written here"):
            late.start(release=released(version))
    else:
        late.start(release=released(version))
        late.stop()
    with first_served():
        late.start(release=PRESENT)


def deploy_blog(hosts: Cluster, everyone: Sequence[Host], desk: Host, word: str) -> None:
    """Deploy a secret, an uploaded file and an image that only ``desk`` has, and read all through a private network."""
    desk.docker("build", "--tag", "blog:1", "-", stdin=f"FROM {IMAGE}\nRUN echo {word} > /built")
    server = anywhere(*answering("cat /built /run/secrets/key /page"), image="blog:1", replicas=len(everyone))
    server["deploy"]["placement"]["max_replicas_per_node"] = 1
    server["deploy"]["update_config"] = {"parallelism": 0}
    server |= {"secrets": ["key"], "volumes": ["./page:/page:ro"]}
    file = hosts.write({"name": "blog", "services": {"blog": server}, "secrets": {"key": {"file": "key"}}})
    for name in ("key", "page"):
        file.with_name(name).write_text(f"{word}\n")
    desk.agent.gary("deploy", str(file))
    containers = [Inside(host, one.slot) for host in everyone for one in host.running() if one.slot.startswith("blog/")]
    assert len(containers) == len(everyone)
    expected = "\n".join([word] * 3)
    for asker, asked in zip(containers, [*containers[1:], containers[0]], strict=True):
        reaches(hosts, asker, asked.address, expected)
        reaches(hosts, asker, "blog", expected)


def command(hosts: Cluster, host: Host, number: int) -> None:
    """What an operator does on ``host`` meanwhile: every other time another version, else another number."""
    if number % 2:
        hosts.deploy(host, application(6, name="jobs", parallelism=0, environment={"VERSION": str(number)}))
    else:
        host.agent.gary("scale", "jobs", f"web={6 + number % 3}")


def run_shop(hosts: Cluster, release: Release, count: int) -> tuple[list[Host], list[Placed]]:
    """Start ``count`` agents and deploy the shop: the hosts, and the shop's containers."""
    with first_served():
        everyone = hosts.start_agents(count, release=release)
    hosts.deploy(everyone[0], SHOP)
    shop = hosts.placed()
    assert sorted(one.slot for one in shop) == SHOP_SLOTS
    return everyone, shop


def restart(host: Host, release: Release) -> None:
    """End its agent and start it as another version, as somebody does who upgrades it."""
    host.agent.stop()
    with first_served():
        host.agent.start(release=release)
    if release is not PRESENT:  # The manual's step for going back while this version stays installed.
        for pid in host.machine.run(["sh", "-c", f"pgrep -x {PROCESS_NAME} || true"]).split():
            host.machine.run(["kill", pid])


@contextlib.contextmanager
def first_served() -> Iterator[None]:
    """What is started meanwhile comes first on the processors: a host has its own, and here many share two."""
    policy, parameters = os.sched_getscheduler(0), os.sched_getparam(0)
    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(os.sched_get_priority_min(os.SCHED_RR)))
    try:
        yield
    finally:
        os.sched_setscheduler(0, policy, parameters)


def eventually_settled(hosts: Cluster, everyone: Sequence[Host], shop: Sequence[Placed]) -> None:
    """Wait until every node sees all alive and every slot of the shop healthy where it is; then look if that is so."""
    expected = sorted((one.slot, one.host) for one in shop)

    def settled(host: Host) -> bool:
        status = host.agent.ask("/v1/deployments/shop")
        kept = sorted((slot["slot"], slot["node_name"]) for slot in status["slots"] if slot["state"] == "healthy")
        return hosts.sees(host, everyone) and bool(status["state"] == "whole") and kept == expected

    hosts.eventually(lambda: all(map(settled, everyone)), SETTLED_WITHIN_S, "all see all alive, and the shop as it was")
    assert set(shop) <= set(hosts.placed(everyone)), f"the same containers run, never restarted\n{hosts.report()}"


def is_site(one: Placed, host: Host) -> bool:
    return one.host == host.name and one.slot.startswith("site/")


@contextlib.contextmanager
def used(shop: Sequence[Placed], office: Host) -> Iterator[None]:
    """People in the office use these web servers and the database all the time, each of them one, and none may fail."""
    users: list[Client] = []
    with contextlib.ExitStack() as stack:
        for one in shop:
            server, name = address(int(one.host.removeprefix("h"))), f"{one.slot} on {one.host}"
            if one.slot.startswith("site/"):
                users.append(stack.enter_context(asking(office.machine, name, web_page(server, SITE_PORT, PAGE))))
            elif one.slot.startswith("database/"):
                counting = stack.enter_context(contextlib.closing(Counting(server, DATABASE_PORT)))
                users.append(stack.enter_context(asking(office.machine, name, counting)))
        yield
    assert all(user.answered for user in users), "everybody got answers"
    assert not [failure for user in users for failure in user.failures]
