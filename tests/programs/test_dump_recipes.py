"""The recipes in ``docs/operating/database-dumps.md`` restore and upgrade real databases with init scripts."""

from __future__ import annotations

import re
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.engines.compose_projects import service
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.namespaces import run
from tests.engines.releases import REPOSITORY
from tests.engines.requirement import backup_tools, require_engines
from tests.programs import images
from tests.programs.images import Image

pytestmark = [pytest.mark.engine, pytest.mark.soak]

GUIDE = REPOSITORY / "docs" / "operating" / "database-dumps.md"
PASSWORD = "change me"
ORDERS = "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1);"
TIMEOUT_S = 400.0
NAMED = {"POSTGRES_DB": "shop", "POSTGRES_USER": "Shop-admin", "POSTGRES_PASSWORD_FILE": "/run/secrets/password"}
REDIRECTIONS = {
    "PGHOST": "/other",
    "PGHOSTADDR": "127.0.0.1",
    "PGPORT": "5432",
    "PGSERVICE": "other",
    "PGOPTIONS": "-c default_transaction_read_only=on",
    "PGPASSWORD": "of another server",
    "MYSQL_HOST": "127.0.0.1",
    "MYSQL_TCP_PORT": "3306",
    "MYSQL_UNIX_PORT": "/other/mysql.sock",
}


def blocks(language: str, heading: str) -> list[str]:
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


