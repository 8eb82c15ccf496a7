"""Hosts with Debian 13 that were set up with only the README's commands support the README's features.

The tests share the hosts. Each deploys its own application, and judges it by what a client outside the cluster gets.
"""

import contextlib
import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.engines.bank import IMAGE, POSTGRESQL
from tests.engines.clients import asking, web_page
from tests.engines.floating import FLOATING, PORT, web
from tests.engines.hosts import in_parallel
from tests.engines.requirement import require_btrfs
from tests.installing import readme
from tests.installing.booted_hosts import booted_hosts
from tests.installing.debian import cached_package, prepared
from tests.installing.laptop import laptop_for
from tests.installing.shop import DATABASE, Shop, leftovers, load_image

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.platform, pytest.mark.timeout(2400)]

NOTICED_S = 30.0
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
INSTALL = "apt install --no-install-recommends ./gary_*.deb"


@pytest.fixture(scope="module")
def cluster(debian_13):
    require_btrfs()
    systems = [debian_13, prepared(debian_13), prepared(debian_13)]
    with booted_hosts(systems) as (hosts, client), laptop_for(hosts, client) as laptop:
        print(laptop.answering(readme.SETUP, {"Continue?": "y"}))
        load_image(hosts[0])
        for host in hosts:
            shutil.copy(cached_package(debian_13), host.root / "root")
        yield hosts, laptop


@pytest.fixture
def shop(cluster):
    shop = Shop(*cluster)
    yield shop
    for host in shop.hosts:
        if not host.is_on:
            host.power_on()
    shop.first.until("test $(gary nodes | grep -cw alive) = 3")
    shop.first.run(f"gary remove {shop.name}")


def test_an_upgrade_restarts_no_database_and_a_reboot_of_its_host_loses_no_write(shop):
    shop.deploy({"db": DATABASE | readme.FAILOVER})
    with shop.under_load():
        shop.wait_for_copies()
        home = shop.home()
        home.run(f"{INSTALL} --reinstall --yes")
        home.until("gary nodes")
        shop.wait_for_copies()
        assert shop.lost("upgrade") == []
        assert len({run for _, _, run in shop.commits}) == 1

        with home.rebooting():
            assert shop.lost("reboot") == []
        home.until(f"gary status {shop.name}")
        shop.wait_for_copies()
        assert shop.lost("return") == []
        assert len({run for _, _, run in shop.commits}) == 2


def test_a_round_of_reboots_fails_no_request_and_restarts_the_database_once(shop):
    site = web(image=IMAGE, ports=[{"published": PORT, "target": 80, "mode": "ingress"}])
    shop.deploy({"db": DATABASE | readme.FAILOVER, "web": site})
    boots = [host.run(BOOT_ID) for host in shop.hosts]
    pages = asking(shop.laptop.machine, "web", web_page(FLOATING, PORT, b"served\n"))
    with shop.under_load(), pages as client, ThreadPoolExecutor(1) as pool:
        shop.wait_for_copies()
        command = pool.submit(shop.laptop.run, "gary setup --reboot --yes --run 'gary nodes --json > /srv/seen'")
        while not wait([command], 0.5).done:
            for host in shop.hosts:
                host.boot_if_rebooting()
        print(command.result())
        assert shop.lost("reboots") == []
    assert (client.failures, len({run for _, _, run in shop.commits})) == ([], 2)
    assert client.answered > 100
    for host, boot in zip(shop.hosts, boots, strict=True):
        assert host.run(BOOT_ID) != boot
        assert [row["name"] for row in json.loads(host.run("cat /srv/seen"))["nodes"] if row["drained"]] == [host.name]
        host.run("test ! -e /var/lib/gary-reboot")
    assert not any(row["drained"] for row in shop.first.gary("nodes")["nodes"])


def test_removing_the_package_and_stopping_docker_lose_no_write(shop):
    shop.deploy({"db": DATABASE | readme.FAILOVER})
    with shop.under_load():
        for stop, start in (
            ("apt remove --yes gary", f"{INSTALL} --yes"),
            ("systemctl stop docker.socket docker", "systemctl start docker"),
        ):
            shop.first.until(f"gary status {shop.name} -v | grep -cw current | grep -x 2")
            shop.wait_for_commits()
            home = shop.home()
            try:
                home.run(stop)
                home.eventually(lambda home=home: shop.home() is not home, "another host serves")
                assert shop.lost(stop) == []
            finally:
                home.run(start)
                home.until(f"gary status {shop.name}")


