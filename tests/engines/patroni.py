"""Runs the files in ``docs/operating/patroni`` on three hosts, with a client that commits numbered rows."""

from __future__ import annotations

import contextlib
import io
import itertools
import json
import re
import shlex
import subprocess
import tarfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.engines.clients import asking
from tests.engines.engines import POSTGRES_UID, image_archive
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import CommandError, run
from tests.engines.networked import Inside
from tests.engines.requirement import require_packages

DIRECTORY = Path(__file__).parents[2] / "docs" / "operating" / "patroni"
GUIDE = DIRECTORY.with_suffix(".md")
IMAGE = "postgres-patroni"
PATIENCE_S = 240.0
PROGRAMS = Path("/usr/lib/postgresql/15/bin")
ROWS_PER_CONNECTION = 20

_ETCD_UID = 102
_NEEDED_DEPENDENCY = re.compile(r"(lib)?python3.*|postgresql-client-15|tzdata")
_UNUSED_FILE = re.compile(
    r"/usr/share/(doc|man|locale)/|/zoneinfo/(right|posix)/|/bitcode/|/postmaster$|llvmjit|sitecustomize"
)


def archive() -> bytes:
    """Return a root file system with the installed files of the packages that the guide's Dockerfile names."""
    (line,) = re.findall(r"--no-install-recommends ([^\\]+)", (DIRECTORY / "Dockerfile").read_text())
    require_packages(*line.split(), "curl")
    listed = run(["dpkg-query", "--listfiles", *_with_dependencies(line.split())]).splitlines()
    files = [Path(name) for name in listed if Path(name).is_file() and not _UNUSED_FILE.search(name)]
    # Without compiled modules, each start of Patroni takes seconds longer.
    caches = {file.with_name("__pycache__") for file in files if file.suffix == ".py"}
    binaries = [str(file) for file in files if file.suffix == ".so" or file.parent == PROGRAMS]
    libraries = map(Path, re.findall(r"(/\S+) \(0x", run(["ldd", "/usr/bin/python3", *binaries])))
    buffer = io.BytesIO(image_archive())
    with tarfile.open(fileobj=buffer, mode="a", dereference=True) as image:
        for path in sorted({*files, *filter(Path.exists, caches), *libraries, Path("/usr/lib/locale/C.utf8")}):
            image.add(path)
    return buffer.getvalue()


def _with_dependencies(packages: Sequence[str]) -> set[str]:
    """Add the dependencies that have modules, programs or data that the members use. ``ldd`` finds the libraries."""
    lines = run(["dpkg-query", "--show", "--showformat=${Package} ${Depends} ${Pre-Depends}\n"]).splitlines()
    installed = {name: others for name, *others in (re.findall(r"[\w.+-]+", line) for line in lines)}
    found, new = set[str](), set(packages)
    while new:
        found |= new
        dependencies = {other for name in new for other in installed[name] if other in installed}
        new = set(filter(_NEEDED_DEPENDENCY.fullmatch, dependencies)) - found
    return found


def _users_layer() -> bytes:
    """Return the users and directories that the packages' installation scripts create."""
    users = f"root:x:0:0::/:\npostgres:x:{POSTGRES_UID}:65534::/var/lib/postgresql:\netcd:x:{_ETCD_UID}:65534::/:\n"
    owners = {"var/lib/postgresql": POSTGRES_UID, "var/run/postgresql": POSTGRES_UID, "var/lib/etcd": _ETCD_UID}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as layer:
        entry = tarfile.TarInfo("etc/passwd")
        entry.size = len(users)
        layer.addfile(entry, io.BytesIO(users.encode()))
        for name, uid in owners.items():
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode, entry.uid = tarfile.DIRTYPE, 0o755, uid
            layer.addfile(entry)
    return buffer.getvalue()


def guide_commands(heading: str) -> list[str]:
    """Return the commands in a section of the guide, without the word ``gary``."""
    section = GUIDE.read_text().partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"^\$ gary (.*)$", section, re.MULTILINE)


