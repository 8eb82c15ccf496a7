"""Search for bugs with random faults: first with fixed random seeds, then with new ones for a given time.

Odd seeds run the bad-day scenario, with few hosts and many simultaneous faults. With --replicated, all seeds run the
replicated-data scenario instead, in turn with each mode of replication and each shape of service.
With --addresses, they run the floating-address scenario, on a LAN and with a claim command in turn.

Prints the seeds, and a replay command for each one that fails. Exits with 1 if a fixed seed fails. A new seed affects
the exit code only with --strict, because its failure is probably unrelated to the change under test.
"""

from __future__ import annotations

import argparse
import itertools
import random
import signal
import time
from collections.abc import Iterator, Sequence
from functools import partial

from gary.cli.terminal import print_stderr, print_stdout
from simulations import units
from simulations.commands.run_scenario import PLAIN, replay_command
from simulations.result import Result
from simulations.run import Run
from simulations.scenarios.deployment_specs import ADDRESS_KINDS
from simulations.scenarios.library import Overrides, find
from simulations.trials import run_all

BATCH = 16
CPU_S_PER_HOST_MAX = 60.0
"""A seed that takes more CPU time fails, because an agent is probably in an endless loop."""
BAD_DAY = "bad-day"
LOADED_EVERY = 7
"""In one of this many seeds, replicated data changes fast enough for the snapshot schedule under load."""
REPLICATED_DATA = "replicated-data"
BROKEN_HOSTS = "broken-hosts"
FLOATING_ADDRESS = "floating-address"
_MODES = ("failover", "hold", "failover", "heal", "failover")
_SHAPES = (
    (),
    (("deployments.0.readers", "2"),),
    (("deployments.0.replicas", "2"),),
    (("hosts.0.count", "3"),),
    (("deployments.0.volume", '""'), ("deployments.0.anonymous-volume", "true"), ("hosts.0.count", "4")),
    (("hosts", "[{ count = 4 }, { btrfs = false }]"),),
)
_ADDRESS_SHAPES = (
    (),
    (("deployments.0.replicas", "1"),),
    (("deployments.0.frontends", "2"), ("hosts.0.count", "4")),
    (("deployments.0.replicas", "1"), ("deployments.0.volume", "data"), ("deployments.0.readers", "1")),
    (
        *(("deployments.0.replicas", "1"), ("deployments.0.volume", "data"), ("deployments.0.replicate", "failover")),
        *(("hosts.0.count", "4"), ("expect.whole-within", "300s")),
    ),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options for the number of seeds and the size and duration of each run."""
    parser.add_argument(
        "--nodes", type=int, default=20, metavar="N", help="number of hosts for even seeds (default: %(default)s)"
    )
    parser.add_argument(
        "--for", dest="for_", default="2m", metavar="TIME", help="virtual time for even seeds (default: %(default)s)"
    )
    parser.add_argument(
        "--fixed", type=int, default=40, metavar="N", help="run seeds 1 to N first (default: %(default)s)"
    )
    parser.add_argument(
        "--fresh", default="1m", metavar="TIME", help="then try new seeds for this long (default: %(default)s)"
    )
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--replicated", action="store_true", help="run only small clusters with replicated services")
    only.add_argument("--broken-hosts", action="store_true", help="break one live host at a time, and send requests")
    only.add_argument("--addresses", action="store_true", help="run only applications with a floating address")
    parser.add_argument("--strict", action="store_true", help="also exit with 1 if a new seed fails")
    parser.add_argument("--workers", type=int, default=0, help="number of processes (default: one per core)")


def run(options: argparse.Namespace) -> int:
    """Run the seeds. Return 1 if a fixed seed fails, or with ``--strict`` if any seed fails."""
    try:
        for_s, fresh_s = units.duration_s(options.for_), units.duration_s(options.fresh)
    except ValueError as error:
        print_stderr(str(error))
        return 2

    def played(seeds: Sequence[int]) -> bool:
        if not seeds:
            return True
        if options.replicated:
            scenario, trials = REPLICATED_DATA, [replicated_data(seed) for seed in seeds]
        elif options.broken_hosts:
            scenario, trials = BROKEN_HOSTS, [broken_hosts(seed) for seed in seeds]
        elif options.addresses:
            scenario, trials = FLOATING_ADDRESS, [floating_address(seed) for seed in seeds]
        else:
            usual = partial(plain_cluster, nodes=options.nodes, for_s=for_s)
            scenario, trials = BAD_DAY, [bad_day(seed) if seed % 2 else usual(seed) for seed in seeds]
        results = run_all(partial(play, scenario=scenario), trials, workers=options.workers)
        bad = [result for result in results if not result.passed]
        print_stdout(f"seeds {seeds[0]} to {seeds[-1]}: {len(bad) or 'none'} of {len(seeds)} failed")
        for result in bad:
            for finding in result.findings[:5]:
                print_stdout(f"  at {finding.at_s:.1f} s, {finding.check}: {finding.said}")
            print_stdout(f"  replay: {result.replay}")
        return not bad

    passed = played(range(1, options.fixed + 1))
    began = time.monotonic()
    for seeds in _fresh():
        if time.monotonic() - began >= fresh_s:
            break
        passed = (played(seeds) or not options.strict) and passed
    return 0 if passed else 1


def plain_cluster(seed: int, nodes: int = 20, for_s: float = 120.0) -> Overrides:
    """Return the overrides of a default cluster with random faults for ``seed``."""
    return Overrides(nodes, for_s=for_s, seed=seed, chance=True, sets=(_deployments(nodes // 5), *_clients(seed)))


def bad_day(seed: int) -> Overrides:
    """Return the overrides of the ``bad-day`` scenario for an odd ``seed``."""
    return Overrides(seed=seed, sets=_clients(seed))


def _clients(seed: int) -> tuple[tuple[str, str], ...]:
    """A third of the seeds have hosts without open connections, where drains end early."""
    return () if seed % 3 else (("hosts.0.clients", "false"),)


def replicated_data(seed: int) -> Overrides:
    """Return the overrides of the ``replicated-data`` scenario for ``seed``."""
    mode = "deployments.0.replicate", _MODES[seed % len(_MODES)]
    load = () if seed % LOADED_EVERY else (("disks.changed", "10MB"),)
    return Overrides(seed=seed, sets=(mode, *_SHAPES[seed % len(_SHAPES)], *load))


def broken_hosts(seed: int) -> Overrides:
    """Return the overrides of the ``broken-hosts`` scenario for ``seed``."""
    mode = "deployments.0.replicate", _MODES[seed % len(_MODES)]
    return Overrides(seed=seed, sets=(mode, ("hosts.0.count", str(3 + seed % 2))))


def floating_address(seed: int) -> Overrides:
    """Return the overrides of the ``floating-address`` scenario for ``seed``."""
    kind = "deployments.0.address", ADDRESS_KINDS[seed % len(ADDRESS_KINDS)]
    return Overrides(seed=seed, sets=(kind, *_ADDRESS_SHAPES[seed % len(_ADDRESS_SHAPES)]))


def play(changes: Overrides, scenario: str = BAD_DAY) -> Result:
    """Run one seed: a default cluster if ``changes`` enables random faults, and otherwise ``scenario``."""
    assert changes.seed is not None
    given = None if changes.chance else scenario
    source = PLAIN if given is None else find(given)
    run = Run(changes.apply(source), replay_command(given, changes, changes.seed))
    signal.signal(signal.SIGVTALRM, _time_out)
    # The timer repeats, because a restarted agent may loop too.
    signal.setitimer(signal.ITIMER_VIRTUAL, CPU_S_PER_HOST_MAX * run.scenario.nodes, 1.0)
    try:
        return run.run_to_completion()
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def _time_out(*_: object) -> None:
    raise RuntimeError(f"the run has not ended after {CPU_S_PER_HOST_MAX:g} s of CPU time for each host")


def _deployments(count: int) -> tuple[str, str]:
    """Return the scenario override for ``count`` deployments (at least one), half of them with a volume."""
    with_data = count // 2
    groups = [f"{{ count = {count - with_data or 1} }}"]
    if with_data:
        groups.append(f'{{ name = "database", count = {with_data}, replicas = 2, volume = "data" }}')
    return "deployments", f"[{', '.join(groups)}]"


def _fresh() -> Iterator[range]:
    """Yield batches of consecutive seeds from a random starting point, which are unlikely to have been tried."""
    for first in itertools.count(random.SystemRandom().randrange(10**6, 10**9), BATCH):
        yield range(first, first + BATCH)