def test_builds_schedules_moves_backups_and_ssh_need_no_other_package(shop):
    first, name = shop.first, shop.name
    first.write("report/Dockerfile", f"FROM {IMAGE}\nRUN echo built > /built\n")
    first.write("backup.env", "RESTIC_PASSWORD=a long password\n")
    report = {"build": "report", "command": ["true"], "x-gary": {"schedule": "@monthly", "timezone": "Europe/Berlin"}}
    backup = {"repository": f"/srv/{name}", "secret": "backup"}
    top = {"x-gary": {"backup": backup}, "secrets": {"backup": {"file": "backup.env"}}}
    shop.deploy({"db": DATABASE, "report": report}, top, first)
    assert "built" in first.run(f"gary run {name}/report -- sh -ec 'ping -c 1 db; cat /built'").split()

    home = shop.query("INSERT INTO orders VALUES (1);")[0]
    first.run(f"gary backup {name}")
    first.run(f"gary exec {name}/db -- {POSTGRESQL.shell} -c 'INSERT INTO orders VALUES (2)'")
    assert shop.rows() == {1, 2}
    home.run(f"gary restore {name} --yes")
    assert shop.rows() == {1}

    target = next(host for host in shop.hosts[1:] if host is not home)
    key = first.run("ssh-keygen -q -N '' -f .ssh/id_ed25519; cat .ssh/*.pub")
    target.run(f"echo {key} >> .ssh/authorized_keys")
    target.write("backups.txt", home.run(f"tar -C / -cz srv/{name} | base64"))  # A move needs them there.
    target.run("base64 -d backups.txt | tar -C / -xz")
    first.run(f"ssh-keyscan {target} > .ssh/known_hosts; gary --host ssh://root@{target} move {name}/db --to {target}")
    assert (shop.home(), shop.rows()) == (target, {1})


@contextlib.contextmanager
def without(package, hosts):
    in_parallel(lambda host: host.run(f"dpkg --remove --force-depends {package}"), hosts)
    try:
        yield
    finally:
        in_parallel(lambda host: host.run(f"dpkg --install /var/cache/apt/archives/{package}_*.deb"), hosts)


def test_replication_begins_once_a_missing_package_is_installed(shop):
    status = f"gary status {shop.name} > status"
    with without("btrfs-progs", shop.hosts):
        shop.write({"db": DATABASE | readme.FAILOVER})
        shop.first.run(f"{readme.DEPLOY} --detach --allow-pending")
        in_parallel(lambda host: host.until(f"journalctl -u gary | grep '{shop.name}.*btrfs is not'"), shop.hosts)
        shop.first.until(f"{status}; grep 'btrfs is not installed' status")
    repaired_at = time.monotonic()
    shop.first.until(f"{status}; ! grep 'not installed' status", NOTICED_S)
    print(f"noticed after {time.monotonic() - repaired_at:.1f} s")
    assert shop.query("SELECT 1;")[2] == ["1"]
    shop.wait_for_copies()


def test_private_networks_work_once_a_missing_package_is_installed(shop):
    host = shop.hosts[-1]

    def has_networks():
        return all(node["private_networks"] for node in shop.first.gary("nodes")["nodes"])

    with without("wireguard-tools", [host]):
        host.run("systemctl restart gary")
        host.eventually(lambda: not has_networks(), "it has no private networks")
    host.eventually(has_networks, "it has private networks", NOTICED_S)
    there, here = ({"deploy": {"placement": {"constraints": [f"node.hostname == {h}"]}}} for h in (host, shop.first))
    web = {"image": IMAGE, "command": ["sleep", "1000"], "stop_signal": "SIGKILL"}
    shop.deploy({"db": DATABASE | there, "web": web | here})
    shop.first.until(f"gary exec {shop.name}/web -- ping -c 1 -W 2 db")


def test_an_uninstall_leaves_no_mount_and_a_new_setup_brings_the_data_back(shop, debian_13):
    laptop, package = shop.laptop, cached_package(debian_13)
    shop.deploy({"db": DATABASE | readme.FAILOVER})
    shop.wait_for_copies()
    shop.query("INSERT INTO orders VALUES (1);")
    assert all("/groups" in leftovers(host) for host in shop.hosts)

    shop.first.run("systemctl stop docker.socket docker")
    assert "Docker does not answer" in laptop.run("gary uninstall --yes", exit_code=1)
    in_parallel(lambda host: host.run("systemctl is-active gary"), shop.hosts)
    shop.first.run("systemctl start docker")
    assert f"These applications stop: {shop.name}" in laptop.run("gary uninstall --yes")
    assert [leftovers(host) for host in shop.hosts] == ["", "", ""]
    assert laptop.gary("context ls") == {"contexts": []}

    assert "joining" not in laptop.run(f"{readme.SETUP} --package {package} --yes")
    assert shop.rows() == {1}
