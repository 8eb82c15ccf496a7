"""Close dialers and listeners while nng's threads are delayed at random. Each test runs in a process that may crash."""

import asyncio
import os
import random
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from gossip.testing import node_id
from gossip.transport import Lane, Peer
from tests.engines.requirement import require_c_compiler
from tests.gossip import test_transport_contract

HERE = Path(__file__).parent


async def giving_up_dials_to_a_dead_host(node, _credentials):
    rng = random.Random(1)
    # The kernel ignores further connections once the accept queue is full.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as dead, socket.create_connection(dead.getsockname()):
        peer = Peer(node_id(9), f"127.0.0.1:{dead.getsockname()[1]}")
        while node.transport.counters()["dials"] < 150:
            dials = node.transport.counters()["dials"]
            node.transport.send(peer, Lane.PROBE, b"are you there?")
            while node.transport.counters()["dials"] == dials:  # noqa: ASYNC110 (the very turn in which it starts)
                await asyncio.sleep(0)
            await asyncio.sleep(rng.choice((0, 0.001, 0.01)))
            node.transport.forget(peer)


async def reopening_listeners(node, credentials):
    for _ in range(200):
        await node.transport.renew(credentials)


async def run_stress(ordeal):
    contract = test_transport_contract.TestNngWithCertificates()
    async with contract.nodes(contract.node(1)) as (node,):
        await ordeal(node, contract.authority.credentials(node.id))


@pytest.mark.long
@pytest.mark.parametrize("ordeal", [giving_up_dials_to_a_dead_host, reopening_listeners])
def test_a_node_on_a_busy_host_neither_crashes_nor_hangs_from(ordeal, tmp_path):
    require_c_compiler()
    library = tmp_path / "preempt.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, HERE / "preempt.c"], check=True)
    # Freed memory is overwritten, which exposes any use after free.
    hostile = {"LD_PRELOAD": str(library), "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0:glibc.malloc.perturb=165"}

    ended = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-m", "tests.gossip.connections.test_nng_endpoints", ordeal.__name__],
        cwd=HERE.parents[2],
        env=os.environ | hostile,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert (ended.returncode, ended.stderr) == (0, "")


if __name__ == "__main__":
    asyncio.run(run_stress(globals()[sys.argv[1]]))
