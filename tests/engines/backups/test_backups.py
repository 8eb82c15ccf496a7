"""A journey with backups to a directory and to S3, and restores over existing data and onto new hosts."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import shutil
import signal
import tarfile
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from gary.core.deployments.backups.restores import LOADING
from gary.core.replication.operations import COPYING
from tests.engines.engines import image_archive
from tests.engines.floating import FLOATING, get, visitor
from tests.engines.gates import gate
from tests.engines.hosts import Cluster, Host, power_off
from tests.engines.namespaces import Machine, address
from tests.engines.outside import in_namespace
from tests.engines.repositories import create_repository
from tests.engines.requirement import backup_tools, postgresql, require_btrfs

pytestmark = pytest.mark.engine

NODES = 2
IMAGE = "bank:1"
PASSWORD = "correct-horse-battery"
SECRET = f"RESTIC_PASSWORD={PASSWORD}\nAWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY=not-so-secret\n"
READY_WITHIN_S = 60.0
POSTGRES = """
[ -d /data/db ] || { initdb -A trust -N /data/db && echo 'host all all all trust' >> /data/db/pg_hba.conf; } || exit
exec postgres -D /data/db -k /tmp -c listen_addresses='*' -c max_wal_size=32MB -c shared_buffers=16MB
"""
PSQL = ("psql", "-h", "127.0.0.1", "-U", "nobody", "-v", "ON_ERROR_STOP=1", "-qAt", "postgres")
PGBENCH = """
trap exit TERM
psql -h db -U nobody -c 'table pgbench_branches' postgres || pgbench -h db -U nobody -i postgres || exit
while true; do pgbench -h db -U nobody -n -c 2 -R 100 -T 1000 postgres & wait; sleep 0.2; done
"""
BALANCES = """select (select sum(abalance) from pgbench_accounts), (select sum(tbalance) from pgbench_tellers),
(select sum(bbalance) from pgbench_branches), sum(delta), count(*) from pgbench_history"""
# One connection stays open and never checkpoints, so the transactions are only in the WAL when it is killed.
SQLITE = """
trap exit TERM
{ echo "pragma journal_mode=wal; pragma wal_autocheckpoint=0; pragma busy_timeout=5000; begin;
  create table if not exists account(id integer primary key, balance);
  insert or ignore into account values (1, 0), (2, 0); commit;"
  while true; do
    echo "begin; update account set balance = balance + 1 where id = 1;
      update account set balance = balance - 1 where id = 2; commit;"
    sleep 0.05
  done; } | sqlite3 /data/bank.db & wait
