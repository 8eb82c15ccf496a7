"""Three hosts that were set up with only the README's commands support the README's features.

The tests share the hosts. Each deploys its own application, and judges it by what a client outside the cluster gets.
"""

import contextlib
import itertools
import re
import shutil
import time
from functools import partial

import pytest
import yaml

from gary import __version__
from simulations.releases.archive import releases
from tests.engines.bank import IMAGE, POSTGRESQL, Session
from tests.engines.clients import PAUSE_S, asking, web_page
from tests.engines.engines import image_archive
from tests.engines.hosts import in_parallel
from tests.engines.namespaces import address
from tests.engines.outside import in_namespace
from tests.engines.requirement import postgresql, require_btrfs
from tests.inboxes import mail_server, webhook
from tests.installing import readme
from tests.installing.booted_hosts import CLIENT, booted_hosts
from tests.installing.debian import released_package
from tests.installing.laptop import laptop_for

pytestmark = [pytest.mark.engine, pytest.mark.booted, pytest.mark.timeout(2400)]

NOTICED_S = 30.0
ROWS_PER_CONNECTION = 20
"""Each connection starts two processes, which costs far more than a row."""
INSTALL = "apt install --no-install-recommends ./gary_*.deb"
DATABASE = POSTGRESQL.service("data:/data")
MIGRATION = {
    "image": IMAGE,
    "command": ["sh", "-c", f"echo 'CREATE TABLE migrated (); SELECT 1;' | nc db {POSTGRESQL.port} | grep -x 1"],
    "deploy": {"mode": "replicated-job"},
}
_numbers = itertools.count(1)


class Shop:
    """An application with the PostgreSQL service ``db``. ``commits``: the ID, time and run of each acknowledged row."""

    def __init__(self, hosts, laptop):
        self.name = f"shop{next(_numbers)}"
        self.hosts = hosts
        self.first = hosts[0]
        self.commits = []
        self.laptop = laptop
        self._client = laptop.machine
        self._ids = itertools.count(1)

    def write(self, services, top=None):
        file = {"name": self.name, "services": services, "volumes": {"data": {}}, **(top or {})}
        self.first.write("compose.yaml", yaml.safe_dump(file))
        (self.laptop.home / "compose.yaml").write_text(yaml.safe_dump(file))

    def deploy(self, services, top=None, source=None):
        self.write(services, top)
        (source or self.laptop).run(readme.DEPLOY)
        self.query("CREATE TABLE IF NOT EXISTS orders (id INTEGER);")

    def _try(self, sql):
        """Return the host that answers, the run of its container and the rows, or None."""
        for host in (host for host in self.hosts if host.is_on):
            with contextlib.suppress(OSError), contextlib.closing(Session(host, POSTGRESQL, 10.0)) as shell:
                return host, shell.run, shell.execute(sql)
        return None

    def query(self, sql):
        host = next(host for host in self.hosts if host.is_on)
        return host.eventually(lambda: in_namespace(self._client.network, lambda: self._try(sql)), f"answer to {sql}")

    def home(self):
        return self.query("")[0]

    def rows(self):
        return set(map(int, self.query("SELECT id FROM orders;")[2]))

    def under_load(self):
        return asking(self._client, "orders", self._insert)

    def _insert(self):
        """Insert some rows on a new connection. An ID is missing from ``commits`` if that fails."""
        id = next(self._ids)
        for host in (host for host in self.hosts if host.is_on):
            with contextlib.suppress(OSError), contextlib.closing(Session(host, POSTGRESQL, 10.0)) as shell:
                while True:
                    shell.execute(f"INSERT INTO orders VALUES ({id});")
                    self.commits.append((id, time.monotonic(), shell.run))
                    if id % ROWS_PER_CONNECTION == 0:
                        return
                    id = next(self._ids)
                    time.sleep(PAUSE_S)

    def wait_for_commits(self):
        count = len(self.commits)
        self.home().eventually(lambda: len(self.commits) > count + 5, "more commits")

    def lost(self, step):
        """Return the times of the acknowledged rows that are missing, and print figures."""
        self.wait_for_commits()
        commits, rows = list(self.commits), self.rows()
        lost = [at for id, at, _ in commits if id not in rows]
        pause_s = max(b[1] - a[1] for a, b in itertools.pairwise(commits))
        print(f"{step}: lost {len(lost)} of {len(commits)} rows, longest pause {pause_s:.1f} s")
        return lost

    def wait_for_copies(self):
        """Wait until all hosts vote, and both holders have a snapshot that was taken after this call."""
        began_at = time.monotonic()

        def are_copied():
            passed_s = time.monotonic() - began_at
            (group,) = self.first.gary(f"status {self.name}")["replication"]
            new = [copy for copy in group["copies"] if copy["age_s"] is not None and copy["age_s"] + 1 < passed_s]
            return (len(new), len(group["voters"]), group["problems"]) == (2, 3, [])

        self.first.eventually(are_copied, "two new copies and three voters")


@pytest.fixture(scope="module")
def cluster(system):
    require_btrfs()
    with booted_hosts(system, 3) as (hosts, client), laptop_for(hosts, client) as laptop:
        first, began_at = hosts[0], time.monotonic()
        print(laptop.answering(readme.SETUP, {"Continue?": "y"}), f"set up in {time.monotonic() - began_at:.0f} s")
        (first.root / "root/image.tar").write_bytes(image_archive(*postgresql()))
        first.run(f"docker import image.tar {IMAGE}")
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


