"""A command may be cancelled at any of its waits, and the dispatcher reports an error from any of them."""

from __future__ import annotations

import sys
from itertools import count

import pytest

from gary.core.commands import dispatch
from gary.core.messaging.rpc import OPEN_MAX
from gary.spec import to_json
from tests.simulations.support import app, cluster_of, is_whole, runs, settled

COMMANDS = {
    "deploy": {"spec": to_json(app(3, image="other"))},
    "resolve": {"spec": to_json(app(3, image="other"))},
    "status": {},
    "stats": {},
    "host_stats": {},
    "past_usage": {},
    "doctor": {},
    "volumes": {"sizes": True},
    "logs": {"follow": True},
    "events": {"follow": True},
    "restart": {},
    "rebalance": {},
    "run": {"service": "web"},
    "container_ticket": {"slot": "web/2", "kind": "exec"},
    "leave": {},
    "undrain": {},
}


def leftovers(cluster):
    return {
        (here.settings.name, name)
        for here in (host.agent.here for host in cluster.hosts)
        for name, is_left in {
            "tasks": here.tasks.running,
            "log readers": here.log_readers,
            "event listeners": here.events.listeners,
            "leaving": here.advertising.is_leaving,
            "rebalancing": any(each.handover.is_rebalancing for each in here.deployments.values()),
            "one-offs": any(each.local_slots.one_offs.runs for each in here.deployments.values()),
        }.items()
        if is_left
    }


@pytest.mark.long
@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_that_is_cancelled_at_any_time_leaves_nothing_behind(name):
    cluster = settled(cluster_of(3, 1), app(3))
    host, cancelled = cluster.hosts[0], 0
    for delay_s in (0.0, *(0.0001 * 2**step for step in range(14))):
        number = cluster.post(host, name, {"app": "shop", **COMMANDS[name]})
        cluster.run(delay_s)
        if any(reply.last for reply in host.replies[number]):
            assert host.replies[number][-1].error is None
            break
        cluster.act(host, lambda agent, now, number=number: agent.cancel(number, now))
        cancelled += 1
        assert cluster.run_until(lambda: not leftovers(cluster), 25.0), (delay_s, leftovers(cluster))
        assert cluster.run_until(lambda: runs(cluster, 3) and is_whole(cluster, host), 60.0, 0.5), delay_s
    assert cancelled or name == "rebalance"


def test_a_leave_that_times_out_while_the_request_table_is_full_still_gets_a_reply():
    cluster = settled(cluster_of(2, 1), app(2, replicas_per_node_max=1))
    host, numbers = cluster.hosts[0], count()
    number = cluster.post(host, "leave", {"timeout_s": 5.0})

    def fill(agent, now):
        for _ in range(OPEN_MAX):
            agent.here.requests.ask(f"{next(numbers)}", "clock", {}, now, timeout_s=60.0, heard=print, failed=print)
        return agent.here.take_effects()

    cluster.act(host, fill)
    cluster.run(6.0)
    assert "too many pending requests" in host.replies[number][-1].error["error"]["message"]
    assert not host.agent.here.advertising.is_leaving


def test_commands_beyond_the_limit_are_refused_and_counted(monkeypatch):
    monkeypatch.setattr(dispatch, "TASKS_MAX", 20)
    cluster = cluster_of(1, 1)
    (host,) = cluster.hosts
    numbers = [cluster.post(host, "events", {"follow": True}) for _ in range(20)]
    assert host.replies[numbers[-1]][-1].error["error"]["code"] == "unavailable"
    assert host.agent.counters["commands_overflowed"]
    for number in numbers:
        cluster.act(host, lambda agent, now, number=number: agent.cancel(number, now))
    assert cluster.answer(host, "version", {})["name"] == host.name


def test_a_handler_that_cannot_be_loaded_is_reported_with_a_fix(monkeypatch):
    cluster = cluster_of(1, 1)
    monkeypatch.setitem(sys.modules, "gary.core.commands.nodes.upgrade", None)
    error = cluster.command(cluster.hosts[0], "upgrade", {}).error
    assert "cannot load the code for this command" in str(error)
    assert "restart that agent" in str(error)
    assert cluster.answer(cluster.hosts[0], "version")["name"] == cluster.hosts[0].name
