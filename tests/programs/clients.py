"""The programs, and how each one's own client stores records and reads them back.

A record is a word. Clients run in the project's containers and connect by service name, so they use its network and
DNS. Only WordPress is reached from outside, at its published port.
"""

from __future__ import annotations

import json
import re
import xmlrpc.client
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, ClassVar
from urllib.parse import urlencode

from tests.engines.namespaces import CommandError
from tests.programs import images
from tests.programs.images import Image
from tests.programs.project import NotReadyError, Project


class Program(ABC):
    """A program in the project ``name``. Its methods raise ``NotReadyError``, and may then be called again."""

    name: ClassVar[str]
    images: ClassVar[Sequence[Image]]
    count: ClassVar[str]
    """A value for ``gary drill --check`` that prints the number of records."""
    syncs: ClassVar[bool] = True
    """Whether the program syncs a record to disk within a second. Otherwise a power cut may lose it."""

    def __init__(self, project: Project) -> None:
        self.project = project

    @abstractmethod
    def set_up(self) -> None:
        """Do what a user does once, after the first start."""

    @abstractmethod
    def write(self, records: Sequence[str]) -> None:
        """Store records, and return when the program has acknowledged them."""

    @abstractmethod
    def read(self) -> set[str]:
        """Return all records."""


class PostgreSQL(Program):
    name = "postgresql"
    count = "postgres=psql -At postgresql://postgres:change-me@postgres -c 'SELECT count(*) FROM records'"
    images = (images.POSTGRES,)

    def set_up(self) -> None:
        self._sql("CREATE TABLE IF NOT EXISTS records (name text PRIMARY KEY)")

    def write(self, records: Sequence[str]) -> None:
        self._sql("".join(f"INSERT INTO records VALUES ('{each}') ON CONFLICT DO NOTHING;" for each in records))

    def read(self) -> set[str]:
        return set(self._sql("SELECT name FROM records").split())

    def _sql(self, sql: str) -> str:
        url = "postgresql://postgres:change-me@postgres?connect_timeout=3"
        return self.project.run("postgres", "psql", "-qAt", "--set=ON_ERROR_STOP=1", url, stdin=sql)


class Redis(Program):
    name = "redis"
    count = "redis=redis-cli -e -h redis SCARD records"
    images = (images.REDIS,)

    def set_up(self) -> None:
        self._redis("PING")

    def write(self, records: Sequence[str]) -> None:
        self._redis("SADD", "records", *records)

    def read(self) -> set[str]:
        return set(self._redis("SMEMBERS", "records"))

    def _redis(self, *command: str) -> list[str]:
        return self.project.run("redis", "redis-cli", "-e", "-h", "redis", *command).split()


class Sentinel(Program):
    """Before each write the master hangs for 15 s, and the Sentinels must promote the replica."""

    name = "sentinel"
    count = "sentinel-1=redis-cli -e -h redis-1 SCARD records"
    images = (images.REDIS,)

    def set_up(self) -> None:
        self._settled_master()

    def write(self, records: Sequence[str]) -> None:
        old = self._settled_master()
        self._cli(old, "CLIENT", "PAUSE", "15000")
        self.project.eventually(lambda: self._settled_master() != old, "Sentinel has promoted the replica")
        self._cli(self._settled_master(), "SADD", "records", *records)

    def read(self) -> set[str]:
        """Return the records that both servers have."""
        self._settled_master()
        first, second = (set(self._cli(server, "SMEMBERS", "records")) for server in ("redis-1", "redis-2"))
        if first != second:
            raise NotReadyError("the replica lags behind")
        return first

    def _settled_master(self) -> str:
        """Return the master, if all Sentinels agree on it and have a quorum, and the other server replicates it."""
        sentinels = ("sentinel-1", "sentinel-2", "sentinel-3")
        masters = {self._sentinel(each, "GET-MASTER-ADDR-BY-NAME")[0] for each in sentinels}
        if len(masters) > 1:
            raise NotReadyError(f"the Sentinels disagree: {masters}")
        (master,) = masters
        for each in sentinels:
            self._sentinel(each, "CKQUORUM")
            replica = " ".join(self._sentinel(each, "REPLICAS"))
            if not re.search(rf"flags slave .* master-link-status ok master-host {master} ", replica):
                raise NotReadyError(f"{each} sees no replica of {master}: {replica}")
        return master

    def _sentinel(self, name: str, command: str) -> list[str]:
        return self._cli(name, "-p", "26379", "SENTINEL", command, "main")

    def _cli(self, server: str, *words: str) -> list[str]:
        return self.project.run("sentinel-1", "redis-cli", "-e", "-h", server, *words).split()


