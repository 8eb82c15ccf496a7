"""Tests that ``gary move`` loses no transaction of busy databases, whatever is killed and when."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.engines.databases import TIMEOUT_S, Databases, databases
from tests.engines.gates import gate
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import Process
from tests.engines.releases import PRESENT

pytestmark = pytest.mark.engine

KILLS = (
    ("copying", "source agent"),
    ("copying", "target host"),
    ("stopped", "command"),
    ("stopped", "source host"),
    ("switched", "target agent"),
    ("switched", "target host"),
)


def move(through: Host, target: Host) -> Any:
    return through.agent.gary("move", "shop/db", "--to", target.name)


def leftovers(host: Host, shop: Databases) -> list[Path]:
    places = (Path(host.engine.ask("GET", "/info")["DockerRootDir"]), host.machine.outside(shop.ledger.parent))
    return [*(path for place in places for path in place.glob(".gary-copy-*")), *host.agent.directory.glob("copies/*")]


def wait_for_cleanup(hosts: Cluster, shop: Databases) -> None:
    hosts.eventually(lambda: not any(leftovers(h, shop) for h in hosts.hosts[:2]), TIMEOUT_S, "staging is removed")


@contextlib.contextmanager
def move_held_at(step: str, hosts: Cluster, shop: Databases, source: Host, target: Host) -> Iterator[Process]:
    """Start ``gary move`` on the source, and yield its process once the move is at ``step``."""
    ledger, arrived = shop.ledger_of(source), shop.ledger_of(target) / "z-gate"
    mark = f"{time.monotonic()}"
    (ledger / "a-gate").write_text(mark)
    (ledger / "z-gate").write_text(mark)
    command = PRESENT.command("move", "shop/db", "--to", target.name)

    def is_target_ready() -> bool:
        return any(
            row["name"] == target.name and "docker" in row["runtimes"] for row in source.agent.gary("nodes")["nodes"]
        )

    def has_arrived() -> bool:
        try:
            return arrived.read_text() == mark
        except FileNotFoundError:  # The switch sets the earlier copy aside first.
            return False

    hosts.eventually(is_target_ready, TIMEOUT_S, "an agent that has just started has advertised its engine")
    with contextlib.ExitStack() as stack, contextlib.ExitStack() as first_pass:
        is_copying = first_pass.enter_context(gate(ledger / "z-gate"))
        log = stack.enter_context(source.agent.log.open("ab"))
        process = source.machine.spawn(command, log, {"GARY_SOCKET": str(source.agent.directory / "agent.sock")})
        stack.callback(process.wait, TIMEOUT_S)
        stack.callback(process.send, signal.SIGKILL)
        hosts.eventually(is_copying, TIMEOUT_S, "the first pass has reached its last file")
        if step == "stopped":
            is_stopped = stack.enter_context(gate(ledger / "a-gate"))
            first_pass.close()
            hosts.eventually(is_stopped, TIMEOUT_S, "the final pass has begun")
            assert not source.running()
        elif step == "switched":
            first_pass.close()
            deadline = time.monotonic() + TIMEOUT_S
            while not has_arrived():
                assert time.monotonic() < deadline, hosts.report()
                time.sleep(0.002)  # polling interval; the target starts the services right after the switch
        yield process


def test_busy_databases_move_there_and_back_and_lose_nothing_even_to_a_prune(hosts: Cluster) -> None:
    first, second = hosts.hosts[:2]
    with databases(hosts) as shop, shop.under_load():
        shop.check(first)
        with move_held_at("stopped", hosts, shop, first, second):
            assert not first.engine.prune_volumes()
        move(first, second)
        shop.check(second)
        hosts.eventually(lambda: not first.engine.containers(running=False), TIMEOUT_S, "the volume is released")
        volume, path = move(first, first)["set_aside"]
        shop.check(first)
        assert (first.machine.outside(Path(path)) / "ledger.db").exists()
        first.agent.gary("volumes", "--remove", volume)
        wait_for_cleanup(hosts, shop)


@pytest.mark.soak
def test_a_move_ends_with_all_data_after_anything_is_killed(hosts: Cluster) -> None:
    source, target = hosts.hosts[:2]
    with databases(hosts) as shop, shop.under_load():
        for step, victim in KILLS:
            hosts.replay = f"{hosts.replay.partition(' #')[0]} # fails at the kill of the {victim}, {step}"
            host = source if victim.startswith("source") else target
            with move_held_at(step, hosts, shop, source, target) as command:
                if victim == "command":
                    command.send(signal.SIGKILL)
                elif victim.endswith("agent"):
                    host.agent.kill()
                else:
                    host.power_off()
            if not host.is_on:
                host.power_on()
            if not host.agent.runs:
                host.agent.start()
            hosts.eventually(
                lambda: all(hosts.sees(h, hosts.hosts[:2]) for h in hosts.hosts[:2]), TIMEOUT_S, "they meet"
            )
            move(source, target)
            shop.check(target)
            wait_for_cleanup(hosts, shop)
            source, target = target, source


@pytest.mark.soak
def test_the_databases_stay_on_the_source_if_the_target_s_disk_fills_in_the_final_pass(hosts: Cluster) -> None:
    source, target = hosts.hosts[:2]
    with databases(hosts) as shop, shop.under_load():
        disk, image = shop.ledger.parent, shop.ledger.parent.with_name("image")
        script = f"mkfs.ext4 -q -m 0 -N 64 -O ^has_journal {image} 3G; mount -o loop {image} {disk}"
        target.machine.run(["sh", "-ec", script])
        try:
            with move_held_at("stopped", hosts, shop, source, target):
                fill = f"fallocate -l 3G {disk}/filler; cat /dev/zero >> {disk}/rest; true"
                target.machine.run(["sh", "-c", fill])
            shop.check(source)
            assert any("No space left on device" in event["message"] for event in source.agent.events())
            wait_for_cleanup(hosts, shop)
            target.machine.run(["rm", f"{disk}/filler"])
            move(source, target)
            shop.check(target)
        finally:
            target.machine.run(["umount", "--lazy", str(disk)])
