"""Tests the upgrade from the first and the last release, with agents that are installed from the Git history."""

from __future__ import annotations

import contextlib
import copy
import re
import time
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from gary import __version__
from gary.volumes.replication.store_directory import INCOMING
from tests.engines.agents import high_priority
from tests.engines.clients import Client, Counting, asking, web_page
from tests.engines.engines import IMAGE, image_archive
from tests.engines.hosts import Cluster, Host, Placed, in_parallel
from tests.engines.namespaces import address
from tests.engines.networked import Inside, answering, anywhere, reaches
from tests.engines.releases import PREVIOUS, Release, released
from tests.engines.requirement import require_btrfs, require_programs
from tests.engines.watch import watching

pytestmark = [pytest.mark.engine, pytest.mark.soak, pytest.mark.upgrade, pytest.mark.usefixtures("servers")]

FIRST = "0.1.0"
SETTLED_WITHIN_S = 30.0
REPLICATED_WITHIN_S = 60.0
PAST_ALL_FAILOVERS_S = 45.0
"""Longer than the wait for an agent, and than the end of a lease with an election."""
PAST_FIRST_FAILOVER_S = 15.0
"""An agent that reaches none of its peers after its start would take their replicas after 8 s."""
PEERS_STORED_S = 11.0
"""When the first release has stored the addresses of new peers."""
FAILOVER = {"replicate": {"every": "5s", "max_data_loss": "2m"}, "partition": "failover"}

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
PROXY = {
    "name": "edge",
    "services": {
        "proxy": {
            "image": SERVERS,
            "command": ["sleep", "infinity"],
            "stop_signal": "SIGKILL",
            "deploy": {"mode": "global"},
            "x-gary": {"docker_socket": "cluster"},
        }
    },
}


@pytest.fixture(scope="module")
def servers(engines: Cluster) -> str:
    """Load an image with Redis and nginx into every engine, for the lifetime of the engines."""
    require_programs("redis-server", "nginx")
    archive = image_archive("redis-server", "nginx")
    in_parallel(lambda host: host.engine.import_image(archive, SERVERS), engines.hosts)
    return SERVERS


def test_no_request_fails_in_an_upgrade_from_the_last_release_although_one_node_is_late(hosts: Cluster) -> None:
    everyone, shop = run_shop(hosts, released(PREVIOUS), is_replicated=True)
    hosts.deploy(everyone[0], PROXY)
    old = [helper_processes(host) for host in everyone]
    assert [sorted(each.values()) for each in old] == [["cluster_socket", "dns"]] * 3

    def are_replaced() -> bool:
        return not any(each.keys() & helper_processes(host) for host, each in zip(everyone, old, strict=True))

    with undisturbed(hosts, everyone, shop):
        (database,) = databases(everyone)
        other, late = (host for host in everyone if host is not database.host)
        restart_together(database.host, other)
        time.sleep(PAST_ALL_FAILOVERS_S)
        doctor = other.agent.run("doctor")
        assert f"{late.name} runs Gary {PREVIOUS}" in " ".join(f"{doctor.output} {doctor.talk}".split())
        restart_together(late)
        hosts.eventually(are_replaced, SETTLED_WITHIN_S, "the old helpers are gone")
        eventually_settled(hosts, everyone, shop)
        eventually_copied(hosts, everyone)
    check_that_it_works(hosts, everyone)
    fail_over_without_loss(hosts, everyone)


def test_the_first_release_is_upgraded_although_its_agents_return_one_after_the_other(hosts: Cluster) -> None:
    everyone, shop = run_shop(hosts, released(FIRST))
    (database,) = databases(everyone)
    time.sleep(PEERS_STORED_S)

    with undisturbed(hosts, everyone, shop):
        in_parallel(lambda host: host.agent.stop(), everyone)
        early, *late = sorted(everyone, key=lambda host: host is database.host)
        early.agent.start()
        time.sleep(PAST_FIRST_FAILOVER_S)
        in_parallel(lambda host: host.agent.start(), late)
        eventually_settled(hosts, everyone, shop, FIRST)
    check_that_it_works(hosts, everyone)


def helper_processes(host: Host) -> dict[int, str]:
    """Return the kind of each server process that outlives the host's agent, by its ID."""
    found = {}
    for pid in host.machine.all_processes():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if match := re.search(r"\0gary\.[\w.]*?(\w+)\.process\0", Path(f"/proc/{pid}/cmdline").read_text()):
                found[pid] = match[1]
    return found


def check_that_it_works(hosts: Cluster, everyone: Sequence[Host]) -> None:
    assert versions(everyone[0]) == {__version__}
    deploy_blog(hosts, everyone, everyone[0], "after the upgrade")


def versions(host: Host) -> set[str]:
    return {node["version"] for node in host.agent.gary("upgrade")["nodes"]}


@contextlib.contextmanager
def undisturbed(hosts: Cluster, everyone: Sequence[Host], shop: Sequence[Placed]) -> Iterator[None]:
    """Check that no request to ``shop`` fails, and that no container of its slots starts or stops on any host."""
    with watching(everyone) as watch, client_traffic(shop, hosts.hosts[5]):
        yield
        touched = [event for event in watch.history() if event.slot in {each.slot for each in shop}]
        assert not touched, f"{touched}\n{hosts.report()}"


def ask_redis(database: Inside, command: str) -> str:
    """Return the line of the reply that has its value."""
    reply = database.run("sh", "-c", f"printf '{command}\\r\\nQUIT\\r\\n' | nc 127.0.0.1 6379 || true").split()
    return reply[-2] if len(reply) > 1 else ""


