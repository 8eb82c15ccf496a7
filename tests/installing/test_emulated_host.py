"""Debian 13's own kernel, with systemd, cgroup v2, AppArmor and its Docker, in a cluster with two booted hosts.

The tests share the hosts, and run in order. All hosts filter reverse paths strictly.

This is the only test with cgroup v2's memory controller, and with Docker under AppArmor. All tests in QEMU run on one
worker, because two guests make each other's agents time out.
"""

import pytest
import yaml

from gary.runtime.linux.container_memory import VICTIM_SCORE
from tests.engines.engines import IMAGE, image_archive
from tests.engines.namespaces import address
from tests.engines.requirement import require_btrfs, require_packages
from tests.gary.network.guest import EMULATED, PACKAGES
from tests.installing import readme
from tests.installing.booted_hosts import booted_hosts
from tests.installing.debian import cached_package, prepared
from tests.installing.emulated_host import MEMORY_MB, EmulatedHost
from tests.installing.laptop import laptop_for
from tests.installing.shop import leftovers

pytestmark = [*EMULATED, pytest.mark.booted, pytest.mark.timeout(2400)]

MIB = 2**20
DOCKER = "./docker"
"""The guest has no ``docker`` on its PATH, as after an installation without recommended packages."""
SERVE = "cat /proc/self/oom_score_adj > /tmp/index.html; httpd -h /tmp; dd if=/dev/zero bs=60M count=1 | sleep 100000"
FILL_THE_CACHE = """
stalls() { grep allocstall /proc/vmstat; }
truncate -s 900M sparse; cat sparse > /dev/null; before=$(stalls)
sysctl vm.nr_hugepages=300; sysctl vm.nr_hugepages=0
test "$(stalls)" != "$before"
"""
"""It succeeds if a program had to wait for the kernel to drop some of the cache."""


@pytest.fixture(scope="module")
def scene(debian_13):
    require_btrfs()
    require_packages(*PACKAGES)
    package = cached_package(debian_13)
    with booted_hosts([prepared(debian_13)] * 3, EmulatedHost) as (hosts, client), laptop_for(hosts, client) as laptop:
        first, _, guest = hosts
        guest.run(f"mv /usr/bin/docker {DOCKER}")
        print(laptop.run(f"{readme.SETUP} --package {package} --yes --timeout {guest.wait_s:.0f}"))
        (first.root / "root/image.tar").write_bytes(image_archive())
        first.run(f"docker import image.tar {IMAGE}")
        yield hosts, laptop


def deploy(host, name, services, **top):
    for service in services.values():
        service |= {"image": IMAGE, "stop_signal": "SIGKILL"}
    host.write("compose.yaml", yaml.safe_dump({"name": name, "services": services, **top}))
    host.run(f"{readme.DEPLOY} --detach")
    wait_until_whole(host, name)


def wait_until_whole(host, name):
    host.until(f"gary ps | grep -w {name} | grep -w whole", EmulatedHost.wait_s)


def on(host):
    return {"deploy": {"placement": {"constraints": [f"node.hostname == {host}"]}}}


def container(slot):
    return f"$({DOCKER} ps --quiet --filter label=gary.slot={slot})"


def test_the_package_runs_a_protected_agent(scene):
    (_, _, guest), _ = scene
    assert guest.run("uname -r").startswith("6.12.")
    assert guest.run(f"{DOCKER} info --format '{{{{.CgroupVersion}}}} {{{{.CgroupDriver}}}}'") == "2 systemd"
    assert guest.run("cat /proc/$(systemctl show --value -p MainPID gary)/oom_score_adj") == "-500"
    guest.until("gary doctor")


def test_a_confined_container_is_reached_from_other_hosts(scene):
    (first, _, guest), laptop = scene
    ports = [{"target": 80, "published": 8080, "mode": "ingress"}]
    web = {"command": ["sh", "-c", SERVE], "ports": ports, "mem_limit": "128m", **on(guest)}
    deploy(first, "site", {"web": web, "client": {"command": ["sleep", "100000"], **on(first)}})
    assert guest.run(f"{DOCKER} exec {container('web/1')} cat /proc/1/attr/current") == "docker-default (enforce)"
    first.until("gary exec site/client -- timeout 10 wget -qO- http://web", guest.wait_s)
    for host in (first, guest):
        assert laptop.run(f"curl --silent --max-time 30 --retry 5 {address(host.number)}:8080") == "0\n"
    guest.run("grep -w wireguard /proc/modules; ! pgrep wireguard-go")