"""
ACCOUNTS = "select sum(balance), max(balance) from account"
SERVER = "[ -e /data/state ] || echo empty > /data/state; exec httpd -f -p 80 -h /data"
LOAD = "touch /data/loading; while [ -e /gate/closed ]; do sleep 0.1; done; cat > /data/state"
NAMES = ("db", "tasks.db", "db.1", "closed-db-1")
ASKING = f"""for name in {" ".join(NAMES)}; do
  while sleep 0.2; do state=$(timeout 1 wget -qO- http://$name/state) && echo $name $state >> /tmp/seen; done &
done; wait"""


def check(*command: str) -> dict[str, Any]:
    return {"test": ["CMD", *command], "interval": "1s", "start_period": "60s"}


def service(line: str, **keys: Any) -> dict[str, Any]:
    return {"image": IMAGE, "pull_policy": "never", "command": ["sh", "-c", line.replace("$", "$$")], **keys}


def data_directory_of_nobody() -> bytes:
    """Return a layer with ``/data``. A new volume gets its owner, and a restored one must keep it."""
    buffer, entry = io.BytesIO(), tarfile.TarInfo("data")
    entry.type, entry.mode, entry.uid = tarfile.DIRTYPE, 0o700, 65534
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        archive.addfile(entry)
    return buffer.getvalue()


def run_in(everyone: list[Host], slot: str, *command: str) -> str:
    ((host, id),) = [(host, found.id) for host in everyone for found in host.running() if found.slot == slot]
    return host.docker("exec", id, *command).strip()


def numbers(everyone: list[Host], slot: str, *command: str) -> list[int]:
    return [int(number or 0) for number in run_in(everyone, slot, *command).split("|")]


def sql(everyone: list[Host], slot: str, query: str) -> list[int]:
    return numbers(everyone, slot, "sqlite3", "-cmd", ".timeout 5000", "/data/bank.db", query)


@pytest.fixture
def project() -> Iterator[Path]:
    """A directory for a Compose file, its secret and an empty repository, which every host can read."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        (Path(directory) / "backup.env").write_text(SECRET)
        create_repository(Path(directory) / "repository", PASSWORD)
        yield Path(directory)


@contextlib.contextmanager
def s3_server(hosts: Cluster, project: Path) -> Iterator[tuple[str, Host]]:
    """Serve S3 on the last host. Yield a repository address and that host."""
    host, root = hosts.hosts[-1], project / "s3"
    (root / "bucket").mkdir(parents=True)
    endpoint = f"{address(host.number)}:9000"
    command = [str(backup_tools() / "rclone"), "serve", "s3", "--config", "/dev/null", "--addr", endpoint]
    with (project / "s3.log").open("wb") as log:
        server = host.machine.spawn([*command, "--auth-key", "tester,not-so-secret", str(root)], log, {})
    try:
        yield f"s3:http://{endpoint}/bucket/shop", host
    finally:
        server.send(signal.SIGKILL)
        server.wait(10.0)


@contextlib.contextmanager
def with_current_restic(everyone: list[Host]) -> Iterator[None]:
    """The other hosts have Debian's."""
    with contextlib.ExitStack() as mounts:
        for host in everyone:
            mounts.enter_context(host.having(backup_tools() / "restic", Path(str(shutil.which("restic")))))
        yield


def deploy(
    host: Host, project: Path, repository: str, services: dict[str, Any], name: str = "shop", **settings: Any
) -> Any:
    file = {
        "name": name,
        "x-gary": {"backup": {"repository": repository, "secret": "backup", **settings}},
        "secrets": {"backup": {"file": "backup.env"}, "token": {"external": True}},
        "volumes": {"data": {}},
        "services": services,
    }
    (project / "compose.yaml").write_text(json.dumps(file))
    return host.agent.gary("deploy", str(project / "compose.yaml"))


@contextlib.contextmanager
def asking(ways: Mapping[str, tuple[Machine, str, int]]) -> Iterator[set[tuple[str, str]]]:
    """Keep fetching the database's state from each machine, address and port. Yield the ways with their answers."""
    seen, is_over = set[tuple[str, str]](), threading.Event()

    def ask(way: str) -> None:
        machine, ip, port = ways[way]
        machine.enter_network()
        while not is_over.wait(0.2):
            with contextlib.suppress(OSError):
                seen.add((way, get(ip, "/state", port, timeout_s=1.0)))

    with ThreadPoolExecutor(len(ways)) as pool:
        askers = [pool.submit(ask, way) for way in ways]
        try:
            yield seen
        finally:
            is_over.set()
    for asker in askers:
        asker.result()


def assert_closed_during_the_load(hosts: Cluster, everyone: list[Host], project: Path, *, crashes: bool) -> None:
    home, other = everyone
    home.engine.import_image(image_archive(), IMAGE)
    (gate_directory := project / "gate").mkdir()
    own_port = f"http://{address(home.number)}:8080/state"
    db = service(SERVER, volumes=["data:/data", f"{gate_directory}:/gate:ro"], stop_signal="SIGKILL") | {
        "ports": ["8080:80", "127.0.0.1:8082:80", {"target": 80, "published": 8081, "mode": "ingress"}],
        "healthcheck": check("wget", "-qO-", "http://db/state", own_port),
        "deploy": {"placement": {"constraints": [f"node.hostname == {home.name}"]}},
        "x-gary": {"address": FLOATING, "backup": {"dump": ["cat", "/data/state"], "load": ["sh", "-c", LOAD]}},
    }
    client = service(ASKING, stop_signal="SIGKILL", deploy={"mode": "global"})
    deploy(home, project, str(project / "repository"), {"db": db, "client": client}, "closed")
    run_in(everyone, "db/1", "sh", "-c", "echo saved > /data/state")
    home.agent.gary("backup", "closed")
    run_in(everyone, "db/1", "sh", "-c", "echo later > /data/state")
    clients = [(host, each.id) for host in everyone for each in host.running() if each.slot != "db/1"]
    for host, id in clients:
        host.docker("exec", id, "sh", "-c", ": > /tmp/seen")
    loading = Path(home.engine.ask("GET", "/volumes/closed_data")["Mountpoint"]) / "loading"

    def answers() -> set[tuple[str, str]]:
        lines = (
            (host, line) for host, id in clients for line in host.docker("exec", id, "cat", "/tmp/seen").split("\n")
        )
        return {*seen, *((f"{host.name} {line.split()[0]}", line.split()[-1]) for host, line in lines if line)}

    with visitor(hosts) as outside, ThreadPoolExecutor() as pool:
        ways = {
            "published": (outside.machine, address(home.number), 8080),
            "floating": (outside.machine, FLOATING, 8080),
            "ingress": (outside.machine, address(home.number), 8081),
            "other ingress": (outside.machine, address(other.number), 8081),
            "own address": (home.machine, address(home.number), 8080),
            "loopback": (home.machine, "127.0.0.1", 8082),
        }
        every_way = {*ways, *(f"{host.name} {name}" for host in everyone for name in NAMES)}
        with asking(ways) as seen:
            (gate_directory / "closed").touch()
            restore = pool.submit(other.agent.run, "restore", "closed", timeout_s=180.0)
            hosts.eventually(loading.exists, READY_WITHIN_S, "the load begins")
            if crashes:
                home.agent.kill()
            hosts.always(lambda: all(state != "empty" for _, state in answers()), 2.0, "it is closed")
            if crashes:
                home.agent.start()
                hosts.eventually(lambda: not loading.exists(), READY_WITHIN_S, "the load is given up")
                hosts.eventually(loading.exists, READY_WITHIN_S, "the load is repeated")
            (gate_directory / "closed").unlink()
            assert restore.result().exit_code == 0, restore.result().talk
            assert outside.get(address(home.number), "/state", 8080) == "saved"
            hosts.eventually(
                lambda: answers() >= {(way, "saved") for way in every_way}, READY_WITHIN_S, "all ways are open"
            )
        assert {way for way, state in answers() if state == "empty"} == set()
    assert "gary-load" not in home.machine.run(["nft", "list", "tables"])


def test_no_client_reaches_a_database_until_its_dump_is_loaded(
    hosts: Cluster, nodes: list[Host], project: Path
) -> None:
    assert_closed_during_the_load(hosts, nodes, project, crashes=False)


def test_replicated_data_is_saved_without_a_stop_and_restored(hosts: Cluster, nodes: list[Host], project: Path) -> None:
    require_btrfs()
    home, _ = everyone = nodes
    home.engine.import_image(image_archive(), IMAGE)
    files = ("/data/f", "/anonymous/f", "/files/f", "/app.conf")
    mounts = ["data:/data", "/anonymous", "./files:/files", "./app.conf:/app.conf"]
    services = {
        "db": service(
            "exec sleep 1000",
            init=True,
            volumes=mounts,
            deploy={"placement": {"constraints": [f"node.hostname == {home.name}"]}},
        )
        | {"x-gary": {"replicate": True}}
    }
    (project / "files").mkdir()
    for version in ("first", "second"):
        (project / "app.conf").write_text(version)
        deploy(home, project, str(project / "repository"), services)
        assert run_in(everyone, "db/1", "cat", "/app.conf") == version
    run_in(everyone, "db/1", "sh", "-c", f"echo saved | tee {' '.join(files)}")
    (before,) = home.running()
    assert home.agent.gary("backup", "shop")["stopped"] == []
    assert [container.id for container in home.running()] == [before.id]

    run_in(everyone, "db/1", "sh", "-c", f"echo later | tee {' '.join(files)}")
    done = home.agent.run("restore", "shop")
    assert done.exit_code == 0, done.talk
    assert run_in(everyone, "db/1", "cat", *files).split() == ["saved"] * 4
    assert home.docker("run", "--rm", "--network=none", "-vshop_data:/from", IMAGE, "cat", "/from/f") == "saved\n"
    assert not (project / "files").exists()


def test_one_restore_brings_an_application_back_after_every_host_is_lost(hosts: Cluster, project: Path) -> None:
    old, new = hosts.hosts[:2], hosts.hosts[2:3]
    (project / "site").mkdir()
    (project / "site" / "large").write_bytes(os.urandom(200_000))
    dump = {"dump": ["sqlite3", "/data/bank.db", ".dump --data-only"], "load": ["sqlite3", "-bail", "/data/bank.db"]}
    services = {
        "web": service("exec sleep 1000", init=True, secrets=["token"], volumes=["./site:/site:ro"]),
        "lite": service(SQLITE, volumes=["data:/data"], healthcheck=check("sqlite3", "/data/bank.db", ACCOUNTS))
        | {"deploy": {"placement": {"constraints": ["node.hostname != h1"]}}},
        "notes": service("sqlite3 /data/bank.db 'create table if not exists note(n)'; exec sleep 1000", init=True)
        | {"volumes": ["/data"], "healthcheck": check("sqlite3", "/data/bank.db", "select * from note")}
        | {"x-gary": {"backup": dump}},
    }
    with s3_server(hosts, project) as (repository, _), with_current_restic(new):
        hosts.start_agents(2)
        old[0].engine.import_image(image_archive("sqlite3"), IMAGE)
        assert old[0].agent.run("secret", "set", "token", stdin="open sesame").exit_code == 0
        notes = " ".join(deploy(old[0], project, repository, services, schedule="0 3 1 1 *")["notes"])
        assert "outside the cluster" in notes
        assert "each backup stops lite" in notes
        run_in(old, "notes/1", "sqlite3", "/data/bank.db", "insert into note values (42)")
        transfers = sql(old, "lite/1", ACCOUNTS)[1]

        made = old[1].agent.gary("backup", "shop")
        assert sorted(row["slot"] for row in made["stopped"]) == ["lite/1"]
        status = old[0].agent.gary("status", "shop")["backup"]
        assert (status["last"]["id"], status["check"]["damage"]) == (made["id"], "")
        hosts.eventually(lambda: hosts.count(old) == len(services), READY_WITHIN_S, "the services run again")
        assert all(PASSWORD not in host.agent.log.read_text() for host in old)
        power_off(old)

        new[0].agent.start()
        file = json.loads((project / "compose.yaml").read_text())
        file["services"] = {"idle": {"command": "sleep 1000", "x-gary": {"runtime": "process"}}}
        (project / "compose.yaml").write_text(json.dumps(file))
        planned = new[0].agent.gary("deploy", str(project / "compose.yaml"), "--dry-run")
        assert f"gary restore shop --backup {made['id']}" in " ".join(planned["warnings"])
        found = ("--repository", repository, "--secret-file", str(project / "backup.env"))
        restored = new[0].agent.gary("restore", "shop", *found)
        missing = {step["kind"]: step["command"] for step in restored["missing"]}
        assert (restored["id"], list(missing)) == (made["id"], ["paused", "receivers", "grants"])
        total, moved = sql(new, "lite/1", ACCOUNTS)
        assert total == 0
        assert moved > transfers
        assert sql(new, "notes/1", "select count(*), max(n) from note") == [1, 42]
        assert run_in(new, "web/1", "sh", "-c", "cat /run/secrets/token; wc -c < /site/large") == "open sesame200000"
        assert new[0].agent.gary("status", "shop")["backup"]["is_paused"]
        new[0].agent.gary(*missing["paused"].split()[1:])
        assert new[0].agent.gary("status", "shop")["backup"]["next_at"]


@pytest.mark.soak
def test_a_loading_database_stays_closed_while_its_agent_is_down(hosts: Cluster, project: Path) -> None:
    assert_closed_during_the_load(hosts, hosts.start_agents(2), project, crashes=True)


@pytest.mark.soak
def test_a_prune_and_a_stop_of_the_agent_during_the_final_pass_do_no_harm(hosts: Cluster, project: Path) -> None:
    (home,) = everyone = hosts.start_agents(1)
    home.engine.import_image(image_archive(), IMAGE)
    line = "trap 'touch /data/stopping; sleep 2; exit' TERM; sleep 1000 & wait"
    deploy(home, project, str(project / "repository"), {"db": service(line, volumes=["data:/data"])})
    data = Path(home.engine.ask("GET", "/volumes/shop_data")["Mountpoint"])
    run_in(everyone, "db/1", "touch", "/outside")
    assert [row["slot"] for row in home.agent.gary("backup")["stopped"]] == ["db/1"]
    hosts.eventually(lambda: hosts.count(everyone) == 1, READY_WITHIN_S, "db runs again")
    assert run_in(everyone, "db/1", "ls", "/outside").strip() == "/outside", "a backup keeps the container"
    (data / "stopping").unlink()
    (data / "gate").write_text("data")
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(home.agent.run, "backup")
        hosts.eventually((data / "stopping").exists, READY_WITHIN_S, "db is being stopped")
        with gate(data / "gate") as is_reached:
            hosts.eventually(is_reached, READY_WITHIN_S, "the final pass has begun")
            assert not home.running()
            home.engine.ask("POST", "/containers/prune")
            assert not home.engine.prune_volumes()
            home.agent.stop()
        assert backup.result().exit_code
    assert run_in(everyone, "db/1", "cat", "/data/gate") == "data"
    assert len(home.engine.containers(running=False)) == 1


@pytest.mark.soak
def test_an_older_restic_restores_a_busy_postgresql_on_a_new_host(hosts: Cluster, project: Path) -> None:
    old, new = hosts.hosts[:1], hosts.hosts[1:2]
    services = {
        "db": service(POSTGRES, user="nobody", volumes=["data:/data"], stop_signal="SIGINT")
        | {"healthcheck": check(*PSQL, "-c", "select")},
        "bench": service(PGBENCH, depends_on={"db": {"condition": "service_healthy"}})
        | {"healthcheck": check(*PSQL, "-h", "db", "-c", "select 1 / count(*) from pgbench_history")},
    }
    with s3_server(hosts, project) as (repository, _), with_current_restic(old):
        hosts.start_agents(1)
        old[0].engine.import_image(image_archive(*postgresql()), IMAGE, above=[data_directory_of_nobody()])
        deploy(old[0], project, repository, services)
        transactions = numbers(old, "db/1", *PSQL, "-c", BALANCES)[-1]
        old[0].agent.gary("backup", "shop")
        power_off(old)

        new[0].agent.start()
        new[0].agent.gary("restore", "shop", "--repository", repository, "--secret-file", str(project / "backup.env"))
        *sums, count = numbers(new, "db/1", *PSQL, "-c", BALANCES)
        assert len(set(sums)) == 1
        assert count > transactions > 0


@pytest.mark.soak
def test_a_restore_over_existing_data_keeps_it_and_old_backups_expire(hosts: Cluster, project: Path) -> None:
    with hosts.own_directories() as own:
        everyone = hosts.start_agents(2)
        everyone[0].engine.import_image(image_archive(), IMAGE)
        mounts = ["data:/data", "/anonymous", f"{own}/files:/files"]
        services = {"db": service("exec sleep 1000", init=True, volumes=mounts)}
        deploy(everyone[0], project, f"{own}/repository", services, keep={"last": 2})
        (home,) = [host for host in everyone if host.running()]
        (other,) = [host for host in everyone if host is not home]

        def write(word: str) -> None:
            hosts.eventually(lambda: home.running(), READY_WITHIN_S, "db runs")
            run_in(everyone, "db/1", "sh", "-c", f"echo {word} | tee /data/f /anonymous/f /files/f")

        ids = []
        for word in ("one", "two", "three"):
            write(word)
            done = other.agent.run("backup")
            assert done.exit_code == 0, done.talk
            ids.append(done.output.split()[2])
        assert [row["id"] for row in other.agent.gary("backups", "shop")["backups"]] == [ids[2], ids[1]]
        assert other.agent.run("restore", "shop", "--backup", ids[0]).exit_code == 4
        write("four")
        done = other.agent.run("restore", "shop", "--backup", ids[1])
        assert done.exit_code == 0, done.talk
        assert run_in(everyone, "db/1", "cat", "/data/f", "/anonymous/f", "/files/f").split() == ["two"] * 3
        kept = [row["name"] for row in other.agent.gary("status", "shop")["restore"]["set_aside"]]
        paths = [
            name if name.startswith("/") else home.engine.ask("GET", f"/volumes/{name}")["Mountpoint"] for name in kept
        ]
        assert home.machine.run(["cat", *(f"{path}/f" for path in paths)]).split() == ["four"] * 3
        assert b"gary_node_backups_failing 0" in other.agent.read("/metrics")


@pytest.mark.soak
def test_a_repository_that_vanishes_during_the_stop_does_not_keep_the_service_down(
    hosts: Cluster, project: Path
) -> None:
    with s3_server(hosts, project) as (repository, server), with_current_restic(hosts.hosts[:1]):
        (home,) = everyone = hosts.start_agents(1)
        home.engine.import_image(image_archive(), IMAGE)
        slow = service("trap 'touch /data/stopping; sleep 2; exit' TERM; sleep 1000 & wait", volumes=["data:/data"])
        deploy(home, project, repository, {"db": slow}, max_downtime="8s")
        marker = Path(home.engine.ask("GET", "/volumes/shop_data")["Mountpoint"]) / "stopping"
        with ThreadPoolExecutor() as pool:
            backup = pool.submit(home.agent.run, "backup")
            hosts.eventually(marker.exists, READY_WITHIN_S, "db is being stopped")
            server.cut()
            done = backup.result()
        assert (done.exit_code, "max_downtime" in done.talk) == (1, True), done.talk
        hosts.eventually(lambda: hosts.count(everyone) == 1, READY_WITHIN_S, "db runs again")
        assert b"gary_node_backups_failing 1" in home.agent.read("/metrics")
        assert "max_downtime" in home.agent.run("doctor").output
        server.restore()
        assert home.agent.gary("backups", "shop")["backups"] == []


@pytest.mark.soak
def test_a_stopped_application_is_saved_and_restored_after_its_volumes_were_pruned(hosts, project):
    everyone = hosts.start_agents(1)
    everyone[0].engine.import_image(image_archive(), IMAGE)
    gary, db = everyone[0].agent.gary, service("exec sleep 1000", init=True, volumes=["data:/data", "/anonymous"])
    deploy(everyone[0], project, f"{project}/repository", {"db": db})
    run_in(everyone, "db/1", "sh", "-c", "echo 1 > /data/mark; echo 2 > /anonymous/mark")
    gary("stop", "shop")
    assert gary("backup", "shop")["left_out"] == []
    docker = everyone[0].docker
    holds = "ps", "--all", "--quiet", "--filter", "name=gary-hold"
    hosts.eventually(lambda: not docker(*holds), READY_WITHIN_S, "the volumes are no longer held")
    docker("container", "prune", "--force")
    docker("volume", "rm", *docker("volume", "ls", "--quiet").split())
    assert "is missing" in " ".join(everyone[0].agent.run("backup", "shop").talk.split())
    gary("restore", "shop")
    assert run_in(everyone, "db/1", "cat", "/data/mark", "/anonymous/mark").split() == ["1", "2"]


@pytest.mark.soak
def test_an_agent_that_is_killed_during_the_switch_names_the_previous_data(hosts: Cluster, project: Path) -> None:
    (home,) = everyone = hosts.start_agents(1)
    home.engine.import_image(image_archive(), IMAGE)
    targets = ("/a", "/b", "/c", "/data")
    db = service("exec sleep 1000", init=True, volumes=[*targets[:-1], "data:/data"])
    deploy(home, project, str(project / "repository"), {"db": db})
    files = [f"{target}/f" for target in targets]
    run_in(everyone, "db/1", "sh", "-c", f"echo saved | tee {' '.join(files)}")
    home.agent.gary("backup", "shop")
    hosts.eventually(lambda: home.running(), READY_WITHIN_S, "db runs again")
    run_in(everyone, "db/1", "sh", "-c", f"echo later | tee {' '.join(files)}")
    volumes = Path(home.engine.ask("GET", "/volumes/shop_data")["Mountpoint"]).parents[1]
    home.agent.gary("restore", "shop", "--detach")
    deadline = time.monotonic() + READY_WITHIN_S
    while len(list(volumes.glob("*.before-*"))) < 2:  # Then the first volume is in place.
        assert time.monotonic() < deadline
        time.sleep(0.002)
    home.agent.kill()
    home.agent.start()
    hosts.eventually(lambda: home.running(), READY_WITHIN_S, "db is restored")
    assert run_in(everyone, "db/1", "cat", *files).split() == ["saved"] * 4
    kept = [volumes / row["name"] for row in home.agent.gary("status", "shop")["restore"]["set_aside"]]
    assert sorted(kept) == sorted(volumes.glob("*.before-*"))
    assert [(path / "_data" / "f").read_text() for path in kept] == ["later\n"] * 4


@pytest.mark.soak
def test_a_restore_outlasts_a_killed_agent_and_then_a_power_cut(hosts: Cluster, project: Path) -> None:
    require_btrfs()
    everyone = hosts.start_agents(3)
    everyone[0].engine.import_image(image_archive(), IMAGE)
    db = service("exec sleep 1000", init=True, volumes=["data:/data"])
    db["x-gary"] = {"replicate": True, "partition": "failover"}
    deploy(everyone[0], project, str(project / "repository"), {"db": db})
    (home,) = (host for host in everyone if host.running())
    others = [host for host in everyone if host is not home]
    run_in(
        everyone, "db/1", "sh", "-c", "echo saved > /data/f; ln -s f /data/l; head -c 2000000 /dev/urandom > /data/big"
    )
    home.agent.gary("backup", "shop")
    run_in(everyone, "db/1", "sh", "-c", "echo later > /data/f; rm /data/big")
    with home.sending_at("4mbit"), ThreadPoolExecutor() as pool:
        restore = pool.submit(others[0].agent.run, "restore", "shop", timeout_s=180.0)
        hosts.eventually(lambda: COPYING in str(home.agent.ask("/v1/deployments/shop")), READY_WITHIN_S, "it copies")
        home.agent.kill()
        home.agent.start()
        done = restore.result()
        home.power_off_losing_writes()
    assert done.exit_code == 0, done.talk
    hosts.eventually(lambda: hosts.count(others), 90.0, "a holder takes over")
    assert run_in(others, "db/1", "cat", "/data/l") == "saved"

    (kept,) = re.findall(rf"previous data on {home.name}: snapshot (\w+) of db/1", done.output)
    assert done.output.count("previous data") == 1
    home.boot()
    hosts.eventually(lambda: kept in others[0].agent.run("snapshots", "shop/db").output, READY_WITHIN_S, "it is back")
    others[0].agent.gary("restore", "shop/db", "--snapshot", kept)
    assert run_in(everyone, "db/1", "cat", "/data/f") == "later"


@pytest.mark.soak
@pytest.mark.parametrize(
    "keys",
    [
        {"network_mode": "host", "ports": ["80:80"]},
        {"ports": ["[::]:80:80", "0.0.0.0:80:80", "81:81/udp"], "x-gary": {"replicate": True}},
    ],
    ids=("host network", "replicated"),
)
def test_a_loading_database_is_closed_again_after_a_flush(hosts: Cluster, project: Path, keys: dict[str, Any]) -> None:
    require_btrfs()
    home, other = everyone = hosts.start_agents(2)
    home.engine.import_image(image_archive(), IMAGE)
    (gate_directory := project / "gate").mkdir()
    db = service(SERVER, volumes=["data:/data", f"{gate_directory}:/gate:ro"], stop_signal="SIGKILL", **keys)
    db["healthcheck"] = check("wget", "-qO-", "http://127.0.0.1/state")
    db["x-gary"] = db.get("x-gary", {}) | {"backup": {"dump": ["cat", "/data/state"], "load": ["sh", "-c", LOAD]}}
    deploy(home, project, str(project / "repository"), {"db": db})
    (home,) = (host for host in everyone if host.running())
    (other,) = (host for host in everyone if host is not home)
    run_in(everyone, "db/1", "sh", "-c", "echo saved > /data/state")
    home.agent.gary("backup", "shop")

    def state() -> str:
        try:
            return in_namespace(other.machine.network, lambda: get(address(home.number), "/state", 80))
        except ConnectionRefusedError:
            return "refused"

    (gate_directory / "closed").touch()
    with ThreadPoolExecutor() as pool:
        restore = pool.submit(home.agent.run, "restore", "shop")
        try:
            hosts.eventually(lambda: LOADING in str(home.agent.ask("/v1/deployments/shop")), READY_WITHIN_S, "it loads")
            assert state() == "refused"
            for table in re.findall(r"table \w+ gary-load-\w+", home.machine.run(["nft", "list", "tables"])):
                home.machine.run(["nft", "delete", *table.split()])
            hosts.eventually(lambda: state() == "refused", 10.0, "it is closed again")
        finally:
            (gate_directory / "closed").unlink()
    assert (restore.result().exit_code, state()) == (0, "saved"), restore.result().talk