@dataclass(frozen=True)
class Shop:
    hosts: Cluster
    host: Host
    directory: Path

    def deploy(
        self, image: Image, init: str, dump: str = "postgres", web: Any = None, own: str = "", **changes: Any
    ) -> None:
        """Deploy the guide's first file, with an init script and a secret that has the password.

        ``own``: the option with which a client finds the server. A ``password`` in the cluster is used as that secret.
        """
        file = yaml.safe_load(blocks("yaml", "Back up with a dump")[0])
        db = file["services"]["db"]
        db["x-gary"]["backup"]["dump"] = dump
        db |= {"image": f"{image.name}:test", "pull_policy": "never", "secrets": ["password"]}
        db |= {"volumes": [f"data:{image.volumes[0]}"], **changes}
        db["volumes"].append("./init.sql:/docker-entrypoint-initdb.d/init.sql:ro")
        file["services"] |= {"web": web} if web else {}
        file["name"] = "shop"
        file["secrets"] = {name: {"file": name} for name in ("backup", "password")}
        file["secrets"] |= {"password": {"external": True}} if self.host.agent.gary("secret", "ls")["secrets"] else {}
        file["x-gary"] = {"backup": {"repository": f"{self.directory}/repository", "secret": "backup"}}
        file["x-gary"]["same_everywhere"] = [str(each) for each in self.directory.glob("other")]
        files = {"compose.yaml": yaml.safe_dump(file), "init.sql": init, "backup": "RESTIC_PASSWORD=one"}
        for name, content in (files | {"password": PASSWORD}).items():
            (self.directory / name).write_text(f"{content}\n")
        image.give_to(self.host)
        done = self.host.agent.run("deploy", str(self.directory / "compose.yaml"), timeout_s=TIMEOUT_S)
        assert done.exit_code == 0, done.talk + self.host.agent.run("logs", "shop/db").output
        # Without a health check, the deploy does not wait for the init script.
        has_port = f"{dump} --no-defaults {own} -uroot '-p{PASSWORD}' -Ne 'SELECT @@skip_networking' | grep -x 0"
        is_up = f"pg_isready -h 127.0.0.1 {own}" if dump == "postgres" else has_port
        self.run("sh", "-c", f"until {is_up}; do sleep 0.2; done")

    def beside_another_server(self, image: Image, command: str, environment: dict[str, str]) -> dict[str, Any]:
        """Return arguments for ``deploy``: ``db`` shares the network and the socket of a server that is not saved."""
        (shared := self.directory / "other").mkdir()
        shared.chmod(0o777)
        (self.directory / "empty.sql").touch()
        web = {"image": f"{image.name}:test", "pull_policy": "never", "command": command, "environment": environment}
        web |= {"tmpfs": list(image.volumes)}
        web["volumes"] = [f"{shared}:/other", "./empty.sql:/docker-entrypoint-initdb.d/init.sql:ro"]
        return {"web": web, "network_mode": "service:web", "environment": environment | REDIRECTIONS}

    def writable(self, name: str) -> str:
        """Return the mount of a new host directory at ``/NAME``."""
        (self.directory / name).mkdir()
        (self.directory / name).chmod(0o777)
        return f"{self.directory / name}:/{name}"

    def files_come_back(self, *paths: str, change: Callable[[], object]) -> None:
        """Back up with a file at each path, change all data, and restore."""
        self.run("sh", "-ec", 'for path; do echo saved > "$path"; done', "sh", *paths)
        backup = self.gary("backup")
        assert (backup["warnings"], backup["stopped"]) == ([], [])
        assert sum(part["size_bytes"] for part in backup["parts"] if part["kind"] != "dump") == 6 * len(paths)
        self.run("rm", *paths)
        change()
        assert self.restore() == 0
        assert self.run("cat", *paths) == ["saved"] * len(paths)

    def gary(self, command: str) -> Any:
        return self.host.agent.gary(command, "shop", timeout_s=TIMEOUT_S)

    def restore(self) -> int:
        """Restore the newest backup, and return how many loads failed."""
        return sum(row["is_partial"] for row in self.gary("restore")["set_aside"])

    def run(self, *command: str) -> list[str]:
        (container,) = (each for each in self.host.running() if each.slot == "db/1")
        return self.host.docker(
            "exec", container.id, "env", *(f"-u{each}" for each in REDIRECTIONS), *command
        ).splitlines()

    def runs(self, program: bytes) -> bool:
        processes = self.host.machine.outside(Path("/proc")).glob("[0-9]*/cmdline")
        return any(program in process.read_bytes() for process in processes)

    def type(self, console: str) -> None:
        """Run the commands of a block of the guide in the project's directory."""
        agent = self.host.agent
        gary = f'gary() {{ PYTHONPATH={REPOSITORY} {sys.executable} -m gary "$@"; }}'
        script = "\n".join([f"cd {self.directory}", gary, *re.findall(r"(?m)^\$ (.*)", console)])
        environment = {"GARY_SOCKET": str(agent.directory / "agent.sock"), **agent.docker_environment}
        print(run(self.host.machine.entering(["sh", "-ec", script], environment), timeout_s=TIMEOUT_S))

    def psql(self, connection: str, *statements: str) -> list[str]:
        return self.run("psql", "-qAt", "-vON_ERROR_STOP=1", connection, *(f"-c{each}" for each in statements))


@pytest.fixture
def shop() -> Iterator[Shop]:
    require_engines()
    backup_tools()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory, cluster(1) as hosts:
        yield Shop(hosts, hosts.start_agents(1)[0], Path(directory))


@pytest.mark.parametrize(
    ("image", "environment"),
    [
        (images.POSTGRES_WITH_INIT, NAMED),
        (images.POSTGRES_18, NAMED),
        (images.POSTGRES_18, {"POSTGRES_PASSWORD": PASSWORD}),
    ],
    ids=("named", "18-named", "18-defaults"),
)
def test_postgresql_gets_back_exactly_its_databases_and_roles(
    shop: Shop, image: Image, environment: dict[str, str]
) -> None:
    init = f"{ORDERS} CREATE ROLE former; CREATE ROLE reader; GRANT SELECT ON orders TO reader; CREATE DATABASE former;"
    shop.deploy(image, f"SELECT pg_sleep(3); {init}", environment=environment)
    user = environment.get("POSTGRES_USER", "postgres")
    admin = f"user={user} dbname={environment.get('POSTGRES_DB', user)}"
    clerk = "host=db.1 user=clerk password=two dbname=books"
    shop.psql(admin, "UPDATE orders SET id = 2", "DROP DATABASE former", "DROP ROLE former")
    shop.psql(admin, "CREATE USER clerk PASSWORD 'two'", "CREATE DATABASE books OWNER clerk")
    note = f'CREATE ROLE "{user}";'
    shop.psql(clerk, f"CREATE TABLE notes AS SELECT '{note}' FROM generate_series(1, 1000)")
    assert shop.gary("backup")["warnings"] == []
    shop.psql(admin, "DELETE FROM orders")

    assert shop.restore() == 0
    assert shop.psql(admin, "SET ROLE reader", "TABLE orders") == ["2"]
    assert shop.psql(clerk, "TABLE notes") == [note] * 1000
    assert "former" not in shop.psql(admin, "SELECT datname FROM pg_database", "SELECT rolname FROM pg_roles")


