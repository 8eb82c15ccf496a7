"""A journey with drills and ``gary cp``, from backups and snapshots: their data, isolation, and what they leave."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import socket
import tarfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest

from gary.spec.host_data import application_directory
from tests.engines.backups import test_backups
from tests.engines.backups.test_backups import IMAGE, READY_WITHIN_S, check, deploy, run_in, service
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import address
from tests.engines.networked import PORT, Inside, answering, reaches
from tests.engines.outside import dns_server
from tests.engines.requirement import require_btrfs
from tests.engines.streams import User, read_until
from tests.interrupts import interrupt

pytestmark = pytest.mark.engine
project = test_backups.project

NODES = 1
SQLITE = ("sqlite3", "-bail", "/data/shop.db")
START = "sqlite3 /data/shop.db 'create table if not exists orders(n)'; exec sleep 1000"
COUNT = ("--check", "db=sqlite3 /data/shop.db 'select count(*) from orders'")
MOUNTS = ["data:/data", "/anonymous", "./files:/files", "./files/inner:/data/inner", "./app.conf:/app.conf"]
FILES = ("/data/f", "/anonymous/f", "/files/f", "/data/inner/f", "/app.conf")
SHOW = f"cat {' '.join(FILES)} /files/inner/f; stat -c %u /data/f; wc -c < /site/large"
CHECKS = ("--check", f"db={SHOW}", "--check", "db=cat /proc/1/oom_score_adj")
SHOWN = [*["saved"] * 6, "77", "200000"]
OUTSIDE_NAME = "mail.example"
RECORDING = ("sh", "-c", f"touch /log; exec nc -ll -p {PORT} -e sh -c 'head -n 1 >> /log'")


def backed_up(host: Host, project: Path, start: str = START) -> Host:
    """Deploy a database with one order, back it up, and add another order."""
    host.engine.import_image(image_archive("sqlite3"), IMAGE)
    db = service(start, init=True, volumes=["data:/data"], healthcheck=check(*SQLITE, "select * from orders"))
    db["x-gary"] = {"backup": {"dump": [*SQLITE, ".dump --data-only"], "load": SQLITE}}
    deploy(host, project, f"{project}/repository", {"db": db})
    run_in([host], "db/1", *SQLITE, "insert into orders values (1)")
    host.agent.gary("backup", "shop")
    run_in([host], "db/1", *SQLITE, "insert into orders values (2)")
    return host


@contextlib.contextmanager
def each_kind_of_mount(everyone: list[Host], project: Path) -> Iterator[list[Host]]:
    """Yield the hosts of a replicated service with each kind of mount, its home first."""
    require_btrfs()
    for name in ("files/inner", "site"):
        (project / name).mkdir(parents=True)
    (project / "app.conf").write_text("first")
    (project / "site" / "large").write_bytes(os.urandom(200_000))
    with contextlib.ExitStack() as mounts:
        for host in everyone:
            (project / host.name).mkdir()
            mounts.enter_context(host.having(project / host.name, Path("/var/lib")))
        everyone[0].engine.import_image(image_archive(), IMAGE)
        db = service("exec sleep 1000", init=True, volumes=[*MOUNTS, "./site:/site:ro"], healthcheck=check("true"))
        deploy(everyone[0], project, f"{project}/repository", {"db": db | {"x-gary": {"replicate": {"every": "5s"}}}})
        write = f"echo saved | tee {' '.join(FILES)}; chown 77 /data/f; ln -s {project}/site /files/link"
        run_in(everyone, "db/1", "sh", "-c", write)
        everyone[0].agent.gary("backup", "shop")  # It also takes a snapshot.
        yield sorted(everyone, key=lambda host: not host.running())
        assert run_in(everyone, "db/1", "sh", "-c", SHOW).split() == SHOWN
        assert (project / "site" / "large").exists()


def traces(host: Host) -> list[str]:
    root = host.engine.ask("GET", "/info")["DockerRootDir"]
    left = f"ls -d {application_directory('shop-drill')} {root}/.gary-copy-* 2>/dev/null; true"
    return [host.docker("ps", "-aq"), host.docker("volume", "ls", "-q"), host.machine.run(["sh", "-c", left])]


def entries(archive: bytes) -> dict[str, tuple[int, bytes]]:
    """Return the owner and the contents of each entry of a tar archive."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {e.name: (e.uid, file.read() if e.isreg() and (file := tar.extractfile(e)) else b"") for e in tar}


