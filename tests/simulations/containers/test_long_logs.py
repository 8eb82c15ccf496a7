"""Tests that long logs pass through other nodes in few frames, and arrive complete or with a warning."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from gary.core.io.effects import Effect
from gary.protocol import operations as ops
from gary.runtime.base import LogChunk
from gary.storage.base import Write
from gossip import Send
from simulations.cluster import Cluster, reply_items
from simulations.host import Host
from tests.simulations.support import app, cluster_of, settled

LINES = [f"line {number}" for number in range(5000)]


class Frames:
    """Counts the frames that all nodes send."""

    watches = (Send,)
    count = 0

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        self.count += 1

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass


def cluster_with_logs(text: str) -> Cluster:
    """Return three hosts. Two are members, and each of those runs a container that has written ``text``."""
    cluster = settled(cluster_of(3, seed=1), app(2, resilience=2))
    for host in cluster.hosts:
        for container in host.engine.present(cluster.clock.now):
            host.engine.write(container.id, LogChunk("stdout", text.encode()))
    return cluster


def test_a_long_log_arrives_complete_and_in_few_frames_through_any_node() -> None:
    cluster, frames = cluster_with_logs("\n".join(LINES)), Frames()
    cluster.watch(frames)
    for host in cluster.hosts:
        items = list(cluster.operator(host).command(ops.LOGS, {"app": "shop"}))
        for slot in ("web/1", "web/2"):
            assert [item["line"] for item in items if item["slot"] == slot] == LINES
    assert frames.count < len(LINES) / 10


@pytest.mark.long
def test_a_very_long_line_is_not_truncated() -> None:
    line = "".join(LINES) * 4
    cluster = cluster_with_logs(line)
    items = cluster.operator(cluster.hosts[0]).command(ops.LOGS, {"app": "shop", "index": "1"})
    assert sum(len(item["line"]) for item in items) == len(line)


@pytest.mark.long
@pytest.mark.parametrize("follow", [False, True])
def test_logs_warn_once_about_a_node_that_does_not_respond(follow: bool) -> None:
    cluster = cluster_with_logs("hello\n")
    here, unreachable = (host for host in cluster.hosts if host.engine.present(cluster.clock.now))
    cluster.cut(unreachable)
    command = cluster.post(here, "logs", {"app": "shop", "follow": follow})
    cluster.run(15.0)
    assert [item["line"] for item in reply_items(here.replies[command])] == [
        "hello",
        f"gary: some log lines are missing: {unreachable.name} is not responding; see 'gary nodes'",
    ]


@pytest.mark.long
def test_logs_are_complete_right_after_an_agents_restart_and_name_an_engine_that_is_down() -> None:
    cluster = cluster_with_logs("hello\n")
    here, other = (host for host in cluster.hosts if host.engine.present(cluster.clock.now))

    def lines_of(host: Host) -> list[str]:
        items = cluster.operator(here).command(ops.LOGS, {"app": "shop"})
        return [item["line"] for item in items if item["node_name"] == host.name]

    cluster.restart(here)
    assert lines_of(here) == ["hello"]
    other.engine.go_down()
    cluster.driver.engine_changed(other)
    cluster.run(1.0)
    notice = f"gary: some log lines are missing: the docker engine on {other.name} is not responding; see 'gary nodes'"
    assert lines_of(other) == [notice]