def test_memory_is_measured_and_an_added_replica_is_the_first_victim(scene):
    (first, _, guest), _ = scene

    def expected_bytes():
        (slot,) = (row for row in first.ask("/v1/deployments/site/placement")["slots"] if row["slot"] == "web/1")
        return slot["memory"]["expected_bytes"]

    guest.eventually(lambda: 60 * MIB < expected_bytes() < 80 * MIB, "the replica is measured")
    (room,) = (node["measured_memory"] for node in first.gary("nodes")["nodes"] if node["name"] == guest.name)
    assert 0.3 * MEMORY_MB * MIB < room["free_bytes"] < room["total_bytes"] < MEMORY_MB * MIB
    first.run("gary scale site web=2 --detach")
    guest.until(f"{DOCKER} exec {container('web/2')} test -s /tmp/index.html")
    assert guest.run(f"{DOCKER} exec {container('web/2')} cat /tmp/index.html") == str(VICTIM_SCORE)
    first.run("gary scale site web=1 --detach")


def test_only_a_kill_for_the_hosts_memory_is_reported_as_the_hosts(scene):
    (first, _, guest), _ = scene

    def is_reported():
        return "out_of_memory" in first.run("gary status site --json || true")

    for _ in range(3):
        guest.until(FILL_THE_CACHE)
        guest.run(f"{DOCKER} exec {container('web/1')} dd if=/dev/zero of=/dev/null bs=200M count=1 || test $? = 137")
        guest.run("sleep 15")  # The agent measures every 10 s.
        assert not is_reported()
    assert int(guest.run("dmesg | grep -c 'Memory cgroup out of memory'")) >= 3

    agent = guest.run("systemctl show --value -p MainPID gary")
    guest.run("rm sparse; tail /dev/zero || test $? = 137")
    guest.eventually(is_reported, "the host's own kill is reported", 120)
    assert guest.run("systemctl show --value -p MainPID gary") == agent
    first.run("gary remove site")


def test_replicated_data_is_frozen_without_a_lease_and_survives_a_reboot(scene):
    (first, second, guest), _ = scene
    db = {"command": ["sleep", "100000"], "volumes": ["data:/data"], **readme.FAILOVER}
    deploy(first, "shop", {"db": db}, volumes={"data": {}})

    def append(word):
        first.until("gary status shop -v | grep -cw current | grep -x 2", guest.wait_s)
        first.run(f"gary exec shop/db -- sh -c 'echo {word} >> /data/log'")

    def move_to_guest():
        """After a boot, the emulated engine may be so slow that Gary takes it for broken, and refuses for a while."""
        guest.until(f'test -n "{container("db/1")}" || gary move shop/db --to {guest}')
        guest.until(f"{DOCKER} exec {container('db/1')} true")
        wait_until_whole(first, "shop")

    append("one")
    move_to_guest()
    append("two")
    id = guest.run(f"echo $({DOCKER} inspect --format '{{{{.Id}}}}' {container('db/1')})")
    events = f"/sys/fs/cgroup/system.slice/docker-{id}.scope/cgroup.events"
    with first.unplugged(), second.unplugged():
        guest.until(f"grep -x 'frozen 1' {events}")
    guest.until(f"grep -x 'frozen 0' {events}")

    append("three")
    with guest.rebooting():
        first.until("gary exec shop/db -- sh -c 'echo four >> /data/log'")
    first.until("gary status shop -v | grep -cw current | grep -x 2", guest.wait_s)
    move_to_guest()
    assert guest.run(f"{DOCKER} exec {container('db/1')} cat /data/log").split() == ["one", "two", "three", "four"]


def test_an_uninstall_stops_the_containers_without_the_docker_command(scene):
    (_, _, guest), laptop = scene
    assert guest.run(f"{DOCKER} ps --quiet")
    laptop.run("gary uninstall --yes")
    assert (guest.run(f"{DOCKER} ps --quiet"), leftovers(guest)) == ("", "")
    assert guest.run("dmesg | grep 'apparmor=\"DENIED\"' || true") == ""
