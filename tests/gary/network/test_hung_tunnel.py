"""A ``wireguard-go`` that hangs is replaced, even while the driver waits for its answer."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

import pytest

from gary.network.base import Wanted
from gary.network.system_tools import TIMEOUT_S
from gary.network.testing import SHOP, network
from tests.gary.network.hosts import hosts

pytestmark = [pytest.mark.engine, pytest.mark.soak]

WITHOUT_KERNEL_WIREGUARD = """
ip=$(realpath $(command -v ip))
mkdir /run/real
touch /run/real/ip
mount --bind $ip /run/real/ip
printf '#!/bin/sh\\ncase "$*" in *"type wireguard") exit 2;; esac\\nexec /run/real/ip "$@"\\n' > /run/refusing-ip
chmod +x /run/refusing-ip
mount --bind /run/refusing-ip $ip
"""


def tunnel_processes(host):
    found = set()
    for pid in host.machine.processes():
        with suppress(FileNotFoundError, ProcessLookupError):
            if Path(f"/proc/{pid}/comm").read_text() == "wireguard-go\n":
                found.add(pid)
    return found


def test_a_repair_does_not_keep_a_hung_tunnel_from_being_replaced():
    with hosts(1) as (host,):
        host.machine.run(["sh", "-ec", WITHOUT_KERNEL_WIREGUARD])
        host.agent.keep_repaired()
        assert host.agent.apply(Wanted((network(SHOP, 1),))) == ""
        [hung] = tunnel_processes(host)
        os.kill(hung, signal.SIGSTOP)
        host.in_router("nft", "flush", "ruleset")
        deadline = time.monotonic() + TIMEOUT_S - 5
        while not tunnel_processes(host) - {hung}:
            assert time.monotonic() < deadline, "wireguard-go was not replaced before a command for it timed out"
            time.sleep(0.2)  # polling interval