class WordPress(Program):
    """A record is a post with an uploaded file, through WordPress's XML-RPC API. PHP does not sync the file."""

    name = "wordpress"
    count = (
        "mariadb=mariadb -N -h mariadb -u wordpress -pchange-me wordpress -e "
        """'SELECT count(DISTINCT post_title) FROM wp_posts WHERE post_status = "draft" AND post_type = "post"'"""
    )
    images = (images.WORDPRESS, images.MARIADB)
    syncs = False

    def set_up(self) -> None:
        passwords = {"admin_password": "change-me", "admin_password2": "change-me", "pw_weak": "1"}
        form = {"weblog_title": "Blog", "user_name": "admin", "admin_email": "admin@blog.test", **passwords}
        self._request("/wp-admin/install.php?step=2", urlencode(form))

    def write(self, records: Sequence[str]) -> None:
        for record in records:
            upload = self._call(
                "wp.uploadFile", {"name": f"{record}.txt", "type": "text/plain", "bits": record.encode()}
            )
            self._call("wp.newPost", {"post_title": record, "post_content": upload["url"], "post_status": "draft"})

    def read(self) -> set[str]:
        posts = self._call("wp.getPosts", {"post_status": "draft", "number": 1000})
        paths = {post["post_title"]: post["post_content"].removeprefix("http://blog.test") for post in posts}
        return {record for record, path in paths.items() if self._request(path, may_be_missing=True) == record}

    def _call(self, method: str, argument: dict[str, Any]) -> Any:
        answer = self._request("/xmlrpc.php", xmlrpc.client.dumps((1, "admin", "change-me", argument), method))
        if not answer:
            raise NotReadyError("WordPress cannot reach its database")
        return xmlrpc.client.loads(answer)[0][0]

    def _request(self, path: str, body: str = "", *, may_be_missing: bool = False) -> str:
        host, _ = self.project.container("wordpress")
        options = ["--silent", "--show-error", "--max-time", "25", "--noproxy", "*", "--header", "Host: blog.test"]
        options += [] if may_be_missing else ["--fail-with-body"]
        options += ["--data-binary", body] if body else []
        try:
            return self.project.hosts.hosts[-1].machine.run(["curl", *options, f"http://{host.ip}:8080{path}"])
        except CommandError as error:
            raise NotReadyError(str(error)) from error


class MongoDB(Program):
    name = "mongodb"
    count = (
        "client=python3 -c 'import pymongo; "
        """print(len(pymongo.MongoClient("mongodb://mongo/?replicaSet=rs0").test.records.distinct("name")))'"""
    )
    images = (images.MONGO, images.PYMONGO)

    def set_up(self) -> None:
        self._python("directConnection=true", "client.admin.command('replSetInitiate')")

    def write(self, records: Sequence[str]) -> None:
        self._python("replicaSet=rs0", f"client.test.records.insert_many({[{'name': each} for each in records]})")

    def read(self) -> set[str]:
        return set(self._python("replicaSet=rs0", "print(*client.test.records.distinct('name'))").split())

    def _python(self, option: str, statement: str) -> str:
        connect = f"client = pymongo.MongoClient('mongodb://mongo/?{option}&serverSelectionTimeoutMS=5000')"
        return self.project.run("client", "python3", "-c", f"import pymongo; {connect}; {statement}")


class RabbitMQ(Program):
    """A record is a persistent message in a durable queue."""

    name = "rabbitmq"
    count = "rabbitmq=rabbitmqadmin --host=rabbitmq --format=tsv list queues messages | grep '^[1-9]'"
    images = (images.RABBITMQ,)

    def set_up(self) -> None:
        self._admin("declare", "queue", "name=records", "durable=true")

    def write(self, records: Sequence[str]) -> None:
        for record in records:
            self._admin("publish", "routing_key=records", f"payload={record}", 'properties={"delivery_mode": 2}')

    def read(self) -> set[str]:
        messages = self._admin("--format=raw_json", "get", "queue=records", "count=1000", "ackmode=ack_requeue_true")
        return {message["payload"] for message in json.loads(messages)}

    def _admin(self, *words: str) -> str:
        return self.project.run("rabbitmq", "rabbitmqadmin", "--host=rabbitmq", "--request-timeout=10", *words)


class Prometheus(Program):
    """A record is a time series that the exporter serves until it is scraped. Prometheus rarely syncs its log."""

    name = "prometheus"
    count = "prometheus=promtool query instant http://prometheus:9090 'last_over_time(record[1d])' | grep -c name="
    images = (images.PROMETHEUS,)
    syncs = False

    def set_up(self) -> None:
        self.read()

    def write(self, records: Sequence[str]) -> None:
        samples = "".join(f'record{{name="{record}"}} 1\n' for record in records)
        self.project.run("exporter", "tee", "/metrics/metrics", stdin=samples)
        self.project.eventually(lambda: self.read() >= set(records), "Prometheus has scraped the records")
        self.project.run("exporter", "rm", "/metrics/metrics")

    def read(self) -> set[str]:
        query = ["promtool", "query", "instant", "http://prometheus:9090", "last_over_time(record[1d])"]
        return set(re.findall(r'name="(\w+)"', self.project.run("prometheus", *query)))


class Mosquitto(Program):
    """A record is a retained message. Mosquitto syncs each new database file, but not its new name."""

    name = "mosquitto"
    count = "mosquitto=mosquitto_sub -h mosquitto -t 'records/#' -W 2 -v | grep -c records/"
    images = (images.MOSQUITTO,)
    syncs = False

    def set_up(self) -> None:
        self._client("mosquitto_sub", "-t", "#", "-E")

    def write(self, records: Sequence[str]) -> None:
        for record in records:
            self._client("mosquitto_pub", "-t", f"records/{record}", "-m", record, "--qos", "1", "--retain")

    def read(self) -> set[str]:
        # The broker sends the retained messages first, and its uptime ends the subscription within seconds.
        lines = self._client("mosquitto_sub", "-t", "records/#", "-t", "$SYS/broker/uptime", "--retained-only", "-v")
        return set(re.findall(r"^records/\w+ (\w+)$", lines, re.MULTILINE))

    def _client(self, program: str, *words: str) -> str:
        return self.project.run("mosquitto", program, "-h", "mosquitto", *words)


PAIRS = ((PostgreSQL, Redis), (WordPress, Mosquitto), (MongoDB, Sentinel), (RabbitMQ, Prometheus))
"""The programs that share a cluster."""
