"""On a full disk, a replicated service gets the same error as a plain container, and loses no acknowledged write."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from gary.core.replication.failover.protocol import LEASE_S
from tests.engines.disks import FAIL_A_COMMIT, write_metadata_until_it_fails
from tests.engines.engines import IMAGE
from tests.engines.host_faults import full_disk, paused
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.namespaces import CommandError
from tests.engines.requirement import require_btrfs, require_engines

pytestmark = [pytest.mark.engine, pytest.mark.soak]

NO_SPACE = "No space left on device"
TIMEOUT_S = 90.0
# The log is in memory. It gets the number of each file that was synced, or the error.
_WRITE = """
until [ -e /dev/shm/log ]; do sleep 0.2; done
n=0
while sleep 0.2; do
    if error=$(dd if=/dev/zero of=/data/$n bs=$0 count=1 conv=fsync 2>&1); then echo $n; n=$((n + 1))
    else echo $error; fi >> /dev/shm/log
done
"""


class Writer:
    """Lets a container begin to write. Its log stays readable after it has stopped."""

    def __init__(self, host: Host, container: str) -> None:
        pid = host.engine.ask("GET", f"/containers/{container}/json")["State"]["Pid"]
        self.root = host.engine.proc / str(pid) / "root"
        self.log = (self.root / "dev/shm/log").open("a+")

    def lines(self) -> list[str]:
        self.log.seek(0)
        return self.log.read().splitlines()

    def synced(self) -> int:
        return sum(map(str.isdigit, self.lines()))

    def is_failing(self) -> bool:
        return not any(map(str.isdigit, self.lines()[-10:] or ["0"]))


class Scene:
    def __init__(self, hosts: Cluster) -> None:
        self.hosts = hosts
        first, *_ = hosts.start_agents(3)
        db = {"image": IMAGE, "command": ["sh", "-c", _WRITE.replace("$", "$$"), "4M"], "stop_signal": "SIGKILL"}
        db |= {"volumes": ["data:/data"], "x-gary": {"replicate": True, "partition": "failover"}}
        hosts.deploy(first, {"name": "shop", "services": {"db": db}, "volumes": {"data": {}}})
        (self.home,) = (host for host in hosts.hosts if host.running())
        plain = self.home.docker("run", "-d", "--network=none", "-v/data", IMAGE, "sh", "-c", _WRITE, "64k").strip()
        self.service, self.control = Writer(self.home, self.home.running()[0].id), Writer(self.home, plain)
        hosts.eventually(lambda: self.service.synced() > 30, TIMEOUT_S, "the service writes")

    @contextmanager
    def little_space(self) -> Iterator[None]:
        """Leave the rest of the home's disk for the service to fill."""
        filler = self.home.machine.outside(self.home.agent.directory) / "filler"
        assert filler.parent.stat().st_dev != self.home.agent.log.stat().st_dev, "this is the machine's own disk"
        with filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(filler).free - 300 * 10**6)
        yield
        filler.unlink()

    def wait_until_full(self) -> None:
        self.hosts.eventually(self.service.is_failing, TIMEOUT_S, "the service's writes fail")
        self.hosts.eventually(lambda: "is full" in str(self.home.agent.run("status", "shop")), 10, "status says why")

    def check_resumes(self) -> None:
        began_at, before = time.monotonic(), {each: each.synced() for each in (self.control, self.service)}
        self.hosts.eventually(lambda: all(w.synced() > n for w, n in before.items()), TIMEOUT_S, "both write again")
        print(f"resumed after {time.monotonic() - began_at:.1f} s")
        running = self.home.running()
        self.hosts.always(lambda: self.home.running() == running, LEASE_S, "the service stays")


@pytest.fixture
def scene() -> Iterator[Scene]:
    require_engines()
    require_btrfs()
    with cluster(3, has_disks=True) as hosts:
        made = Scene(hosts)
        with made.service.log, made.control.log:
            yield made
            lines = made.service.lines() + made.control.lines()
    assert not [line for line in lines if not line.isdigit() and NO_SPACE not in line]


def test_a_service_resumes_after_its_own_disk_was_full_and_after_all_were(scene: Scene) -> None:
    with scene.little_space():
        scene.wait_until_full()
    scene.check_resumes()

    with ExitStack() as stack:
        for host in scene.hosts.hosts:
            stack.enter_context(full_disk(host))
        scene.wait_until_full()
        scene.hosts.always(lambda: bool(scene.home.running()), LEASE_S + 5, "the service runs")
    scene.check_resumes()


def test_a_home_that_stays_full_hands_over_every_write_and_the_status_stays_true(scene: Scene) -> None:
    hosts, home = scene.hosts, scene.home
    others = [host for host in hosts.hosts if host is not home]
    with full_disk(home):
        (new,) = hosts.eventually(lambda: [h for h in others if h.running()], TIMEOUT_S, "a holder takes over")
        files = new.docker("exec", new.running()[0].id, "find", "/data", "-size", "4096k").split()
        assert len(files) >= scene.service.synced()
        status = partial(new.agent.ask, "/v1/deployments/shop")
        hosts.eventually(lambda: [s["node_name"] for s in status()["slots"]] == [new.name], 10, "one replica is listed")
        home.agent.kill()
        home.agent.start()
        hosts.always(lambda: "promote" not in str(home.agent.run("status", "shop")), LEASE_S + 5, "no bad advice")
    hosts.eventually(
        lambda: [(c["is_reachable"], c["problem"]) for c in status()["replication"][0]["copies"]] == [(True, "")] * 2,
        TIMEOUT_S,
        "the former home has a copy and no problem",
    )


@pytest.mark.parametrize(("in_commit", "crashes"), [(False, True), (True, False)])
def test_an_image_that_turns_read_only_between_two_checks_resumes_with_every_write(in_commit, crashes) -> None:
    require_engines()
    require_btrfs()
    with cluster(3, has_disks=True) as hosts:
        scene = Scene(hosts)
        home, others = scene.home, [host for host in hosts.hosts if host is not scene.home]

        def files_after_a_write() -> list[str]:
            """A crashed service may start once more on the read-only image, and is then stopped for the remount."""
            script = "touch /data/new && find /data -size 4096k"
            try:
                return [name for c in home.running() for name in home.docker("exec", c.id, "sh", "-c", script).split()]
            except CommandError as error:
                print(str(error)[-80:])
                return []

        with scene.service.log, scene.control.log, ExitStack() as stack:
            with paused(home):
                stack.enter_context(full_disk(home))
                if in_commit:
                    data = f"{home.agent.directory}/replication/*/groups/*/live/data/*/data"
                    home.machine.run(["sh", "-ec", f"cd {data}\n{FAIL_A_COMMIT}"])
                else:
                    write_metadata_until_it_fails(scene.service.root / "data")
            assert os.statvfs(scene.service.root / "data").f_flag & os.ST_RDONLY
            scene.wait_until_full()
            if crashes:
                home.machine.run(["sh", "-c", f"kill -KILL {scene.service.root.parent.name}"])
            hosts.always(lambda: not any(host.running() for host in others), 2 * LEASE_S, "no holder takes over")
            synced = scene.service.synced()
        began_at = time.monotonic()
        hosts.eventually(files_after_a_write, 30, "the service can write")
        print(f"resumed after {time.monotonic() - began_at:.1f} s")
        assert len(files_after_a_write()) >= synced
