"""Images of real programs, from the packages of Debian and conda-forge.

Each has the volumes, paths and variables of the public image with its name, and a script from ``entrypoints``. Programs
that other tests do not install are downloaded by their first use, and cached until ``make clean``.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from tests.engines.debian_packages import DOWNLOAD_TIMEOUT_S, suite
from tests.engines.engines import image_archive, tar_of
from tests.engines.hosts import Host
from tests.engines.mariadb import mariadb_layer
from tests.engines.namespaces import run
from tests.engines.releases import REPOSITORY, once
from tests.engines.requirement import postgresql, require_programs

UNPACKED = REPOSITORY / "build" / "programs"
ENTRYPOINTS = Path(__file__).with_name("entrypoints")
_PATH = "PATH=/opt/conda/bin:/usr/lib/rabbitmq/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_UNUSED = ("usr/share/doc", "usr/share/locale", "usr/share/man", "usr/share/perl", "usr/share/fonts")


@dataclass(frozen=True, slots=True)
class Image:
    """The image ``NAME:test``. ``layers`` returns its layers from the bottom up."""

    name: str
    layers: Callable[[], Sequence[bytes]]
    command: str = ""
    volumes: Sequence[str] = ()
    environment: Sequence[str] = ()
    directory: str = "/"
    stop_signal: str = "SIGTERM"

    def give_to(self, host: Host) -> None:
        first, *above = self.layers()
        config = {
            "Cmd": self.command.split(),
            "Volumes": {path: {} for path in self.volumes},
            "Env": [_PATH, *self.environment],
            "WorkingDir": self.directory,
            "StopSignal": self.stop_signal,
        }
        if (script := ENTRYPOINTS / f"{self.name}.sh").exists():
            above.append(tar_of({"entrypoint.sh": script.read_bytes()}))
            config["Entrypoint"] = ["sh", "-e", "/entrypoint.sh"]
        host.engine.import_image(first, f"{self.name}:test", above=above, config=config)


def _installed(*programs: str) -> list[bytes]:
    require_programs(*programs)
    return [image_archive(*programs)]


def _debian(*packages: str) -> list[bytes]:
    """Return busybox, and a layer with ``packages`` and their dependencies."""
    root = UNPACKED / packages[0]

    def unpack() -> None:
        with suite("bookworm") as debian:
            debian.unpack(root, *debian.with_dependencies(*packages))

    once(root, unpack)
    return [image_archive(), _layer(root, sorted(root.iterdir()))]


def _conda_forge(packages: Sequence[str], *patterns: str) -> list[bytes]:
    """Return busybox, the C library, and those files of conda-forge's ``packages`` that match a pattern."""
    require_programs("micromamba")
    root = UNPACKED / packages[0].partition("=")[0]
    prefix = root / "opt" / "conda"
    create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
    once(root, lambda: run([*create, "--prefix", str(prefix), *packages], timeout_s=DOWNLOAD_TIMEOUT_S))
    return [*_debian("libc6"), _layer(root, sorted(path for pattern in patterns for path in prefix.glob(pattern)))]


def _postgresql_with_tools() -> list[bytes]:
    files, tools = postgresql(), ("pg_dump", "pg_dumpall", "pg_isready", "pg_restore")
    return [image_archive(*files, *(str(Path(files[0]).with_name(tool)) for tool in tools))]


def _layer(root: Path, paths: Sequence[Path]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for path in paths:
            archive.add(
                path, str(path.relative_to(root)), filter=lambda entry: None if entry.name in _UNUSED else entry
            )
    return buffer.getvalue()


POSTGRES = Image(
    "postgres",
    lambda: [image_archive(*postgresql())],
    "postgres",
    volumes=["/var/lib/postgresql/data"],
    environment=["PGDATA=/var/lib/postgresql/data"],
    stop_signal="SIGINT",
)
POSTGRES_WITH_INIT = replace(POSTGRES, name="postgres-with-init", layers=_postgresql_with_tools)
_POSTGRES_FILES = ("bin/initdb", "bin/p[gos]*", "bin/vacuumdb", "lib/*.so*", "share/*.*", "share/extension")
POSTGRES_18 = Image(
    "postgres-18",
    lambda: _conda_forge(["postgresql=18"], *_POSTGRES_FILES, "share/*zone*", "share/tsearch_data"),
    "postgres",
    volumes=["/var/lib/postgresql"],
    environment=["PGDATA=/var/lib/postgresql/18/docker"],
    stop_signal="SIGINT",
)
REDIS = Image("redis", lambda: _installed("redis-server", "redis-cli"), "redis-server", ["/data"], directory="/data")
MARIADB = Image("mariadb", lambda: [image_archive(), mariadb_layer()], "mariadbd", ["/var/lib/mysql"])
MARIADB_WITH_INIT = replace(
    MARIADB, name="mariadb-with-init", layers=lambda: _debian("mariadb-client", "mariadb-server-core")
)
_MYSQL_FILES = ("bin/mysql", "bin/mysqladmin", "bin/mysqld", "bin/mysqldump", "lib/*.so*", "lib/plugin", "share/mysql")
MYSQL_WITH_INIT = Image(
    "mysql-with-init",
    lambda: _conda_forge(["mysql-server=8.4", "mysql-client=8.4"], *_MYSQL_FILES),
    "mysqld --basedir=/opt/conda",
    volumes=["/var/lib/mysql"],
)
WORDPRESS = Image(
    "wordpress",
    lambda: _debian("wordpress", "apache2", "libapache2-mod-php", "php-mysql", "php-xml"),
    "apache2 -DFOREGROUND",
    volumes=["/var/www/html"],
    stop_signal="SIGWINCH",
)
_MONGODB = ("mongodb=8.0", "pymongo=4", "python=3.12")
MONGO = Image(
    "mongo", lambda: _conda_forge(_MONGODB, "bin/mongod", "lib/*.so*"), "mongod", ["/data/db", "/data/configdb"]
)
PYMONGO = Image("pymongo", lambda: _conda_forge(_MONGODB, "bin/python3*", "lib/python3.12", "lib/lib[bcflsuz]*.so*"))
RABBITMQ = Image(
    "rabbitmq",
    lambda: _debian("rabbitmq-server"),
    "rabbitmq-server",
    volumes=["/var/lib/rabbitmq"],
    environment=["HOME=/var/lib/rabbitmq", "RABBITMQ_LOGS=-", "LANG=C.UTF-8"],
)
PROMETHEUS = Image(
    "prometheus",
    lambda: _debian("prometheus"),
    "prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/prometheus",
    volumes=["/prometheus"],
)
MOSQUITTO = Image(
    "eclipse-mosquitto",
    lambda: _debian("mosquitto", "mosquitto-clients"),
    "mosquitto -c /mosquitto/config/mosquitto.conf",
    volumes=["/mosquitto/data", "/mosquitto/log"],
)
