"""Tests that busy replicated databases serve again after each kind of fault, consistent and with a bounded loss."""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections.abc import Iterator

import pytest

from gary.core.failover.protocol import WAIT_S
from tests.engines.agents import high_priority
from tests.engines.bank import FAILOVER, MARIADB, MAX_DATA_LOSS_S, POSTGRESQL, SQLITE, TIMEOUT_S, Bank, bank
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.networked import Inside

pytestmark = pytest.mark.engine


@contextlib.contextmanager
def busy_databases(hosts: Cluster) -> Iterator[Bank]:
    with bank(hosts, POSTGRESQL, MARIADB, SQLITE) as app:
        app.deploy_together(FAILOVER)
        with app.under_load():
            app.check("start")
            yield app


def others(app: Bank, host: Host) -> list[Host]:
    return [server for server in app.servers if server is not host]


def protected_home(app: Bank) -> Host:
    """Return the home, once all servers are voters and have a new copy."""
    home = app.home()

    def all_vote() -> bool:
        (group,) = home.agent.ask("/v1/deployments/bank")["replication"]
        return len(group["voters"]) == len(app.servers)

    app.hosts.eventually(all_vote, TIMEOUT_S, "all servers are voters")
    app.wait_for_copies()
    return home


@contextlib.contextmanager
def failing_over(app: Bank, step: str) -> Iterator[Host]:
    """Yield the home for a fault. Then expect another host to take over, with a loss within the bound."""
    home = protected_home(app)
    began_at, runs = time.monotonic(), app.runs()
    yield home
    app.home(among=others(app, home))
    app.wait_for_commits(not_in=runs)
    app.check(step, may_lose_since=began_at - MAX_DATA_LOSS_S)
    app.check_one_moment(runs)


def boot(host: Host) -> None:
    host.power_on()
    host.agent.start()


def stays_undisturbed(app: Bank, runs: list[str], step: str) -> None:
    app.hosts.always(lambda: app.runs() == runs, WAIT_S + 8, "no database is restarted")
    app.check(step)
    assert app.runs() == runs


def lose_power(app: Bank) -> Host:
    with failing_over(app, "power loss") as home:
        home.power_off_losing_writes()
    return home


def partition(app: Bank) -> None:
    beside = app.clients[1]
    with failing_over(app, "partition") as home:
        app.hosts.divide([home, beside])
        divided_at = time.monotonic()
    for commits in app.acknowledged.values():
        assert any(commit.client is beside and commit.at > divided_at for commit in commits)
    new_home = app.home(among=others(app, home))
    app.hosts.unite()
    assert protected_home(app) is new_home
    app.check("reunion")


def restart_agent(app: Bank) -> None:
    home, runs = protected_home(app), app.runs()
    home.agent.stop()
    app.hosts.always(lambda: app.runs() == runs, 2, "no database is restarted")
    with high_priority():  # It must be back before its lease ends.
        home.agent.start()
    stays_undisturbed(app, runs, "restarted agent")


def stop_agent(app: Bank) -> None:
    with failing_over(app, "stopped agent") as home:
        home.agent.kill()
    assert home.running(), "only the fence keeps the old home from serving"
    home.agent.start()


def remove_agent(app: Bank) -> None:
    home = protected_home(app)
    home.agent.stop(stays_down=True)
    assert not home.running()
    app.check("removed agent")
    home.agent.start()


def stop_engine(app: Bank) -> None:
    home = protected_home(app)
    home.engine.stop()
    app.check("stopped engine")
    home.engine.start()


@contextlib.contextmanager
def transfer_to(app: Bank, holder: Host, name: str) -> Iterator[None]:
    """Run the block while ``holder`` is receiving a large new file."""
    home = app.home()
    with home.sending_at("80mbit"):
        Inside(home, SQLITE.slot).run("sh", "-ec", f"head -c 20000000 /dev/urandom > /common/{name}")
        app.hosts.eventually(lambda: app.is_receiving(holder, name), TIMEOUT_S, "the transfer has begun")
        yield


def kill_during_transfers(app: Bank) -> None:
    home, runs = protected_home(app), app.runs()
    holder = others(app, home)[0]
    with transfer_to(app, holder, "first"):
        holder.power_off_losing_writes()
    boot(holder)
    app.wait_for_copies()
    app.check("holder killed in a transfer")
    assert app.runs() == runs
    with failing_over(app, "home killed in a transfer") as home, transfer_to(app, holder, "second"):
        home.power_off_losing_writes()
    boot(home)


