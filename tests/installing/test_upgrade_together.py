"""The manual's steps for a cluster that is too old for a rolling upgrade, with the package of Gary 0.16."""

import shutil

import pytest

from gary import __version__
from tests.engines.bank import IMAGE
from tests.engines.hosts import in_parallel
from tests.engines.requirement import require_btrfs
from tests.installing import readme
from tests.installing.booted_hosts import booted_hosts
from tests.installing.debian import cached_package, prepared, released_package
from tests.installing.laptop import laptop_for
from tests.installing.shop import DATABASE, Shop, load_image

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.upgrade, pytest.mark.timeout(1200)]

OLD = "0.16.0"
WEB = {"image": IMAGE, "command": ["sleep", "100000"], "stop_signal": "SIGKILL", "deploy": {"replicas": 3}}


@pytest.fixture
def cluster(debian_12):
    require_btrfs()
    old, new = released_package(OLD, debian_12), cached_package(debian_12)
    with booted_hosts([prepared(debian_12)] * 3) as (hosts, client), laptop_for(hosts, client) as laptop:
        first, *others = hosts
        for host in hosts:
            shutil.copy(old, host.root / "old.deb")
            shutil.copy(new, host.root / "new.deb")
        in_parallel(lambda host: host.run("dpkg --install /old.deb"), hosts)
        load_image(first)
        in_parallel(lambda host: host.until("gary nodes"), hosts)
        for host in others:
            host.run(f"echo {first.gary('invite')['token']} | gary join --token-file -")
        yield hosts, laptop, new


def with_setup(hosts, laptop, package):
    upgrade = f"{readme.SETUP} --upgrade --package {package} --yes"
    assert "upgrade to 0.17 first" in " ".join(laptop.run(upgrade, exit_code=5).split())
    assert [host.gary("version")["version"] for host in hosts] == [OLD] * 3
    in_parallel(lambda host: host.run("systemctl stop gary"), hosts)
    laptop.run(upgrade)


def by_hand(hosts, laptop, package):
    in_parallel(lambda host: host.run("systemctl disable --now gary"), hosts)
    for host in hosts:
        host.run("apt-get install --yes --no-install-recommends /new.deb")
        assert host.run("systemctl is-active gary || true").strip() == "inactive"
    in_parallel(lambda host: host.run("systemctl enable --now gary"), hosts)
    in_parallel(lambda host: host.until("gary nodes"), hosts)


def web_containers(hosts):
    return [host.run("docker ps --filter name=web --format '{{.ID}} {{.CreatedAt}}'") for host in hosts]


@pytest.mark.parametrize("upgrade", [with_setup, by_hand])
def test_stopped_agents_are_upgraded_together_and_nothing_is_lost_or_replaced(cluster, upgrade):
    hosts, laptop, package = cluster
    first, shop = hosts[0], Shop(hosts, laptop)
    shop.deploy({"db": DATABASE | readme.FAILOVER, "web": WEB}, source=first)
    shop.wait_for_copies()
    before = web_containers(hosts)
    assert all(before)

    with shop.under_load():
        shop.wait_for_commits()
        upgrade(hosts, laptop, package)
        assert shop.lost(f"upgrade from {OLD}") == []
    shop.wait_for_copies()
    assert {node["version"] for node in first.gary("upgrade")["nodes"]} == {__version__}
    assert web_containers(hosts) == before
