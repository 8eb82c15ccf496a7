"""The applications in the state directories and backups of ``tests/gary/state`` run, and can be deployed."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import run
from tests.engines.requirement import require_btrfs, require_other_clocks
from tests.gary.state import diary, making
from tests.gary.state.recorded import HERE, recorded_answers

pytestmark = [pytest.mark.engine, pytest.mark.soak, pytest.mark.upgrade]


def each_recorded(*names: str) -> Any:
    found = sorted(path for name in names for path in HERE.glob(f"*/{name}.tar.xz"))
    return pytest.mark.parametrize(
        "packed", found, ids=lambda path: f"{path.parent.name}-{path.name.partition('.')[0]}"
    )


def extract(archive: Path, directory: Path) -> None:
    """Extract ``archive`` with its owners and modes."""
    directory.mkdir(exist_ok=True)
    run(["tar", "--extract", f"--file={archive}", f"--directory={directory}"])


def start_on(host: Host, packed: Path, *arguments: str) -> Any:
    """Start the agent on a state directory, ten minutes after its recording. Return what its writer has loaded."""
    require_other_clocks()
    recorded = recorded_answers(packed)
    extract(packed, host.agent.directory)
    host.agent.start(arguments=arguments, clock_ahead_s=recorded["asked at"] + 600 - time.time())
    return recorded


@each_recorded("alone", "member")
def test_processes_start_again_in_their_containers_and_a_deploy_works(hosts: Cluster, packed: Path) -> None:
    """The other nodes of the member stay down."""
    host = hosts.hosts[0]
    recorded = start_on(host, packed, "--runtime", "process")
    servers = {id: each for id, each in recorded["containers"].items() if each["slot"].startswith("web/")}
    outputs = host.agent.directory / "process"

    def has_greeted_again(id: str) -> bool:
        return (outputs / id / "stdout").read_text().count("good") == servers[id]["output"].count("good") + 1

    def has_all_servers(name: str) -> bool:
        slots = host.agent.ask(f"/v1/deployments/{name}")["slots"]
        return (
            sum(
                each["slot"].startswith("web/") and each["state"] == "healthy" and each["node_name"] == host.name
                for each in slots
            )
            == 3
        )

    assert servers
    hosts.eventually(lambda: all(map(has_greeted_again, servers)), diary.TIMEOUT_S, "the same containers run")
    for name in sorted({each["spec"]["name"] for each in servers.values()}):
        hosts.eventually(partial(has_all_servers, name), diary.TIMEOUT_S, "the other nodes' replicas are replaced")
        file = hosts.write({"name": name})
        file.write_text(making.APPLICATION.format(name=name, greeting=f"new {name}", work=making.WORKS))
        host.agent.gary("deploy", str(file))
        assert host.agent.run("logs", f"{name}/web").output.count(f"new {name}") == 3


@each_recorded("diary")
def test_the_diary_keeps_its_data_schedule_and_backup_and_a_deploy_works(hosts: Cluster, packed: Path) -> None:
    require_btrfs()
    host, repository = hosts.hosts[0], packed.with_name("repository.tar.xz")
    (document,) = (each for each in recorded_answers(packed)["documents"].values() if each["homes"])
    format = document["format"]
    with diary.mounted_disk(host) as disk:
        diary.import_image(host)
        if repository.exists():
            extract(repository, disk / diary.REPOSITORY)
        if format < diary.SCHEDULES:  # Their writers kept all data outside the state directory.
            (disk / "created").mkdir()
            mounts = "--volume=diary_pages:/data", f"--volume={diary.BUSYBOX}:{diary.BUSYBOX}"
            write = diary.BUSYBOX, "sh", "-c", f"echo {diary.LATEST} > /data/page"
            host.docker("run", "--rm", "--network=none", *mounts, diary.IMAGE, *write)
        recorded_s = start_on(host, packed)["asked at"]
        assert diary.run_in_db(hosts, host, "cat", "/data/page") == diary.LATEST
        (db,) = (each for each in host.running() if each.slot == "db/1")
        (fingerprint,) = (value for key, value in document["fingerprints"].items() if key.endswith("/db"))
        assert fingerprint in host.docker("inspect", db.id), "the release's container would not have been replaced"

        if format >= diary.SCHEDULES:
            (schedule,) = host.agent.ask("/v1/deployments/diary")["schedules"]
            assert (schedule["schedule"], schedule["timezone"]) == (diary.SCHEDULE, diary.TIMEZONE)
            assert min(diary.successful_runs(host)) <= recorded_s
            hosts.eventually(lambda: max(diary.successful_runs(host)) > recorded_s, diary.TIMEOUT_S, "the job runs")

        changed = diary.compose_file(format)
        changed["services"]["db"]["environment"] = {"VERSION": "new"}
        file = hosts.write(changed)
        file.with_name("backup.env").write_text(diary.SECRET)
        host.agent.gary("deploy", str(file))
        assert diary.run_in_db(hosts, host, "sh", "-c", 'echo "$VERSION $(cat /data/page)"') == f"new {diary.LATEST}"

        if repository.exists():
            (backup,) = host.agent.gary("backups", "diary")["backups"]
            host.agent.gary("restore", "diary", "--backup", backup["id"])
            assert diary.run_in_db(hosts, host, "cat", "/data/page") == diary.BACKED_UP


@each_recorded("repository")
def test_a_backup_is_restored_on_a_new_cluster(hosts: Cluster, packed: Path) -> None:
    require_btrfs()
    with diary.mounted_disk(hosts.hosts[0]) as disk:
        extract(packed, disk / diary.REPOSITORY)
        (secret := disk / "backup.env").write_text(diary.SECRET)
        (host,) = hosts.start_agents(1)
        repository = diary.DISK / diary.REPOSITORY
        host.agent.gary("restore", "diary", "--repository", str(repository), "--secret-file", str(secret))
        assert diary.run_in_db(hosts, host, "cat", "/data/page") == diary.BACKED_UP