@pytest.mark.parametrize("image", [images.POSTGRES_WITH_INIT, images.POSTGRES_18], ids=("15", "18"))
def test_postgresql_replaces_only_its_own_server_and_only_its_own_files(shop: Shop, image: Image) -> None:
    settings = shop.beside_another_server(image, "postgres -k /other", {"POSTGRES_PASSWORD": PASSWORD})
    root, own, other = image.volumes[0], "user=postgres port=5433", "user=postgres host=/other"
    settings["environment"] |= {"POSTGRES_INITDB_WALDIR": "/wal/pg"}
    settings["environment"] |= {} if image is images.POSTGRES_18 else {"PGDATA": f"{root}/pg"}
    mounts = [f"data:{root}", "/wal", "/exports", shop.writable("space"), f"{shop.directory}/other:/other:ro"]
    shop.deploy(image, ORDERS, own="-p5433", command="postgres -p 5433", volumes=mounts, **settings)
    shop.run("sh", "-c", "chown postgres /space; until pg_isready -h /other; do sleep 0.2; done")
    shop.psql(own, "CREATE TABLESPACE fast LOCATION '/space'", "ALTER TABLE orders SET TABLESPACE fast")
    shop.psql(own, "UPDATE orders SET id = 2")

    def change() -> None:
        shop.psql(own, "DELETE FROM orders")
        shop.psql(other, "CREATE DATABASE untouched")

    shop.files_come_back(f"{root}/beside", "/wal/beside", "/exports/report", "/space/beside", change=change)
    assert shop.psql(own, "TABLE orders") == ["2"]
    assert shop.psql(f"{other} dbname=untouched", "SELECT 1") == ["1"]


@pytest.mark.parametrize("name", ["mariadb", "mysql"])
def test_mariadb_and_mysql_replace_only_their_own_server_and_only_their_own_files(shop: Shop, name: str) -> None:
    own, other = "--socket=/run/own.sock", "--socket=/other/mysql.sock"

    def sql(socket: str, statements: str) -> list[str]:
        return shop.run(name, "--no-defaults", socket, "-uroot", f"-p{PASSWORD}", "-Ne", statements)

    image = images.MYSQL_WITH_INIT if name == "mysql" else images.MARIADB_WITH_INIT
    environment = {f"{name.upper()}_DATABASE": "shop", f"{name.upper()}_ROOT_PASSWORD": PASSWORD}
    settings = shop.beside_another_server(image, f"{image.command} {other}", environment)
    (shop.directory / "my.cnf").write_text("[client]\nhost=127.0.0.1\nprotocol=tcp\n[mysqldump]\nno-data\n")
    mounts = ["data:/var/lib/mysql", "/exports", shop.writable("logs"), shop.writable("tables")]
    mounts += [f"{shop.directory}/other:/other:ro", "./my.cnf:/etc/my.cnf:ro"]
    command = f"{image.command} {own} --port=3307 --datadir=/var/lib/mysql/db --log-bin=/logs/bin"
    command += " --loose-innodb-directories=/tables"
    shop.deploy(image, ORDERS, name, own=own, command=command, volumes=mounts, tmpfs=["/run:mode=777"], **settings)
    sql(own, "CREATE TABLE shop.notes (id int) DATA DIRECTORY = '/tables'; INSERT INTO shop.notes VALUES (2)")

    def change() -> None:
        sql(own, "DELETE FROM shop.notes")
        sql(other, "CREATE DATABASE untouched")

    shop.files_come_back("/var/lib/mysql/beside", "/exports/report", "/logs/beside", "/tables/beside", change=change)
    assert sql(own, "SELECT * FROM shop.notes") == ["2"]
    assert "untouched" in sql(other, "SHOW DATABASES")


