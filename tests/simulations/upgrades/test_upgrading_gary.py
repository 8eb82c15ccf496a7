"""Rolling upgrades of Gary, and the way back."""

from __future__ import annotations

from typing import Any

import pytest

from gary.model.errors import ErrorCode
from gossip import Status
from simulations.cluster import Cluster
from simulations.host import Host

pytestmark = pytest.mark.long


def refusal(cluster: Cluster, host: Host, operation: str, arguments: dict[str, object]) -> str:
    """Run a command that must be refused, and return the error message and hint that the user sees."""
    reply = cluster.command(host, operation, arguments)
    assert reply.error is not None, reply.item
    error: Any = reply.error["error"]
    assert error["code"] == ErrorCode.REFUSED
    return f"{error['message']} {error['hint']}"


@pytest.mark.parametrize("count", [2, 5])
def test_a_node_is_not_suspected_while_its_agent_is_replaced(count: int) -> None:
    cluster = Cluster(count, seed=1)
    cluster.form()
    host, *others = cluster.hosts
    node = host.node
    cluster.stop(host)
    seen = set()
    for step in range(100):
        if step == 60:
            cluster.start(host)
        cluster.run(0.1)
        members = [member for at in others if at.agent is not None for member in at.agent.swim.members()]
        seen |= {member.status for member in members if member.node == node}
    assert seen == {Status.ALIVE}
    cluster.stop(host)
    cluster.run(20.0)
    assert cluster.sees_all(), "the peers should detect an agent that does not return"


def test_a_node_on_an_older_version_of_the_same_format_is_listed_and_prevents_the_finish() -> None:
    cluster = Cluster(3, seed=1)
    for host, version in zip(cluster.hosts, ("0.18.0", "0.18.0", "0.17.0"), strict=True):
        host.version = version
    cluster.form()
    cluster.run(2.0)
    first = cluster.hosts[0]
    assert [node["is_upgraded"] for node in cluster.answer(first, "upgrade")["nodes"]] == [True, True, False]
    assert "n2 runs Gary 0.17.0" in refusal(cluster, first, "finish", {})


def test_the_kept_state_is_deleted_by_leaving_or_by_the_finish_which_names_a_node_that_it_cannot_reach() -> None:
    cluster = Cluster(4, seed=1)
    cluster.form()
    cluster.run(2.0)
    first, _, down, leaving = cluster.hosts
    for host in cluster.hosts:
        host.kept_state_until_s = 2e9
    shown = cluster.answer(first, "upgrade")
    assert ([node["kept_until"] for node in shown["nodes"]], shown["has_ended"]) == ([2e9] * 4, False)

    cluster.answer(leaving, "leave")
    cluster.kill(down)
    cluster.run(20.0)
    assert "on n2 (it is down)" in str(cluster.command(first, "finish", {}).error)
    assert [host.kept_state_until_s for host in cluster.hosts] == [None, None, 2e9, None]
    cluster.start(down)
    cluster.run(20.0)
    assert (cluster.answer(first, "finish")["has_ended"], down.kept_state_until_s) == (True, None)


def test_a_node_that_has_not_returned_after_all_agents_restarted_prevents_the_finish() -> None:
    cluster = Cluster(2, seed=1)
    cluster.form()
    cluster.run(20.0)
    first, second = cluster.hosts
    first.kept_state_until_s = 2e9
    cluster.kill(second)
    cluster.restart(first)
    cluster.run(20.0)
    assert "n1 runs Gary (unknown version) and is dead" in refusal(cluster, first, "finish", {})
    assert first.kept_state_until_s


@pytest.mark.parametrize(
    ("versions", "upgraded"),
    [
        (("0.100.0", "0.20.0"), [True, False]),
        (("0.20.0", "0.20.0.1"), [False, True]),
        (("0.20.0", "next"), [True, True]),
    ],
)
def test_versions_are_compared_by_their_numbers(versions: tuple[str, str], upgraded: list[bool]) -> None:
    cluster = Cluster(2, seed=1)
    for host, version in zip(cluster.hosts, versions, strict=True):
        host.version = version
    cluster.form()
    cluster.run(2.0)
    assert [node["is_upgraded"] for node in cluster.answer(cluster.hosts[0], "upgrade")["nodes"]] == upgraded