def reboot_all(app: Bank) -> None:
    home = protected_home(app)
    in_parallel(Host.power_off_losing_writes, app.servers)
    in_parallel(boot, others(app, home))
    app.hosts.always(lambda: not app.hosts.count(), WAIT_S + 5, "the others wait for the home")
    boot(home)
    app.check("reboot of all hosts")
    assert app.home() is home


def reboot_in_order(app: Bank) -> None:
    home = protected_home(app)
    home.agent.stop(is_host_shutting_down=True)
    home.power_off_losing_writes()
    app.check("orderly shutdown")
    boot(home)
    app.wait_for_copies()
    app.check("orderly reboot")


@contextlib.contextmanager
def own_disk(host: Host) -> Iterator[None]:
    """Put the agent's state directory on an image of its own, until the host is powered off."""
    directory, image = host.agent.directory, host.agent.directory.with_name("disk")
    script = f"mkfs.ext4 -q -m 0 -O ^has_journal {image} 3G; mkdir -p {directory}; mount -o loop {image} {directory}"
    host.machine.run(["sh", "-ec", f"{script}; rm {image}; chmod 700 {directory}"])
    try:
        yield
    finally:
        host.power_off()


@contextlib.contextmanager
def full(host: Host, *patterns: str) -> Iterator[None]:
    """Fill the file systems at these paths in the host's state directory, in this order."""
    state = host.machine.outside(host.agent.directory)
    fillers = [path / "filler" for pattern in patterns for path in state.glob(pattern)]
    assert len(fillers) == len(patterns)
    for filler in fillers:
        assert filler.parent.stat().st_dev != host.agent.log.stat().st_dev, "this is the machine's own disk"
        with filler.open("wb") as file:
            size_bytes = 2**30
            while size_bytes >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size_bytes)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    size_bytes //= 2
    yield
    for filler in fillers:
        filler.unlink()


@pytest.mark.soak
def test_heal_starts_from_the_newest_copy_and_keeps_the_last_writes_of_the_old_home(hosts: Cluster) -> None:
    with bank(hosts, SQLITE) as app:
        app.deploy_together({**FAILOVER, "partition": "heal"})
        with app.under_load():
            app.wait_for_commits()
            old, runs = app.home(), app.runs()
            app.wait_for_copies()
            Inside(old, SQLITE.slot).run("sh", "-ec", "echo copied > /common/marker")
            copied_at = time.monotonic()
            for _ in range(2):  # The first snapshot may have begun before the write.
                app.wait_for_copies()
            old.cut()
            Inside(old, SQLITE.slot).run("sh", "-ec", "echo diverged > /common/marker; sync /common/marker")
            old.power_off_losing_writes()

            new = app.home(among=others(app, old))
            app.wait_for_commits(not_in=runs)
            app.check("power loss", may_lose_since=copied_at)
            runs = app.runs()

            boot(old)
            app.wait_for_copies()
            app.check("return of the old home")
            assert (app.home(), app.runs()) == (new, runs)
            assert Inside(new, SQLITE.slot).run("cat", "/common/marker").strip() == "copied"

        (kept,) = (row for row in new.agent.gary("snapshots", "bank/sqlite")["snapshots"] if row["kept_for"])
        assert kept["hosts"] == [old.name]
        new.agent.gary("restore", "bank/sqlite", "--snapshot", kept["id"], "--yes")
        assert app.query(SQLITE, SQLITE.verify) == ["ok"]
        assert Inside(app.home(), SQLITE.slot).run("cat", "/common/marker").strip() == "diverged"


def test_busy_databases_survive_a_power_loss_a_partition_and_a_stopped_agent(hosts: Cluster) -> None:
    with busy_databases(hosts) as app:
        boot(lose_power(app))
        partition(app)
        restart_agent(app)
        stop_agent(app)
        remove_agent(app)
        stop_engine(app)


@pytest.mark.soak
def test_busy_databases_survive_interrupted_transfers_and_reboots(hosts: Cluster) -> None:
    with busy_databases(hosts) as app:
        kill_during_transfers(app)
        reboot_all(app)
        reboot_in_order(app)