def count_in(database: Inside) -> str:
    return ask_redis(database, "GET count")


def databases(among: Sequence[Host]) -> list[Inside]:
    return [Inside(host, each.slot) for host in among for each in host.running() if each.slot == "database/1"]


def eventually_copied(hosts: Cluster, everyone: Sequence[Host]) -> None:
    """Add a file to the database's volume, and wait until every host has a complete snapshot with it."""
    (database,), name = databases(everyone), uuid.uuid4().hex
    database.run("touch", f"/data/{name}")

    def has_copy(host: Host) -> bool:
        stores = host.machine.outside(host.agent.directory / "replication")
        return any(INCOMING not in path.parts for path in stores.glob(f"*/groups/*/snapshots/**/{name}"))

    hosts.eventually(lambda: all(map(has_copy, everyone)), REPLICATED_WITHIN_S, "every host has the new file")


def fail_over_without_loss(hosts: Cluster, everyone: Sequence[Host]) -> None:
    """Power off the home of the idle database, and check that another host continues with the clients' count."""
    (old,) = databases(everyone)
    count = count_in(old)
    assert int(count) > 0
    eventually_copied(hosts, everyone)
    old.host.power_off()
    (new,) = hosts.eventually(lambda: databases(everyone), REPLICATED_WITHIN_S, "a holder takes over")
    hosts.eventually(lambda: count_in(new) == count, SETTLED_WITHIN_S, f"the count is {count}")


def deploy_blog(hosts: Cluster, everyone: Sequence[Host], deployer: Host, word: str) -> None:
    """Deploy a secret, a file and an image that only ``deployer`` has, and read them over a private network."""
    deployer.docker("build", "--tag", "blog:1", "-", stdin=f"FROM {IMAGE}\nRUN echo {word} > /built")
    server = anywhere(*answering("cat /built /run/secrets/key /page"), image="blog:1", replicas=len(everyone))
    server["deploy"]["placement"]["max_replicas_per_node"] = 1
    server["deploy"]["update_config"] = {"parallelism": 0}
    server |= {"secrets": ["key"], "volumes": ["./page:/page:ro"]}
    file = hosts.write({"name": "blog", "services": {"blog": server}, "secrets": {"key": {"file": "key"}}})
    for name in ("key", "page"):
        file.with_name(name).write_text(f"{word}\n")
    deployer.agent.gary("deploy", str(file))
    containers = [
        Inside(host, each.slot) for host in everyone for each in host.running() if each.slot.startswith("blog/")
    ]
    assert len(containers) == len(everyone)
    expected = "\n".join([word] * 3)
    for asker, asked in zip(containers, [*containers[1:], containers[0]], strict=True):
        reaches(hosts, asker, asked.address, expected)
        reaches(hosts, asker, "blog", expected)


def run_shop(hosts: Cluster, release: Release, *, is_replicated: bool = False) -> tuple[list[Host], list[Placed]]:
    """Start three agents and deploy the shop. Return the hosts and the shop's containers."""
    with high_priority():
        everyone = hosts.start_agents(3, release=release)
    file = copy.deepcopy(SHOP)
    if is_replicated:
        require_btrfs()
        file["services"]["database"]["x-gary"] = FAILOVER
    hosts.deploy(everyone[0], file)
    if is_replicated:
        eventually_copied(hosts, everyone)
    return everyone, hosts.placed()


def restart_together(*everyone: Host) -> None:
    """Stop the agents in this order, and start them at once as this version."""
    for host in everyone:
        host.agent.stop()
    with high_priority():
        in_parallel(lambda host: host.agent.start(), everyone)


def eventually_settled(hosts: Cluster, everyone: Sequence[Host], shop: Sequence[Placed], made_by: str = "") -> None:
    """Wait until all nodes are alive and report the shop as healthy, then check that no container was restarted.

    Containers that were ``made_by`` the first release lack their private network.
    """
    verdict = ("degraded", {"no_network"}) if made_by == FIRST else ("whole", set())
    expected = sorted((each.slot, each.host) for each in shop)

    def settled(host: Host) -> bool:
        status = host.agent.ask("/v1/deployments/shop")
        healthy = sorted((slot["slot"], slot["node_name"]) for slot in status["slots"] if slot["state"] == "healthy")
        codes = {problem["code"] for problem in status["problems"]}
        return hosts.sees(host, everyone) and (status["state"], codes) == verdict and healthy == expected

    hosts.eventually(
        lambda: all(map(settled, everyone)), SETTLED_WITHIN_S, "all nodes are alive and the shop is unchanged"
    )
    assert set(shop) <= set(hosts.placed(everyone)), f"the same containers run, never restarted\n{hosts.report()}"


@contextlib.contextmanager
def client_traffic(shop: Sequence[Placed], client_host: Host) -> Iterator[None]:
    """Run one client on ``client_host`` for each web server and database, and assert that no request fails."""
    users: list[Client] = []
    with contextlib.ExitStack() as stack:
        for each in shop:
            server, name = address(int(each.host.removeprefix("h"))), f"{each.slot} on {each.host}"
            if each.slot.startswith("site/"):
                users.append(stack.enter_context(asking(client_host.machine, name, web_page(server, SITE_PORT, PAGE))))
            elif each.slot.startswith("database/"):
                counting = stack.enter_context(contextlib.closing(Counting(server, DATABASE_PORT)))
                users.append(stack.enter_context(asking(client_host.machine, name, counting)))
        yield
    assert all(user.answered for user in users), "every client got responses"
    assert not [failure for user in users for failure in user.failures]