def failed_drill(host: Host) -> Any:
    before, done = traces(host), host.agent.run("drill", "shop", "--backup", "--json", *COUNT, timeout_s=180.0)
    assert (done.exit_code, traces(host)) == (1, before), done.talk
    assert "from a backup: FAILED" in host.agent.run("status", "shop").output
    return json.loads(done.output)


def assert_drill_passes(host: Host, *options: str) -> None:
    before, done = traces(host), host.agent.run("drill", "shop", "--json", *CHECKS, *options)
    assert done.exit_code == 0, done.talk + done.output
    report = json.loads(done.output)
    assert (report["node_name"], report["checks"][0]["drill"]["output"].split()) == (host.name, SHOWN)
    assert int(report["checks"][1]["drill"]["output"]) == 1000
    counts = {Path(row["name"]).name: (row["files"], row["live_files"]) for row in report["volumes"]}
    assert counts == {"shop_data": (2, 2), "anonymous": (1, 1), "files": (4, 4), "app.conf": (1, 1)}
    assert traces(host) == before


def test_a_drill_reaches_neither_the_original_nor_any_host(hosts: Cluster, nodes: list[Host], project: Path) -> None:
    (host,), other = nodes, hosts.hosts[1]
    for each in (host, other):
        each.engine.import_image(image_archive(), IMAGE)
        each.docker("run", "--detach", "--network=host", "--stop-signal=KILL", IMAGE, *answering("echo host"))
    db = service(f"exec nc -ll -p {PORT} -e cat /data/name", ports=[f"8080:{PORT}"], stop_signal="SIGKILL")
    db |= {"volumes": ["data:/data"], "cap_add": ["NET_ADMIN"], "x-gary": {"backup": {"live": True}}}
    deploy(host, project, f"{project}/repository", {"db": db}, "mail")
    host.agent.gary("backup", "mail")
    host.agent.gary("drill", "mail", "--backup", "--keep")
    original, drill = (Inside(host, "db/1", row["id"]) for row in host.agent.gary("ps")["deployments"])
    original.run("sh", "-c", "echo original > /data/name")
    drill.run("sh", "-c", "echo drill > /data/name")
    for name in ("db", "mail-db-1", "db.mail_default"):
        reaches(hosts, drill, name, "drill")

    def answers(inside: Inside) -> list[str]:
        gateway = IPv4Address(int(IPv4Address(inside.address)) & ~15)
        inside.run("ip", "route", "replace", "default", "via", str(gateway))  # A missing route must not be all.
        servers = (original.address, gateway, address(host.number), address(other.number))
        lines = [f"nc {gateway} 8080", *(f"nc {server} {PORT}" for server in servers)]
        lines.append(f"nslookup -type=a {OUTSIDE_NAME}. | grep -o {address(other.number)}")
        limit = f"timeout {1 if inside is drill else 20}"
        return in_parallel(
            lambda line: inside.run("sh", "-c", f"exec </dev/null; {limit} {line} || true").strip(), lines
        )

    with dns_server(host.machine.network, "127.0.0.1", address(other.number)):
        assert answers(original) == ["original", "original", "host", "host", "host", address(other.number)]
        assert answers(drill) == [""] * 6
    assert "inet6" not in drill.run("ip", "address", "show", "eth0")


