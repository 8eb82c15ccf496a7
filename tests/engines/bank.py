"""The application ``bank``: replicated databases under a load of balance transfers, and checks of their data.

Each database's container serves its SQL shell on a published port, so that one client works for all of them. The shell
first sends a random ID of the container's run. Clients are threads on two hosts without an agent, and try each server
in turn.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import random
import socket
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gary.volumes.replication.store_directory import INCOMING
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.mariadb import mariadb_layer
from tests.engines.namespaces import address, enter_network
from tests.engines.outside import in_namespace
from tests.engines.releases import PRESENT, Release
from tests.engines.requirement import postgresql, require_btrfs, require_programs

IMAGE = "bank:1"
TIMEOUT_S = 120.0
EVERY_S = 5
MAX_DATA_LOSS_S = 3 * EVERY_S
FAILOVER = {"replicate": {"every": f"{EVERY_S}s"}, "partition": "failover"}
_ACCOUNTS = 20
_PAUSE_S = 0.2
_ANSWER_S = 4.0
_WRONG_BALANCES = """SELECT count(*) FROM accounts WHERE balance <>
    (SELECT coalesce(sum(amount), 0) FROM transfers WHERE payee = accounts.id)
    - (SELECT coalesce(sum(amount), 0) FROM transfers WHERE payer = accounts.id);"""


@dataclass(frozen=True, slots=True)
class Database:
    """``server`` and ``shell`` are scripts. ``verify`` is SQL that checks the files, and prints ``verified``."""

    name: str
    port: int
    server: str
    stop_signal: str
    shell: str
    verify: str
    verified: tuple[str, ...]
    begin: str = "BEGIN"
    directory: str = "/data"

    @property
    def slot(self) -> str:
        return f"{self.name}/1"

    def service(self, *volumes: str) -> dict[str, Any]:
        script = f"""cat /proc/sys/kernel/random/uuid > /tmp/run
            nc -ll -p {self.port} -e sh -c 'cat /tmp/run; exec {self.shell}' &
            {self.server}"""
        return {
            "image": IMAGE,
            "command": ["sh", "-ec", script],
            "ports": [f"{self.port}:{self.port}"],
            "stop_signal": self.stop_signal,
            "restart": "always",
            "volumes": list(volumes),
        }


POSTGRESQL = Database(
    "postgresql",
    7001,
    """if [ ! -e /data/PG_VERSION ]; then
        chown nobody /data
        su nobody -c 'initdb -D /data -A trust --no-sync --no-locale --wal-segsize=1'
    fi
    exec su nobody -c 'exec postgres -D /data -h "" -k /tmp -c jit=off -c max_wal_size=16MB'""",
    "SIGINT",
    "psql -qAt -v ON_ERROR_STOP=1 -h /tmp -U nobody postgres",
    """SET enable_seqscan = off; SELECT count(id) AS indexed FROM transfers WHERE id > 0 \\gset
    SET enable_seqscan = on; SET enable_indexscan = off; SET enable_bitmapscan = off;
    SELECT count(*) = :indexed FROM transfers;""",
    ("t",),
    "BEGIN ISOLATION LEVEL REPEATABLE READ",
)
MARIADB = Database(
    "mariadb",
    7002,
    # A new InnoDB data directory survives a crash only after its first clean shutdown.
    """set -- --no-defaults --user=root --datadir=/maria --innodb-log-file-size=8M --innodb-buffer-pool-size=32M
    [ -e /maria/bank ] || echo 'CREATE DATABASE bank;' | mariadbd "$$@" --bootstrap
    exec mariadbd "$$@" --socket=/tmp/socket --skip-grant-tables --skip-networking""",
    "SIGTERM",
    "mariadb --no-defaults --socket=/tmp/socket --unbuffered --batch --skip-column-names bank",
    "CHECK TABLE accounts, transfers;",
    ("bank.accounts\tcheck\tstatus\tOK", "bank.transfers\tcheck\tstatus\tOK"),
    directory="/maria",
)
SQLITE = Database(
    "sqlite",
    7003,
    "sqlite3 /data/bank.db 'PRAGMA journal_mode = WAL'; wait",
    "SIGKILL",
    'sqlite3 -bail -batch -cmd ".timeout 10000" /data/bank.db',
    "PRAGMA integrity_check;",
    ("ok",),
)


class Session:
    """A connection to a database's shell. Its methods raise ``OSError``, also after an error in the SQL."""

    def __init__(self, server: Host, database: Database, timeout_s: float) -> None:
        self._socket = socket.create_connection((address(server.number), database.port), 1.0)
        self._lines = self._socket.makefile("r")
        try:
            self.run = self._line()
        except OSError:
            self.close()
            raise
        self._socket.settimeout(timeout_s)

    def execute(self, sql: str) -> list[str]:
        self._socket.sendall(f"{sql}\nSELECT 'end';\n".encode())
        return list(iter(self._line, "end"))

    def close(self) -> None:
        self._lines.close()
        self._socket.close()

    def _line(self) -> str:
        if not (line := self._lines.readline()).endswith("\n"):
            raise ConnectionResetError("the shell has ended")
        return line[:-1]


