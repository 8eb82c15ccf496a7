"""Busy replicated databases on three hosts serve again after each kind of fault, consistent and with a bounded loss."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import pytest

from gary.core.replication.failover.protocol import WAIT_S
from tests.engines.agents import high_priority
from tests.engines.bank import FAILOVER, MARIADB, MAX_DATA_LOSS_S, POSTGRESQL, SQLITE, TIMEOUT_S, Bank, bank
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.networked import Inside

pytestmark = [pytest.mark.engine, pytest.mark.soak]


def stays_undisturbed(app: Bank, runs: list[str], step: str) -> None:
    app.hosts.always(lambda: app.runs() == runs, WAIT_S + 8, "no database is restarted")
    app.check(step)
    assert app.runs() == runs


def partition(app: Bank) -> None:
    beside = app.clients[1]
    with app.failing_over("partition") as home:
        app.hosts.divide([home, beside])
        divided_at = time.monotonic()
    for commits in app.acknowledged.values():
        assert any(commit.client is beside and commit.at > divided_at for commit in commits)
    new_home = app.home(among=app.others(home))
    app.hosts.unite()
    assert app.protected_home() is new_home
    app.check("reunion")


def restart_agent(app: Bank) -> None:
    home, runs = app.protected_home(), app.runs()
    home.agent.stop()
    app.hosts.always(lambda: app.runs() == runs, 2, "no database is restarted")
    with high_priority():  # It must be back before its lease ends.
        home.agent.start()
    stays_undisturbed(app, runs, "restarted agent")


def remove_agent(app: Bank) -> None:
    home = app.protected_home()
    home.agent.stop(stays_down=True)
    assert not home.running()
    app.check("removed agent")
    home.agent.start()


def stop_engine(app: Bank) -> None:
    home = app.protected_home()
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
    home, runs = app.protected_home(), app.runs()
    holder = app.others(home)[0]
    with transfer_to(app, holder, "first"):
        holder.power_off_losing_writes()
    holder.boot()
    app.wait_for_copies()
    app.check("holder killed in a transfer")
    assert app.runs() == runs
    with app.failing_over("home killed in a transfer") as home, transfer_to(app, holder, "second"):
        home.power_off_losing_writes()
    home.boot()


def reboot_all(app: Bank) -> None:
    home = app.protected_home()
    in_parallel(Host.power_off_losing_writes, app.servers)
    in_parallel(Host.boot, app.others(home))
    app.hosts.always(lambda: not app.hosts.count(), WAIT_S + 5, "the others wait for the home")
    home.boot()
    app.check("reboot of all hosts")
    assert app.home() is home


def reboot_in_order(app: Bank) -> None:
    home = app.protected_home()
    home.agent.stop(is_host_shutting_down=True)
    home.power_off_losing_writes()
    app.check("orderly shutdown")
    home.boot()
    app.wait_for_copies()
    app.check("orderly reboot")


def test_busy_databases_survive_a_partition_stopped_daemons_interrupted_transfers_and_reboots(hosts: Cluster) -> None:
    with bank(hosts, POSTGRESQL, MARIADB, SQLITE) as app:
        app.deploy_together(FAILOVER)
        with app.under_load():
            app.check("start")
            partition(app)
            restart_agent(app)
            remove_agent(app)
            stop_engine(app)
            kill_during_transfers(app)
            reboot_all(app)
            reboot_in_order(app)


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

            new = app.home(among=app.others(old))
            app.wait_for_commits(not_in=runs)
            app.check("power loss", may_lose_since=copied_at)
            runs = app.runs()

            old.boot()
            app.wait_for_copies()
            app.check("return of the old home")
            assert (app.home(), app.runs()) == (new, runs)
            assert Inside(new, SQLITE.slot).run("cat", "/common/marker").strip() == "copied"

        (kept,) = (row for row in new.agent.gary("snapshots", "bank/sqlite")["snapshots"] if row["kept_for"])
        assert kept["hosts"] == [old.name]
        left_behind = new.agent.run("cp", "--snapshot", kept["id"], "bank/sqlite:/common/marker", "-")
        assert (left_behind.exit_code, "diverged" in left_behind.output) == (0, True), left_behind.talk
        new.agent.gary("restore", "bank/sqlite", "--snapshot", kept["id"], "--yes")
        assert app.query(SQLITE, SQLITE.verify) == ["ok"]
        assert Inside(app.home(), SQLITE.slot).run("cat", "/common/marker").strip() == "diverged"


def test_a_home_that_has_not_written_since_its_last_copy_keeps_no_snapshot(hosts: Cluster) -> None:
    with bank(hosts, SQLITE) as app:
        app.deploy_together({**FAILOVER, "partition": "heal"})
        old = app.home()
        app.wait_for_copies()
        hosts.always(lambda: old.agent.runs, 12.0, "the last change is copied")
        old.power_off_losing_writes()
        new = app.home(among=app.others(old))
        old.boot()
        stores = old.machine.outside(old.agent.directory / "replication")
        hosts.eventually(
            lambda: bool(app.snapshots(old)) and not any(stores.glob("*/groups/*/live")),
            TIMEOUT_S,
            "it has stepped down",
        )

        snapshots = new.agent.gary("snapshots", "bank/sqlite")["snapshots"]
        assert not [row for row in snapshots if row["kept_for"]]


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
                if app.home(database) is not second:
                    first.agent.gary("move", f"bank/{database.name}", "--to", second.name)
                assert app.home(database) is second
                app.check(f"{database.name} moved")

            app.wait_for_copies(groups=2)
            began_at = time.monotonic()
            second.power_off_losing_writes()
            hosts.always(lambda: not hosts.count(), WAIT_S + 8, "the databases wait for an operator")
            for database in volumes:
                assert "--force" in first.agent.run("promote", f"bank/{database.name}", "--yes").talk
                assert not hosts.running()[third.name].count(database.slot)
                first.agent.gary("promote", f"bank/{database.name}", "--to", third.name, "--force")
            app.check("promotion", may_lose_since=began_at - MAX_DATA_LOSS_S)
            second.boot()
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
