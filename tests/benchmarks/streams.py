"""Measures ``gary exec`` against ``ssh HOST docker exec``: the time of an empty command, throughput and memory.

It also compares ``run``, ``cp`` and ``port-forward``, at two sizes, with Docker's commands on the container's own host.

    python -m tests.benchmarks.streams [--megabytes 1000] [--runs 3]

It needs root, Docker and OpenSSH. Three hosts share this machine. The container runs on h2, and the commands run on h1,
the other member, and on h3, which is no member. Each time covers the complete command. Memory is the peak of each
process, after a tenth of the data and after all runs.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.benchmarks.measuring import wait_until
from tests.engines.applications import application
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.namespaces import address
from tests.engines.releases import PRESENT
from tests.engines.sshd import ssh_user

EMPTY_RUNS = 10
WORKER_EXIT_S = 10.0
FILES, FILE_MB, CONNECTIONS = 1000, 20, 20
"""The usual sizes. Each is also measured at ten times that."""

Exec = Callable[[Sequence[str]], list[str]]
"""Returns the command line that runs a command in the container, with standard input."""

_WITH_PEAK = (
    "import resource, subprocess, sys; subprocess.run(sys.argv[1:], check=True); "
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss, file=sys.stderr)"
)


def seconds(command: Sequence[str]) -> float:
    began = time.perf_counter()
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
    return time.perf_counter() - began


def pipeline(run: Exec, megabytes: int, *, is_upload: bool) -> list[str]:
    """Return a command that moves the data through ``run``, and fails unless all of it arrives."""
    source = ["dd", "if=/dev/zero", "bs=1000000", f"count={megabytes}", "status=none"]
    if is_upload:
        counted = (
            f"{shlex.join(source)} | {shlex.join(run(['sh', '-c', 'dd of=/dev/null bs=1000000 iflag=fullblock 2>&1']))}"
        )
        return ["bash", "-o", "pipefail", "-c", f"{counted} | grep -c '^{megabytes}+0 records in' >/dev/null"]
    return ["bash", "-o", "pipefail", "-c", f"{shlex.join(run(source))} | wc -c | grep -qx {megabytes * 10**6}"]


def peak_mb(pid: int) -> float:
    matched = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert matched is not None
    return int(matched[1]) * 1024 / 10**6


def worker_of(host: Host) -> int | None:
    children = (file.read_text().split() for file in Path(f"/proc/{host.agent.pid}/task").glob("*/children"))
    pids = (int(pid) for listed in children for pid in listed)
    return next((pid for pid in pids if b"gary.transfer.worker" in Path(f"/proc/{pid}/cmdline").read_bytes()), None)


def end_worker(host: Host) -> None:
    """End the idle transfer worker, which would exit by itself after a minute."""
    if (pid := worker_of(host)) is not None:
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not Path(f"/proc/{pid}").exists(), WORKER_EXIT_S, "the transfer worker has exited")


def gary_on(host: Host, *arguments: str) -> list[str]:
    return host.machine.entering(PRESENT.command(*arguments), {"GARY_SOCKET": str(host.agent.directory / "agent.sock")})


def through_gary(host: Host) -> Exec:
    return lambda command: gary_on(host, "exec", "-i", "shop/web", *command)


def other_commands(member: Host, runner: Host) -> Iterator[tuple[str, list[str], list[str]]]:
    """Yield what is done, Gary's command on ``member``, and the command without Gary."""
    (container,) = runner.running()

    def docker(*arguments: str) -> list[str]:
        return runner.machine.entering(["docker", *arguments], runner.agent.docker_environment)

    def copy(source: str, target: str) -> tuple[list[str], list[str]]:
        def paths(name: str, local: Path) -> list[str]:
            return [f"{name}{each}" if each.startswith(":") else str(local / each) for each in (source, target)]

        ours, theirs = paths("shop/web", member.directory), paths(container.id, runner.directory)
        return gary_on(member, "cp", *ours), docker("cp", "--quiet", *theirs)

    def requests(count: int, server: str) -> list[str]:
        script = f"for _ in $(seq {count}); do busybox wget -qO /dev/null http://{server}/passwd; done"
        return member.machine.entering(["sh", "-ec", script])

    yield "exec", through_gary(member)(["true"]), docker("exec", container.id, "true")
    yield "run", gary_on(member, "run", "shop/web", "true"), docker("run", "--rm", "--network", "host", IMAGE, "true")
    for factor in (1, 10):
        contents = {
            f"{factor * FILES} files": f"for n in $(seq {factor * FILES}); do echo $n > $n; done",
            f"{factor * FILE_MB} MB": f"dd if=/dev/zero of=large bs=1000000 count={factor * FILE_MB}",
        }
        for name, script in contents.items():
            runner.docker("exec", container.id, "sh", "-ec", f"mkdir '/{name}'; cd '/{name}'; {script}")
            yield f"cp out, {name}", *copy(f":/{name}", ".")
            yield f"cp in, {name}", *copy(name, ":/tmp")
    runner.docker("exec", "-d", container.id, "httpd", "-f", "-p", "8080", "-h", "/etc")
    with subprocess.Popen(gary_on(member, "port-forward", "shop/web", "8080"), stdout=subprocess.PIPE) as forwarding:
        assert forwarding.stdout is not None
        assert forwarding.stdout.readline().startswith(b"forwarding")
        try:
            for count in (CONNECTIONS, 10 * CONNECTIONS):
                servers = "127.0.0.1:8080", f"{address(runner.number)}:8080"
                yield f"port-forward, {count} connections", requests(count, servers[0]), requests(count, servers[1])
        finally:
            forwarding.kill()


