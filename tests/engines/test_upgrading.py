"""Tests rolling upgrades from released versions to this one, and downgrades, without any failed client request."""

from __future__ import annotations

import contextlib
import copy
import itertools
import time
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from gary import formats
from gary.data.store_directory import INCOMING
from gary.network.dns.process import PROCESS_NAME
from simulations.releases.archive import releases
from simulations.releases.release import format_of
from tests.engines.agents import AgentError, high_priority
from tests.engines.applications import application, slots
from tests.engines.clients import Client, Counting, asking, web_page
from tests.engines.engines import IMAGE, image_archive
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster, Host, Placed, in_parallel
from tests.engines.namespaces import address, run
from tests.engines.networked import Inside, answering, anywhere, reaches
from tests.engines.releases import PRESENT, Release, released
from tests.engines.requirement import require_btrfs, require_other_clocks, require_programs
from tests.engines.watch import watching
from tests.gary.state import diary
from tests.gary.state.recorded import FOLDERS, recorded_answers
from tests.gary.state.recorded import HERE as RECORDED

pytestmark = pytest.mark.engine

SETTLED_WITHIN_S = 20.0
REPLICATED_WITHIN_S = 60.0
FAILOVER = {"replicate": {"every": "5s", "max_data_loss": "2m"}, "partition": "failover"}
UPGRADED_IN_CI = [old for old in releases() if format_of(old) < formats.READS][-1]
"""Finishing this upgrade raises the format. CI upgrades from the last release on booted hosts."""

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
    """Load an image with Redis and nginx into every engine, for the lifetime of the engines."""
    require_programs("redis-server", "nginx")
    archive = image_archive("redis-server", "nginx")
    in_parallel(lambda host: host.engine.import_image(archive, SERVERS), engines.hosts)
    return SERVERS


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize(
    "version",  # 0.1 has no networks, secrets or uploads.
    [pytest.param(old, marks=() if old == UPGRADED_IN_CI else pytest.mark.soak) for old in releases()[1:]],
)
def test_a_release_is_upgraded_with_its_features_in_use_and_no_request_fails(hosts: Cluster, version: str) -> None:
    former, is_replicated = released(version), format_of(version) >= formats.REPLICATION
    everyone, shop = run_shop(hosts, former, 3, is_replicated=is_replicated)
    first, second, third = everyone

    def change(host: Host, release: Release) -> None:
        restart(host, release)
        eventually_settled(hosts, everyone, shop)
        if is_replicated:
            eventually_copied(hosts, everyone)

    with watching(everyone) as watch, client_traffic(shop, hosts.hosts[5]):
        change(first, PRESENT)
        deploy_blog(hosts, everyone, first, "from the new version")
        change(first, former)
        change(second, PRESENT)
        deploy_blog(hosts, everyone, first, "from the old version")
        assert f"h3 runs Gary {version}" in second.agent.run("upgrade", "--finish").talk
        change(first, PRESENT)
        change(third, PRESENT)
        finish_and_try_to_downgrade(hosts, everyone, version)
        eventually_settled(hosts, everyone, shop)
        touched = [event for event in watch.history() if event.slot in SHOP_SLOTS]
        assert not touched, f"{touched}\n{hosts.report()}"
    if is_replicated:
        fail_over_without_loss(hosts, everyone)


@pytest.mark.parametrize(
    "version", [*(pytest.param(old, marks=pytest.mark.soak) for old in releases()[2:-1]), releases()[-1]]
)
def test_the_replicated_data_the_schedule_and_the_backup_of_a_release_are_usable(hosts: Cluster, version: str) -> None:
    require_btrfs()
    require_other_clocks()
    host, state = hosts.hosts[0], RECORDED / version / "diary.tar.xz"
    recorded_s = recorded_answers(state)["asked at"]
    with diary.mounted_disk(host) as disk:
        extract(state, host.agent.directory)
        extract(state.with_name("repository.tar.xz"), disk / diary.REPOSITORY)
        diary.import_image(host)
        # The job is overdue, even if this machine's clock is behind that of the recording.
        host.agent.start(clock_ahead_s=max(0, recorded_s + 600 - time.time()))
        assert diary.run_in_db(hosts, host, "cat", "/data/page") == diary.LATEST

        (schedule,) = host.agent.ask("/v1/deployments/diary")["schedules"]
        assert (schedule["schedule"], schedule["timezone"]) == (diary.SCHEDULE, diary.TIMEZONE)
        assert min(diary.successful_runs(host)) <= recorded_s
        hosts.eventually(lambda: max(diary.successful_runs(host)) > recorded_s, diary.TIMEOUT_S, "the job runs again")

        (backup,) = host.agent.gary("backups", "diary")["backups"]
        host.agent.gary("restore", "diary", "--backup", backup["id"])
        assert diary.run_in_db(hosts, host, "cat", "/data/page") == diary.BACKED_UP


