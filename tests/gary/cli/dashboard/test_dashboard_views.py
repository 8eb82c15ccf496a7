"""What the dashboard's pages show for given answers. ``test_dashboard.py`` uses a browser."""

import json
import re
import time
from collections import Counter
from types import SimpleNamespace

import pytest

from gary.cli.connection.client import Client
from gary.cli.dashboard import feeds
from gary.cli.dashboard.application import application_page
from gary.cli.dashboard.elements import fixes, note, plain, tag
from gary.cli.dashboard.logs import newest_lines
from gary.cli.dashboard.overview import overview_page
from gary.cli.dashboard.pages import render
from gary.compose import load
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Constraint
from gary.text.shell_commands import with_invocation
from tests.benchmarks.measuring import wait_until
from tests.gary.cli.dashboard.simulated import SimulatedClient
from tests.gary.cli.nodes.samples import a_node
from tests.gary.cli.support import a_listing, a_summary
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


@pytest.mark.long
@pytest.mark.parametrize("path", [[], ["what-if"], ["what-if", "node", "n0"]])
def test_an_open_page_does_not_read_every_application_at_each_refresh(monkeypatch, path):
    monkeypatch.setattr(feeds, "PAUSE_S", 0.001)
    monkeypatch.setattr(feeds, "IDLE_S", 600.0)
    monkeypatch.setattr("gary.cli.dashboard.page_data.PREDICTION_PAUSE_S", 600.0)
    cluster, asked, shown = settled(cluster_of(1, 1), app(1)), Counter(), feeds.Feeds()
    client = SimulatedClient(cluster, cluster.hosts[0])
    call = client.call
    client.call = lambda operation, **arguments: asked.update([operation.name]) or call(operation, **arguments)
    try:
        wait_until(lambda: not render(path, feeds.Agents([client]), shown, str)["loading"], 30.0, "the page")
        before = asked["nodes"]
        wait_until(lambda: asked["nodes"] > before + 30, 30.0, "more refreshes")
    finally:
        shown.close()
    assert asked["placement"] == 1


@pytest.mark.parametrize(("path", "operation"), [(["app", "shop"], "status"), (["what-if"], "placement")])
def test_a_page_names_the_field_that_a_response_lacks(agent, commands, operator_key, path, operation):
    commands.answers = {"ps": a_listing(a_summary()), "nodes": {"nodes": [a_node("a")]}, operation: {"id": "0"}}
    agents, shown = feeds.Agents([Client(agent.socket_path, operator_key)]), feeds.Feeds()
    error = f"invalid response from the agent to '{operation}'"
    try:
        wait_until(lambda: error in json.dumps(render(path, agents, shown, str)), 30.0, "the error")
    finally:
        shown.close()


@pytest.mark.parametrize("is_dated", [True, False])
def test_the_logs_have_the_newest_lines_of_every_replica(is_dated):
    """Dated lines are from hosts whose clocks differ by more than the lines' ages."""
    items = [
        {"slot": f"web/{index}", "node_name": "a", "stream": "stdout", "line": str(number)}
        | ({"timestamp": f"{index}:{number:02}"} if is_dated else {})
        for index in range(8)
        for number in range(50)
    ]
    shown = newest_lines(items)
    assert [item["line"] for item in shown if item["slot"] == "web/0"] == [*map(str, range(25, 50))]
    assert len(shown) == 200
    assert is_dated or [item["line"] for item in shown[-8:]] == ["49"] * 8


def test_the_lines_of_stdout_and_stderr_keep_their_order():
    streams = ["stderr", "stdout", "stdout", "stderr"]
    items = [{"slot": "web/1", "node_name": "a", "stream": each, "line": "", "timestamp": "1"} for each in streams]
    assert [item["stream"] for item in newest_lines(items)] == streams


def test_each_command_in_a_fix_can_be_copied_and_one_for_another_host_gets_no_options():
    texts = "see 'gary status shop'; if it's fine, run: gary accept shop/db", "run 'gary doctor' there", "free the port"
    shown = plain(fixes({"fix": text} for text in texts), str, lambda text: with_invocation(text, "gary -H h"))
    copied = re.findall(r'"data-copy": "([^"]*)"', json.dumps(shown))
    assert copied == ["gary -H h status shop", "gary -H h accept shop/db", "gary doctor"]


def test_advice_gets_the_options_of_the_dashboard_but_a_log_line_does_not():
    node = tag("p", "run: gary ps", tag("samp", "run: gary ps"))
    shown = plain(node, str, lambda text: with_invocation(text, "gary --socket s"))
    assert shown == ["p", {}, "run: gary --socket s ps", ["samp", {}, "run: gary ps"]]


def pages(cluster, host):
    """Return the overview and the page of ``shop`` as JSON."""

    def call(operation, **arguments):
        return cluster.answer(host, operation.name, arguments)

    data = SimpleNamespace(
        nodes=cluster.answer(host, "nodes")["nodes"],
        call=lambda operation, **given: call(operation, **given) if operation.name in ("ps", "status") else None,
        fetch=lambda key, ask, pause_s=0.0: None,
        predict=lambda key, ask: ask(SimpleNamespace(call=call)),
        placeholder=lambda *key: note(),
        unseen_names=[],
        has_context=False,
        may_manage_hosts=True,
    )
    both = overview_page(data), application_page(data, "shop", "")
    return [json.dumps([plain(node, str, str) for node in page if node]) for page in both]


def has_red(cluster, host):
    return ["badge bad" in page for page in pages(cluster, host)]


def test_the_overview_has_the_address_and_the_protection():
    file = "{name: shop, services: {db: {image: db, ports: ['8080:80'], volumes: ['data:/data']}}, volumes: {data: }}"
    cluster = settled(cluster_of(3, 1), load(None, {}, text=file))
    overview, _ = pages(cluster, cluster.hosts[0])
    assert ('"port 8080"' in overview, '"db stays down"' in overview) == (True, True)


def test_a_replica_without_a_node_is_unassigned():
    cluster = cluster_of(1, 1)
    cluster.deploy(cluster.hosts[0], app(1, constraints=(Constraint("node.hostname", True, "elsewhere"),)))
    cluster.run(5.0)
    page = pages(cluster, cluster.hosts[0])[1]
    assert ('"unassigned"' in page, "unkept" in page) == (True, False)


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