def test_a_drill_and_cp_get_each_kind_of_mount_from_a_snapshot(nodes: list[Host], project: Path) -> None:
    with each_kind_of_mount(nodes, project) as (host,):
        assert_drill_passes(host)
        user, id = User(host, project / "key"), host.agent.gary("snapshots", "shop/db")["snapshots"][0]["id"]
        live = entries(user.output("cp", "shop/db:/data", "-"))
        assert live["data/f"] == (77, b"saved\n")
        assert entries(user.output("cp", "--snapshot", id, "shop/db:/data", "-")) == live
        assert entries(user.output("cp", "--backup", "shop/db:/app.conf", "-")) == {"app.conf": (0, b"saved\n")}


@pytest.mark.soak
def test_files_and_rows_come_back_from_before_a_bad_job(hosts: Cluster, project: Path) -> None:
    with each_kind_of_mount(hosts.start_agents(2), project) as (home, holder):
        user, compose = User(holder, project / "key"), project / "compose.yaml"
        hosts.always(lambda: True, 2.0, "the snapshot is older than the margin for a job")
        before, file = entries(user.output("cp", "shop/db:/data", "-")), json.loads(compose.read_text())
        file["services"]["migrate"] = service("true", deploy={"mode": "replicated-job"})
        compose.write_text(json.dumps(file))
        home.agent.gary("deploy", str(compose))
        run_in([home], "db/1", "sh", "-c", "echo wrong > /data/f")  # As the job would, over the network.
        print(user.output("snapshots", "shop/db").decode())
        (id,) = (row["id"] for row in home.agent.gary("snapshots", "shop/db")["snapshots"] if row["before_jobs"])
        for source in (("--snapshot", id), ("--backup",)):
            assert entries(user.output("cp", *source, "shop/db:/data", "-")) == before
            for path in ("/anonymous/f", "/files/inner/f", "/app.conf"):
                user.output("cp", *source, f"shop/db:{path}", project / "copied")
                assert (project / "copied").read_text() == "saved\n"
            outside = user.run("cp", *source, "shop/db:/files/link/large", project / "copied")
            print(outside.stderr.decode())
            assert b"it has /anonymous, /app.conf, /data, /data/inner, /files" in outside.stderr
        drill = user.output("drill", "shop", "--snapshot", id, "--keep", "--check", "db=cat /data/f").decode()
        print(drill)
        assert "with generation 1" in drill
        assert ["saved", "wrong"] in map(str.split, drill.splitlines())
        user.output("remove", "shop-drill")
        run_in([home], "db/1", "rm", "/data/f")
        user.output("cp", "-", "shop/db:/data", stdin=user.output("cp", "--snapshot", id, "shop/db:/data/f", "-"))


@pytest.mark.soak
def test_an_interrupted_cp_leaves_nothing(hosts: Cluster, project: Path) -> None:
    with each_kind_of_mount(hosts.start_agents(1), project) as (host,):
        run_in([host], "db/1", "dd", "if=/dev/urandom", "of=/data/large", "bs=1M", "count=20")
        host.agent.gary("backup", "shop")
        user, id = User(host, project / "key"), host.agent.gary("snapshots", "shop/db")["snapshots"][0]["id"]

        def readers() -> list[str]:
            programs = "grep -lx restic /proc/[0-9]*/comm; ls -l /proc/[0-9]*/fd | grep /data/large"
            jobs = f"ls {host.agent.directory}/backups"
            return host.machine.run(["sh", "-c", f"exec 2>/dev/null; {programs}; {jobs}; true"]).splitlines()

        for source in (("--snapshot", id), ("--backup",)):
            hosts.eventually(lambda: not readers(), READY_WITHIN_S, "nothing reads the data")
            with user.start("cp", *source, "shop/db:/data", "-") as gary:
                read_until(gary.stdout.fileno(), b"data/large")
                hosts.eventually(readers, READY_WITHIN_S, "the copy is under way")
            hosts.eventually(lambda: not readers(), READY_WITHIN_S, "the copy has ended")


