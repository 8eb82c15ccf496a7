"""Run an application on real engines under faults, and judge it from outside. See docs/internals/testing.md.

With ``--clusters 2``, the faults run in the order of the CPU time that they take, and those that saturate the cores run
last, on one cluster.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from tests.chaos import report, runner, timeline
from tests.chaos.control import COMPOSE_VARIABLE
from tests.chaos.faults import FAULTS, HOSTS, TARGETS, draw, kinds
from tests.chaos.judge import Verdict, judge
from tests.chaos.recording import Recording, load, save
from tests.chaos.scene import Load
from tests.engines.engines import missing_for_engines
from tests.engines.hosts import in_parallel
from tests.engines.namespaces import CommandError, run
from tests.engines.releases import REPOSITORY


def main(arguments: Sequence[str]) -> int:
    """Return 0 if all faults passed, and 1 otherwise."""
    parser = _parser()
    chosen = parser.parse_intermixed_args(arguments)
    output = chosen.output or REPOSITORY / "build" / "chaos" / f"{time.strftime('%Y%m%d-%H%M%S')}-{chosen.seed}"
    if chosen.merge:
        try:
            recordings = [each for path in chosen.merge for each in load(path)]
        except (OSError, ValueError) as error:
            parser.error(f"cannot read the recordings: {error}")
        return _present(recordings, output)
    needed = max((FAULTS[name].hosts_min for name, _ in chosen.plan), default=len(HOSTS))
    hosts = chosen.hosts or needed
    count = len(kinds(hosts, is_stateless=chosen.swarm)) if chosen.faults is None else chosen.faults
    if min(count, chosen.clusters, chosen.slack, chosen.busy, chosen.copy) <= 0:
        parser.error("--faults, --clusters, --slack, --busy and --copy must be positive")
    if hosts < needed:
        parser.error(f"cannot run these faults on {hosts} hosts: they need --hosts {needed}")
    plan = chosen.plan or draw(chosen.seed, count, hosts, is_stateless=chosen.swarm)
    if chosen.swarm and (unfit := [name for name, _ in plan if not FAULTS[name].is_stateless]):
        parser.error(f"cannot run {', '.join(unfit)} on Swarm: only the stateless cases apply")
    if reason := missing_for_engines():
        parser.error(f"cannot run here: {reason}")
    if any(FAULTS[name].has_control for name, _ in plan) and not os.environ.get(COMPOSE_VARIABLE):
        parser.error(f"cannot run the control: set {COMPOSE_VARIABLE} to Docker Compose 2, as 'make chaos' does")
    options = runner.Options(
        release=chosen.release or "",
        is_swarm=chosen.swarm,
        slack=chosen.slack,
        hold_s=chosen.hold,
        busy_s=chosen.busy,
        uses_each_host=chosen.each_host,
        hosts=hosts,
        apps=chosen.apps,
        copy_mb=chosen.copy,
    )
    seed = "" if chosen.plan else f" from --seed {chosen.seed}"
    print(f"{options.system}: {len(plan)} faults{seed}. Starting the hosts; results go to {output}", flush=True)
    return _present(_record(plan, options, chosen.clusters, output), output)


def _record(plan: Sequence[tuple[str, str]], options: runner.Options, clusters: int, output: Path) -> list[Recording]:
    """Each cluster takes the next fault. Each step is saved at once, so an interrupted run can still be merged.

    Clusters share the cores, so faults of the same load run together. A host that boots would delay a short gap's end.
    Faults that saturate the cores run last, on a cluster of their own, because two at once would double that load.
    """
    small = [each for each in plan if FAULTS[each[0]].needs_small_hosts]
    alone = [each for each in plan if clusters > 1 and FAULTS[each[0]].load is Load.SATURATING and each not in small]
    shared = [each for each in plan if each not in alone + small]
    remaining = iter(shared if clusters == 1 else sorted(shared, key=lambda each: FAULTS[each[0]].load))
    output.mkdir(parents=True, exist_ok=True)
    recordings: list[list[Recording]] = [[] for _ in range(clusters + 2)]
    numbers = iter(range(1, len(plan) + 1))

    def run_cluster(faults: Iterator[tuple[str, str]], index: int) -> None:
        name, own = f"cluster-{index + 1}", recordings[index]

        def on_step(recording: Recording, verdict: Verdict) -> None:
            if len(recording.steps) == 1:
                own.append(recording)
            save(own, output / f"{name}.json")
            print(f"[{next(numbers)}/{len(plan)}] {name} {report.progress(verdict)}", flush=True)

        runner.run(faults, options, output / name, on_step)

    in_parallel(partial(run_cluster, remaining), range(clusters))
    run_cluster(iter(alone), clusters)
    run_cluster(iter(small), clusters + 1)
    return [recording for own in recordings for recording in own]


def _present(recordings: Sequence[Recording], output: Path) -> int:
    steps = [(recording, judge(recording, step)) for recording in recordings for step in recording.steps]
    table = report.table([(recording.system, verdict) for recording, verdict in steps])
    output.mkdir(parents=True, exist_ok=True)
    (output / "table.md").write_text(table + "\n")
    (output / "timeline.svg").write_text(timeline.svg(steps))
    print(f"\n{timeline.text(steps)}\n\n{table}\n")
    for recording, verdict in steps:
        if verdict.failures:
            print(report.progress(verdict))
        if verdict.step is recording.steps[-1]:
            print(f"Replay: {recording.replay}")
    print(f"Results: {output}")
    return int(any(verdict.failures for _, verdict in steps))


def _parser() -> argparse.ArgumentParser:
    names = f"Faults: {', '.join(FAULTS)}. Targets: {', '.join(TARGETS)}."
    parser = argparse.ArgumentParser("python -m tests.chaos", description=__doc__, epilog=names)
    add = parser.add_argument
    add("plan", nargs="*", type=_planned, metavar="FAULT[:TARGET]", help="run these faults instead of random ones")
    add("--seed", type=int, default=random.randrange(10**6), help="seed of the random faults (default: a new one)")
    add("--faults", type=int, help="number of random faults (default: each kind once)")
    add("--clusters", type=int, default=1, help="share the faults among this many clusters that run at the same time")
    add("--hosts", type=int, choices=(3, 5), help="number of hosts (default: 3, or 5 if a named fault needs them)")
    add("--apps", type=int, choices=range(1, 11), default=1, metavar="1..10", help="number of applications")
    add("--copy", type=int, default=runner.Options.copy_mb, metavar="MB", help="size of the data in 'slow-copy'")
    system = parser.add_mutually_exclusive_group()
    system.add_argument("--release", type=_commit, metavar="COMMIT", help="test this commit instead of the checkout")
    system.add_argument("--swarm", action="store_true", help="test Docker Swarm, in the stateless cases")
    add("--each-host", action="store_true", help="send requests to every host, and use no floating address")
    add("--slack", type=float, default=1.0, metavar="FACTOR", help="multiply the time limits, for a loaded machine")
    add("--hold", type=float, metavar="SECONDS", help="keep each fault for at least this long (default: up to 30)")
    add("--busy", type=float, default=runner.Options.busy_s, metavar="SECONDS", help="duration of the fault 'busy'")
    add("--output", type=Path, metavar="DIRECTORY", help="where to write the results (default: below build/chaos)")
    add("--merge", type=Path, nargs="+", metavar="JSON", help="run nothing, and report on these earlier recordings")
    return parser


def _planned(word: str) -> tuple[str, str]:
    name, _, target = word.partition(":")
    if name not in FAULTS:
        raise argparse.ArgumentTypeError(f"invalid fault {name!r}: expected one of {', '.join(FAULTS)}")
    if target and target not in TARGETS:
        raise argparse.ArgumentTypeError(f"invalid target {target!r}: expected one of {', '.join(TARGETS)}")
    return name, target or FAULTS[name].targets[0]


def _commit(name: str) -> str:
    try:
        return run(["git", "-C", str(REPOSITORY), "rev-parse", "--verify", f"{name}^{{commit}}"]).strip()
    except CommandError as error:
        raise argparse.ArgumentTypeError(f"invalid release {name!r}: expected a commit of this repository") from error


if __name__ == "__main__":
    signal.signal(
        signal.SIGINT, signal.SIG_DFL
    )  # The hosts end with this process, and the next run deletes their files.
    sys.exit(main(sys.argv[1:]))
