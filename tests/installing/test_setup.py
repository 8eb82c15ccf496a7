"""``gary setup`` and ``gary uninstall`` on hosts with obstacles. ``test_readme.py`` has the usual path.

The tests share three hosts without Docker, and run in order. The later ones have only IPv6.
"""

import pytest

from gary.model.versions import OLDEST_PEER
from tests.engines.hosts import in_parallel
from tests.engines.namespaces import address
from tests.installing.booted_hosts import booted_hosts
from tests.installing.debian import cached_package, write_files
from tests.installing.laptop import laptop_for

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.soak, pytest.mark.platform, pytest.mark.timeout(2400)]

APPLICATION = """
name: hello
services:
  web:
    x-gary: {runtime: process}
    command: sleep 100000
    deploy: {replicas: 2}
"""
FIREWALL = """
nft add table inet filter
nft 'add chain inet filter input { type filter hook input priority 0; policy accept; }'
nft add rule inet filter input tcp dport 7947 drop
nft add rule inet filter input udp dport 51820 drop
"""
NAT = f"""
ip address add 192.168.9.3/32 dev eth0
ip route add {address(1)} dev eth0 src 192.168.9.3
nft add table ip router
nft 'add chain ip router out {{ type nat hook postrouting priority 100; }}'
nft add rule ip router out ip saddr 192.168.9.3 snat to {address(3)}
"""


@pytest.fixture(scope="module")
def scene(debian_12):
    with booted_hosts([debian_12] * 3) as (hosts, client), laptop_for(hosts, client) as laptop:
        for host in hosts:
            write_files(host.root, {"etc/gary/gary.toml": 'runtimes = ["process"]\n[labels]\nzone = "a"\n'})
        hosts[2].run("apt-get install --yes --no-install-recommends nftables")
        yield hosts, laptop, f"gary setup --package {cached_package(debian_12)}"


def changed_files(host):
    return host.run("find /etc /usr /var/lib /var/cache /root -newer /root/.ssh/authorized_keys -type f")


def test_a_dry_run_a_refusal_and_a_script_without_yes_change_nothing(scene):
    hosts, laptop, setup = scene
    before = changed_files(hosts[0])
    planned = laptop.gary("setup root@node-1 root@node-2 --dry-run")["hosts"]
    assert [(row["ip"], row["steps"][1:]) for row in planned] == [(address(1), []), (address(2), ["join node-1"])]
    assert "add --yes" in laptop.run(f"{setup} root@node-1", exit_code=5)
    assert "cancelled" in laptop.answering(f"{setup} root@node-1", {"Continue?": ""}, exit_code=5)
    assert "no address in 10.9.0.0/16" in laptop.run(f"{setup} root@node-1 --subnet 10.9.0.0/16", exit_code=5)
    assert "named node-1" in laptop.run(f"{setup} root@node-1 root@{address(1)}", exit_code=5)
    assert (changed_files(hosts[0]), laptop.gary("context ls")) == (before, {"contexts": []})


def test_the_printed_rules_open_a_firewall_and_nat_is_recognized(scene):
    (_, _, third), laptop, setup = scene
    third.run(FIREWALL)
    output = laptop.run(f"{setup} root@node-1 root@node-3 --yes", exit_code=1)
    assert f"node-3 at {address(3)} is not reachable from node-1 on TCP 7947, UDP 51820;" in output
    assert "node-1 at" not in output
    assert "NAT" not in output
    third.run("\n".join(line for line in output.splitlines() if line.startswith("    nft")))
    (laptop.home / "other.deb").write_text("not a package")
    assert "cannot use the package on node-1" in laptop.run(
        "gary setup --package other.deb root@node-1 root@node-3 --yes", exit_code=1
    )

    third.run(NAT)
    output = laptop.run(f"{setup} root@node-1 root@node-3 --yes", exit_code=1)
    assert f"node-3 is behind NAT: its address is 192.168.9.3, but node-1 sees it as {address(3)}" in output
    assert "VPN" in output
    third.run("nft flush ruleset")


