"""Tests of the data of drills, with real engines, btrfs and restic."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from gary.spec.host_data import application_directory
from tests.engines import test_backups
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host
from tests.engines.requirement import require_btrfs
from tests.engines.test_backups import IMAGE, READY_WITHIN_S, check, deploy, run_in, service

pytestmark = pytest.mark.engine
project = test_backups.project

MOUNTS = ["data:/data", "/anonymous", "./files:/files", "./files/inner:/data/inner", "./app.conf:/app.conf"]
FILES = ("/data/f", "/anonymous/f", "/files/f", "/data/inner/f", "/app.conf")
SHOW = f"cat {' '.join(FILES)} /files/inner/f; stat -c %u /data/f; wc -c < /site/large"
CHECKS = ("--check", f"db={SHOW}", "--check", "db=cat /proc/1/oom_score_adj")
SHOWN = [*["saved"] * 6, "77", "200000"]


@contextlib.contextmanager
def shop(hosts: Cluster, project: Path, count: int) -> Iterator[list[Host]]:
    """Yield the hosts of a replicated service with each kind of mount, its home first."""
    require_btrfs()
    for name in ("files/inner", "site"):
        (project / name).mkdir(parents=True)
    (project / "app.conf").write_text("first")
    (project / "site" / "large").write_bytes(os.urandom(200_000))
    with contextlib.ExitStack() as mounts:
        for host in hosts.hosts[:count]:
            (project / host.name).mkdir()
            mounts.enter_context(host.having(project / host.name, Path("/var/lib")))
        everyone = hosts.start_agents(count)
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


def assert_drill_passes(host: Host, *options: str) -> None:
    before, done = traces(host), host.agent.run("drill", "shop", "--json", *CHECKS, *options)
    assert done.exit_code == 0, done.talk + done.output
    report = json.loads(done.output)
    assert (report["node_name"], report["checks"][0]["drill"]["output"].split()) == (host.name, SHOWN)
    assert int(report["checks"][1]["drill"]["output"]) == 1000
    counts = {Path(row["name"]).name: (row["files"], row["live_files"]) for row in report["volumes"]}
    assert counts == {"shop_data": (2, 2), "anonymous": (1, 1), "files": (4, 4), "app.conf": (1, 1)}
    assert traces(host) == before


@pytest.mark.parametrize("count", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_a_drill_gets_each_kind_of_mount_from_a_snapshot(hosts: Cluster, project: Path, count: int) -> None:
    with shop(hosts, project, count) as everyone:
        assert_drill_passes(everyone[-1])


@pytest.mark.soak
def test_a_drill_from_a_backup_changes_neither_the_repository_nor_a_tag(hosts: Cluster, project: Path) -> None:
    with shop(hosts, project, 1) as (host,):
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
    with shop(hosts, project, 1) as (host,), ThreadPoolExecutor() as pool:
        before, drill = traces(host), pool.submit(host.agent.run, "drill", "shop", "--check", "db=sleep 60")
        root = Path(host.engine.ask("GET", "/info")["DockerRootDir"])
        hosts.eventually(lambda: [*root.glob(f"{sign}*"), *root.glob(f"volumes/{sign}*")], READY_WITHIN_S, sign)
        host.agent.kill()
        assert drill.result().exit_code
        host.agent.start()
        hosts.eventually(lambda: traces(host) == before, READY_WITHIN_S, "the drill's data is gone")
        assert_drill_passes(host)