def test_a_client_can_log_in_after_a_restore_from_before_a_new_password(shop: Shop) -> None:
    agent = shop.host.agent

    def passwords() -> list[str]:
        """Return the password in the container, if the server accepts it."""
        log_in = 'PGPASSWORD=$(cat "$0") psql -w "host=db.1 user=postgres" -c "" && cat "$0"'
        return agent.run("exec", "shop/db", "--", "sh", "-c", log_in, "/run/secrets/password").output.split()

    agent.run("secret", "set", "password", stdin="old")
    changes = {"environment": {"POSTGRES_PASSWORD_FILE": "/run/secrets/password"}}
    shop.deploy(images.POSTGRES_WITH_INIT, ORDERS, volumes=["data:/var/lib/postgresql/data", "/exports"], **changes)
    shop.run("sh", "-c", "echo saved > /exports/report")
    shop.gary("backup")
    shop.psql("user=postgres", "ALTER USER postgres PASSWORD 'new'")
    agent.run("secret", "set", "password", stdin="new")
    shop.hosts.eventually(lambda: passwords() == ["new"], TIMEOUT_S, "the container has the new password")
    drill = agent.gary("drill", "shop", "--backup", "--check", "db=cat /exports/report", timeout_s=TIMEOUT_S)
    assert drill["checks"][0]["drill"]["output"].split() == ["saved"]
    assert "the present value of the secret password" in str(drill["not_checked"])
    refused = agent.run("restore", "shop", "--yes")
    assert (refused.exit_code, passwords()) == (5, ["new"])
    agent.gary("restore", "shop", "--use-secret", "password=backup", timeout_s=TIMEOUT_S)
    assert passwords() == ["old"]
    assert "already has this value" in agent.run("secret", "set", "password", stdin="old").output


def test_the_major_upgrade_works_in_a_drill_and_for_real_and_can_be_taken_back(shop: Shop) -> None:
    dump, load, roll_back, drill = blocks("console", "Upgrade PostgreSQL")
    (edit,) = map(yaml.safe_load, blocks("yaml", "Upgrade PostgreSQL"))
    init = f"{ORDERS} CREATE USER clerk PASSWORD 'two'; GRANT SELECT ON orders TO clerk;"
    shop.deploy(images.POSTGRES_WITH_INIT, init, web=service(depends_on=["db"]))
    shop.psql("user=postgres dbname=shop", "UPDATE orders SET id = 2")
    shop.gary("backup")
    shop.type(drill)

    def seen(app: str) -> list[str]:
        """Return the major version and the orders, as a client with a password sees them."""
        query = ("-cSELECT current_setting('server_version_num')::int / 10000", "-cTABLE orders")
        clerk = "host=db user=clerk password=two dbname=shop"
        return shop.host.agent.run("exec", f"{app}/db", "--", "psql", "-qAt", clerk, *query).output.split()

    old = seen("shop")
    file = yaml.safe_load((shop.directory / "compose.yaml").read_text())
    db, new = file["services"]["db"], edit["services"]["db"]
    db |= new | {"image": "postgres-18:test", "volumes": [*new["volumes"], db["volumes"][-1]]}
    (shop.directory / "compose.yaml").write_text(yaml.safe_dump(file | {"volumes": edit["volumes"]}))
    images.POSTGRES_18.give_to(shop.host)

    shop.type((dump + load).replace("shop/", "shop-drill/").replace("deploy", "deploy --name shop-drill"))
    assert (seen("shop-drill"), seen("shop")) == (["18", "2"], old)
    shop.type(dump + load)
    assert seen("shop") == ["18", "2"] != old
    shop.type(roll_back.replace("shop", "shop --yes"))
    assert seen("shop") == old == [old[0], "2"]
    assert shop.gary("status")["state"] == "whole"