def test_hosts_with_only_ipv6_are_set_up_with_sudo_and_remembered(scene):
    hosts, laptop, setup = scene
    laptop.machine.run(["ip", "address", "add", "fd00::100/64", "dev", "eth0", "nodad"])
    for host in hosts:
        host.run(f"ip -4 address flush dev eth0; ip address add fd00::{host.number}/64 dev eth0 nodad")
        host.run("ip route add default via fd00::fe")
    sharing = f"ControlMaster auto\nControlPath {laptop.home}/%C\nControlPersist 60"
    laptop.configure_ssh({host.name: f"fd00::{host.number}" for host in hosts}, sharing)
    hosts[1].run("""
        apt-get install --yes sudo; useradd --create-home --groups sudo admin; echo admin:secret | chpasswd
        cp -r .ssh /home/admin; chown -R admin /home/admin; echo 'echo welcome' > /etc/ssh/sshrc
    """)
    laptop.run("ssh admin@node-2 true > /dev/null 2>&1")  # This master connection lacks the socket's group.
    assert "cannot become root on node-2" in laptop.run(f"{setup} admin@node-2 --yes", exit_code=5)

    screen = laptop.answering(f"{setup} admin@node-2 root@fd00::1", {"[sudo] password": "secret", "Continue?": "y"})
    print(screen)
    assert "secret" not in screen
    assert [node["address"] for node in laptop.gary("nodes")["nodes"]] == ["[fd00::1]:7946", "[fd00::2]:7946"]
    assert [grant["role"] for grant in laptop.gary("grant --list")["grants"]] == ["admin"]
    (laptop.home / "compose.yaml").write_text(APPLICATION)
    laptop.run("gary deploy compose.yaml")
    hosts[1].run("echo 'admin ALL=NOPASSWD: ALL' > /etc/sudoers.d/admin")


def test_a_host_with_its_own_cluster_is_refused_and_joins_once_it_is_empty(scene):
    hosts, laptop, setup = scene
    assert "gary --context other deploy" in laptop.run(f"{setup} root@node-3 --context other --yes")
    laptop.run("gary --context other deploy compose.yaml --name own")
    assert "it has its own applications (own)" in laptop.run(f"{setup} root@node-3 --yes", exit_code=5)
    hosts[2].run("systemctl stop gary")
    assert "it has its own applications (own)" in laptop.run(f"{setup} root@node-3 --yes", exit_code=5)
    laptop.run("gary --context other remove own; gary context rm other")

    hosts[0].run("systemctl stop ssh")
    assert "continuing without it" in laptop.run(f"{setup} root@node-3 --yes")
    hosts[0].run("systemctl start ssh")
    assert len(laptop.gary("nodes")["nodes"]) == len(laptop.gary("context ls")["contexts"][0]["hosts"]) == 3
    assert [row["steps"] for row in laptop.gary("setup --yes")["hosts"]] == [[], [], []]
    assert hosts[0].run("journalctl -u gary | grep -c 'now has the role admin'") == "1"


def test_a_host_that_has_lost_its_state_replaces_its_dead_node_and_stops_before_its_vpn(scene):
    (first, second, _), laptop, setup = scene
    old = first.gary("version")["node"]
    vpn = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\n"
    write_files(first.root, {"etc/systemd/system/wg-quick@eth0.service": vpn})
    first.run("systemctl kill -s KILL gary; systemctl mask --runtime --now gary; rm -r /var/lib/gary/*")
    first.run("systemctl unmask --runtime gary; systemctl start wg-quick@eth0")
    second.until("gary nodes | grep -w dead")
    assert f"expel the dead node {old[:8]}" in laptop.run(f"{setup} root@fd00::1 --yes")
    nodes = laptop.gary("nodes")["nodes"]
    assert [(row["node"], row["name"], row["status"]) for row in nodes[3:]] == [(old, "node-1", "expelled")]
    assert "wg-quick@eth0.service" in first.run("systemctl show --value -p After gary").split()
    assert [row["steps"] for row in laptop.gary("setup --dry-run")["hosts"]] == [[], [], []]


