"""Rolling upgrades of Gary: new features wait until all nodes are upgraded, and existing features keep working."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from gary import __version__, formats
from gary.core.agent import Agent
from gary.core.io.effects import Effect
from gary.core.messaging.messages import Invitation
from gary.errors import ErrorCode, StorageFailed
from gary.identity import Generation
from gary.spec import to_json
from gary.storage.base import Table
from gossip import Status
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.releases.archive import releases
from simulations.releases.release import format_of
from tests.simulations.support import Safely, app, runs

pytestmark = pytest.mark.long

OLD = "0.1.0"
from_each_release = pytest.mark.parametrize("old", releases())
from_each_earlier_format = pytest.mark.parametrize(
    "old", {format_of(old): old for old in releases() if format_of(old) < formats.READS}.values()
)


def cluster_of(count: int, upgraded: int = 0, seed: int = 1, *, old: str = OLD) -> Cluster:
    """Return a cluster of ``count`` hosts formed on release ``old``, with the first ``upgraded`` hosts upgraded."""
    cluster = Cluster(count, seed)
    for host in cluster.hosts:
        host.release, host.version = old, __version__
    cluster.form()
    for host in cluster.hosts[:upgraded]:
        change(cluster, host, "")
    return cluster


def change(cluster: Cluster, host: Host, release: str) -> None:
    """Stop the agent on ``host`` and start ``release`` on the same disk. An empty ``release`` is the current code."""
    cluster.stop(host)
    host.release = release
    cluster.start(host)
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(2.0)


def deploy(host: Host, cluster: Cluster, *, no_way_back: bool = False, **service: Any) -> dict[str, Any]:
    body = {"spec": to_json(app(4, **service))}
    return dict(cluster.answer(host, "deploy", {**body, "no_way_back": True} if no_way_back else body))


def refusal(cluster: Cluster, host: Host, operation: str, arguments: dict[str, object]) -> str:
    """Run a command that must be refused, and return the error message and hint that the user sees."""
    reply = cluster.command(host, operation, arguments)
    assert reply.error is not None, reply.item
    error: Any = reply.error["error"]
    assert error["code"] == ErrorCode.REFUSED
    return f"{error['message']} {error['hint']}"


def formats_of(hosts: Sequence[Host]) -> set[int]:
    """Return the data formats of the documents that ``hosts`` store."""
    return {d.state.format for host in hosts if host.agent is not None for d in host.agent.deployments.values()}


@from_each_release
@pytest.mark.every_case
def test_no_container_starts_or_stops_during_upgrade_and_downgrade(old: str) -> None:
    cluster = cluster_of(4, old=old)
    watch = Safely()
    cluster.watch(watch)
    deploy(cluster.hosts[0], cluster)
    assert cluster.run_until(lambda: runs(cluster, 4), 30.0)
    cluster.run(3.0)
    running = cluster.started()
    for release in ("", old):
        for host in cluster.hosts:
            change(cluster, host, release)
            assert cluster.started() == running
            assert {cluster.answer(at, "status", {"app": "shop"})["state"] for at in cluster.hosts} == {"whole"}
    assert formats_of(cluster.hosts) == {min(format_of(old), formats.AUTOMATIC)}
    assert watch.violations == []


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


def test_a_new_feature_is_refused_while_it_would_prevent_a_downgrade() -> None:
    cluster = cluster_of(3, upgraded=3)
    message = refusal(cluster, cluster.hosts[0], "deploy", {"spec": to_json(app(1, shm_size_bytes=1 << 26))})
    assert message.startswith("cannot use services.web.shm_size: not supported by Gary 0.1")
    assert "--no-way-back" in message


def test_a_deploy_waits_for_the_last_member_to_upgrade_and_survives_a_restart_of_its_node() -> None:
    cluster = cluster_of(3, upgraded=1)
    new, old, last = cluster.hosts
    deploy(new, cluster)
    assert cluster.run_until(lambda: runs(cluster, 4), 30.0)
    cluster.run(2.0)
    running = cluster.started()
    answer = deploy(new, cluster, no_way_back=True, shm_size_bytes=1 << 26)
    assert answer["waits_for"] == ["n1", "n2"]
    change(cluster, new, "")
    change(cluster, old, "")
    assert cluster.started() == running
    (waiting,) = cluster.answer(old, "status", {"app": "shop"})["waiting"]
    assert (waiting["node_name"], waiting["nodes"], waiting["needs"]) == ("n0", ["n2"], ["services.web.shm_size"])
    change(cluster, last, "")
    assert cluster.run_until(lambda: runs(cluster, 4) and not set(cluster.started()) & set(running), 60.0)
    status = cluster.answer(last, "status", {"app": "shop"})
    assert (status["waiting"], status["generation"]) == ([], 2)
    assert formats_of(cluster.hosts) == {2}
    assert new.storage.load().records[Table.DEPLOYMENT] == {}


def test_a_command_that_needs_a_newer_version_is_sent_to_an_upgraded_member() -> None:
    cluster = cluster_of(5)
    deploy(cluster.hosts[0], cluster, replicas_per_node_max=2)
    assert cluster.run_until(lambda: runs(cluster, 4), 30.0)
    cluster.run(40.0)
    holders = [host for host in cluster.hosts if host.storage.load().documents]
    others = [host for host in cluster.hosts if host not in holders]
    assert len(holders) >= 2
    for host in (others[0], holders[-1]):
        change(cluster, host, "")
    answer = deploy(others[0], cluster, no_way_back=True, replicas_per_node_max=2, shm_size_bytes=1 << 26)
    assert answer["waits_for"] == [host.name for host in holders[:-1]]


def test_a_newer_deploy_replaces_one_that_is_waiting_for_upgrades() -> None:
    cluster = cluster_of(3, upgraded=1)
    deploy(cluster.hosts[0], cluster)
    deploy(cluster.hosts[0], cluster, no_way_back=True, shm_size_bytes=1 << 26)
    deploy(cluster.hosts[1], cluster, environment=(("VERSION", "2"),))
    for host in cluster.hosts[1:]:
        change(cluster, host, "")
    status = cluster.answer(cluster.hosts[1], "status", {"app": "shop"})
    assert (status["waiting"], status["generation"]) == ([], 2)
    assert formats_of(cluster.hosts) == {formats.FIRST}
    agent = cluster.hosts[0].agent
    assert agent is not None
    assert any("a newer deploy replaced it" in event.message for event in agent.events)


def test_an_application_with_a_new_feature_runs_only_on_upgraded_nodes() -> None:
    cluster = cluster_of(4, upgraded=2)
    new, old = cluster.hosts[:2], cluster.hosts[2:]
    deploy(new[0], cluster, no_way_back=True, shm_size_bytes=1 << 26)
    assert cluster.run_until(lambda: runs(cluster, 4, new), 30.0)
    cluster.run(3.0)
    status = cluster.answer(old[0], "status", {"app": "shop"})
    assert (status["state"], status["cannot_read"]) == ("whole", ["n2", "n3"])
    assert all(not host.storage.load().documents for host in old)
    cluster.kill(new[1])
    assert cluster.run_until(lambda: runs(cluster, 4, new[:1]), 30.0), (
        "only nodes that can read the document should take over"
    )
    change(cluster, old[0], "")
    assert cluster.run_until(lambda: bool(old[0].storage.load().documents), 60.0)


@from_each_earlier_format
def test_an_upgrade_can_be_finished_only_when_all_nodes_are_upgraded(old: str) -> None:
    cluster = cluster_of(3, upgraded=2, old=old)
    deploy(cluster.hosts[0], cluster)
    assert cluster.run_until(lambda: runs(cluster, 4), 30.0)
    assert f"n2 runs Gary {old}" in refusal(cluster, cluster.hosts[0], "finish", {})
    cluster.kill(cluster.hosts[2])
    cluster.run(20.0)
    assert f"n2 runs Gary {old} and is dead" in refusal(cluster, cluster.hosts[0], "finish", {})
    change(cluster, cluster.hosts[2], "")
    assert cluster.answer(cluster.hosts[1], "upgrade")["has_ended"] is False
    assert cluster.answer(cluster.hosts[1], "finish")["has_ended"] is True
    assert cluster.run_until(lambda: all(cluster.answer(at, "upgrade")["has_ended"] for at in cluster.hosts), 10.0)
    assert cluster.run_until(lambda: formats_of(cluster.hosts) == {formats.AUTOMATIC}, 10.0)
    assert {host.storage.load().needed for host in cluster.hosts} == {formats.READS}
    deploy(cluster.hosts[0], cluster, shm_size_bytes=1 << 26)
    with pytest.raises(StorageFailed, match=r"cannot read .* a later version"):
        change(cluster, cluster.hosts[1], old)


def test_a_node_on_an_older_version_of_the_same_format_is_listed_and_prevents_the_finish() -> None:
    cluster = Cluster(3, seed=1)
    for host, version in zip(cluster.hosts, ("0.16.0", "0.16.0", "0.15.0"), strict=True):
        host.version = version
    cluster.form()
    cluster.run(2.0)
    first = cluster.hosts[0]
    assert [node["is_upgraded"] for node in cluster.answer(first, "upgrade")["nodes"]] == [True, True, False]
    assert "n2 runs Gary 0.15.0" in refusal(cluster, first, "finish", {})


@pytest.mark.parametrize(
    ("versions", "upgraded"),
    [(("0.14.0", "0.2.0"), [True, False]), (("0.2.0", "0.2.0.1"), [False, True]), (("0.2.0", "next"), [True, True])],
)
def test_versions_are_compared_by_their_numbers(versions: tuple[str, str], upgraded: list[bool]) -> None:
    cluster = Cluster(2, seed=1)
    for host, version in zip(cluster.hosts, versions, strict=True):
        host.version = version
    cluster.form()
    cluster.run(2.0)
    assert [node["is_upgraded"] for node in cluster.answer(cluster.hosts[0], "upgrade")["nodes"]] == upgraded


@from_each_earlier_format
def test_a_node_that_joins_during_an_upgrade_does_not_finish_the_upgrade(old: str) -> None:
    cluster = cluster_of(2, upgraded=1, old=old)
    joiner = cluster.add()
    cluster.start(joiner)
    cluster.run(2.0)
    assert joiner.storage.load().needed == formats.READS, "a new node's own cluster should use the latest format"
    assert cluster.join(joiner, cluster.hosts[0]).error is None
    cluster.run(5.0)
    for host in (cluster.hosts[0], joiner):
        assert cluster.answer(host, "upgrade")["settled"] == format_of(old)
    assert joiner.storage.load().needed == format_of(old)


@pytest.mark.parametrize("node", [0, 1])
def test_a_partitioned_node_learns_that_the_upgrade_has_finished(node: int) -> None:
    cluster = cluster_of(3, upgraded=3)
    isolated = cluster.hosts[node]
    cluster.cut(isolated)
    cluster.run(10.0)
    cluster.answer(cluster.hosts[2], "finish")
    cluster.run(5.0)
    assert isolated.storage.load().needed == formats.FIRST
    cluster.heal()
    assert cluster.run_until(lambda: isolated.storage.load().needed == formats.READS, 60.0)


def test_a_node_declines_a_document_in_a_newer_format_and_asks_for_an_upgrade() -> None:
    cluster = Cluster(2, seed=1)
    cluster.form()
    later, earlier = cluster.hosts

    def invite(agent: Agent, now: float) -> list[Effect]:
        """Act as a future version of Gary that sends a newer format without checking that the peer can read it."""
        here = agent.here
        document = here.blank_document()
        draft = document.draft()
        draft.deploy(Generation("life", 1, agent.node), app(1))
        draft.stay(agent.node)
        draft.invite(earlier.node)
        draft.raise_format(formats.READS + 1)
        document.commit(draft)
        invitation = Invitation(here.next_number(), here.enrolment.id_of("shop"), (), document.replica.save())
        here.outbox.send(earlier.node, invitation)
        return here.take_effects()

    cluster.act(later, invite)
    cluster.run(2.0)
    assert earlier.agent is not None
    assert not earlier.agent.deployments
    (message,) = [event.message for event in earlier.agent.events if event.kind == "upgrade"]
    assert message.endswith(
        f"format {formats.READS + 1}, but this version reads only up to {formats.READS}; upgrade Gary on this node"
    )