@dataclass(frozen=True, slots=True)
class Acknowledged:
    id: int
    began_at: float
    at: float
    run: str
    client: Host


class Bank:
    """The application on the ``servers``. ``acknowledged``: each database's commits, in the order of their arrival."""

    def __init__(self, hosts: Cluster, servers: Sequence[Host], databases: Sequence[Database], project: Path) -> None:
        self.hosts = hosts
        self.servers = servers
        self.clients = hosts.hosts[-2:]
        self.databases = databases
        self.project = project
        self.acknowledged: dict[Database, list[Acknowledged]] = {database: [] for database in databases}
        self._lost: set[int] = set()
        self._ids = itertools.count(1)
        self._answered = servers[0]

    def deploy(
        self, volumes: Mapping[Database, Sequence[str]], settings: Mapping[str, Any], *, are_apart: bool = False
    ) -> None:
        """Deploy from the first server. ``settings`` are each service's ``x-gary``."""
        services = {d.name: {**d.service(*volumes[d]), "x-gary": dict(settings)} for d in volumes}
        for name, service in services.items() if are_apart else ():
            service["x-gary"]["group"] = name
        sources = {volume.partition(":")[0] for each in volumes.values() for volume in each}
        file = {"name": "bank", "services": services, "volumes": {name: {} for name in sources if name.isalpha()}}
        path = self.project / "compose.yaml"
        self.servers[0].machine.outside(path).write_bytes(self.hosts.write(file).read_bytes())
        self.servers[0].agent.gary("deploy", str(path))

    def deploy_together(self, settings: Mapping[str, Any]) -> None:
        """Give each database a named volume. MariaDB shares none with the others, and joins their group by default."""
        common = {d: [] if d is MARIADB else ["common:/common"] for d in self.databases}
        self.deploy({d: [f"{d.name}:{d.directory}", *common[d]] for d in self.databases}, settings)

    @contextlib.contextmanager
    def under_load(self) -> Iterator[None]:
        """Create the tables, and let each client transfer money in each database."""
        accounts = ", ".join(f"({id}, 0)" for id in range(_ACCOUNTS))
        for database in self.databases:
            self.query(database, "")
            self.query(
                database,
                f"""CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER);
                CREATE TABLE transfers (id INTEGER PRIMARY KEY, payer INT, payee INT, amount INT, note TEXT);
                INSERT INTO accounts VALUES {accounts};""",
            )
        is_over = threading.Event()
        pairs = itertools.product(self.clients, self.databases)
        threads = [threading.Thread(target=self._transfer, args=(*pair, is_over)) for pair in pairs]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            is_over.set()
            for thread in threads:
                thread.join()

    def _transfer(self, client: Host, database: Database, is_over: threading.Event) -> None:
        enter_network(client.machine.network)
        rng, servers = random.Random(client.number), itertools.cycle(self.servers)
        while not is_over.wait(_PAUSE_S):
            # Each fault breaks connections. The client then tries the next server.
            with contextlib.suppress(OSError), contextlib.closing(Session(next(servers), database, _ANSWER_S)) as shell:
                while not is_over.wait(_PAUSE_S):
                    id, amount, began_at = next(self._ids), rng.randint(-100, 100), time.monotonic()
                    payer, payee = sorted(rng.sample(range(_ACCOUNTS), 2))
                    shell.execute(
                        f"""BEGIN; UPDATE accounts SET balance = balance - ({amount}) WHERE id = {payer};
                        INSERT INTO transfers VALUES ({id}, {payer}, {payee}, {amount}, '{rng.randbytes(500).hex()}');
                        UPDATE accounts SET balance = balance + ({amount}) WHERE id = {payee}; COMMIT;"""
                    )
                    self.acknowledged[database].append(Acknowledged(id, began_at, time.monotonic(), shell.run, client))

    def query(self, database: Database, sql: str) -> list[str]:
        """Run ``sql`` from the first client, as soon as any server answers."""
        servers = itertools.cycle([self._answered, *self.servers])

        def attempt() -> tuple[list[str]]:
            with contextlib.closing(Session(server := next(servers), database, TIMEOUT_S)) as shell:
                self._answered = server
                return (shell.execute(sql),)

        network = self.clients[0].machine.network
        return self.hosts.eventually(lambda: in_namespace(network, attempt), TIMEOUT_S, f"{database.name} answers")[0]

    def home(self, *databases: Database, among: Sequence[Host] = ()) -> Host:
        """Wait until the ``databases``, by default all, run on the same one of the hosts ``among``, and return it."""
        slots, among = {database.slot for database in databases or self.databases}, among or self.servers

        def only_host() -> Host | None:
            running = self.hosts.running(among)
            found = [host for host in among if slots & set(running[host.name])]
            return found[0] if len(found) == 1 and slots <= set(running[found[0].name]) else None

        home = self.hosts.eventually(only_host, TIMEOUT_S, f"{sorted(slots)} run on one of {among}")
        assert home is not None
        return home

    def others(self, host: Host) -> list[Host]:
        return [server for server in self.servers if server is not host]

    def protected_home(self) -> Host:
        """Return the home, once three nodes vote and all servers have a new copy."""
        home = self.home()

        def three_vote() -> bool:
            (group,) = home.agent.ask("/v1/deployments/bank")["replication"]
            return len(group["voters"]) == 3

        self.hosts.eventually(three_vote, TIMEOUT_S, "three nodes vote")
        self.wait_for_copies()
        return home

    @contextlib.contextmanager
    def failing_over(self, step: str) -> Iterator[Host]:
        """Yield the home for a fault. Then expect another host to take over, with a loss within the bound."""
        home = self.protected_home()
        began_at, runs = time.monotonic(), self.runs()
        yield home
        self.home(among=self.others(home))
        self.wait_for_commits(not_in=runs)
        self.check(step, may_lose_since=began_at - MAX_DATA_LOSS_S)
        self.check_one_moment(runs)

    def runs(self) -> list[str]:
        """Return the run of each database that acknowledged its last commit."""
        return [commits[-1].run for commits in self.acknowledged.values()]

    def wait_for_commits(self, *, not_in: Sequence[str] = ()) -> None:
        """Wait until each database acknowledges a commit, in a run other than ``not_in``."""
        now = time.monotonic()

        def all_commit() -> bool:
            return all(each and each[-1].at > now and each[-1].run not in not_in for each in self.acknowledged.values())

        self.hosts.eventually(all_commit, TIMEOUT_S, "all databases commit")

    def check(self, step: str, *, may_lose_since: float = math.inf) -> None:
        """Wait until all databases commit. Assert that they are consistent, and have had one writer at a time.

        Only commits after the monotonic time ``may_lose_since`` may be missing. ``step`` names the printed figures.
        """
        self.wait_for_commits()
        for database in self.databases:
            commits = list(self.acknowledged[database])
            runs = [run for run, _ in itertools.groupby(commit.run for commit in commits)]
            assert len(runs) == len(set(runs)), f"{step}: {database.name} committed after its successor had"
            assert self.query(database, _WRONG_BALANCES) == ["0"], f"{step}: {database.name} has wrong balances"
            verified = self.query(database, f"{database.begin}; {database.verify}")
            assert tuple(verified) == database.verified, f"{step}: {database.name} is damaged"
            present = set(map(int, self.query(database, "SELECT id FROM transfers;")))
            lost = [commit for commit in commits if commit.id not in present and commit.id not in self._lost]
            assert not lost or lost[0].at > may_lose_since, f"{step}: {database.name} lost {len(lost)} commits"
            self._lost.update(commit.id for commit in lost)
            pauses = [b.at - a.at for a, b in itertools.pairwise(commits) if a.run != b.run]
            lost_s = lost[-1].at - lost[0].at if lost else 0.0
            last_pause = f"last restart took {pauses[-1]:.1f} s" if pauses else "no restart"
            print(f"{step}: {database.name}: run {len(runs)}, {last_pause}, lost {lost_s:.1f} s", flush=True)

    def check_one_moment(self, runs: Sequence[str]) -> None:
        """Assert, after ``check``, that no database kept a commit of ``runs`` that began after another was lost."""
        commits = [commit for each in self.acknowledged.values() for commit in list(each) if commit.run in runs]
        lost_at = min((commit.at for commit in commits if commit.id in self._lost), default=math.inf)
        kept_at = max(commit.began_at for commit in commits if commit.id not in self._lost)
        assert kept_at < lost_at, f"the databases went back to moments that are {kept_at - lost_at:.1f} s apart"

    def snapshots(self, host: Host) -> set[Path]:
        """Return the complete snapshots on a host, as paths below its image."""
        root = host.machine.outside(host.agent.directory / "replication")
        return {path.relative_to(root) for path in root.glob("*/groups/*/snapshots/[0-9a-f]*")}

    def is_receiving(self, host: Host, name: str) -> bool:
        """Whether the file ``name`` is part of a snapshot that the host has not yet received completely."""
        root = host.machine.outside(host.agent.directory / "replication")
        return any(any(path.rglob(name)) for path in root.glob(f"*/groups/*/snapshots/{INCOMING}"))

    def wait_for_copies(self, groups: int = 1) -> None:
        """Wait until all servers have the same snapshot of each group, and it was taken after this call."""
        old = set[Path]().union(*map(self.snapshots, self.servers))

        def are_copied() -> bool:
            for host in self.servers:  # Data that does not change gets no snapshot.
                for live in host.machine.outside(host.agent.directory / "replication").glob("*/groups/*/live"):
                    with contextlib.suppress(OSError):  # A former home deletes it, and a full disk refuses.
                        os.utime(live)
            return len({path.parent for path in set.intersection(*map(self.snapshots, self.servers)) - old}) == groups

        self.hosts.eventually(are_copied, TIMEOUT_S, "all servers have a new snapshot")


@contextlib.contextmanager
def bank(hosts: Cluster, *databases: Database, servers: int = 3, release: Release = PRESENT) -> Iterator[Bank]:
    """Start agents on the first hosts, and give them the image. Nothing is deployed yet."""
    require_btrfs()
    require_programs("sqlite3", "nft")
    archive = image_archive("sqlite3", *(postgresql() if POSTGRESQL in databases else ()))
    above = [mariadb_layer()] if MARIADB in databases else []
    in_parallel(lambda host: host.engine.import_image(archive, IMAGE, above=above), hosts.hosts[:servers])
    with hosts.own_directories() as project:
        try:
            yield Bank(hosts, hosts.start_agents(servers, release=release), databases, project)
        finally:
            for host in hosts.hosts[:servers]:  # The writers must end before their directories are removed.
                host.agent.kill()
                if host.is_on:
                    host.engine.remove_everything()
