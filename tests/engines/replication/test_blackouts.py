"""Tests that a database outlasts a restart of its engine, and a blackout after which all clocks are wrong."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from gary.core.replication.home.resignation import NOTICE_S
from tests.engines.bank import FAILOVER, SQLITE, bank
from tests.engines.dockers import DEFAULT
from tests.engines.host_faults import restart_agent
from tests.engines.hosts import Cluster, cluster, in_parallel, power_off
from tests.engines.releases import released
from tests.engines.requirement import require_engines, require_other_clocks

pytestmark = pytest.mark.engine


@pytest.mark.soak
@pytest.mark.parametrize("has_live_restore", [False, True])
def test_a_slow_restart_of_the_engine_moves_no_database_and_loses_no_write(has_live_restore: bool) -> None:
    require_engines()
    with cluster(5) as hosts:
        for host in hosts.hosts[:3] if has_live_restore else ():
            host.engine.docker = replace(DEFAULT, has_live_restore=True)
            host.engine.restart()
        with bank(hosts, SQLITE) as app:
            app.deploy({SQLITE: [f"data:{SQLITE.directory}"]}, FAILOVER)
            with app.under_load():
                home = app.protected_home()
                app.wait_for_commits()
                runs = app.runs()
                home.engine.stop()
                time.sleep(NOTICE_S + 4)  # The length of the restart.
                if has_live_restore:
                    app.wait_for_commits()
                home.engine.start()
                returned_at = time.monotonic()
                app.wait_for_commits()
                print(f"the first commit came {time.monotonic() - returned_at:.1f} s after the engine", flush=True)
                app.check("restarted engine")
                assert (app.home(), app.runs() == runs) == (home, has_live_restore)


@pytest.mark.upgrade
@pytest.mark.soak
def test_a_database_serves_on_hosts_that_boot_before_the_dates_of_their_certificates(hosts: Cluster) -> None:
    require_other_clocks()
    with bank(hosts, SQLITE, release=released("0.16.0")) as app:
        app.deploy({SQLITE: [f"data:{SQLITE.directory}"]}, FAILOVER)
        with app.under_load():
            app.protected_home()
            app.wait_for_commits()
            power_off(app.servers)
            in_parallel(lambda host: host.power_on(), app.servers)
            in_parallel(lambda host: host.agent.start(clock_ahead_s=-30 * 86_400), app.servers)
            started_at = time.monotonic()
            app.wait_for_commits()
            print(f"the first commit came {time.monotonic() - started_at:.1f} s after the agents", flush=True)
            app.protected_home()
            app.check("wrong clocks")
            for host in app.servers:
                restart_agent(host)
            app.protected_home()
            app.wait_for_commits()
            app.check("corrected clocks")
