"""Measures how many joins per second one agent handles, and how long a complete ``gary join`` takes.

    python -m tests.benchmarks.joining [--guests 200] [--at-once 16] [--agents 5] [--json figures.json]

Everything runs on this machine, over loopback, with real certificates. For the first figure, this process acts as the
joining nodes: each connects with its invitation and requests a certificate. Their keys are created before timing
starts. The second figure is the time that a user waits, which includes the CLI and both agents.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from rich.console import Console
from rich.table import Table

from gary.cli.demo.cluster import DemoAgent, DemoCluster
from gary.cli.demo.engines import ProcessEngine
from gary.core.access.trust.join_request import Approval, addressee, create_join_request, encode, open_answer
from gary.core.access.trust.keys import KeyPair, node_id_of
from gary.core.access.trust.tokens import read
from gary.core.io.certificate_requests import Keys, MakeKeys
from gary.core.io.io_requests import SendJoinRequest
from gary.daemon.access.certificates import answer
from gary.daemon.access.join_transport import send_join_request
from gary.protocol import operations as ops
from gossip import load_transport

TABLE_WIDTH = 100


def joins(issuer: DemoAgent, guests: int, at_once: int) -> tuple[float, list[float]]:
    """Return the total time of all join requests, and the time of each, in seconds."""
    text = issuer.client.call(ops.INVITE, uses=guests)["token"]
    token = read(str(text))
    make = load_transport("nng")
    keys = answer(MakeKeys(token.guest_number))
    assert isinstance(keys, Keys)
    requests = []
    for number in range(guests):
        key = KeyPair(os.urandom(32))
        frame = encode(create_join_request(key, keys.tls_public, f"guest-{number}", vouches=True))
        credentials = token.credentials(keys.guest_key)
        request = SendJoinRequest(issuer.address, token.guest, credentials, frame, addressee(node_id_of(key.public)))
        requests.append((key, request))

    async def timed_join(key: KeyPair, request: SendJoinRequest, limit: asyncio.Semaphore) -> float:
        async with limit:
            began = time.perf_counter()
            entry = open_answer(await send_join_request(make, request), key)
            assert isinstance(entry, Approval), entry
            return time.perf_counter() - began

    async def join_all() -> list[float]:
        limit = asyncio.Semaphore(at_once)
        return await asyncio.gather(*(timed_join(key, request, limit) for key, request in requests))

    began = time.perf_counter()
    each = asyncio.run(join_all())
    return time.perf_counter() - began, each


def cli_joins(issuer: DemoAgent, others: Sequence[DemoAgent]) -> list[float]:
    """Run ``gary join`` on each agent in turn, and return the durations in seconds."""
    token = str(issuer.client.call(ops.INVITE, uses=len(others))["token"])
    taken = []
    for agent in others:
        socket = str(agent.state_dir / "agent.sock")
        began = time.perf_counter()
        subprocess.run(
            [sys.executable, "-m", "gary", "--socket", socket, "join", "--token-file", "-"],
            input=token,
            text=True,
            check=True,
            capture_output=True,
        )
        taken.append(time.perf_counter() - began)
    return taken


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--guests", type=int, default=200)
    parser.add_argument("--at-once", type=int, default=16)
    parser.add_argument("--agents", type=int, default=5)
    parser.add_argument("--json", type=Path, default=None)
    options = parser.parse_args()
    cluster = DemoCluster(ProcessEngine(), options.agents)
    try:
        cluster.wait_until_up()
        issuer, *others = cluster.agents
        cli_durations = cli_joins(issuer, others)
        total, each = joins(issuer, options.guests, options.at_once)
    finally:
        cluster.close()
    each.sort()
    figures = {
        "joins_per_second": options.guests / total,
        "join_request_p50_s": statistics.median(each),
        "join_request_p99_s": each[int(len(each) * 0.99)],
        "gary_join_median_s": statistics.median(cli_durations),
        "gary_join_max_s": max(cli_durations),
    }
    table = Table("what", "figure")
    for name, value in figures.items():
        table.add_row(name.replace("_", " "), f"{value:.3g}")
    Console(width=TABLE_WIDTH).print(table)
    if options.json is not None:
        options.json.write_text(json.dumps(figures, indent=2))


if __name__ == "__main__":
    main()
