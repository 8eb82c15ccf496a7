"""Real faults of a host that stays alive. Each context manager injects one, and repairs it as an operator would.

They affect only the test's own namespaces, image files and processes. Packets are dropped in the switch, so a host
neither sees the rules nor gets an error. ``full_disk``, ``slow_disk``, ``failing_disk`` and ``clone`` need hosts
with disks.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlencode

from gary.volumes.replication import btrfs
from tests.engines.disks import Disk
from tests.engines.hosts import Host
from tests.engines.loop_devices import break_device
from tests.engines.namespaces import COMMAND_TIMEOUT_S, GATEWAY, address
from tests.engines.networked import TUNNEL_PORT

_NEW_ADDRESS_OFFSET, _CLONE_OFFSET = 50, 100


def blocked_tunnel(host: Host, port: int = TUNNEL_PORT) -> AbstractContextManager[None]:
    """Drop the tunnel's UDP packets to and from ``host``."""
    return _dropping(host, f"udp dport {port}")


def broken_path(one: Host, other: Host) -> AbstractContextManager[None]:
    """Drop all packets between two hosts. Both still reach all others."""
    ports = f"{{ p{one.number}, p{other.number} }}"
    return one.switch.dropping(f"iifname {ports} oifname {ports}")


def small_mtu(host: Host, mtu: int = 1280) -> AbstractContextManager[None]:
    """Drop fragments and larger packets to and from ``host``. TCP passes, as it does where a router clamps its MSS."""
    return _dropping(host, f"ip protocol != tcp ip length > {mtu}", "ip frag-off & 0x3fff != 0")


def gap(*hosts: Host) -> AbstractContextManager[None]:
    """Drop all packets to and from ``hosts``. Their links stay up, so they get no error."""
    ports = ", ".join(f"p{host.number}" for host in hosts)
    return hosts[0].switch.dropping(f"iifname {{ {ports} }}", f"oifname {{ {ports} }}")


def packet_loss(host: Host, percent: int) -> AbstractContextManager[None]:
    """Drop a random share of the packets to and from ``host``."""
    return _dropping(host, f"numgen random mod 100 < {percent}")


def slow_link(host: Host, round_trip_ms: float = 120, rate: str = "") -> AbstractContextManager[None]:
    """Add ``round_trip_ms`` to all of the host's paths, and limit each direction to ``rate``, such as ``10mbit``."""
    return host.switch.slowing(host.number, round_trip_ms / 2, rate)


@contextmanager
def far_apart(hosts: Sequence[Host], round_trip_ms: float = 120, rate: str = "") -> Iterator[None]:
    """Put ``round_trip_ms`` between any two of ``hosts``, and half of that between them and other machines."""
    with ExitStack() as links:
        for host in hosts:
            links.enter_context(slow_link(host, round_trip_ms / 2, rate))
        yield


@contextmanager
def paused(host: Host) -> Iterator[None]:
    """Pause the whole host like a virtual machine: no process runs and no packet passes. Its clocks keep running."""
    with gap(host), host.machine.paused():
        yield


def _dropping(host: Host, *matches: str) -> AbstractContextManager[None]:
    return host.switch.dropping(*(f"{way} p{host.number} {each}" for way in ("iifname", "oifname") for each in matches))


def full_disk(host: Host) -> AbstractContextManager[None]:
    """Keep the disk of the agent and the engine full."""
    return _disk(host).full()


def slow_disk(host: Host, iops: int) -> AbstractContextManager[None]:
    """Limit the disk of the agent, the engine and the running containers to ``iops`` operations a second."""
    return _disk(host).slow(iops, f"{host.cgroup}/slow-{host.name}")


@contextmanager
def wrong_clock(host: Host, ahead_s: float) -> Iterator[None]:
    """Restart the agent with its wall clock ``ahead_s`` ahead. The kernel, the engine and containers keep theirs."""
    restart_agent(host, ahead_s)
    yield
    restart_agent(host)


def restart_agent(host: Host, clock_ahead_s: float = 0.0) -> None:
    host.agent.stop()
    host.agent.start(release=host.agent.release, clock_ahead_s=clock_ahead_s)