@pytest.mark.parametrize(
    ("load", "failures"),
    [
        ("pg_restore -U postgres -d postgres --exit-on-error", 0),
        ("sh -c 'psql -U postgres -c \"SELECT pg_sleep(5)\" && pg_restore -U postgres -d postgres --clean'", 1),
    ],
    ids=("plain pg_restore", "cut off"),
)
def test_a_dump_is_loaded_although_the_temporary_server_is_healthy(shop: Shop, load: str, failures: int) -> None:
    (gate := shop.directory / "gate").mkdir()
    changes = {
        "volumes": ["data:/var/lib/postgresql/data", f"{gate}:/gate:ro"],
        "environment": {"POSTGRES_PASSWORD": PASSWORD},
        "healthcheck": {"test": "pg_isready", "interval": "500ms", "start_period": "1m", "retries": 60},
        "x-gary": {"backup": {"dump": "pg_dump -U postgres -Fc postgres", "load": load}},
    }
    init = f"\\! while [ -e /gate/closed ]; do sleep 0.1; done\n{ORDERS}"
    shop.deploy(images.POSTGRES_WITH_INIT, init, **changes)
    shop.psql("user=postgres", "UPDATE orders SET id = 2")
    assert "the dump of db/1 has only" in shop.gary("backup")["warnings"][0]
    (gate / "closed").touch()
    with ThreadPoolExecutor() as pool:
        restore = pool.submit(shop.restore)
        shop.hosts.eventually(lambda: restore.done() or shop.runs(b"pg_restore"), TIMEOUT_S, "the load begins")
        (gate / "closed").unlink()
    assert restore.result() == failures
    assert shop.psql("user=postgres", "TABLE orders") == ["2"]


@pytest.mark.parametrize("name", ["MariaDB", "MySQL"])
def test_mariadb_and_mysql_get_back_exactly_their_databases_and_users(shop: Shop, name: str) -> None:
    def sql(statements: str, user: str = "root", password: str = PASSWORD) -> list[str]:
        return shop.run(name.lower(), f"-u{user}", f"-p{password}", "-Ne", statements)

    image = images.MYSQL_WITH_INIT if name == "MySQL" else images.MARIADB_WITH_INIT
    environment = {f"{name.upper()}_DATABASE": "shop", f"{name.upper()}_ROOT_PASSWORD_FILE": "/run/secrets/password"}
    init = f"{ORDERS} CREATE TABLE former (id int); CREATE DATABASE former; CREATE USER former; DO SLEEP(3);"
    shop.deploy(image, init, name.lower(), environment=environment)
    sql("""UPDATE shop.orders SET id = 2; DROP TABLE shop.former; DROP DATABASE former; DROP USER former;
        CREATE DATABASE books; CREATE USER clerk IDENTIFIED BY 'two'; GRANT ALL ON books.* TO clerk""")
    books = """USE books; CREATE TABLE notes (note blob); INSERT INTO notes VALUES (0x00FF0D0A27);
        CREATE VIEW a AS SELECT * FROM notes; CREATE VIEW b AS SELECT * FROM a;
        CREATE PROCEDURE list_notes() SELECT HEX(note) FROM b;
        CREATE EVENT yearly ON SCHEDULE EVERY 1 YEAR DO DO 1"""
    sql(books, "clerk", "two")
    assert shop.gary("backup")["warnings"] == []
    sql("DELETE FROM shop.orders")

    assert shop.restore() == 0
    assert sql("SELECT * FROM shop.orders; SELECT event_name FROM information_schema.events") == ["2", "yearly"]
    assert sql("CALL books.list_notes()", "clerk", "two") == ["00FF0D0A27"]
    assert "former" not in sql("SHOW DATABASES; SHOW TABLES FROM shop; SELECT user FROM mysql.user")
    if name == "MariaDB":
        shop.run("healthcheck.sh")
