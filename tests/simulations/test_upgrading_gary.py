"""A cluster is upgraded node by node: new features wait for all nodes, and old ones work all the time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from gary import __version__, formats
from gary.core.agent import Agent
from gary.core.effects import Effect
from gary.core.messages import Invitation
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
from_each_earlier_format = pytest.mark.parametrize("old", [one for one in releases() if format_of(one) < formats.READS])


def cluster_of(count: int, upgraded: int = 0, seed: int = 1, *, old: str = OLD) -> Cluster:
    """``count`` hosts of the release ``old`` that know each other; the first ``upgraded`` have been upgraded."""
    cluster = Cluster(count, seed)
    for host in cluster.hosts:
        host.release, host.version = old, __version__
    cluster.form()
    for host in cluster.hosts[:upgraded]:
        change(cluster, host, "")
    return cluster


def change(cluster: Cluster, host: Host, release: str) -> None:
    """The agent on ``host`` ends, and the one of ``release`` starts on its disk."""
    cluster.stop(host)
    host.release = release
    cluster.start(host)
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(2.0)


def deploy(host: Host, cluster: Cluster, *, no_way_back: bool = False, **service: Any) -> dict[str, Any]:
    body = {"spec": to_json(app(4, **service))}
    return dict(cluster.answer(host, "deploy", {**body, "no_way_back": True} if no_way_back else body))


def refusal(cluster: Cluster, host: Host, operation: str, arguments: dict[str, object]) -> str:
    """What the user is told."""
    reply = cluster.command(host, operation, arguments)
    assert reply.error is not None, reply.item
    error: Any = reply.error["error"]
    assert error["code"] == ErrorCode.REFUSED
    return f"{error['message']} {error['hint']}"


def formats_of(hosts: Sequence[Host]) -> set[int]:
    """In which formats these hosts hold documents."""
    return {d.state.format for host in hosts if host.agent is not None for d in host.agent.deployments.values()}


@from_each_release
def test_nothing_starts_or_stops_while_nodes_are_upgraded_and_go_back(old: str) -> None:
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
    assert formats_of(cluster.hosts) == {format_of(old)}
    assert watch.violations == []


@pytest.mark.parametrize("count", [2, 5])
def test_nobody_is_suspected_whose_agent_is_exchanged(count: int) -> None:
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
    assert cluster.sees_all(), "who does not come back is missed"


def test_what_is_new_is_refused_before_it_takes_anybody_s_way_back() -> None:
    cluster = cluster_of(3, upgraded=3)
    said = refusal(cluster, cluster.hosts[0], "deploy", {"spec": to_json(app(1, shm_size_bytes=1 << 26))})
    assert said.startswith("cannot use services.web.shm_size: not supported by Gary 0.1")
    assert "--no-way-back" in said


def test_what_was_deployed_waits_for_the_last_holder_to_be_upgraded_and_survives_a_restart_of_its_own_node() -> None:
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


def test_an_order_that_only_a_later_gary_understands_is_given_to_a_holder_that_has_one() -> None:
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


def test_what_waits_gives_way_to_what_is_deployed_meanwhile() -> None:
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


def test_an_application_that_uses_what_is_new_runs_on_upgraded_nodes_alone_until_the_others_are() -> None:
    cluster = cluster_of(4, upgraded=2)
    new, old = cluster.hosts[:2], cluster.hosts[2:]
    deploy(new[0], cluster, no_way_back=True, shm_size_bytes=1 << 26)
    assert cluster.run_until(lambda: runs(cluster, 4, new), 30.0)
    cluster.run(3.0)
    status = cluster.answer(old[0], "status", {"app": "shop"})
    assert (status["state"], status["cannot_read"]) == ("whole", ["n2", "n3"])
    assert all(not host.storage.load().documents for host in old)
    cluster.kill(new[1])
    assert cluster.run_until(lambda: runs(cluster, 4, new[:1]), 30.0), "who cannot read it is not asked"
    change(cluster, old[0], "")
    assert cluster.run_until(lambda: bool(old[0].storage.load().documents), 60.0)


@from_each_earlier_format
def test_an_upgrade_ends_when_all_nodes_are_there_and_not_before(old: str) -> None:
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
    assert cluster.run_until(lambda: formats_of(cluster.hosts) == {formats.READS}, 10.0)
    assert {host.storage.load().needed for host in cluster.hosts} == {formats.READS}
    deploy(cluster.hosts[0], cluster, shm_size_bytes=1 << 26)
    with pytest.raises(StorageFailed, match=r"cannot read .* a later version"):
        change(cluster, cluster.hosts[1], old)


def test_nodes_with_an_older_version_of_the_same_format_are_listed_and_can_always_come_back() -> None:
    cluster = cluster_of(3, upgraded=2, old="0.3.0")
    desk, _, last = cluster.hosts
    assert [node["is_upgraded"] for node in cluster.answer(desk, "upgrade")["nodes"]] == [True, True, False]
    assert "n2 runs Gary 0.3.0" in refusal(cluster, desk, "finish", {})
    change(cluster, last, "")
    assert cluster.answer(desk, "finish")["has_ended"] is True
    change(cluster, last, "0.3.0")


@pytest.mark.parametrize(
    ("versions", "upgraded"),
    [(("0.10.0", "0.9.0"), [True, False]), (("0.4.0", "0.4.0.1"), [False, True]), (("0.4.0", "next"), [True, True])],
)
def test_versions_are_compared_by_their_numbers(versions: tuple[str, str], upgraded: list[bool]) -> None:
    cluster = Cluster(2, seed=1)
    for host, version in zip(cluster.hosts, versions, strict=True):
        host.version = version
    cluster.form()
    cluster.run(2.0)
    assert [node["is_upgraded"] for node in cluster.answer(cluster.hosts[0], "upgrade")["nodes"]] == upgraded


@from_each_earlier_format
def test_who_joins_a_cluster_that_is_being_upgraded_does_not_end_that(old: str) -> None:
    cluster = cluster_of(2, upgraded=1, old=old)
    guest = cluster.add()
    cluster.start(guest)
    cluster.run(2.0)
    assert guest.storage.load().needed == formats.READS, "it founded a cluster of its own, where nobody was older"
    assert cluster.join(guest, cluster.hosts[0]).error is None
    cluster.run(5.0)
    for host in (cluster.hosts[0], guest):
        assert cluster.answer(host, "upgrade")["settled"] == format_of(old)
    assert guest.storage.load().needed == format_of(old)


@pytest.mark.parametrize("node", [0, 1])
def test_a_node_that_was_away_hears_that_the_upgrade_has_ended(node: int) -> None:
    cluster = cluster_of(3, upgraded=3)
    away = cluster.hosts[node]
    cluster.cut(away)
    cluster.run(10.0)
    cluster.answer(cluster.hosts[2], "finish")
    cluster.run(5.0)
    assert away.storage.load().needed == formats.FIRST
    cluster.heal()
    assert cluster.run_until(lambda: away.storage.load().needed == formats.READS, 60.0)


def test_a_node_that_is_given_a_document_it_cannot_read_declines_and_says_what_it_takes() -> None:
    cluster = Cluster(2, seed=1)
    cluster.form()
    later, earlier = cluster.hosts

    def invite(agent: Agent, now: float) -> list[Effect]:
        """What a Gary does that writes in a format to come, and does not look who reads it."""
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
    (said,) = [event.message for event in earlier.agent.events if event.kind == "upgrade"]
    assert said.endswith(
        f"format {formats.READS + 1}, but this version reads only up to {formats.READS}; upgrade Gary on this node"
    )