@contextmanager
def busy(hosts: Sequence[Host]) -> Iterator[None]:
    """Run a spinning process for each core on each host."""
    with ExitStack() as processes, Path(os.devnull).open("wb") as log:
        for host in list(hosts) * len(os.sched_getaffinity(0)):
            process = host.machine.spawn(["sh", "-c", "while :; do :; done"], log)
            processes.callback(process.wait, COMMAND_TIMEOUT_S)
            processes.callback(process.send, signal.SIGKILL)
        yield


@contextmanager
def failing_disk(host: Host) -> Iterator[None]:
    """Make the disk of the agent and the engine return EIO. The repair is a power cycle."""
    _disk(host).fail()
    try:
        yield
    finally:
        host.power_off()
    host.boot()


@contextmanager
def hung_engine(host: Host) -> Iterator[None]:
    """Freeze dockerd, and with it the DNS server at 127.0.0.11. The containers keep running."""
    host.engine.hang()
    try:
        yield
    finally:
        if host.is_on:
            host.engine.go_on()


@contextmanager
def stopped_engine(host: Host) -> Iterator[None]:
    """Stop dockerd, which stops its containers."""
    host.engine.stop()
    yield
    host.engine.start()


@contextmanager
def failing_runc(host: Host) -> Iterator[None]:
    """Make every call of runc fail. Containers keep running, but cannot be started, signalled or health-checked."""
    runc = shutil.which("runc")
    assert runc is not None, "runc is not installed"
    host.machine.run(["mount", "--bind", "/bin/false", runc])
    try:
        yield
    finally:
        if host.is_on:
            host.machine.run(["umount", "--lazy", runc])


@contextmanager
def changed_address(host: Host) -> Iterator[None]:
    """Give the running host another address, as a DHCP server might. The repair changes it back."""
    _set_address(host, address(host.number + _NEW_ADDRESS_OFFSET))
    try:
        yield
    finally:
        _set_address(host, address(host.number))


def _set_address(host: Host, ip: str) -> None:
    lines = f"addr del {host.ip}/24 dev eth0\naddr add {ip}/24 dev eth0\nroute replace default via {GATEWAY}\n"
    host.ip = ip
    if host.is_on:
        host.machine.run(["ip", "-batch", "-"], stdin=lines)


@contextmanager
def clone(host: Host) -> Iterator[Host]:
    """Yield a copy of the running host, ready to ``boot``. The repair deletes it.

    It has the same name, paths and disk contents, and its own IP address, MAC address and boot ID.
    """
    copy = Host(host.switch, host.directory.parent, f"{host.cgroup}/clone", host.number + _CLONE_OFFSET, host.name)
    copy.engine.data, copy.engine.docker = host.engine.data, host.engine.docker
    copy.agent.directory, copy.agent.release = host.agent.directory, host.agent.release
    copy.agent.detects_address = host.agent.detects_address
    copy.disk = Disk(copy.machine, copy.directory)
    try:
        _disk(host).copy_to(copy.disk)
        yield copy
    finally:
        copy.power_off()
        shutil.rmtree(copy.directory)


def break_volumes(host: Host) -> None:
    """Make only the images of replicated data return EIO, until they are mounted again."""
    devices = [btrfs.device(mount).path for mount in host.replicated_mounts() if btrfs.is_btrfs(mount)]
    assert devices, f"{host} has no replicated data"
    for device in devices:
        break_device(device)


def flush_firewall(host: Host) -> None:
    """Delete all rules, Docker's too, as ``systemctl restart nftables`` does."""
    host.machine.run(["nft", "flush", "ruleset"])


def prune(host: Host) -> None:
    """Do what ``docker system prune --all --force`` does."""
    host.engine.ask("POST", "/containers/prune")
    host.engine.ask("POST", "/networks/prune")
    host.engine.ask("POST", "/images/prune?" + urlencode({"filters": json.dumps({"dangling": ["false"]})}))


def crash(host: Host, label: str) -> None:
    """Kill the main process of each running container with ``label``, such as ``gary.slot=web/1``, without runc."""
    for container in host.engine.containers(label):
        if pid := host.engine.ask("GET", f"/containers/{container.id}/json")["State"]["Pid"]:
            host.machine.run(["kill", "-KILL", str(pid)])


def _disk(host: Host) -> Disk:
    assert host.disk is not None, "this fault needs cluster(has_disks=True)"
    return host.disk