@pytest.mark.soak
def test_cp_gets_the_dump_of_a_backup_instead_of_an_empty_directory(hosts: Cluster, project: Path) -> None:
    user = User(backed_up(*hosts.start_agents(1), project), project / "key")
    print(user.run("cp", "--backup", "shop/db:/backup.dump", project / "dump.sql").stderr.decode())
    assert (project / "dump.sql").read_text() == "INSERT INTO orders VALUES(1);\n"
    assert b"it has /backup.dump" in user.run("cp", "--backup", "shop/db:/data", project / "data").stderr


@pytest.mark.soak
def test_a_drill_compares_a_backup_with_the_live_data_and_leaves_nothing(hosts: Cluster, project: Path) -> None:
    host = backed_up(*hosts.start_agents(1), project)
    before, done = traces(host), host.agent.run("drill", "shop", "--backup", *COUNT)
    assert (done.exit_code, traces(host)) == (0, before), done.talk + done.output
    assert ["1", "2"] in map(str.split, done.output.splitlines())


@pytest.mark.soak
def test_a_drill_runs_on_a_holder(hosts: Cluster, project: Path) -> None:
    with each_kind_of_mount(hosts.start_agents(2), project) as (_, holder):
        assert_drill_passes(holder)


@pytest.mark.soak
def test_a_drill_from_a_backup_changes_neither_the_repository_nor_a_tag(hosts: Cluster, project: Path) -> None:
    with each_kind_of_mount(hosts.start_agents(1), project) as (host,):
        host.engine.import_image(image_archive("sqlite3"), IMAGE)

        def state() -> object:
            files = {path: path.stat().st_mtime_ns for path in (project / "repository").rglob("*")}
            return files, host.docker("images", "--quiet", IMAGE)

        before = state()
        assert_drill_passes(host, "--backup")
        assert state() == before


@pytest.mark.soak
@pytest.mark.parametrize("sign", [".gary-copy-", "shop-drill_"], ids=["copying", "starting"])
def test_the_data_is_deleted_after_a_crash(hosts: Cluster, project: Path, sign: str) -> None:
    with each_kind_of_mount(hosts.start_agents(1), project) as (host,), ThreadPoolExecutor() as pool:
        before, drill = traces(host), pool.submit(host.agent.run, "drill", "shop", "--check", "db=sleep 60")
        root = Path(host.engine.ask("GET", "/info")["DockerRootDir"])
        hosts.eventually(lambda: [*root.glob(f"{sign}*"), *root.glob(f"volumes/{sign}*")], READY_WITHIN_S, sign)
        host.agent.kill()
        assert drill.result().exit_code
        host.agent.start()
        hosts.eventually(lambda: traces(host) == before, READY_WITHIN_S, "the drill's data is gone")
        assert_drill_passes(host)


@pytest.mark.soak
def test_a_kept_drill_writes_only_to_its_copies_of_host_paths(hosts: Cluster, project: Path) -> None:
    (host,) = hosts.start_agents(1)
    host.engine.import_image(image_archive(), IMAGE)
    for name in ("lib", "data/inner", "absolute"):
        (project / name).mkdir(parents=True)
    files = [project / name for name in ("data/inner/a", "absolute/b", "c")]
    for file in files:
        file.write_text("old\n")
    mounts = ["./data:/data", "./data/inner:/inner", f"{project}/absolute:/absolute", "./c:/c"]
    db = service("exec sleep 1000", volumes=mounts, stop_signal="SIGKILL") | {"x-gary": {"backup": {"live": True}}}
    with host.having(project / "lib", Path("/var/lib")):
        deploy(host, project, f"{project}/repository", {"db": db})
        host.agent.gary("backup", "shop")
        host.agent.gary("drill", "shop", "--backup", "--keep")
        compose = project / "compose.yaml"
        compose.write_text(compose.read_text().replace("exec", "echo new | tee -a /inner/a /absolute/b /c; exec"))
        host.agent.gary("deploy", str(compose), "--name", "shop-drill")
        done = host.agent.run("run", "shop-drill/db", "--", "sh", "-c", "cat /data/inner/a /absolute/b /c; ip route")
        assert (done.output.split()[:6], "default" in done.output) == (["old", "new"] * 3, False), done.talk
        host.agent.gary("remove", "shop-drill")
        hosts.eventually(lambda: not [*project.glob("lib/gary-apps/*/*")], 60.0, "the drill's data is deleted")
    assert [file.read_text() for file in files] == ["old\n"] * 3


