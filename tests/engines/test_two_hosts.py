"""Two hosts, and a third machine that only votes."""

from __future__ import annotations

import time

import pytest

from gary.core.failover.protocol import WAIT_S
from tests.engines.bank import FAILOVER, MAX_DATA_LOSS_S, SQLITE, TIMEOUT_S, Bank, bank
from tests.engines.hosts import Cluster, Host
from tests.engines.test_failover import others

pytestmark = pytest.mark.engine


def protected_home(app: Bank) -> Host:
    """Return the home, once three nodes vote and the other host has a new copy."""
    app.wait_for_copies()
    home = app.home()

    def is_protected() -> bool:
        (group,) = home.agent.ask("/v1/deployments/bank")["replication"]
        return (len(group["voters"]), len(group["copies"]), group["problems"]) == (3, 1, [])

    app.hosts.eventually(is_protected, TIMEOUT_S, "three nodes vote, and no problem is reported")
    return home


def test_a_database_fails_over_in_both_directions_and_outlives_the_voter(hosts: Cluster) -> None:
    with bank(hosts, SQLITE, servers=2) as app:
        voter = hosts.hosts[2]
        voter.agent.start(arguments=["--vote-only", "--docker-host", f"unix://{voter.agent.directory}/no-engine.sock"])
        joined = voter.agent.run("join", "--token-file", "-", stdin=app.servers[0].agent.invite())
        assert joined.exit_code == 0, joined.talk
        app.deploy_together(FAILOVER)
        with app.under_load():
            app.wait_for_commits()
            findings = voter.agent.ask("/v1/doctor")["findings"]
            assert not [each for each in findings if each["check"].startswith(("engine", "features", "network"))]
            for direction in ("there", "back"):
                home = protected_home(app)
                began_at, runs = time.monotonic(), app.runs()
                home.power_off_losing_writes()
                home.power_on()  # Its engine starts meanwhile, but runs nothing without the agent.
                app.home(among=others(app, home))
                home.agent.start()
                app.wait_for_commits(not_in=runs)
                app.check(direction, may_lose_since=began_at - MAX_DATA_LOSS_S)

            protected_home(app)
            assert not list(voter.agent.directory.glob("replication/*"))
            runs = app.runs()
            voter.agent.kill()
            hosts.always(lambda: app.runs() == runs, WAIT_S, "the database is not restarted")
            app.check("lost voter")  # The last lease that the voter granted has ended.
            assert app.runs() == runs
