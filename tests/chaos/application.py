"""The application under test: its images and its Compose file. ``shop.go`` has its programs.

``web`` has two replicas, an ingress port and a floating address. For each request it opens a new connection to one of
four services: stateless pages, a PostgreSQL and a file server that fail over as one group, and a file server with
``partition: heal``. Replication has its default settings. A scheduled job connects to the client once a minute.

Each ``web`` replica also listens to the database with ``LISTEN``, and passes messages on to a subscriber outside the
cluster. These connections are idle, have no keepalives, and are opened again only after an error.
"""

from __future__ import annotations

import functools
import hashlib
import ipaddress
from pathlib import Path
from typing import Any

from tests.chaos.recording import ORDERS
from tests.engines.engines import image_archive
from tests.engines.namespaces import address, run
from tests.engines.releases import REPOSITORY, once
from tests.engines.requirement import postgresql

NAME = "shop"
PORT, CONTROL_PORT = 8080, 8079
CLIENT_NUMBER, JOB_PORT = 200, 9000
"""Each run of the scheduled job connects to this machine and port."""
IMAGE, DATABASE_IMAGE = "shop:1", "shop-db:1"
PAGE = b"page" * 4096

_POSTGRESQL = """
if [ ! -e /data/PG_VERSION ]; then
    chown postgres /data
    su postgres -c 'initdb -D /data -A trust --no-sync --no-locale --wal-segsize=1'
    echo 'host all all all trust' >> /data/pg_hba.conf
    echo 'CREATE TABLE orders (id int PRIMARY KEY)' | su postgres -c 'postgres --single -D /data'
fi
exec su postgres -c 'exec postgres -D /data -h 0.0.0.0 -k /tmp -c jit=off -c shared_buffers=8MB'
"""


def service_of(route: str) -> str:
    """Return the service that stores a route's data. That of ``orders-2`` is ``db-2``."""
    return route.replace(ORDERS, "db")


def number_of(route: str) -> int:
    """Return the number of the application that serves a route. The main one is 1."""
    return int(route.partition("-")[2] or 1)


def name_of(number: int) -> str:
    return NAME if number == 1 else f"{NAME}-{number}"


def endpoint(number: int, floating: str) -> tuple[str, int]:
    """Return an application's floating address, if the main one has one, and its port."""
    return floating and str(ipaddress.ip_address(floating) + number - 1), PORT + number - 1


def upload(id: int) -> bytes:
    """Return the contents that the file with this ID must have."""
    return b"%8d" % id * 512


@functools.cache
def images() -> dict[str, bytes]:
    """Return each image's root file system. The database has its own, so that a prune deletes it on the holders."""
    source = Path(__file__).with_name("shop.go")
    directory = REPOSITORY / "build" / "chaos-programs" / hashlib.sha256(source.read_bytes()).hexdigest()[:12]
    program = str(directory / NAME)
    go = ["env", "CGO_ENABLED=0", f"GOCACHE={directory.with_name('cache')}", "go"]
    once(directory, lambda: run([*go, "build", "-ldflags=-s", "-o", program, str(source)], timeout_s=300))
    return {IMAGE: image_archive(program), DATABASE_IMAGE: image_archive(program, *postgresql())}


def stateless_services(version: int) -> dict[str, Any]:
    """Return ``web`` and ``pages``. Each runs on two hosts, so one replica survives the loss of a host."""
    common = {
        "environment": {"VERSION": str(version)},
        "deploy": {"replicas": 2, "placement": {"max_replicas_per_node": 1}},
    }
    ports = [{"target": 80, "published": PORT, "mode": "ingress"}]
    return {
        "web": {**_service("web"), **common, "ports": ports, "healthcheck": _health_check(80)},
        "pages": {**_service("pages"), **common},
    }


def compose_file(version: int, floating: str) -> dict[str, Any]:
    """Return the whole application, with ``floating`` as its address. A new ``version`` replaces web and pages."""
    failover = {"replicate": True, "partition": "failover"}
    heal = {"replicate": True, "partition": "heal"}
    database = {
        "image": DATABASE_IMAGE,
        "command": ["sh", "-ec", _POSTGRESQL],
        "stop_signal": "SIGINT",
        "healthcheck": _health_check(5432),
        "volumes": ["db:/data", "uploads:/files"],  # The shared volume puts rows and files into one snapshot.
        "networks": ["default", "admin"],  # A new home has to create the second network.
        "x-gary": failover,
    }
    services = {
        **stateless_services(version),
        "db": database,
        "uploads": {**_service("files"), "volumes": ["uploads:/files"], "x-gary": failover},
        "cache": {**_service("files"), "volumes": ["cache:/files"], "x-gary": heal},
        "job": {**_service("connect", f"{address(CLIENT_NUMBER)}:{JOB_PORT}"), "x-gary": {"schedule": "* * * * *"}},
    }
    if floating:
        services["web"]["x-gary"] = {"address": floating}
    volumes = {name: {} for name in ("db", "uploads", "cache")}
    return {"name": NAME, "services": services, "volumes": volumes, "networks": {"admin": {}}}


def further_file(number: int, floating: str) -> dict[str, Any]:
    """Return a further application: ``web`` and the database, with an address and a port of their own."""
    ip, port = endpoint(number, floating)
    services = compose_file(1, ip)["services"]
    web = {**services["web"], "ports": [{"target": 80, "published": port, "mode": "ingress"}]}
    database = {**services["db"], "volumes": ["db:/data"], "networks": ["default"]}
    return {"name": name_of(number), "services": {"web": web, "db": database}, "volumes": {"db": {}}}


def control_file() -> dict[str, Any]:
    """Return the application for one host: one replica of each service, and no scheduled job."""
    file = compose_file(1, "")
    del file["services"]["job"]
    for service in file["services"].values():
        service["restart"] = "always"
        service.pop("deploy", None)
        service.pop("x-gary", None)
    file["services"]["web"]["ports"] = [f"{CONTROL_PORT}:80"]
    return {**file, "name": "control"}


def unconstrained_file() -> dict[str, Any]:
    """Return an application with three replicas that may share a host."""
    return {"name": "spread", "services": {"pages": {**_service("pages"), "deploy": {"replicas": 3}}}}


def _service(*arguments: str) -> dict[str, Any]:
    return {"image": IMAGE, "command": [NAME, *arguments]}


def _health_check(port: int) -> dict[str, Any]:
    test = ["CMD", NAME, "connect", f"127.0.0.1:{port}"]
    return {"test": test, "interval": "10s", "start_period": "60s", "start_interval": "1s"}
