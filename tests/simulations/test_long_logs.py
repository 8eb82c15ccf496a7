"""Long logs through other nodes, in virtual time: in few frames, and whole or with a word."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from gary.core.effects import Effect
from gary.runtime.base import LogChunk
from gary.storage.base import Write
from gossip import Send
from simulations.cluster import Cluster, reply_items
from simulations.host import Host
from tests.simulations.support import app, cluster_of, settled

LINES = [f"line {number}" for number in range(5000)]


class Frames:
    """Counts those that all nodes send."""

    watches = (Send,)
    count = 0

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        self.count += 1

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass


def having_written(text: str) -> Cluster:
    """Three hosts. Two are members and have a container each, which has written ``text``."""
    cluster = settled(cluster_of(3, seed=1), app(2, resilience=2))
    for host in cluster.hosts:
        for container in host.engine.present(cluster.clock.now):
            host.engine.write(container.id, LogChunk("stdout", text.encode()))
    return cluster


def test_a_long_log_comes_whole_and_in_few_frames_wherever_it_is_asked_for() -> None:
    cluster, frames = having_written("\n".join(LINES)), Frames()
    cluster.watch(frames)
    for host in cluster.hosts:
        items = list(cluster.operator(host).command("logs", {"app": "shop"}))
        for slot in ("web/1", "web/2"):
            assert [item["line"] for item in items if item["slot"] == slot] == LINES
    assert frames.count < len(LINES) / 10


def test_nothing_is_cut_off_a_very_long_line() -> None:
    line = "".join(LINES) * 4
    cluster = having_written(line)
    items = cluster.operator(cluster.hosts[0]).command("logs", {"app": "shop", "index": "1"})
    assert sum(len(item["line"]) for item in items) == len(line)


@pytest.mark.parametrize("follow", [False, True])
def test_the_reader_is_told_once_of_a_keeper_that_does_not_answer(follow: bool) -> None:
    cluster = having_written("hello\n")
    here, away = (host for host in cluster.hosts if host.engine.present(cluster.clock.now))
    cluster.cut(away)
    command = cluster.post(here, "logs", {"app": "shop", "follow": follow})
    cluster.run(15.0)
    assert [item["line"] for item in reply_items(here.replies[command])] == [
        "hello",
        f"gary: some log lines are missing: {away.name} is not responding; see 'gary nodes'",
    ]