@pytest.mark.soak
def test_a_damaged_repository_fails(hosts: Cluster, project: Path) -> None:
    host = backed_up(*hosts.start_agents(1), project)
    pack = max(project.glob("repository/data/*/*"), key=lambda path: path.stat().st_size)
    pack.write_bytes(bytes(pack.stat().st_size))
    assert failed_drill(host)["healthy_after_s"] is None


@pytest.mark.soak
def test_a_service_that_does_not_start_fails_with_its_output(hosts: Cluster, project: Path) -> None:
    start = f"grep -q shop-drill /proc/self/mountinfo && echo bad page && exit 3; {START}"
    report = failed_drill(backed_up(*hosts.start_agents(1), project, start=start))
    assert report["logs"] == [{"slot": "db/1", "lines": ["bad page"]}]


@pytest.mark.soak
def test_a_kept_drill_rehearses_an_upgrade(hosts: Cluster, project: Path) -> None:
    host, file = backed_up(*hosts.start_agents(1), project), project / "compose.yaml"
    before = traces(host)
    assert "remove shop-drill" in host.agent.run("drill", "shop", "--backup", "--keep").output
    upgrade = "sqlite3 /data/shop.db 'update orders set n = 7; select n from orders' > /data/n; exec httpd -f -h /data"
    changed, image = (
        json.loads(file.read_text().replace("exec sleep 1000", upgrade)),
        host.docker("images", "-q", IMAGE),
    )
    (project / "Dockerfile").write_text(f"FROM {IMAGE}\nENV VERSION=2\n")
    changed["services"]["db"]["build"] = {"context": ".", "tags": [IMAGE]}
    file.write_text(json.dumps(changed))
    host.agent.gary("deploy", str(file), "--name", "shop-drill")
    assert host.docker("images", "-q", IMAGE) == image
    assert "VERSION=2" in host.agent.run("exec", "shop-drill/db", "--", "env").output
    for app, orders in (("shop-drill", ["7"]), ("shop", ["1", "2"])):
        assert host.agent.run("exec", f"{app}/db", "--", *SQLITE, "select n from orders").output.split() == orders
    with User(host, project / "key").start("port-forward", "shop-drill/db", ":80") as gary:
        (port,) = re.findall(rb"127.0.0.1:(\d+)", read_until(gary.stdout.fileno(), b"port 80"))
        with socket.create_connection(("127.0.0.1", int(port)), READY_WITHIN_S) as sock, sock.makefile("rb") as reply:
            sock.sendall(b"GET /n HTTP/1.0\r\n\r\n")
            assert reply.read().endswith(b"\r\n7\n")
    host.agent.gary("remove", "shop-drill")
    hosts.eventually(lambda: traces(host) == before, READY_WITHIN_S, "the drill is gone")


@pytest.mark.soak
def test_an_interrupted_drill_is_removed(hosts: Cluster, project: Path) -> None:
    host = backed_up(*hosts.start_agents(1), project)
    before = traces(host)
    with User(host, project / "key").start("drill", "shop", "--backup", "--check", "db=sleep 500") as gary:
        hosts.eventually(lambda: len(host.running()) == 2, READY_WITHIN_S, "the drill runs")
        read_until(gary.stderr.fileno(), b"running the check")
        interrupt(gary)
        assert gary.wait(READY_WITHIN_S)
    hosts.eventually(lambda: traces(host) == before, READY_WITHIN_S, "the drill is gone")


