"""Measures what sites behind ``gary https`` cost the agents: ``python -m tests.benchmarks.sites EDGE HOSTS...``.

A simulated cluster in three zones has as many sites as hosts. One site is updated, and then a zone without the proxy
loses power. Only the time in the agents counts, not that of the simulator or of Python's garbage collector, whose work
grows with the number of agents in the process. ``EDGE`` is one of ``EDGES``.
"""

from __future__ import annotations

import gc
import json
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from typer.testing import CliRunner

from gary.cli.app import app
from gary.compose import load
from gary.core.io.effects import Effect
from gary.core.io.io_requests import ApplyNetwork, RequestIo, ServeSockets
from gary.spec import Spec
from simulations.cluster import Cluster
from simulations.content.placeholders import filled
from simulations.host import Host
from tests.benchmarks.agent_inputs import Handle, around_inputs
from tests.simulations.support import cluster_of, deployed

EDGES = {"default": (), "address": ("--address", "192.0.2.10"), "none": None}
"""The options of ``gary https``. With ``none``, there is no proxy, and the sites have no domain."""
UPDATE_S = 20.0
LOSS_S = 60.0


def site(number: int, version: int = 1, *, has_domain: bool = True) -> Spec:
    web = {"image": f"web:{version}", "deploy": {"update_config": {"order": "start-first"}}}
    domain = {"x-gary": {"domain": f"site{number}.example.com", "port": 80}} if has_domain else {}
    return load(None, {}, text=json.dumps({"name": f"site{number}", "services": {"web": web | domain}}))


@dataclass
class Work:
    """The CPU time of each host's agent, and how often it has configured the host's networks.

    ``listed_s``: the simulated time until the last change of what the proxy sees.
    """

    cpu_s: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    configurations: Counter[str] = field(default_factory=Counter)
    listed_s: float = 0.0


class Sites:
    """A settled cluster of ``count`` hosts with ``count`` sites."""

    def __init__(self, count: int, edge: str, seed: int = 1) -> None:
        self.cluster: Cluster = cluster_of(count, seed, has_private_networks=True, subnets=("192.0.2.0/24",))
        self._has_domains = EDGES[edge] is not None
        if (options := EDGES[edge]) is not None:
            text = CliRunner().invoke(app, ["https", "--print", *options]).stdout
            deployed(self.cluster, self.cluster.hosts[0], filled(load(None, {}, text=text)))
            self.cluster.run(10.0)
        for number, host in enumerate(self.cluster.hosts):
            assert self.cluster.deploy(host, site(number, has_domain=self._has_domains)).error is None
        self._run(50.0)

    def update(self) -> None:
        assert self.cluster.deploy(self.cluster.hosts[1], site(1, 2, has_domain=self._has_domains)).error is None
        self._run(UPDATE_S)

    def lose_zone(self) -> None:
        hosts, proxies = self.cluster.hosts, self.cluster.running().get("traefik/1", ())
        spared = {host.labels["zone"] for host in hosts if host.name in proxies}
        zone = max({host.labels["zone"] for host in hosts} - spared)
        for host in hosts:
            if host.labels["zone"] == zone:
                self.cluster.kill(host)
        self._run(LOSS_S)

    def _run(self, seconds: float) -> None:
        self.cluster.run(seconds)
        running = self.cluster.running()
        assert len(running["web/1"]) == len(self.cluster.hosts), running
        assert ("traefik/1" in running) is self._has_domains, running

    def measure(self, action: Callable[[], None]) -> Work:
        work = Work()
        began_at, listings = self.cluster.clock.now, dict[str, ServeSockets]()

        def note(host: Host, request: object) -> None:
            if isinstance(request, ApplyNetwork):
                work.configurations[host.name] += 1
            elif isinstance(request, ServeSockets) and listings.get(host.name) != request:
                listings[host.name], work.listed_s = request, self.cluster.clock.now - began_at

        def timed(host: Host, handle: Handle) -> list[Effect]:
            began_s = time.process_time()
            effects = handle()
            work.cpu_s[host.name] += time.process_time() - began_s
            for effect in effects:
                if isinstance(effect, RequestIo):
                    note(host, effect.question)
            return effects

        with around_inputs(self.cluster, timed):
            action()
        return work


def main(edge: str, *sizes: str) -> None:
    gc.disable()
    print("hosts  event      CPU per host, ms  of the busiest  configurations per host  proxy informed, s")
    for count in map(int, sizes):
        sites = Sites(count, edge)
        for name, action in {"update": sites.update, "zone loss": sites.lose_zone}.items():
            gc.collect()
            work, hosts = sites.measure(action), len(sites.cluster.live())
            mean_ms, most_ms = 1e3 * sum(work.cpu_s.values()) / hosts, 1e3 * max(work.cpu_s.values())
            applied = work.configurations.total() / hosts
            print(f"{count:5}  {name:9}{mean_ms:18.0f}{most_ms:16.0f}{applied:25.1f}{work.listed_s:19.1f}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
