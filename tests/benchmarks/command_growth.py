"""Shows how the cost of each command grows when one thing in a simulated cluster is ten times as large.

    python -m tests.benchmarks.command_growth [--size NAME] [--only TEXT] [--profile cli|agents]

The real CLI talks to simulated agents, so the times leave out imports, HTTP and the engines. They are CPU times, and
those of the agents include what they do by themselves until the command ends. A row is shown if its cost at least
doubles. The hashes are the slow ones of names, which take 10 ms each and are counted instead of timed.
"""

from __future__ import annotations

import argparse
import contextlib
import cProfile
import gc
import hashlib
import io
import json
import pstats
import shlex
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from gary.core.commands.status import application_metrics
from gary.model import identity
from gary.runtime.base import Volume, VolumeLabels
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import Mount, MountType, Origin, Partition, Pin, Service, Spec, Variant, external, to_json
from simulations.cluster import Cluster
from tests.benchmarks.agent_inputs import around_inputs
from tests.simulations.simulated_cli import run_gary

METRICS = "GET /metrics"
COMMANDS = (
    *("ps", "ps --verbose", "status shop", "status shop --verbose", "status shop --json", "promises shop"),
    *("endpoints shop", "history shop", "logs shop", "events", "events shop", "stats --no-stream"),
    *("stats shop --no-stream", "nodes", "volumes", "doctor", "what-if", "what-if n1", "upgrade", "secret ls"),
    *("network ls", "notify list", "grant --list", "invite", "invite --list", "snapshots shop/db", "backups shop"),
    *("complete -- status ''", "complete -- logs shop/", METRICS, "deploy {file} --dry-run", "deploy {file}"),
    *("deploy {changed} --service extra", "rollback shop", "rebalance --dry-run", "move shop/db --dry-run"),
    *("restore shop --dry-run", "backup shop", "drill shop", "scale shop extra=2", "restart shop/extra"),
    *("stop shop/extra", "start shop/extra", "deploy {preview}", "remove shop-pr-1 --volumes --yes"),
    *("drain n1", "undrain n1", "remove shop --volumes --yes"),
)
FACTOR = 10
PIN = Pin(Origin.PUBLIC, (Variant("linux/amd64", f"sha256:{'1' * 64}", 1000),), f"sha256:{'1' * 64}")
REPOSITORY = {"repository": "s3:storage.test/backups", "secret": "backup"}
PASSWORDS = "RESTIC_PASSWORD=one\nAWS_ACCESS_KEY_ID=key\nAWS_SECRET_ACCESS_KEY=secret"


@dataclass(frozen=True)
class Sizes:
    """``removed``: applications that have left their data.

    ``history``: the changes of ``shop``, which also cause events. A node keeps only 16 snapshots, so they have no size.
    """

    applications: int = 5
    removed: int = 5
    services: int = 5
    replicas: int = 10
    nodes: int = 4
    history: int = 3
    backups: int = 2
    secrets: int = 3


def shop(sizes: Sizes, version: str) -> dict[str, Any]:
    secrets = [f"key{number}" for number in range(sizes.secrets)]
    services: dict[str, Any] = {f"s{number}": {"image": "img"} for number in range(sizes.services)}
    services["web"] = {"image": "img", "deploy": {"replicas": sizes.replicas}}
    services["extra"] = {"image": "img", "secrets": secrets, "environment": {"VERSION": version}}
    services["db"] = {"image": "img", "volumes": ["data:/data"], "x-gary": {"replicate": True, "partition": "failover"}}
    return {
        "name": "shop",
        "x-gary": {"backup": REPOSITORY},
        "services": services,
        "volumes": {"data": {}},
        "secrets": {"backup": {"content": PASSWORDS}} | {each: {"external": True} for each in secrets},
    }


def small(name: str) -> Spec:
    mounts = (Mount(MountType.VOLUME, "data", "/data"),)
    return Spec(name, (Service("web", image="img"), Service("db", "img", mounts=mounts, partition=Partition.HOLD)))


def labelling_volumes(cluster: Cluster) -> contextlib.AbstractContextManager[object]:
    """Give the volumes of ``small`` applications the labels that they have in Docker. The simulator lists none."""
    names = {name.partition("_")[0] for host in cluster.hosts for name in host.data.contents}
    ids = {name: cluster.hosts[0].agent.here.enrolment.id_of(name) for name in names}

    def labelled(name: str) -> Volume:
        application = name.partition("_")[0]
        return (
            Volume(name, VolumeLabels(ids[application], "db/1", ""), application)
            if application in ids
            else Volume(name)
        )

    return patch("simulations.driver.Volume", labelled)