class Patroni:
    """Three ``hosts`` with agents, the image, and the guide's secrets. Each password is its secret's name."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        root = archive()
        in_parallel(lambda host: host.engine.import_image(root, IMAGE, above=[_users_layer()]), cluster.hosts[:3])
        self.hosts = cluster.start_agents(3)
        secrets = re.findall(r"`(postgres_\w+)`", GUIDE.read_text())
        in_parallel(lambda name: self.gary(f"secret set {name}", stdin=f"{name}\n"), secrets)

    @property
    def _live(self) -> Host:
        return next(host for host in self.hosts if host.is_on)

    def gary(self, command: str, stdin: str = "") -> str:
        """Run a command on a live host, and return its output."""
        done = self._live.agent.run(*shlex.split(command), stdin=stdin, timeout_s=2 * PATIENCE_S)
        assert done.exit_code == 0, f"{command}: {done.output}{done.talk}\n{self._cluster.report()}"
        return done.output

    def deploy(self, *overrides: Path) -> None:
        """Deploy the guide's file, with the image that the hosts already have."""
        files = " ".join(f"-f {shlex.quote(str(file))}" for file in (DIRECTORY / "compose.yaml", *overrides))
        self.gary(f"deploy {files} --no-build")

    def slots(self, host: Host) -> dict[str, str]:
        """Return the number of each service's replica on ``host``."""
        return dict(container.slot.split("/") for container in host.running())

    def wait_until_ready(self) -> dict[str, Host]:
        """Wait until the application is whole and both standbys follow the primary. Return the host of each role."""

        def roles() -> dict[str, Host]:
            if self._live.agent.ask("/v1/deployments/postgres")["state"] != "whole":
                return {}
            hosts = {f"db{self.slots(host).get('db')}": host for host in self.hosts if host.is_on}
            members = self._members()
            found = {each["role"]: hosts[each["name"]] for each in members if each["name"] in hosts}
            states = {(each["state"], each.get("timeline")) for each in members}
            return found if len(states) == 1 and set(found) == {"leader", "sync_standby", "replica"} else {}

        return self._cluster.eventually(roles, PATIENCE_S, "a primary and two standbys run on one timeline")

    def _members(self) -> list[dict[str, Any]]:
        """Return what ``patronictl list`` shows, or nothing if Patroni does not answer. Its API needs less CPU time."""
        member = Inside(self._live, f"db/{self.slots(self._live).get('db')}")
        try:
            answer = self._live.machine.run(["curl", "-fsm10", "--noproxy", "*", f"{member.address}:8008/cluster"])
        except CommandError:
            return []
        return list(json.loads(answer)["members"])


class Writer:
    """Commits numbered rows from ``client``, with the guide's URL. ``servers`` are the hosts in that URL."""

    def __init__(self, cluster: Cluster, client: Host, servers: Sequence[Host]) -> None:
        self._cluster = cluster
        self._client = client
        self._numbers = itertools.count()
        self._commit_times: list[float] = []
        self.servers = servers
        self.acknowledged: list[int] = []

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        self._client.machine.run(self._psql(self._url(), "CREATE TABLE rows (number integer PRIMARY KEY)"))
        with asking(self._client.machine, "rows", self._commit):
            yield

    def wait_for_commits(self, after: str) -> None:
        """Wait for a commit on a connection that is opened after this call, and print the longest recent pause."""
        number = next(self._numbers)
        self._cluster.eventually(
            lambda: max(self.acknowledged, default=-1) > number, PATIENCE_S, f"commits succeed after {after}"
        )
        times, self._commit_times = self._commit_times, self._commit_times[-1:]
        pause_s = max((later - earlier for earlier, later in itertools.pairwise(times)), default=0.0)
        print(f"after {after}: {len(self.acknowledged)} rows acknowledged, longest pause {pause_s:.1f} s")

    def missing(self, standby: Host | None = None) -> set[int]:
        """Return the acknowledged rows that the primary lacks, or ``standby``."""
        acknowledged = set(self.acknowledged)
        url = self._url([standby]).replace("read-write", "standby") if standby else self._url()
        return acknowledged - set(map(int, self._client.machine.run(self._psql(url, "TABLE rows")).split()))

    def _commit(self) -> None:
        numbers = list(itertools.islice(self._numbers, ROWS_PER_CONNECTION))
        inserts = (f"INSERT INTO rows VALUES ({number}) RETURNING number" for number in numbers)
        done = subprocess.run(
            self._psql(self._url(), *inserts), capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        if done.returncode == 0:
            self._commit_times.append(time.monotonic())
        self.acknowledged += map(int, done.stdout.split())

    def _url(self, hosts: Sequence[Host] = ()) -> str:
        (url,) = re.findall(r"^postgresql://.*", GUIDE.read_text(), re.MULTILINE)
        return str(url).replace("node-1,node-2,node-3", ",".join(host.ip for host in hosts or self.servers))

    @staticmethod
    def _psql(url: str, *statements: str) -> list[str]:
        """Return a command that runs each statement in its own transaction, and prints its rows after the commit."""
        commands = (f"--command={statement}" for statement in statements)
        return ["env", "PGPASSWORD=postgres_app", str(PROGRAMS / "psql"), "-XAtq", "-vON_ERROR_STOP=1", *commands, url]
