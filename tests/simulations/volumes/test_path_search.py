"""A host that is searched for a path tells no hash of its contents, and deploys are planned as if it did."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

import pytest

from gary.core.commands.volumes.mounts.path_search import PathsQuestion, SoughtPath
from gary.core.io.io_requests import RequestIo
from gary.core.volumes.path_search import salted_hash, trail
from gary.protocol import operations as ops
from simulations.cluster import Cluster
from tests.simulations.volumes.test_initial_contents import DATA, beside, cluster_with_data, deploy, shop


def searched(cluster: Cluster, guesses: list[str], size_bytes_max: int = 1024, id: str = "0" * 32) -> Any:
    """Return the reply or error of the first host to the last one, which asks for ``DATA`` once for each guess."""
    sought = tuple(
        SoughtPath(trail("salt", DATA), size_bytes_max, guess and salted_hash("salt", guess)) for guess in guesses
    )
    arguments = {"salt": "salt", "except": "other", "paths": asdict(PathsQuestion(id, sought))}
    results: list[Any] = []

    def ask(agent: Any, now: float) -> Any:
        agent.here.requests.ask(
            cluster.hosts[0].node,
            ops.SURVEY.name,
            arguments,
            now,
            timeout_s=10.0,
            heard=lambda item, last: results.append(item),
            failed=results.append,
        )
        return agent.here.take_effects()

    cluster.act(cluster.hosts[-1], ask)
    assert cluster.run_until(lambda: bool(results), 15.0)
    return results[0]["paths"] or results[0]["errors"]["paths"]


@pytest.mark.parametrize("content_hash", ["file:5ec2e7", "tree:5ec2e7"])
def test_a_search_reply_has_no_hash_of_the_hosts_files(content_hash: str) -> None:
    reply = searched(cluster_with_data(content_hash), ["", "file:wrong", content_hash])
    assert "5ec2e7" not in repr(reply)
    assert reply["lacking"] == [False] * 3


def test_a_node_that_is_no_member_is_not_told_the_version_of_a_deployed_file() -> None:
    cluster = cluster_with_data("file:5ec2e7")
    cluster.answer(cluster.hosts[-1], "drain", {})
    deploy(cluster, shop(beside("file:5ec2e7"), resilience=1))
    assert not cluster.hosts[-1].agent.deployments
    (id,) = cluster.hosts[0].agent.deployments
    assert "5ec2e7" not in repr(searched(cluster, [""], id=id))


def test_a_host_limits_the_guesses_of_a_node_whether_they_are_right_or_wrong() -> None:
    cluster = cluster_with_data("file:1")
    for _ in range(10):
        assert "imprints" in searched(cluster, ["file:wrong"] * 20)
    for guess in ("file:wrong", "file:1"):
        assert "has compared too many files" in searched(cluster, [guess])
    assert "imprints" in searched(cluster, [""])
    cluster.run(61.0)
    assert "imprints" in searched(cluster, ["file:1"])


def test_a_search_cannot_measure_the_exact_size_of_a_file() -> None:
    cluster, asked = cluster_with_data("file:1"), []
    cluster.driver.watch(RequestIo, lambda host, effect: asked.append(effect.question.sought[0].size_bytes_max))
    for size_bytes in (513, 700, 1024):
        searched(cluster, [""], size_bytes)
    assert asked == [1024] * 3
