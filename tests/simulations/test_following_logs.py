"""``gary logs -f`` in virtual time: containers come and go while somebody follows them."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from gary.core.effects import Effect, ReadLogs
from gary.errors import CommandError, ErrorCode
from gary.runtime.base import LogChunk
from gary.storage.base import Write
from simulations.cluster import Cluster, reply_items
from simulations.host import Host
from tests.simulations.support import app, cluster_of, is_whole, runs, settled


class Speakers:
    """Each container says its id when somebody begins to read. ``read``: each time, and the tail that was asked for."""

    watches = (ReadLogs,)

    def __init__(self) -> None:
        self.read: list[tuple[str, int | None]] = []

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, ReadLogs)
        if not effect.follow and effect.since_s:
            return  # The agent keeps the last lines of a container that has failed.
        self.read.append((effect.container_id, effect.tail))
        host.engine.write(effect.container_id, LogChunk("stdout", effect.container_id.encode() + b"\n"))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass


def following(count: int, replicas: int, **arguments: object) -> tuple[Cluster, Speakers, int]:
    """A cluster that runs ``app(replicas)``, whose logs are followed at the first host by that command."""
    cluster, speakers = cluster_of(count, seed=1), Speakers()
    cluster.watch(speakers)
    settled(cluster, app(replicas))
    number = cluster.post(cluster.hosts[0], "logs", {"app": "shop", "follow": True, **arguments})
    cluster.run(2.0)
    return cluster, speakers, number


def heard(cluster: Cluster, command: int) -> set[str]:
    """The containers of which a line has come."""
    return {str(item["line"]) for item in reply_items(cluster.hosts[0].replies[command]) if "line" in item}


def is_over(cluster: Cluster, command: int) -> bool:
    return any(reply.last for reply in cluster.hosts[0].replies[command])


def test_who_follows_logs_hears_every_container_that_an_update_or_a_scaling_starts() -> None:
    cluster, speakers, command = following(4, 2, tail=1)
    first = set(cluster.started())
    assert heard(cluster, command) == first
    settled(cluster, app(2, image="next"))
    updated = set(cluster.started())
    assert updated.isdisjoint(first)
    assert heard(cluster, command) == first | updated
    cluster.answer(cluster.hosts[1], "scale", {"app": "shop", "services": {"web": 6}})
    assert cluster.run_until(lambda: runs(cluster, 6) and is_whole(cluster, cluster.hosts[0]), 30.0)
    cluster.run(2.0)
    assert heard(cluster, command) == first | updated | set(cluster.started())
    assert not is_over(cluster, command)
    assert dict(speakers.read) == dict.fromkeys(first, 1) | dict.fromkeys(heard(cluster, command) - first)
    assert len(speakers.read) == len(dict(speakers.read)), "something was read twice"


def test_who_follows_one_slot_hears_nothing_of_others() -> None:
    cluster, _, command = following(3, 2, service="web", index="2")
    settled(cluster, app(3, image="next"))
    slots = {item["slot"] for item in reply_items(cluster.hosts[0].replies[command])}
    assert slots == {"web/2"}
    assert len(heard(cluster, command)) == 2


def test_of_a_container_that_runs_again_the_new_run_is_read() -> None:
    cluster, speakers, command = following(1, 1)
    [(container, _)] = speakers.read
    host = cluster.hosts[0]
    host.engine.crash(container, cluster.clock.now)
    assert cluster.run_until(lambda: len(speakers.read) > 1, 30.0)
    assert speakers.read == [(container, None), (container, None)]
    cluster.run(1.0)
    lines = [item["line"] for item in reply_items(host.replies[command])]
    assert lines == [container, container], "the first run was read twice"


def test_a_member_that_was_away_is_read_on_where_it_was() -> None:
    cluster, speakers, command = following(3, 3)
    before = list(speakers.read)
    away = cluster.hosts[2]
    cluster.cut(away)
    assert cluster.run_until(lambda: runs(cluster, 3, cluster.hosts[:2]), 60.0)
    cluster.heal()
    assert cluster.run_until(cluster.sees_all, 60.0)
    cluster.run(5.0)
    again = speakers.read[len(before) :]
    assert {tail for container, tail in again if container in dict(before)} <= {0}
    assert not is_over(cluster, command)


def test_following_ends_when_the_deployment_is_removed() -> None:
    cluster, _, command = following(3, 2)
    cluster.answer(cluster.hosts[1], "remove", {"app": "shop"})
    assert cluster.run_until(lambda: is_over(cluster, command), 30.0)
    assert cluster.hosts[0].replies[command][-1].error is None


def test_following_at_a_node_that_lets_go_of_the_deployment_ends_with_the_reason() -> None:
    cluster, speakers = cluster_of(3, seed=1), Speakers()
    cluster.watch(speakers)
    settled(cluster, app(3, resilience=1))
    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 1}})
    cluster.run(2.0)
    idle = next(host for host in cluster.hosts if not host.engine.present(cluster.clock.now))
    command = cluster.post(idle, "logs", {"app": "shop", "follow": True})
    assert cluster.run_until(lambda: any(reply.last for reply in idle.replies[command]), 90.0)
    with pytest.raises(CommandError, match="no longer a member of the deployment") as caught:
        list(reply_items(idle.replies[command]))
    assert caught.value.code is ErrorCode.UNAVAILABLE