class Site:
    """A cluster with ``shop`` and other applications. ``costs`` are those of the last ``run``."""

    def __init__(self, sizes: Sizes, directory: Path) -> None:
        self.cluster = cluster = Cluster(0, 1, has_private_networks=True)
        self.costs, self.profiles = Counter[str](), {"cli": cProfile.Profile(), "agents": cProfile.Profile()}
        self.profiled = ""
        self._files = {name: directory / f"{name}.yaml" for name in ("file", "changed", "preview")}
        self._files["file"].write_text(json.dumps(shop(sizes, "1")))
        self._files["changed"].write_text(json.dumps(shop(sizes, "2")))
        preview = {"services": {"db": {"image": "img", "volumes": ["data:/data"]}}, "volumes": {"data": {}}}
        self._files["preview"].write_text(json.dumps({"name": "shop-pr-1", **preview}))
        for _ in range(sizes.nodes):
            cluster.add(replace(DEFAULT_CAPACITY, cpus=64.0, memory_bytes=2**37))
        cluster.form()
        cluster.registry.push("img", PIN)
        self.host = cluster.hosts[0]
        for number in range(sizes.secrets):
            cluster.answer(self.host, "deploy", {"spec": to_json(external.secret(f"key{number}", b"value"))})
        assert self.run("deploy {file}") == 0
        for number in range(1, sizes.applications):
            assert cluster.deploy(cluster.hosts[number % sizes.nodes], small(f"app{number}")).error is None
            cluster.run(0.5)
        for number in range(sizes.removed):
            assert cluster.deploy(self.host, small(f"old{number}")).error is None
            cluster.run(2.0)
            cluster.answer(self.host, "remove", {"app": f"old{number}"})
        for number in range(sizes.history):
            cluster.answer(self.host, "restart", {"app": "shop", "service": f"s{number % 2}"})
            cluster.run(3.0)
        for _ in range(sizes.backups):
            assert self.run("backup shop") == 0
        cluster.run(30.0)

    def run(self, line: str) -> int:
        """Return the command's exit code. No process remembers the hash of a name."""
        cluster, errors = self.cluster, io.StringIO()
        self.costs.clear()
        identity._pseudonym.cache_clear()
        if line == METRICS:
            self._in_agents(lambda: application_metrics.gauges(self.host.agent.here))
            return 0
        requests = cluster.counters["commands"]
        with (
            around_inputs(cluster, lambda host, handle: self._in_agents(handle)),
            patch.object(cluster, "run", self._outside_cli(cluster.run)),
            patch.object(cluster, "post", self._outside_cli(cluster.post)),
            patch.object(ThreadPoolExecutor, "submit", _at_once),
            self._timing("cli"),
        ):
            code, _ = run_gary(cluster, self.host, *shlex.split(line.format(**self._files)), errors=errors)
        self.costs["requests"] = cluster.counters["commands"] - requests
        self.costs["hashes"] = identity._pseudonym.cache_info().misses
        if code:
            print(f"gary {line}: exit code {code}: {errors.getvalue()}")
        return code

    def _in_agents(self, work: Callable[[], Any]) -> Any:
        with self._timing("agents"):
            return work()

    def _outside_cli(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def outside(*given: Any, **options: Any) -> Any:
            self._stop("cli")
            try:
                return function(*given, **options)
            finally:
                self._start("cli")

        return outside

    @contextlib.contextmanager
    def _timing(self, side: str) -> Iterator[None]:
        self._start(side)
        try:
            yield
        finally:
            self._stop(side)

    def _start(self, side: str) -> None:
        if side == self.profiled:
            self.profiles[side].enable()
        self.costs[side] -= time.process_time() * 1000

    def _stop(self, side: str) -> None:
        self.costs[side] += time.process_time() * 1000
        if side == self.profiled:
            self.profiles[side].disable()


def _at_once(_: ThreadPoolExecutor, function: Callable[..., Any], *given: Any, **options: Any) -> Future[Any]:
    """Run a thread's work in the caller, because only one thread may drive the simulation."""
    future = Future[Any]()
    future.set_result(function(*given, **options))
    return future


def measure(sizes: Sizes, lines: list[str], profiled: str = "") -> dict[str, Counter[str]]:
    gc.collect()
    with tempfile.TemporaryDirectory() as directory:
        site, costs = Site(sizes, Path(directory)), {}
        site.profiled = profiled
        with labelling_volumes(site.cluster):
            for line in lines:
                gc.collect(0)
                site.run(line)
                costs[line] = site.costs.copy()
    if profiled:
        pstats.Stats(site.profiles[profiled]).sort_stats("cumulative").print_stats(60)
    return costs


def _quick_hash(digest: bytes, *, salt: bytes, dklen: int, **_: int) -> bytes:
    return hashlib.blake2b(digest + salt, digest_size=dklen).digest()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", choices=asdict(Sizes()), action="append", help="enlarge only this (repeatable)")
    parser.add_argument("--only", action="append", help="run only the commands that begin so (repeatable)")
    parser.add_argument("--profile", choices=("cli", "agents"), default="", help="show the functions of this side")
    options, columns = parser.parse_args(), ("cli", "agents", "requests", "hashes")
    lines = [line for line in COMMANDS if line.startswith(tuple(options.only or [""]))]
    gc.disable()  # A full collection would count for whichever command it interrupts.
    with patch.object(hashlib, "scrypt", _quick_hash):
        measure(Sizes(2, 1, 2, 1, 4, 1, 1, 1), lines)  # This loads the code.
        usual = measure(Sizes(), lines)
        for name in options.size or asdict(Sizes()):
            size = getattr(Sizes(), name)
            large = measure(replace(Sizes(), **{name: FACTOR * size}), lines, options.profile)
            print(f"\n{f'{size} / {FACTOR * size} {name}':<36}", *(f"{each:>13}" for each in columns))
            for line in lines:
                if any(large[line][each] >= 2 * usual[line][each] + 4 for each in columns):
                    cells = (f"{usual[line][each]:.0f} / {large[line][each]:.0f}" for each in columns)
                    print(f"{line:<36}", *(f"{cell:>13}" for cell in cells), flush=True)


if __name__ == "__main__":
    main()
