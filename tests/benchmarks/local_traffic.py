"""Measures TCP between two containers on one host, with this version's network driver and with that of a release.

    python -m tests.benchmarks.local_traffic [--against VERSION] [--repeats 5]

Needs root and the prerequisites of the engine tests. Each version has its own host, and they take turns.
"""

from __future__ import annotations

import argparse
import statistics
from collections import defaultdict
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from gary.network.base import Wanted
from gary.network.testing import SHOP, container
from tests.benchmarks.networks import megabits, round_trip_us
from tests.engines.releases import COMMITS, PREVIOUS, REPOSITORY, released
from tests.gary.network.published import NEAR, TO_NEAR, Site, run_container, site

TARGETS = {"virtual IP": TO_NEAR, "container's address": NEAR}


def set_up(place: Site, installed: Path) -> tuple[Path, Path]:
    """Run the driver in ``installed`` on the first host. Return the namespaces of a client and of the server."""
    agent = place.entry.agent
    assert agent.apply(Wanted()) == ""
    agent.stop()
    agent.start(installed=installed)
    place.publish()
    run_container(place.entry, container(SHOP, 1, 1))
    server, client = (place.entry.machine.outside(Path("/run/netns", name)) for name in ("c1", "c2"))
    return client, server


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", choices=list(COMMITS)[1:], default=PREVIOUS, help="the release to compare with")
    parser.add_argument("--repeats", type=int, default=5)
    options = parser.parse_args()
    versions = {options.against: released(options.against).directory, "this version": REPOSITORY}
    figures: dict[str, list[tuple[float, float]]] = defaultdict(list)
    with ExitStack() as stack:
        places = {version: stack.enter_context(site()) for version in versions}
        ends = {version: set_up(places[version], installed) for version, installed in versions.items()}
        for _, setting, target, version in product(range(options.repeats), (0, 1), TARGETS, versions):
            places[version].shell(f"sysctl net.bridge.bridge-nf-call-iptables={setting}")
            path = *ends[version], TARGETS[target]
            figures[f"bridge-nf-call-iptables={setting}, {target}, {version}"].append(
                (round_trip_us(*path), megabits(*path))
            )
    for name, rows in figures.items():
        delay_us, speed = map(statistics.median, zip(*rows, strict=True))
        print(f"{name}: round trip {delay_us:.1f} µs, {speed / 1000:.1f} Gbit/s")


if __name__ == "__main__":
    main()