def test_a_database_fails_over_with_two_lines_when_its_host_loses_power_and_a_message_says_so(shop):
    shop.deploy({"db": DATABASE | readme.FAILOVER})
    server, opener = address(CLIENT), partial(in_namespace, shop.laptop.machine.network)
    with shop.under_load(), webhook(server, opener) as hook, mail_server(server, opener) as mail:
        shop.laptop.run(f"""
            gary notify add --name hook http://{server}:{hook.port}/
            gary notify add --name mail 'mailto://{server}:{mail.port}?from=gary@example.org&to=you@example.org'
        """)
        shop.wait_for_commits()
        copied_at = time.monotonic()
        shop.wait_for_copies()
        shop.deploy({"db": DATABASE | readme.FAILOVER, "migrate": MIGRATION})
        home, lost_at = shop.home(), time.monotonic()
        home.power_off()
        assert all(at > copied_at for at in shop.lost("power loss"))
        assert shop.query("SELECT count(*) FROM pg_tables WHERE tablename = 'migrated';")[2] == ["1"]
        letters = [
            shop.home().eventually(partial(inbox.find, f"{home} is down"), "a message") for inbox in (hook, mail)
        ]
        print(f"messages after {[round(letter.at - lost_at, 1) for letter in letters]} s")
        assert all("Run: gary nodes" in letter.body for letter in letters)
    shop.laptop.run("gary notify remove hook; gary notify remove mail")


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
        shop.first.run(f"{readme.DEPLOY} --detach")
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


def leftovers(host):
    return host.run("""
        findmnt --list --noheadings --output TARGET | grep gary || true
        ps -eo comm | grep -E 'gary|wireguard-go|postgres|docker-proxy' || true
        { nft list tables; iptables --list-rules; } | grep '^table.*gary\\|GARY-' || true
        ip -brief link show type veth | grep gary || true
        find /usr/bin /usr/lib /run /etc/systemd -maxdepth 3 -name '*gary*'
    """)


def test_an_uninstall_leaves_no_mount_and_a_new_setup_brings_the_data_back(shop, system):
    laptop, (package,) = shop.laptop, system.glob("root/gary_*.deb")
    shop.deploy({"db": DATABASE | readme.FAILOVER})
    shop.wait_for_copies()
    shop.query("INSERT INTO orders VALUES (1);")
    assert all("/groups" in leftovers(host) for host in shop.hosts)

    assert f"These applications stop: {shop.name}" in laptop.run("gary uninstall --yes")
    assert [leftovers(host) for host in shop.hosts] == ["", "", ""]
    assert laptop.gary("context ls") == {"contexts": []}

    assert "joining" not in laptop.run(f"{readme.SETUP} --package {package} --yes")
    assert shop.rows() == {1}


def test_an_upgrade_from_the_last_release_under_load_loses_no_request(cluster, system):
    """This test comes last, because it replaces the cluster."""
    (hosts, laptop), (package,) = cluster, system.glob("root/gary_*.deb")
    first, *others = hosts
    laptop.run("gary uninstall --yes")
    for host in hosts:
        shutil.copy(released_package(releases()[-1], system), host.root / "old.deb")
    in_parallel(lambda host: host.run("rm -r /var/lib/gary; apt install --yes --no-install-recommends /old.deb"), hosts)
    in_parallel(lambda host: host.until("gary nodes"), hosts)
    for host in others:
        host.run(f"echo {first.gary('invite')['token']} | gary join --token-file -")
    shop = Shop(hosts, laptop)
    web = {
        "image": IMAGE,
        "command": ["sh", "-c", "mkdir /www; echo shop > /www/index.html; exec httpd -f -h /www"],
        "stop_signal": "SIGKILL",
        "ports": [{"target": 80, "published": 8080, "mode": "ingress"}],
        "deploy": {"replicas": 2},
    }
    notes = {"image": IMAGE, "command": ["sleep", "100000"], "stop_signal": "SIGKILL"}
    notes["volumes"] = ["/usr/local/notes:/notes"]
    shop.deploy({"db": DATABASE | readme.FAILOVER, "web": web, "notes": notes}, source=first)
    shop.wait_for_copies()
    assert "add --upgrade" in laptop.run(f"{readme.SETUP} --yes", exit_code=5)

    with shop.under_load(), contextlib.ExitStack() as stack:
        pages = (web_page(address(host.number), 8080, b"shop\n") for host in hosts)
        clients = [stack.enter_context(asking(laptop.machine, "page", page)) for page in pages]
        shop.wait_for_commits()
        output = laptop.run(f"{readme.SETUP} --upgrade --package {package} --yes")
        assert re.findall(r"^  shop\d*/(.*)", output, re.MULTILINE) == ["notes: /usr/local/notes"], output
        assert {node["version"] for node in laptop.gary("upgrade --finish")["nodes"]} == {__version__}
        assert shop.lost(f"upgrade from {releases()[-1]}") == []
    ids = [id for id, _, _ in shop.commits]
    assert ids == list(range(1, len(ids) + 1)), "no insert has failed"
    assert [client.failures for client in clients] == [[], [], []]
    print(f"{sum(client.answered for client in clients)} pages")
    assert len({run for _, _, run in shop.commits}) == 1