@pytest.mark.soak
def test_a_duplicate_gets_each_kind_of_mount_reaches_nothing_and_keeps_its_data(hosts: Cluster, project: Path) -> None:
    with each_kind_of_mount(hosts.start_agents(2), project) as everyone:
        home, outside = everyone[0], hosts.hosts[2]

        def in_duplicate(line: str) -> list[str]:
            return home.agent.run("exec", "staging/db", "--", "sh", "-c", line).output.split()

        for each in (home, outside):
            each.engine.import_image(image_archive(), "server:1")
            each.docker("run", "--detach", "--network=host", "--stop-signal=KILL", "server:1", *answering("echo host"))
        ask = "; ".join(f"timeout 2 nc {address(each.number)} {PORT} < /dev/null" for each in (home, outside))
        done = home.agent.run("restore", "shop", "--name", "staging", timeout_s=180.0)
        assert done.exit_code == 0, done.talk + done.output
        print(done.output, home.agent.run("status", "staging").output, home.agent.run("volumes").output)
        assert (in_duplicate(SHOW), in_duplicate(ask)) == (SHOWN, [])
        assert in_duplicate("ping -c 1 shop-db-1 > /dev/null && echo found") == ["found"]
        in_duplicate(f"echo changed | tee {' '.join(FILES)}")

        file = json.loads((project / "compose.yaml").read_text())
        del file["x-gary"], file["secrets"]
        (project / "staging.yaml").write_text(json.dumps(file))
        home.agent.gary("deploy", str(project / "staging.yaml"), "--name", "staging")
        assert (in_duplicate(SHOW), in_duplicate(ask)) == ([*["changed"] * 6, *SHOWN[6:]], ["host", "host"])
        home.agent.gary("remove", "staging")
        hosts.eventually(lambda: sum(len(each.running()) for each in everyone) == 1, READY_WITHIN_S, "it is removed")


@pytest.mark.soak
def test_a_duplicate_does_not_connect_out_after_a_failed_deploy(hosts: Cluster, project: Path) -> None:
    (host,), outside = hosts.start_agents(1), hosts.hosts[1]
    for each in (host, outside):
        each.engine.import_image(image_archive(), IMAGE)
        each.docker("run", "--detach", "--name=mail", "--network=host", "--stop-signal=KILL", IMAGE, *RECORDING)
    servers = " ".join(address(each.number) for each in (host, outside))
    send = f"while sleep 0.1; do for to in {servers}; do echo $SENDER $(hostname) | timeout 1 nc $to {PORT}; done; done"

    def services(sender: str) -> dict[str, Any]:
        web = service(send, environment={"SENDER": sender}, stop_grace_period="3s")
        return {"web": web, "worker": web | {"volumes": ["data:/data"], "x-gary": {"backup": {"live": True}}}}

    def senders() -> set[str]:
        return {line for each in (host, outside) for line in each.docker("exec", "mail", "cat", "/log").splitlines()}

    def containers() -> int:
        return len(host.docker("ps", "-q", "--filter", "name=staging").split())

    deploy(host, project, f"{project}/repository", services("production"), "mailer")
    host.agent.gary("backup", "mailer")
    hosts.eventually(lambda: len(senders()) == 2, READY_WITHIN_S, "production sends")
    host.agent.gary("stop", "mailer")
    original = senders()
    host.agent.gary("restore", "mailer", "--name", "staging")

    staging, rolls_back = services("staging"), {"update_config": {"failure_action": "rollback"}}
    staging["web"] = service("exit 1", deploy=rolls_back) | {"x-gary": {"domain": "staging.example.com", "port": 80}}
    del staging["worker"]["x-gary"]
    (project / "staging.yaml").write_text(json.dumps({"services": staging, "volumes": {"data": {}}}))
    done = host.agent.run("deploy", str(project / "staging.yaml"), "--name", "staging", timeout_s=120.0)
    print(done.talk, done.output, host.agent.run("status", "staging").output)
    assert done.exit_code == 1
    hosts.eventually(lambda: senders() != original, READY_WITHIN_S, "the staging worker sends")

    host.agent.gary("rollback", "staging", "--yes")
    assert containers() == 2
    assert "production" in host.agent.run("exec", "staging/web", "--", "env").output
    assert {line.split()[0] for line in senders() - original} == {"staging"}
