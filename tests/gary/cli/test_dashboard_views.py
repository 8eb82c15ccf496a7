"""What the dashboard's pages show for given answers. ``test_dashboard.py`` uses a browser."""

import json
import time
from types import SimpleNamespace

import pytest

from gary.cli.dashboard import feeds
from gary.cli.dashboard.application import application_page
from gary.cli.dashboard.elements import note, plain
from gary.cli.dashboard.overview import overview_page
from gary.errors import CommandError, ErrorCode
from tests.benchmarks.measuring import wait_until
from tests.simulations.support import app, cluster_of, settled


def test_a_page_that_is_shown_again_keeps_its_last_view_while_the_cluster_times_out(monkeypatch):
    monkeypatch.setattr(feeds, "IDLE_S", 0.05)
    monkeypatch.setattr(feeds, "PAUSE_S", 0.01)
    shown = feeds.Feeds()

    def time_out():
        raise CommandError(ErrorCode.TIMEOUT, "timed out")

    def read_again():
        time.sleep(0.1)  # The page is hidden for longer than its feed runs.
        shown.read("ps", time_out)
        return shown.read("ps", time_out).error

    wait_until(lambda: shown.read("ps", lambda: "whole").value, 30.0, "the first answer")
    wait_until(read_again, 30.0, "a timeout")
    reading = shown.read("ps", time_out)
    shown.close()
    assert (reading.value, reading.is_stale) == ("whole", True)


def has_red(cluster, host):
    def call(operation, **arguments):
        return cluster.answer(host, operation.name, arguments) if operation.name in ("ps", "status") else None

    nodes = cluster.answer(host, "nodes")["nodes"]
    data = SimpleNamespace(nodes=nodes, call=call, fetch=lambda key, ask: None, placeholder=lambda *key: note())
    pages = overview_page(data), application_page(data, "shop", "")
    return ["badge bad" in json.dumps([plain(node, str, str) for node in page if node]) for page in pages]


@pytest.mark.long
def test_an_update_is_not_shown_in_red_but_a_lost_host_is():
    cluster = settled(cluster_of(3, 1), app(3))
    first, states = cluster.hosts[0], set()
    cluster.answer(first, "restart", {"app": "shop"})
    for _ in range(50):
        cluster.run(0.05)
        states.add(cluster.answer(first, "status", {"app": "shop"})["state"])
        assert has_red(cluster, first) == [False, False]
    assert "converging" in states
    cluster.kill(cluster.hosts[1])
    assert cluster.run_until(lambda: has_red(cluster, first)[0], 30.0, 1.0)
