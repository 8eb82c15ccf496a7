"""An application with a database on booted hosts, judged by what a client outside the cluster gets."""

import contextlib
import itertools
import time

import yaml

from tests.engines.bank import IMAGE, POSTGRESQL, Session
from tests.engines.clients import PAUSE_S, asking
from tests.engines.engines import image_archive
from tests.engines.outside import in_namespace
from tests.engines.requirement import postgresql
from tests.installing import readme

ROWS_PER_CONNECTION = 20
"""Each connection starts two processes, which costs far more than a row."""
DATABASE = POSTGRESQL.service("data:/data")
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


def load_image(host):
    (host.root / "root/image.tar").write_bytes(image_archive(*postgresql()))
    host.run(f"docker import image.tar {IMAGE}")


def leftovers(host):
    return host.run("""
        findmnt --list --noheadings --output TARGET | grep gary || true
        ps -eo comm | grep -v ^kworker | grep -E 'gary|wireguard-go|postgres|docker-proxy' || true
        { nft list tables; iptables --list-rules; } | grep '^table.*gary\\|GARY-' || true
        ip -brief link show type veth | grep gary || true
        find /usr/bin /usr/lib /run /etc/systemd -maxdepth 3 -name '*gary*'
    """)
