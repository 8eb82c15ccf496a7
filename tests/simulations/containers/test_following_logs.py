"""``gary logs -f`` in virtual time, while containers start and stop."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from gary.core.io.effects import Effect, ReadLogs
from gary.model.errors import CommandError, ErrorCode
from gary.runtime.base import LogChunk
from gary.storage.base import Write
from simulations.cluster import Cluster, reply_items
from simulations.host import Host
from tests.simulations.support import app, cluster_of, is_whole, runs, settled


class LogWriter:
    """Makes each container log its ID when a read begins. ``read`` lists each read's container and requested tail."""

    watches = (ReadLogs,)

    def __init__(self) -> None:
        self.read: list[tuple[str, int | None]] = []

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, ReadLogs)
        if not effect.follow and effect.since_s:
            return  # The agent is saving the last log lines of a failed container.
        self.read.append((effect.container_id, effect.tail))
        host.engine.write(effect.container_id, LogChunk("stdout", effect.container_id.encode() + b"\n"))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass


def following(count: int, replicas: int, **arguments: object) -> tuple[Cluster, LogWriter, int]:
    """Deploy ``app(replicas)`` and follow its logs on the first host. The last result is the command's number."""
    cluster, log_writer = cluster_of(count, seed=1), LogWriter()
    cluster.watch(log_writer)
    settled(cluster, app(replicas))
    number = cluster.post(cluster.hosts[0], "logs", {"app": "shop", "follow": True, **arguments})
    cluster.run(2.0)
    return cluster, log_writer, number


def logged_ids(cluster: Cluster, command: int) -> set[str]:
    """Return the IDs of the containers from which the command has received a line."""
    return {str(item["line"]) for item in reply_items(cluster.hosts[0].replies[command]) if "line" in item}


def has_finished(cluster: Cluster, command: int) -> bool:
    return any(reply.last for reply in cluster.hosts[0].replies[command])


def test_following_includes_every_container_that_an_update_or_scaling_starts() -> None:
    cluster, log_writer, command = following(4, 2, tail=1)
    first = set(cluster.started())
    assert logged_ids(cluster, command) == first
    settled(cluster, app(2, image="next"))
    updated = set(cluster.started())
    assert updated.isdisjoint(first)
    assert logged_ids(cluster, command) == first | updated
    cluster.answer(cluster.hosts[1], "scale", {"app": "shop", "services": {"web": 6}})
    assert cluster.run_until(lambda: runs(cluster, 6) and is_whole(cluster, cluster.hosts[0]), 30.0)
    cluster.run(2.0)
    assert logged_ids(cluster, command) == first | updated | set(cluster.started())
    assert not has_finished(cluster, command)
    assert dict(log_writer.read) == dict.fromkeys(first, 1) | dict.fromkeys(logged_ids(cluster, command) - first)
    assert len(log_writer.read) == len(dict(log_writer.read)), "a container was read twice"


@pytest.mark.long
def test_following_one_slot_excludes_the_others() -> None:
    cluster, _, command = following(3, 2, service="web", index="2")
    settled(cluster, app(3, image="next"))
    slots = {item["slot"] for item in reply_items(cluster.hosts[0].replies[command])}
    assert slots == {"web/2"}
    assert len(logged_ids(cluster, command)) == 2


def test_only_the_new_run_of_a_restarted_container_is_read() -> None:
    cluster, log_writer, command = following(1, 1)
    [(container, _)] = log_writer.read
    host = cluster.hosts[0]
    host.engine.crash(container, cluster.clock.now)
    assert cluster.run_until(lambda: len(log_writer.read) > 1, 30.0)
    assert log_writer.read == [(container, None), (container, None)]
    cluster.run(1.0)
    lines = [item["line"] for item in reply_items(host.replies[command])]
    assert lines == [container, container], "the first run was read twice"


@pytest.mark.long
def test_following_resumes_without_repeats_when_a_member_reconnects() -> None:
    cluster, log_writer, command = following(3, 3)
    before = list(log_writer.read)
    disconnected = cluster.hosts[2]
    cluster.cut(disconnected)
    assert cluster.run_until(lambda: runs(cluster, 3, cluster.hosts[:2]), 60.0)
    cluster.heal()
    assert cluster.run_until(cluster.sees_all, 60.0)
    cluster.run(5.0)
    again = log_writer.read[len(before) :]
    assert {tail for container, tail in again if container in dict(before)} <= {0}
    assert not has_finished(cluster, command)


@pytest.mark.long
def test_following_stops_when_the_deployment_is_removed() -> None:
    cluster, _, command = following(3, 2)
    cluster.answer(cluster.hosts[1], "remove", {"app": "shop"})
    assert cluster.run_until(lambda: has_finished(cluster, command), 30.0)
    assert cluster.hosts[0].replies[command][-1].error is None


@pytest.mark.long
def test_following_fails_with_a_reason_when_the_node_stops_being_a_member() -> None:
    cluster, log_writer = cluster_of(3, seed=1), LogWriter()
    cluster.watch(log_writer)
    settled(cluster, app(3, resilience=1))
    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 1}})
    cluster.run(2.0)
    idle = next(host for host in cluster.hosts if not host.engine.present(cluster.clock.now))
    command = cluster.post(idle, "logs", {"app": "shop", "follow": True})
    assert cluster.run_until(lambda: any(reply.last for reply in idle.replies[command]), 90.0)
    with pytest.raises(CommandError, match="no longer a member of the deployment") as caught:
        list(reply_items(idle.replies[command]))
    assert caught.value.code is ErrorCode.UNAVAILABLE