@pytest.mark.parametrize(
    "format",
    [*(pytest.param(old, marks=pytest.mark.soak) for old in range(formats.BACKUPS, formats.READS)), formats.READS],
)
def test_a_backup_in_each_format_is_restored_on_a_new_cluster(hosts: Cluster, format: int) -> None:
    require_btrfs()
    with diary.mounted_disk(hosts.hosts[0]) as disk:
        extract(RECORDED / FOLDERS[format] / "repository.tar.xz", disk / diary.REPOSITORY)
        (secret := disk / "backup.env").write_text(diary.SECRET)
        (host,) = hosts.start_agents(1)
        repository = diary.DISK / diary.REPOSITORY
        host.agent.gary("restore", "diary", "--repository", str(repository), "--secret-file", str(secret))
        assert diary.run_in_db(hosts, host, "cat", "/data/page") == diary.BACKED_UP


@pytest.mark.soak
def test_an_upgrade_from_the_first_release_is_finished(hosts: Cluster) -> None:
    version = releases()[0]
    former = released(version)
    with high_priority():
        everyone = hosts.start_agents(2, release=former)
    hosts.deploy(everyone[0], application(2, name="jobs"))
    running = hosts.placed()
    for host in everyone:
        assert everyone[0].agent.run("upgrade", "--finish").exit_code != 0, "--finish needs all nodes upgraded"
        restart(host, PRESENT)
        hosts.eventually(
            lambda: all(hosts.sees(each, everyone) for each in everyone), SETTLED_WITHIN_S, "all nodes are alive"
        )
    finish_and_try_to_downgrade(hosts, everyone, version)
    late = everyone[-1].agent
    hosts.eventually(lambda: late.ask("/v1/deployments/jobs")["state"] == "whole", SETTLED_WITHIN_S, "converged")
    assert hosts.placed() == running


@pytest.mark.soak
@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("version", releases())
def test_an_upgrade_and_a_downgrade_restart_no_container_and_fail_no_request(hosts: Cluster, version: str) -> None:
    former = released(version)
    everyone, shop = run_shop(hosts, former, 5)
    hosts.deploy(everyone[0], application(5, name="jobs"))
    steps = [(host, release) for release in (PRESENT, former) for host in everyone]

    with watching(everyone) as watch, client_traffic(shop, hosts.hosts[5]), ThreadPoolExecutor(1) as operator:
        for number, (host, release) in enumerate(steps):
            # Meanwhile an operator runs commands, alternately on the previous node and on the next one.
            other = everyone[(everyone.index(host) + (1 if number % 2 else -1)) % len(everyone)]
            commanded = operator.submit(command, hosts, other, number)
            restart(host, release)
            commanded.result()

            eventually_settled(hosts, everyone, shop)
            commands = itertools.cycle((["status", "shop"], ["ps"], ["nodes"]))
            in_parallel(lambda asked: asked[0].agent.gary(*asked[1]), zip(everyone, commands, strict=False))
            touched = [event for event in watch.history() if event.slot in SHOP_SLOTS]
            assert not touched, f"{touched}\n{hosts.report()}"


@pytest.mark.soak
@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("version", releases())
def test_a_host_that_dies_during_an_upgrade_is_replaced_and_returns_upgraded(hosts: Cluster, version: str) -> None:
    everyone, shop = run_shop(hosts, released(version), 5)
    database = next(each.host for each in shop if each.slot == "database/1")
    lost = next(host for host in everyone if host.name != database and any(is_site(each, host) for each in shop))
    left = [host for host in everyone if host is not lost]
    spared = [each for each in shop if each.host != lost.name]

    with client_traffic(spared, hosts.hosts[5]):
        for host in left[:2]:
            restart(host, PRESENT)
            eventually_settled(hosts, everyone, shop)
        lost.power_off()
        hosts.eventually_each_once(SHOP_SLOTS, TAKE_OVER_TIMEOUT_S, f"all run without {lost}", on=left)
        moved = [each for each in hosts.placed(left) if each not in spared]
        assert sorted(each.slot for each in moved) == sorted(each.slot for each in shop if each.host == lost.name)
        with client_traffic(moved, hosts.hosts[5]):
            lost.power_on()
            with high_priority():
                lost.agent.start(release=PRESENT)
            eventually_settled(hosts, everyone, [*spared, *moved])