def test_an_uninstalled_host_hands_over_its_replicas(scene):
    hosts, laptop, _ = scene
    laptop.run("gary uninstall root@fd00::1 --yes")
    hosts[0].run("! command -v gary; ! pgrep sleep; test -s /etc/gary/gary.toml")
    assert [(row["state"], row["healthy"]) for row in laptop.gary("ps")["deployments"]] == [("whole", 2)]
    assert laptop.gary("context ls")["contexts"][0]["hosts"] == ["ssh://admin@node-2", "ssh://root@node-3"]


def test_declining_stops_at_a_service_with_host_access_and_then_reaches_all_hosts(scene):
    hosts, laptop, setup = scene
    assert "/web: it is a plain process" in laptop.run(f"{setup} --decline all --yes", exit_code=1)
    assert "declines" not in hosts[1].run("cat /etc/gary/gary.toml")
    (name,) = (row["name"] for row in laptop.gary("ps")["deployments"])
    laptop.run(f"gary remove {name}")
    laptop.run(f"{setup} --decline all --bind-dir /srv --yes")
    alive = [node for node in laptop.gary("nodes")["nodes"] if node["status"] == "alive"]
    assert [("all" in node["declines"], node["bind_dirs"], node["labels"]) for node in alive] == [
        (True, ["/srv"], {"zone": "a"})
    ] * 2
    (added,) = laptop.gary("setup root@fd00::1 --dry-run")["hosts"]
    assert "decline all host access except /srv" in added["steps"]


def test_an_upgrade_stops_at_the_first_problem_and_does_not_continue_unasked(scene):
    (_, second, third), laptop, setup = scene
    module, older = "/usr/lib/gary/lib/*/site-packages/gary/__init__.py", f"{OLDEST_PEER}-pre"
    pretend = f'sed -i \'/^__version__/s/".*"/"{older}"/\' {module}; systemctl restart gary'
    in_parallel(lambda host: host.run(pretend), [second, third])
    in_parallel(lambda host: host.until("gary nodes"), [second, third])
    check = f"grep -q {older} {module}"
    write_files(second.root, {"etc/systemd/system/gary.service.d/x.conf": f"[Service]\nExecStartPre=sh -c '{check}'\n"})

    assert "node-2" in laptop.run(f"{setup} --upgrade --yes --timeout 15", exit_code=1).splitlines()[-2]
    laptop.run(f"{setup} --upgrade --yes --timeout 2", exit_code=1)
    assert third.gary("version")["version"] == older

    second.run("rm /etc/systemd/system/gary.service.d/x.conf; systemctl daemon-reload")
    laptop.run(f"{setup} --upgrade --yes")
    assert third.gary("version")["version"] != older


def test_a_voter_joins_without_docker(scene):
    (first, second, _), laptop, setup = scene
    first.run("rm /etc/gary/gary.toml")
    assert "secrets" in laptop.run(f"{setup} --voter root@fd00::1 --yes")
    second.until("gary nodes | grep 'only votes'")
    first.run("! command -v dockerd")
    assert [row["steps"] for row in laptop.gary("setup --dry-run")["hosts"]] == [[], [], []]


def test_a_new_cluster_replaces_one_that_does_not_answer_which_stays_usable(scene):
    (first, *others), laptop, setup = scene
    old = laptop.gary("version")["cluster"]
    first.run("systemctl stop gary; rm -r /var/lib/gary/*; echo 'runtimes = [\"process\"]' > /etc/gary/gary.toml")
    laptop.configure_ssh({"node-2": "fd00::2", "node-3": "fd00::3"})
    in_parallel(lambda host: host.run("systemctl stop ssh"), others)
    screen = laptop.answering(f"{setup} root@fd00::1", {"cluster?": "y", "Continue?": "y"})
    assert ("gary --context default-old ps" in screen, "gary restore APP" in screen) == (True, True)
    others[0].run("systemctl start ssh")
    assert laptop.gary("--context default-old version")["cluster"] == old != laptop.gary("version")["cluster"]
