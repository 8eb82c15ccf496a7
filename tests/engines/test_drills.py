"""Tests of ``gary drill`` with a real engine, restic and SQLite."""

from __future__ import annotations

import json
import re
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.engines import test_backups
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host
from tests.engines.releases import PRESENT, released
from tests.engines.streams import User, read_until
from tests.engines.test_backups import IMAGE, READY_WITHIN_S, check, deploy, run_in, service
from tests.engines.test_upgrading import restart
from tests.interrupts import interrupt

pytestmark = pytest.mark.engine
project = test_backups.project

SQLITE = ("sqlite3", "-bail", "/data/shop.db")
START = "sqlite3 /data/shop.db 'create table if not exists orders(n)'; exec sleep 1000"
COUNT = ("--check", "db=sqlite3 /data/shop.db 'select count(*) from orders'")


def backed_up(hosts: Cluster, project: Path, *dump: str, start: str = START) -> Host:
    """Deploy a database with one order, back it up, and add another order."""
    (host,) = hosts.start_agents(1)
    host.engine.import_image(image_archive("sqlite3"), IMAGE)
    db = service(start, init=True, volumes=["data:/data"], healthcheck=check(*SQLITE, "select * from orders"))
    db["x-gary"] = {"backup": {"dump": dump or [*SQLITE, ".dump --data-only"], "load": SQLITE}}
    deploy(host, project, f"{project}/repository", {"db": db})
    run_in([host], "db/1", *SQLITE, "insert into orders values (1)")
    host.agent.gary("backup", "shop")
    run_in([host], "db/1", *SQLITE, "insert into orders values (2)")
    return host


def traces(host: Host) -> tuple[str, str]:
    return host.docker("ps", "--all", "--quiet"), host.docker("volume", "ls", "--quiet")


def failed_drill(host: Host) -> Any:
    before, done = traces(host), host.agent.run("drill", "shop", "--backup", "--json", *COUNT, timeout_s=180.0)
    assert (done.exit_code, traces(host)) == (1, before), done.talk
    assert "from a backup: FAILED" in host.agent.run("status", "shop").output
    return json.loads(done.output)


def test_a_drill_compares_a_backup_with_the_live_data_and_leaves_nothing(hosts: Cluster, project: Path) -> None:
    host = backed_up(hosts, project)
    before, done = traces(host), host.agent.run("drill", "shop", "--backup", *COUNT)
    assert (done.exit_code, traces(host)) == (0, before), done.talk + done.output
    assert ["1", "2"] in map(str.split, done.output.splitlines())


@pytest.mark.soak
@pytest.mark.parametrize(
    ("dump", "failure"), [("select 1;", "printed 0 where the original has 2"), ("no sql;", "cannot load the dump")]
)
def test_a_useless_dump_fails(hosts: Cluster, project: Path, dump: str, failure: str) -> None:
    assert failure in failed_drill(backed_up(hosts, project, "echo", dump))["failures"][0]


@pytest.mark.soak
def test_a_damaged_repository_fails(hosts: Cluster, project: Path) -> None:
    host = backed_up(hosts, project)
    pack = max(project.glob("repository/data/*/*"), key=lambda path: path.stat().st_size)
    pack.write_bytes(bytes(pack.stat().st_size))
    assert failed_drill(host)["healthy_after_s"] is None


@pytest.mark.soak
def test_a_service_that_does_not_start_fails_with_its_output(hosts: Cluster, project: Path) -> None:
    start = f"grep -q shop-drill /proc/self/mountinfo && echo bad page && exit 3; {START}"
    report = failed_drill(backed_up(hosts, project, start=start))
    assert report["logs"] == [{"slot": "db/1", "lines": ["bad page"]}]


@pytest.mark.soak
def test_a_kept_drill_rehearses_an_upgrade(hosts: Cluster, project: Path) -> None:
    host, file = backed_up(hosts, project), project / "compose.yaml"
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
@pytest.mark.parametrize("end", ["ctrl-c", "crash"])
def test_an_interrupted_drill_is_removed(hosts: Cluster, project: Path, end: str) -> None:
    host = backed_up(hosts, project)
    before = traces(host)
    with User(host, project / "key").start("drill", "shop", "--backup", "--check", "db=sleep 500") as gary:
        hosts.eventually(lambda: len(host.running()) == 2, READY_WITHIN_S, "the drill runs")
        read_until(gary.stderr.fileno(), b"running the check")
        if end == "crash":
            host.agent.kill()
            host.agent.start()
        else:
            interrupt(gary)
        assert gary.wait(READY_WITHIN_S)
    hosts.eventually(lambda: traces(host) == before, READY_WITHIN_S, "the drill is gone")


@pytest.mark.soak
def test_a_drill_runs_while_the_other_hosts_have_gary_0_16(hosts: Cluster, project: Path) -> None:
    everyone = hosts.start_agents(3, release=released("0.16.0"))
    for host in everyone:
        host.engine.import_image(image_archive("sqlite3"), IMAGE)
    db = service(START, init=True, volumes=["data:/data"], healthcheck=check(*SQLITE, "select * from orders"))
    deploy(everyone[0], project, f"{project}/repository", {"db": db | {"x-gary": {"replicate": True}}})
    run_in(everyone, "db/1", *SQLITE, "insert into orders values (1)")
    everyone[0].agent.gary("backup", "shop")
    before = hosts.placed()
    holder = next(host for host in everyone if not host.running())
    restart(holder, PRESENT)
    hosts.eventually(lambda: hosts.sees(holder, everyone), READY_WITHIN_S, "the upgraded host is back")
    done = holder.agent.run("drill", "shop", *COUNT)
    assert (done.exit_code, hosts.placed()) == (0, before), done.talk + done.output
    assert re.search(r"^1 +failed: its host runs Gary 0.16", done.output, re.MULTILINE), done.output