@pytest.mark.soak
def test_busy_databases_survive_a_full_disk_on_either_side(hosts: Cluster) -> None:
    disk, image = "replication", "replication/*/groups"
    with contextlib.ExitStack() as disks:
        for host in hosts.hosts[:3]:
            disks.enter_context(own_disk(host))
        with busy_databases(hosts) as app:
            with full(others(app, protected_home(app))[0], disk, image):
                stays_undisturbed(app, app.runs(), "full holder")
            home, began_at = protected_home(app), time.monotonic()
            with full(home, disk):
                hosts.always(lambda: home.agent.runs, 2 * WAIT_S, "the agent keeps running")
                app.check("full disk on the home", may_lose_since=began_at - MAX_DATA_LOSS_S)
            with contextlib.ExitStack() as fault, failing_over(app, "full image on the home") as writer:
                fault.enter_context(full(writer, disk, image))
            app.wait_for_copies()
            app.check("space freed")


@pytest.mark.soak
def test_an_operator_replicates_moves_promotes_and_restores_busy_databases(hosts: Cluster) -> None:
    volumes = {POSTGRESQL: ["data:/data"], SQLITE: ["./ledger:/data"]}
    with bank(hosts, *volumes) as app:
        first, second, third = app.servers
        first.machine.outside(app.project / "ledger").mkdir()
        app.deploy(volumes, {})
        with app.under_load():
            app.check("start")
            app.deploy(volumes, {"replicate": FAILOVER["replicate"]}, are_apart=True)
            app.wait_for_copies(groups=2)
            app.check("replication on")

            for database in volumes:
                for target in (third, second):
                    if app.home(database) is not target:
                        first.agent.gary("move", f"bank/{database.name}", "--to", target.name)
                    assert app.home(database) is target
                    app.check(f"{database.name} moved to {target}")

            app.wait_for_copies(groups=2)
            began_at = time.monotonic()
            second.power_off_losing_writes()
            hosts.always(lambda: not hosts.count(), WAIT_S + 8, "the databases wait for an operator")
            for database in volumes:
                assert "--force" in first.agent.run("promote", f"bank/{database.name}", "--yes").talk
                assert not hosts.running()[third.name].count(database.slot)
                first.agent.gary("promote", f"bank/{database.name}", "--to", third.name, "--force")
            app.check("promotion", may_lose_since=began_at - MAX_DATA_LOSS_S)
            boot(second)
            app.wait_for_copies(groups=2)
            assert app.home() is third

            for database in volumes:
                name = f"bank/{database.name}"
                began_at = time.monotonic()
                snapshots = first.agent.gary("snapshots", name)["snapshots"]
                assert [row["hosts"] for row in snapshots if row["kept_for"]] == [[second.name]]
                newest = snapshots[0]
                app.query(database, "CREATE TABLE mistake (id INTEGER);")
                first.agent.gary("restore", name, "--snapshot", newest["id"], "--yes")
                app.check(f"{database.name} restored", may_lose_since=began_at - MAX_DATA_LOSS_S)
                app.query(database, "CREATE TABLE mistake (id INTEGER);")  # This fails if the table still exists.

            app.deploy(volumes, {})
            hosts.eventually(lambda: not app.snapshots(first), TIMEOUT_S, "the copies are removed")
            app.check("replication off")
            assert app.home() is third
            assert third.machine.outside(app.project / "ledger" / "bank.db").exists()


@pytest.mark.soak
def test_a_service_joins_a_running_group_fails_over_with_it_and_leaves_with_its_data(hosts: Cluster) -> None:
    volumes = {each: [f"{each.name}:{each.directory}"] for each in (POSTGRESQL, MARIADB)}
    with bank(hosts, *volumes) as app:
        app.deploy({POSTGRESQL: volumes[POSTGRESQL]}, FAILOVER)
        app.wait_for_copies()
        home = app.home(POSTGRESQL)
        (first,) = home.running()
        app.deploy(volumes, FAILOVER)
        assert app.home() is home
        assert first.id in [container.id for container in home.running()]
        with app.under_load():
            app.check("joined")
            boot(lose_power(app))
            protected_home(app)
            app.deploy(volumes, FAILOVER, are_apart=True)
            app.wait_for_copies(groups=2)
            app.check("left")
