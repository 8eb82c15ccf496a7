"""An application with two busy databases, and a check that neither has lost a transaction that it acknowledged.

PostgreSQL is on an anonymous volume, and pgbench runs on another host. SQLite is on a bind mount, in WAL mode, and its
writer records each commit in a directory that all hosts share. Both services mount SQLite's directory, so they move
together.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import address
from tests.engines.requirement import postgresql, require_copying, require_programs

IMAGE = "databases:1"
SLOTS = ["db/1", "ledger/1"]
TIMEOUT_S = 90.0

POSTGRESQL = """
if [ ! -e /data/PG_VERSION ]; then
    chown nobody /data
    su nobody -c 'initdb -D /data -A trust --no-sync --no-locale'
    echo 'host all all all trust' >> /data/pg_hba.conf
fi
exec su nobody -c 'exec postgres -D /data -h 0.0.0.0 -k /tmp -c jit=off -c max_wal_size=128MB'
"""
_SQLITE = """
{
    echo "PRAGMA busy_timeout = 10000; PRAGMA journal_mode = WAL;
        CREATE TABLE IF NOT EXISTS history (id INTEGER PRIMARY KEY, delta, filler);
        CREATE TABLE IF NOT EXISTS account AS SELECT 0 AS balance;"
    while sleep 0.05; do
        echo "BEGIN IMMEDIATE; INSERT INTO history VALUES (NULL, $$RANDOM, randomblob(3000));
            UPDATE account SET balance = balance + (SELECT delta FROM history WHERE id = last_insert_rowid());
            COMMIT; SELECT 'committed ' || last_insert_rowid();"
    done
} | sqlite3 -bail /ledger/ledger.db >> /commits/log
"""
BALANCES = """SELECT (SELECT count(*) FROM pgbench_history), (SELECT sum(delta) FROM pgbench_history),
    (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
    (SELECT sum(bbalance) FROM pgbench_branches)"""
_LEDGER = "SELECT count(*), max(id), sum(delta), (SELECT balance FROM account) FROM history; PRAGMA integrity_check"


class Databases:
    """The application ``shop``. It may run on the ``servers``, each of which has its own ``project`` directory."""

    def __init__(self, hosts: Cluster, servers: Sequence[Host], client: Host, project: Path, commits: Path) -> None:
        self._hosts = hosts
        self._servers = servers
        self._client = client
        self._commits = commits
        self._programs = Path(postgresql()[0]).parent
        self._acknowledged = 0
        self._were_two = False
        self.ledger = project / "ledger"
        self.url = (
            f"postgresql://nobody@{','.join(address(host.number) for host in servers)}/postgres?connect_timeout=2"
            "&keepalives_idle=1&keepalives_interval=1&keepalives_count=3&tcp_user_timeout=4000"
        )

    def deploy(self, scale: int) -> None:
        """Deploy, and create pgbench's tables, which take 15 MB for each unit of ``scale``."""
        archive = image_archive(*postgresql(), "sqlite3")
        in_parallel(lambda host: host.engine.import_image(archive, IMAGE), self._servers)
        self.ledger_of(self._servers[0]).mkdir()
        shared = f"{self.ledger}:/ledger"
        services = {
            "db": _service(POSTGRESQL, "SIGINT", "/data", shared),
            "ledger": _service(_SQLITE, "SIGKILL", shared, f"{self._commits}:/commits"),
        }
        self._hosts.deploy(self._servers[0], {"name": "shop", "services": services})
        self._hosts.eventually(lambda: self._query("SELECT 1"), TIMEOUT_S, "PostgreSQL has started")
        self._client.machine.run([self.program("pgbench"), "-iq", "-I", "dtGp", f"-s{scale}", self.url], timeout_s=900)

    def program(self, name: str) -> str:
        return str(self._programs / name)

    def ledger_of(self, host: Host) -> Path:
        """Return a host's directory for SQLite, as seen from outside."""
        return self.ledger.parent.with_name(host.name) / self.ledger.name

    @contextlib.contextmanager
    def under_load(self, per_s: int = 50) -> Iterator[None]:
        is_over = threading.Event()
        command = [self.program("pgbench"), "--no-vacuum", "--time=2", f"--rate={per_s}", self.url]

        def run() -> None:
            while not is_over.wait(0.1):
                ended = subprocess.run(self._client.machine.entering(command), capture_output=True, check=False)
                self._acknowledged += sum(map(int, re.findall(rb"actually processed: (\d+)", ended.stdout)))
                with contextlib.suppress(OSError):  # A host is being powered off.
                    self._were_two |= self._runs_twice()

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()

    def check(self, home: Host) -> None:
        """Under load: wait until both databases commit on ``home``, and assert that they have lost nothing."""
        self._hosts.eventually(
            lambda: self._hosts.running(self._servers) == {h.name: SLOTS if h is home else [] for h in self._servers},
            TIMEOUT_S,
            f"the databases run only on {home}",
        )
        before = self._acknowledged, len(self._committed())
        self._hosts.eventually(
            lambda: self._acknowledged > before[0] and len(self._committed()) > before[1], TIMEOUT_S, "both commit"
        )
        acknowledged, committed = self._acknowledged, self._committed()
        count, *balances = self._hosts.eventually(lambda: self._query(BALANCES), TIMEOUT_S, "PostgreSQL answers")
        assert int(count) >= acknowledged
        assert len(set(balances)) == 1, balances
        output = home.machine.run(["sqlite3", "-cmd", ".timeout 10000", str(self.ledger / "ledger.db"), _LEDGER])
        rows, last, deltas, balance, integrity = re.split(r"[|\n]", output.strip())
        assert committed == sorted(set(committed)), "an ID was committed twice, so its first commit was lost"
        assert (rows, deltas, integrity) == (last, balance, "ok")
        assert int(last) >= committed[-1]
        assert not self._were_two, "two hosts ran the databases at once"

    def _runs_twice(self) -> bool:
        """Whether one server runs a container throughout a moment at which the other one runs one."""
        first, second = self._servers
        before = {container.id for container in first.running()}
        return bool(before and second.running() and before & {container.id for container in first.running()})

    def _committed(self) -> list[int]:
        return [int(id) for id in re.findall(r"committed (\d+)\n", (self._commits / "log").read_text())]

    def _query(self, sql: str) -> list[str]:
        command = self._client.machine.entering([self.program("psql"), "-Atc", sql, self.url])
        output = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
        return output.split("|") if output else []


def _service(script: str, stop_signal: str, *volumes: str) -> dict[str, Any]:
    return {
        "image": IMAGE,
        "command": ["sh", "-ec", script],
        "network_mode": "host",
        "stop_signal": stop_signal,
        "stop_grace_period": "60s",
        "volumes": list(volumes),
    }


@contextlib.contextmanager
def databases(hosts: Cluster, scale: int = 1) -> Iterator[Databases]:
    """Start agents on the first two hosts, and deploy the databases on the first one. The third is the client."""
    require_copying()
    require_programs("sqlite3")
    # Gary does not copy a bind mount in /tmp.
    with hosts.own_directories() as project, tempfile.TemporaryDirectory(dir="/tmp") as commits:
        deployed = Databases(hosts, hosts.start_agents(2), hosts.hosts[2], project, Path(commits))
        try:
            deployed.deploy(scale)
            yield deployed
        finally:
            for host in hosts.hosts[:2]:  # The writers must end before their directories are removed.
                host.agent.kill()
                if host.is_on:
                    host.engine.remove_everything()