def extract(archive: Path, directory: Path) -> None:
    """Extract ``archive`` with its owners and modes."""
    directory.mkdir(exist_ok=True)
    run(["tar", "--extract", f"--file={archive}", f"--directory={directory}"])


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

    def count_in(database: Inside) -> str:
        return database.run("sh", "-c", "printf 'GET count\\r\\nQUIT\\r\\n' | nc 127.0.0.1 6379 | sed -n 2p").strip()

    (old,) = databases(everyone)
    count = count_in(old)
    assert int(count) > 0
    eventually_copied(hosts, everyone)
    old.host.power_off()
    (new,) = hosts.eventually(lambda: databases(everyone), REPLICATED_WITHIN_S, "a holder takes over")
    hosts.eventually(lambda: count_in(new) == count, SETTLED_WITHIN_S, f"the count is {count}")


def finish_and_try_to_downgrade(hosts: Cluster, everyone: Sequence[Host], version: str) -> None:
    """Finish the upgrade, and check that ``version`` starts on the last host only if it can read the data format.

    That host then runs the current version again.
    """
    assert everyone[0].agent.gary("upgrade", "--finish")["has_ended"]
    late = everyone[-1].agent
    hosts.eventually(lambda: late.ask("/v1/upgrade")["has_ended"], SETTLED_WITHIN_S, "the last node sees the finish")
    if format_of(version) < formats.READS:
        late.stop()
        with pytest.raises(AgentError, match="nothing was changed: install the later version again"):
            late.start(release=released(version))
        with high_priority():
            late.start(release=PRESENT)
    else:
        restart(everyone[-1], released(version))
        hosts.eventually(lambda: hosts.sees(everyone[-1], everyone), SETTLED_WITHIN_S, "the last node is back")
        restart(everyone[-1], PRESENT)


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


def command(hosts: Cluster, host: Host, number: int) -> None:
    """Run an operator command on ``host``: a deploy for an odd ``number``, and a scale for an even one."""
    if number % 2:
        hosts.deploy(host, application(6, name="jobs", parallelism=0, environment={"VERSION": str(number)}))
    else:
        host.agent.gary("scale", "jobs", f"web={6 + number % 3}")


def run_shop(
    hosts: Cluster, release: Release, count: int, *, is_replicated: bool = False
) -> tuple[list[Host], list[Placed]]:
    """Start ``count`` agents and deploy the shop. Return the hosts and the shop's containers."""
    with high_priority():
        everyone = hosts.start_agents(count, release=release)
    file = copy.deepcopy(SHOP)
    if is_replicated:
        require_btrfs()
        file["services"]["database"]["x-gary"] = FAILOVER
    hosts.deploy(everyone[0], file)
    shop = hosts.placed()
    assert sorted(each.slot for each in shop) == SHOP_SLOTS
    return everyone, shop


def restart(host: Host, release: Release) -> None:
    """Stop the host's agent and start it as ``release``, as an operator does for an upgrade."""
    host.agent.stop()
    with high_priority():
        host.agent.start(release=release)
    # The manual's step for a downgrade to a release without a DNS process, while this version stays installed.
    if host.agent.ask("/v1/version")["version"] in ("0.1.0", "0.2.0"):
        for pid in host.machine.run(["sh", "-c", f"pgrep -x {PROCESS_NAME} || true"]).split():
            host.machine.run(["kill", pid])


def eventually_settled(hosts: Cluster, everyone: Sequence[Host], shop: Sequence[Placed]) -> None:
    """Wait until all nodes are alive and report the shop as healthy, then check that no container was restarted."""
    expected = sorted((each.slot, each.host) for each in shop)

    def settled(host: Host) -> bool:
        status = host.agent.ask("/v1/deployments/shop")
        healthy = sorted((slot["slot"], slot["node_name"]) for slot in status["slots"] if slot["state"] == "healthy")
        return hosts.sees(host, everyone) and bool(status["state"] == "whole") and healthy == expected

    hosts.eventually(
        lambda: all(map(settled, everyone)), SETTLED_WITHIN_S, "all nodes are alive and the shop is unchanged"
    )
    assert set(shop) <= set(hosts.placed(everyone)), f"the same containers run, never restarted\n{hosts.report()}"


def is_site(each: Placed, host: Host) -> bool:
    return each.host == host.name and each.slot.startswith("site/")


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
