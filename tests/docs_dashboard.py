"""Take screenshots of the dashboard on a simulated cluster that has just lost a host.

    python -m tests.docs_dashboard DIRECTORY [--hosts 60]

It needs ``chromium`` and ``chromium-driver``. The README shows the top of ``app-light.png`` at the default size.
"""

from __future__ import annotations

import argparse
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from gary.cli.connection.client import Client
from gary.cli.dashboard.feeds import Agents
from gary.cli.dashboard.server import serving
from gary.protocol.operations import Operation
from gary.spec import Partition, Service, Spec
from simulations.cluster import Cluster
from simulations.host import Host
from tests.browser import chromium
from tests.simulations.replicated import VOLUME, database
from tests.simulations.support import settled

LOOKS = {"light": (1200, "light"), "dark": (1200, "dark"), "phone": (390, "light")}


class SimulatedAgent(Client):
    """Asks the simulator each question once, so that the screenshots do not depend on its speed."""

    def __init__(self, cluster: Cluster, host: Host) -> None:
        self._operator = cluster.operator(host)
        self._lock = threading.Lock()
        self._answers: dict[str, list[Any]] = {}

    def stream(self, operation: Operation, **arguments: Any) -> Any:
        if (key := repr((operation, arguments))) not in self._answers:
            with self._lock:
                self._answers[key] = list(self._operator.command(operation, arguments))
        return iter(self._answers[key])


def after_a_loss(size: int) -> Cluster:
    cluster = Cluster(size, 1, has_private_networks=size < 10)
    for number, host in enumerate(cluster.hosts):
        host.name, host.labels = f"node-{number + 1}", {"zone": f"rack-{number % 3 + 1}"}
        host.wall_skew_s = time.time() - host.wall_offset_s - 110
    cluster.form()
    db = replace(
        database(Partition.FAILOVER if size < 10 else Partition.HEAL).services[0], name="db", image="postgres:16"
    )
    web = Service("web", "shop/web:1.4", replicas=3)
    settled(cluster, Spec("shop", (db, web)))
    settled(cluster, Spec("shop", (db, replace(web, image="shop/web:1.5"))))
    settled(cluster, Spec("wiki", (Service("wiki", "wiki:2", mounts=(VOLUME,), partition=Partition.HOLD),)))
    for number, replicas in enumerate([40, *[8] * (2 * size)] if size >= 10 else []):
        service = Service("api", "api:3", replicas=replicas)
        cluster.deploy(cluster.hosts[number % size], Spec(f"api-{number}", (service,)))
    cluster.run(50.0)
    (home,) = cluster.running()["db/1"]
    cluster.kill(next(host for host in cluster.hosts if host.name == home))
    cluster.run(40.0)
    return cluster


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--hosts", type=int, default=3)
    arguments = parser.parse_args()
    cluster = after_a_loss(arguments.hosts)
    host = cluster.live()[0]
    pages = {"overview": "", "app": "app/shop", "what-if": "what-if", "loss": f"what-if/node/{host.name}"}
    pages |= {"large-app": "app/api-0"} if arguments.hosts >= 10 else {}
    with serving(Agents([SimulatedAgent(cluster, host)])) as url, chromium() as browser:
        for name, path in pages.items():
            browser.driver.get(f"{url}#/{path}")
            time.sleep(1.0)
            while "Loading" in browser.text() or browser.text("#stale"):
                time.sleep(0.5)
            for look, (width, scheme) in LOOKS.items():
                browser.emulate(width, scheme)
                time.sleep(0.7)
                browser.save(arguments.directory / f"{name}-{look}.png", 2600)


if __name__ == "__main__":
    main()
