"""An application that uses what formats 3 to 8 have added: it has a backup, replicated data and a scheduled job."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from gary.spec import Service, Spec, to_json
from tests.engines.engines import request, tar_of
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.namespaces import run
from tests.engines.networked import anywhere
from tests.engines.releases import Release

IMAGE = "diary:1"
DISK = Path("/mnt")
"""Where a test host mounts the files that the spec names, so that their paths are the same in every test."""
BUSYBOX = str(DISK / "busybox")
"""It is mounted into the containers, because an image with it would make the backup too large to commit."""
REPOSITORY = "repository"
SECRET = "RESTIC_PASSWORD=an-example\n"
SCHEDULE, TIMEZONE = "* * * * *", "Asia/Kathmandu"
BACKED_UP, LATEST = "before the backup", "after the backup"
TIMEOUT_S = 120.0
BACKUPS, REPLICATION, SCHEDULES, DATA_SELECTION, CONFINEMENT = range(4, 9)
"""The format that added each feature."""


def compose_file(format: int) -> dict[str, Any]:
    """Return the application with the features that ``format`` has."""

    def service(*command: str, volumes: tuple[str, ...] = ()) -> dict[str, Any]:
        mounts = [f"{BUSYBOX}:{BUSYBOX}:ro", *volumes]
        return anywhere(BUSYBOX, *command, image=IMAGE) | {"pull_policy": "never", "volumes": mounts}

    services = {"db": service("sleep", "1000000", volumes=("pages:/data",))}
    file: dict[str, Any] = {"name": "diary", "services": services, "volumes": {"pages": {}}}
    if format >= BACKUPS:
        services["db"]["volumes"].append(f"{DISK}/created:/created")
        file["secrets"] = {"backup": {"file": "backup.env"}}
        file["x-gary"] = {"backup": {"repository": str(DISK / REPOSITORY), "secret": "backup"}}
    if format >= REPLICATION:
        services["db"]["x-gary"] = {"replicate": True}
    if format >= SCHEDULES:
        services["report"] = service("true") | {"x-gary": {"schedule": SCHEDULE, "timezone": TIMEZONE}}
    if format >= DATA_SELECTION:
        services["db"]["volumes"].append(f"{DISK}/scans:/scans")
        services["db"]["x-gary"] = {
            "replicate": {"size": "200m"},
            "include_data": ["/created"],
            "exclude_data": ["/scans"],
        }
    return file


@contextmanager
def mounted_disk(host: Host) -> Iterator[Path]:
    """Give ``host`` its own ``DISK``, and yield the path of that directory outside the host."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory, host.having(Path(directory), DISK):
        shutil.copy(str(shutil.which("busybox")), directory)
        yield Path(directory)


def import_image(host: Host) -> None:
    host.engine.import_image(tar_of({"title": b"diary"}), IMAGE)


def run_in_db(hosts: Cluster, host: Host, *command: str) -> str:
    """Wait until the database runs, and return the output of ``command`` in its container."""
    (db,) = hosts.eventually(lambda: [each for each in host.running() if each.slot == "db/1"], TIMEOUT_S, "db runs")
    return host.docker("exec", db.id, BUSYBOX, *command).strip()


def successful_runs(host: Host) -> set[int]:
    """Return the scheduled times at which the job has succeeded."""
    (schedule,) = host.agent.ask("/v1/deployments/diary")["schedules"]
    return {each["scheduled_at"] for each in schedule["runs"] if each["result"] == "succeeded"}


@contextmanager
def state_dir_with_diary(release: Release) -> Iterator[tuple[Path, Path]]:
    """Run the application on one host, and power that off. Yield its state directory and its backup repository."""
    with cluster(1) as hosts, mounted_disk(hosts.hosts[0]) as disk:
        (host,) = hosts.start_agents(1, release=release)
        import_image(host)
        format = host.agent.ask("/v1/upgrade")["format"]
        file = hosts.write(compose_file(format))
        file.with_name("backup.env").write_text(SECRET)
        host.agent.gary("deploy", str(file))
        if format >= BACKUPS:
            run_in_db(hosts, host, "sh", "-c", f"echo {BACKED_UP} > /data/page")
            host.agent.gary("backup", "diary")
        run_in_db(hosts, host, "sh", "-c", f"echo {LATEST} > /data/page")
        if format >= SCHEDULES:
            hosts.eventually(lambda: successful_runs(host), TIMEOUT_S, "the job has run")
        if format >= CONFINEMENT:  # The diary has host access, so no key with the role deploy can change it.
            notes = Service("notes", IMAGE, replicas=0, is_confined=True, approved_volumes=("notes_pages",))
            body = json.dumps({"spec": to_json(Spec("notes", (notes,)))}).encode()
            assert request(host.agent.socket, "POST", "/v1/deployments", body)[0] == 200
        host.agent.stop()
        host.power_off()
        images = list(host.agent.directory.glob("replication/*/image.btrfs"))
        hosts.eventually(
            lambda: not any(run(["losetup", "--associated", str(image)]) for image in images),
            TIMEOUT_S,
            "the replicated data is unmounted",
        )
        yield host.agent.directory, disk / REPOSITORY