def measure_others(member: Host, runner: Host, runs: int) -> Table:
    table = Table("median", "Gary, on another member", "without Gary")
    for name, *commands in other_commands(member, runner):
        table.add_row(name, *(f"{statistics.median(seconds(one) for _ in range(runs)):.2f} s" for one in commands))
    return table


def measure_memory(relay: Host, runner: Host, megabytes: int) -> Table:
    table = Table("peak memory after", "CLI", "relaying agent", "container's agent", "transfer worker")
    for size in (megabytes // 10, megabytes):
        commands = (pipeline(through_gary(relay), size, is_upload=is_upload) for is_upload in (False, True))
        peaks = (
            subprocess.run([sys.executable, "-c", _WITH_PEAK, *one], capture_output=True, check=True)
            for one in commands
        )
        cli_mb = max(int(done.stderr) for done in peaks) * 1024 / 10**6
        worker = worker_of(runner)
        assert worker is not None
        others = map(peak_mb, (relay.agent.pid, runner.agent.pid, worker))
        table.add_row(f"{size} MB each way", *(f"{peak:.1f} MB" for peak in (cli_mb, *others)))
    return table


def measure(hosts: Cluster, megabytes: int, runs: int) -> list[Table]:
    member, runner, outsider = hosts.start_agents(3)
    hosts.deploy(member, {**application(1, constraints=("node.hostname == h2",)), "x-gary": {"resilience": 2}})
    (container,) = runner.running()
    memory = measure_memory(outsider, runner, megabytes)
    with ssh_user() as ssh, ssh.serving(runner):

        def through_ssh(command: Sequence[str]) -> list[str]:
            remote = shlex.join(["docker", "exec", "-i", container.id, *command])
            return member.machine.entering(["ssh", runner.name, remote], ssh.environment)

        ways = {
            "ssh HOST docker exec": through_ssh,
            "gary exec on a member": through_gary(member),
            "gary exec on a non-member": through_gary(outsider),
        }
        times = Table("median", "true", "true, worker not running", "output", "input")
        for name, run in ways.items():
            cold = []
            for _ in range(0 if run is through_ssh else runs):
                end_worker(runner)
                cold.append(seconds(run(["true"])))
            empty_s = statistics.median(seconds(run(["true"])) for _ in range(EMPTY_RUNS))
            moves = (pipeline(run, megabytes, is_upload=is_upload) for is_upload in (False, True))
            rates = [f"{megabytes / statistics.median(seconds(move) for _ in range(runs)):.0f} MB/s" for move in moves]
            times.add_row(name, f"{empty_s:.2f} s", f"{statistics.median(cold):.2f} s" if cold else "", *rates)
    return [times, memory, measure_others(member, runner, runs)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()
    with cluster(3) as hosts:
        Console(width=120).print(*measure(hosts, arguments.megabytes, arguments.runs))


if __name__ == "__main__":
    main()
