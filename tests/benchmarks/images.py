"""Compares the speed of Gary's image transfers with ``docker save`` piped over TLS to ``docker load``.

    python -m tests.benchmarks.images [--megabytes 500] [--rate 200mbit] [pipe ten layer healing]

The hosts are real engines that share this machine's CPUs and disk. ``--rate`` limits each host's outgoing bandwidth.
The image has five incompressible layers, and starts on only one engine. Needs root, the prerequisites of the engine
tests, ``socat`` and ``openssl``.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.benchmarks.measuring import resident_mb, wait_until
from tests.engines.applications import application
from tests.engines.engines import request
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.images.support import MB, FreshImage, fresh_image
from tests.engines.namespaces import address, run

TIMEOUT_S = 600.0
NAME = "ballast:1"
LAYERS = 5


def seconds(begin: Callable[[], object], is_done: Callable[[], bool]) -> float:
    os.sync()
    began = time.perf_counter()
    begin()
    wait_until(is_done, TIMEOUT_S, "the operation has finished")
    return time.perf_counter() - began


def spread(replicas: int) -> dict:
    file = application(replicas, image=NAME, per_node_max=1)
    file["services"]["web"]["deploy"]["update_config"] = {"parallelism": 0}
    return file | {"x-gary": {"resilience": 1}}


def scale(host: Host, replicas: int) -> None:
    body = json.dumps({"services": {"web": replicas}}).encode()
    status, answer = request(host.agent.socket, "POST", "/v1/deployments/shop/scale", body)
    assert status == 200, answer


def deployed_on_one(hosts: Cluster, image: FreshImage, others: int) -> Sequence[Host]:
    """Deploy the image on one host, then join ``others`` more. Return all of them, with the deploying host first."""
    hosts.reset()
    first, *rest = everyone = hosts.hosts[: 1 + others]
    first.agent.start()
    image.give_to(first, NAME)
    hosts.deploy(first, spread(1))
    for host in rest:
        join(host, first)
    wait_until(lambda: all(hosts.sees(host, everyone) for host in everyone), TIMEOUT_S, "all nodes see each other")
    return everyone


def join(host: Host, inviter: Host) -> None:
    host.agent.start()
    host.agent.gary("join", "--token", inviter.agent.invite())


def counted(hosts: Sequence[Host], name: str) -> int:
    pattern = re.compile(rf"^gary_gossip_{name}_total (\S+)", re.MULTILINE)
    return sum(int(float(value)) for host in hosts for value in pattern.findall(host.agent.read("/metrics").decode()))


def children_mb(pid: int) -> float:
    with contextlib.suppress(OSError, AssertionError):  # A child has just exited.
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return max((resident_mb(int(child)) for child in children), default=0.0)
    return 0.0


def children_cpu_s(pid: int) -> float:
    """Return the CPU time of a process's running children."""
    ticks = 0
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with contextlib.suppress(OSError):  # The child has just exited.
            ticks += sum(map(int, Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def by_gary(hosts: Cluster, image: FreshImage, others: int) -> str:
    first, *waiting = everyone = deployed_on_one(hosts, image, others)
    # An agent's first document and container use memory even without a transfer, so exclude them.
    hosts.deploy(first, application(len(everyone), name="other", per_node_max=1))
    counts = {name: counted(everyone, name) for name in ("suspicions", "probes_indirect")}
    before = {host.agent.pid: resident_mb(host.agent.pid) for host in everyone}
    grown = worker = 0.0

    def is_everywhere() -> bool:
        nonlocal grown, worker
        grown = max(grown, *(resident_mb(pid) - was for pid, was in before.items()))
        worker = max(worker, children_mb(waiting[0].agent.pid))
        while waiting and image.is_at(waiting[0]):
            waiting.pop(0)
        return not waiting

    taken = seconds(lambda: scale(first, 1 + others), is_everywhere)
    noticed = ", ".join(f"{name} +{counted(everyone, name) - was}" for name, was in counts.items())
    sender_s, receiver_s = (children_cpu_s(host.agent.pid) for host in (first, everyone[-1]))
    noticed += f"; CPU of transfer workers: {sender_s:.2f} s to send, {receiver_s:.2f} s to receive"
    return f"Gary to {others}: {taken:.1f} s; an agent +{grown:.1f} MB, its transfer worker {worker:.0f} MB; {noticed}"


def pipe(hosts: Cluster, image: FreshImage) -> Iterator[str]:
    hosts.reset()
    first, second = hosts.hosts[:2]
    image.give_to(first, NAME)
    with tempfile.TemporaryDirectory() as directory, Path(directory, "log").open("wb") as log:
        key, certificate = f"{directory}/key", f"{directory}/certificate"
        run(
            [
                *["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=pipe"],
                "-keyout",
                key,
                "-out",
                certificate,
            ]
        )
        listen = (
            f"socat -b 262144 -u OPENSSL-LISTEN:9000,reuseaddr,cert={certificate},key={key},verify=0 - | docker load"
        )
        loading = second.machine.spawn(["sh", "-c", listen], log, second.agent.docker_environment)
        wait_until(lambda: ":9000" in second.machine.run(["ss", "-ltn"]), TIMEOUT_S, "socat is listening")
        send = f"docker save {NAME} | socat -b 262144 -t 600 - OPENSSL:{address(second.number)}:9000,verify=0"
        sending = first.machine.entering(["sh", "-c", send], first.agent.docker_environment)
        taken = seconds(lambda: run(sending, timeout_s=TIMEOUT_S), lambda: image.is_at(second))
        loading.wait(TIMEOUT_S)
    second.engine.remove_tag(NAME)
    yield f"save, pipe, load: {taken:.1f} s"
    yield by_gary(hosts, image, 1)


def ten(hosts: Cluster, image: FreshImage) -> Iterator[str]:
    yield by_gary(hosts, image, 10)


def layer(hosts: Cluster, image: FreshImage) -> Iterator[str]:
    first, second = deployed_on_one(hosts, image, 1)
    hosts.deploy(first, spread(2))
    changed = fresh_image(100_000, on=image.layers)
    changed.give_to(first, NAME)
    before = second.bytes_carried()
    taken = seconds(lambda: hosts.deploy(first, spread(2), "--detach"), lambda: changed.is_at(second))
    yield f"a layer of 100 KB, including the deploy: {taken:.1f} s, {(second.bytes_carried() - before) / 1000:.0f} KB"
    saving = first.machine.entering(["sh", "-c", f"docker save {NAME} >/dev/null"], first.agent.docker_environment)
    yield f"docker save alone: {seconds(lambda: run(saving, timeout_s=TIMEOUT_S), lambda: True):.1f} s"
    third = hosts.hosts[2]
    image.give_to(third, NAME)
    join(third, first)
    yield f"the same to one more host: {seconds(lambda: scale(first, 3), lambda: changed.is_at(third)):.1f} s"
    hosts.reset()
    third.engine.remove_tag(NAME)


def healing(hosts: Cluster, image: FreshImage) -> Iterator[str]:
    for has_it in (True, False) * 3:
        yield f"healed, {'with' if has_it else 'without'} 50 MB there: {healed_s(hosts, has_it=has_it):.1f} s"


def healed_s(hosts: Cluster, *, has_it: bool) -> float:
    image, volunteer = fresh_image(50 * MB), hosts.hosts[3]
    first, _, victim = deployed_on_one(hosts, image, 2)
    hosts.deploy(first, spread(3))
    join(volunteer, first)
    if has_it:
        image.give_to(volunteer, NAME)
    return seconds(victim.cut, lambda: bool(volunteer.running()))


PARTS = {part.__name__: part for part in (pipe, ten, layer, healing)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=list(PARTS), help=", ".join(PARTS))
    parser.add_argument("--megabytes", type=int, default=500)
    parser.add_argument("--rate", help="bandwidth limit in tc's syntax, such as 200mbit")
    options = parser.parse_args()
    image = fresh_image(*[options.megabytes * MB // LAYERS] * LAYERS)
    with cluster(11 if "ten" in options.parts else 4) as hosts, contextlib.ExitStack() as links:
        for host in hosts.hosts if options.rate else ():
            links.enter_context(host.sending_at(options.rate))
        for name in options.parts:
            for line in PARTS[name](hosts, image):
                print(line, flush=True)


if __name__ == "__main__":
    main()
