"""Shows how the cost of each command grows when one thing in a simulated cluster is ten times as large.

    python -m tests.benchmarks.command_growth [--size NAME] [--only TEXT] [--all] [--profile cli|agents]

The real CLI talks to simulated agents, so the times leave out imports, HTTP and the engines. They are CPU times, and
those of the agents include what they do by themselves until the command ends. A row is shown if its cost at least
doubles. The hashes are the slow ones of names, which take 10 ms each and are counted instead of timed. ``waited`` is
the simulated time. All times are in ms. ``streams`` measures the commands that need a real container.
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
from functools import cached_property
from pathlib import Path
from typing import Any
from unittest.mock import patch

from gary.cli.dashboard.feeds import Agents
from gary.cli.dashboard.pages import render
from gary.core.access.trust.keys import KeyPair
from gary.core.commands.status import application_metrics
from gary.model import identity
from gary.runtime.base import Volume, VolumeLabels
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import (
    Constraint,
    Mount,
    MountType,
    Origin,
    Partition,
    Pin,
    Replicate,
    Service,
    Spec,
    Variant,
    external,
    to_json,
)
from simulations.cluster import FORMING_S, Cluster
from simulations.host import Host
from tests.benchmarks.agent_inputs import around_inputs
from tests.gary.cli.dashboard.simulated import ImmediateFeeds, SimulatedClient
from tests.simulations.simulated_cli import run_gary

METRICS = "GET /metrics"
PAGE = "dashboard /"
"""Precedes the path of a page. The row is the cost of one refresh."""
AFTER = "after "
"""Precedes the name of a change. The row is the cost of the following 30 s, in which the nodes learn of it."""
ON_NEW_HOST = ("join", "leave")
COMMANDS = (
    *("ps", "ps --verbose", "status shop", "status shop --verbose", "status shop --json", "promises shop"),
    *("endpoints shop", "history shop", "logs shop", "events", "events shop", "stats --no-stream"),
    *("stats shop --no-stream", "nodes", "volumes", "doctor", "what-if", "what-if n1", "upgrade", "secret ls"),
    *("network ls", "notify list", "grant --list", "invite", "invite --list", "snapshots shop/db", "backups shop"),
    *("events --until 1s", "logs shop --since 1h", "stats shop --since 1h", "stats --since 1h", "drain n1 --dry-run"),
    "history shop --config 1",
    *("complete -- status ''", "complete -- logs shop/", METRICS, "deploy {file} --dry-run", "deploy {file}"),
    *("deploy {changed} --service extra", "rollback shop", "rebalance --dry-run", "move shop/db --dry-run"),
    *("restore shop --dry-run", "backup shop", "drill shop", "scale shop extra=2", "restart shop/extra"),
    *("stop shop/extra", "start shop/extra", "deploy {preview}", "remove shop-pr-1 --volumes --yes"),
    *(PAGE, f"{PAGE}app/shop", f"{PAGE}what-if", f"{PAGE}what-if/node/n1", "volumes --sizes", "rebalance"),
    *("secret set spare", "secret set key0", "secret rm spare", "network create proxy", "network rm proxy"),
    *("notify add --name ops https://receiver.test/", "notify test", "notify remove ops", "https --dry-run"),
    *("key shop --with-shared", "grant shop {shared} --with-shared", "grant shop {public} --revoke"),
    *("grant --cluster {key} --role view", "grant 'shop-pr-*' {key}", "grant --everywhere {public} --revoke"),
    *("move shop/db", "move app1/db", "drill shop --backup"),
    *("restore shop/db --snapshot {snapshot} --yes", "restore shop --replace --yes", "restore shop --name copy --yes"),
    *("remove copy", "export-data copy", "remove copy --volumes --yes", "drain n1", "undrain n1"),
    *("ca export {ca}", "ca import {ca}", "upgrade --finish"),
    *(f"{AFTER}nothing", "rotate", f"{AFTER}rotate", "join --token-file {token}", f"{AFTER}join", "leave"),
    *(f"{AFTER}leave", "promote {held} --dry-run", "promote {held} --force --yes", "expel {lost} --yes"),
    *(f"{AFTER}expel", "remove shop --volumes --yes"),
)
FACTOR = 10
OTHER_KEY = KeyPair(bytes(32))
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
        self._files = {name: directory / f"{name}.yaml" for name in ("file", "changed", "preview", "token", "ca")}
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
        words, code = shlex.split(line.format_map(self)), 0
        host = self._new_host if words[0] in ON_NEW_HOST else self.host
        self.costs.clear()
        identity._pseudonym.cache_clear()
        requests, began = cluster.counters["commands"], cluster.clock.now
        with (
            patch("sys.stdin", io.TextIOWrapper(io.BytesIO(b"a new value or a long passphrase"))),
            around_inputs(cluster, lambda host, handle: self._in_agents(handle)),
            patch.object(cluster, "run", self._outside_cli(cluster.run)),
            patch.object(cluster, "post", self._outside_cli(cluster.post)),
            patch.object(ThreadPoolExecutor, "submit", _at_once),
            self._timing("cli"),
        ):
            if line == METRICS:
                self._outside_cli(self._in_agents)(lambda: application_metrics.gauges(host.agent.here))
            elif line.startswith(AFTER):
                cluster.run(30.0)
            elif line.startswith(PAGE):
                path = [part for part in words[1].split("/") if part]
                render(path, Agents([SimulatedClient(cluster, host)]), ImmediateFeeds(), str)
            else:
                code, _ = run_gary(cluster, host, *words, errors=errors)
        self.costs["waited"] = (cluster.clock.now - began) * 1000
        self.costs["requests"] = cluster.counters["commands"] - requests
        self.costs["hashes"] = identity._pseudonym.cache_info().misses
        if code:
            print(f"gary {line}: exit code {code}: {errors.getvalue()}")
        return code

    def __getitem__(self, name: str) -> object:
        """Return the value of a placeholder in a command line."""
        cluster, other = self.cluster, self.cluster.operator(self.host, OTHER_KEY)
        match name:
            case "key":
                return other.credential("shop")
            case "public":
                return OTHER_KEY.public.hex()
            case "shared":
                return other.shared_credential("shop")
            case "lost" | "held":
                return {"lost": self._lost_host.name, "held": "held/db"}[name]
            case "snapshot":
                return cluster.answer(self.host, "snapshots", {"app": "shop", "slot": "db/1"})["snapshots"][0]["id"]
            case "token":
                self._files[name].write_text(cluster.invite(self.host))
        return self._files[name]

    @cached_property
    def _lost_host(self) -> Host:
        """A host without power. It was the home of ``held/db``, which does not fail over by itself."""
        cluster, (_, db) = self.cluster, small("held").services
        db = replace(db, replicate=Replicate(), constraints=(Constraint("node.hostname", False, self.host.name),))
        assert cluster.deploy(self.host, Spec("held", (db,))).error is None
        cluster.run(20.0)
        cluster.kill(lost := cluster.host_of(cluster.answer(self.host, "status", {"app": "held"})["slots"][0]["node"]))
        cluster.run(30.0)
        return lost

    @cached_property
    def _new_host(self) -> Host:
        self.cluster.start(host := self.cluster.add())
        self.cluster.run(FORMING_S)
        return host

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
    parser.add_argument("--all", action="store_true", help="also show the rows that do not grow")
    parser.add_argument("--profile", choices=("cli", "agents"), default="", help="show the functions of this side")
    options, columns = parser.parse_args(), ("cli", "agents", "waited", "requests", "hashes")
    lines = [line for line in COMMANDS if line.startswith(tuple(options.only or [""]))]
    gc.disable()  # A full collection would count for whichever command it interrupts.
    with patch.object(hashlib, "scrypt", _quick_hash):
        measure(Sizes(2, 1, 2, 1, 4, 1, 1, 1), lines)  # This loads the code.
        usual = measure(Sizes(), lines)
        for name in options.size or asdict(Sizes()):
            size = getattr(Sizes(), name)
            large = measure(replace(Sizes(), **{name: FACTOR * size}), lines, options.profile)
            print(f"\n{f'{size} / {FACTOR * size} {name}':<46}", *(f"{each:>13}" for each in columns))
            for line in lines:
                if options.all or any(large[line][each] >= 2 * usual[line][each] + 4 for each in columns):
                    cells = (f"{usual[line][each]:.0f} / {large[line][each]:.0f}" for each in columns)
                    print(f"{line:<46}", *(f"{cell:>13}" for cell in cells), flush=True)


if __name__ == "__main__":
    main()
