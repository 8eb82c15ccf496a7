"""Runs the application in ``docs/orders`` on three hosts, with an image built from the installed Debian packages."""

from __future__ import annotations

import io
import re
import shutil
import tarfile
from pathlib import Path
from typing import Any

from tests.engines.engines import POSTGRES_UID, image_archive
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import address, run
from tests.engines.requirement import postgresql, require_packages

DIRECTORY = Path(__file__).parents[2] / "docs" / "orders"
IMAGE = "orders:1"
PORT = 8080
PATIENCE_S = 120.0
SERVERS = ("app/1", "app/2", "cache/1", "db/1", "web/1")

_PYTHON = Path("/usr/bin/python3")
_MODULES = "gunicorn psycopg2 redis async_timeout deprecated wrapt packaging pkg_resources"


def archive() -> bytes:
    """Return the image's root file system."""
    require_packages("nginx", "gunicorn", "python3-psycopg2", "python3-redis", "redis-server", "curl")
    programs = ("nginx", "redis-server", "redis-cli", "/usr/bin/gunicorn", *postgresql(), *_python())
    buffer = io.BytesIO(image_archive(*programs))
    with tarfile.open(fileobj=buffer, mode="a") as image:
        for name in ("run", "srv", "var/lib/nginx", "var/log/nginx", "var/lib/postgresql"):
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode, entry.uid = tarfile.DIRTYPE, 0o755, POSTGRES_UID if "postgresql" in name else 0
            image.addfile(entry)
        program, entry = (DIRECTORY / "orders.py").read_bytes(), tarfile.TarInfo("srv/orders.py")
        entry.size = len(program)
        image.addfile(entry, io.BytesIO(program))
    return buffer.getvalue()


def _python() -> list[str]:
    """Return the paths of Debian's Python, the application's modules, and the libraries that they load."""
    standard = Path("/usr/lib") / _PYTHON.resolve().name
    paths = [path for path in standard.iterdir() if not path.name.startswith(("config-", "test", "sitecustomize"))]
    paths += [path for name in _MODULES.split() for path in Path("/usr/lib/python3/dist-packages").glob(f"{name}*")]
    loaded = run(["ldd", *(str(extension) for path in paths for extension in path.glob("*.so"))])
    return [str(_PYTHON), *map(str, paths), *set(re.findall(r"=> (/\S+)", loaded))]


class Orders:
    """Hosts with firewalls and agents. Only the first has the image, and the application's files in ``directory``."""

    def __init__(self, cluster: Cluster, directory: Path, count: int = 3) -> None:
        first = cluster.hosts[0]
        first.engine.import_image(archive(), IMAGE)
        shutil.copytree(DIRECTORY, first.machine.outside(directory), dirs_exist_ok=True, copy_function=shutil.copyfile)
        self.file = directory / "compose.yaml"
        self._cluster = cluster
        for host in cluster.hosts[:count]:
            host.enable_firewall()
        self.hosts = cluster.start_agents(count)

    @property
    def live(self) -> list[Host]:
        return [host for host in self.hosts if host.is_on]

    def slots(self) -> dict[str, Any]:
        return {slot["slot"]: slot for slot in self.live[0].agent.ask("/v1/deployments/orders")["slots"]}

    def host_of(self, slot: str) -> Host:
        name = self.slots()[slot]["node_name"]
        return next(host for host in self.hosts if host.name == name)

    def url(self, path: str) -> str:
        return f"{address(self.live[-1].number)}:{PORT}{path}"

    def answer(self, method: str, path: str, beginning: str) -> str:
        """Send the request from one host to another until the response starts with ``beginning``."""

        def ask() -> str:
            line = f"curl --silent --noproxy '*' --max-time 3 -X {method} {self.url(path)} || true"
            response = self.live[0].machine.run(["sh", "-c", line]).strip()
            return response if response.startswith(beginning) else ""

        return self._cluster.eventually(ask, PATIENCE_S, f"{method} {path} answers {beginning!r}")

    def settle(self) -> None:
        """Wait until all slots are healthy on live hosts, and no other container runs."""
        names = {host.name for host in self.live}

        def is_settled() -> bool:
            slots = self.slots().values()
            are_healthy = all(slot["state"] == "healthy" and slot["node_name"] in names for slot in slots)
            return are_healthy and self._cluster.each_once(SERVERS, self.live)

        self._cluster.eventually(is_settled, PATIENCE_S, f"all replicas run on {sorted(names)}")
