"""Tests a cluster whose hosts run different versions of Python, and therefore of Automerge and OpenSSL."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.engines.applications import SLEEP, slots
from tests.engines.hosts import JOIN_TIMEOUT_S, Cluster, Host, in_parallel
from tests.engines.networked import DEPLOY_TIMEOUT_S, Inside, answering, anywhere, reaches, service
from tests.engines.pythons import with_python
from tests.engines.releases import PRESENT
from tests.engines.requirement import require_programs

pytestmark = [pytest.mark.engine, pytest.mark.soak, pytest.mark.upgrade]

LARGE_BYTES = 2_000_000
"""Too large for the document, so the transfer workers send it over their own TLS connections."""


def test_hosts_with_python_3_13_and_3_14_work_in_a_cluster_that_another_python_founded(
    hosts: Cluster, tmp_path: Path
) -> None:
    require_programs("micromamba")
    old, middle, new = everyone = hosts.hosts[:3]
    versions = PRESENT, *in_parallel(with_python, ("3.13", "3.14"))
    in_parallel(lambda pair: pair[0].agent.start(release=pair[1]), zip(everyone, versions, strict=True))
    # The tests' own Python issues the root and the first two certificates. Python 3.13 issues the third.
    middle.agent.gary("join", "--token", old.agent.invite())
    new.agent.gary("join", "--token", middle.agent.invite())
    hosts.eventually(
        lambda: all(hosts.sees(host, everyone) for host in everyone), JOIN_TIMEOUT_S, "all nodes are alive"
    )

    for deployer in (old, new):
        digest = deploy_large_file(deployer, tmp_path, server=middle)
        hosts.eventually_each_once([*slots(3), "server/1"], DEPLOY_TIMEOUT_S, "all replicas run", on=everyone)
        assert [web_at(host).run("sha256sum", "/large").split()[0] for host in everyone] == [digest] * 3
    for host in (old, new):
        reaches(hosts, web_at(host), "server", "hello")

    # Check that the other Automerge version can read this host's stored state.
    before = hosts.placed(everyone)
    new.agent.stop()
    new.agent.start(release=PRESENT)
    hosts.eventually(lambda: states(everyone) == ["whole"] * 3, DEPLOY_TIMEOUT_S, "all nodes report convergence")
    assert hosts.placed(everyone) == before


def deploy_large_file(deployer: Host, directory: Path, *, server: Host) -> str:
    """Mount a new random file into a container on each host, and return its SHA-256."""
    web = anywhere(*SLEEP, replicas=3) | {"volumes": ["./large:/large:ro"]}
    web["deploy"]["placement"]["max_replicas_per_node"] = 1
    web["deploy"]["update_config"] = {"parallelism": 3}
    file = {"name": "shop", "services": {"web": web, "server": service(server, *answering("echo hello"))}}
    (directory / "compose.yaml").write_text(json.dumps(file))
    (directory / "large").write_bytes(large := os.urandom(LARGE_BYTES))
    deployer.agent.gary("deploy", str(directory / "compose.yaml"), timeout_s=DEPLOY_TIMEOUT_S)
    return hashlib.sha256(large).hexdigest()


def web_at(host: Host) -> Inside:
    (slot,) = (container.slot for container in host.running() if container.slot.startswith("web/"))
    return Inside(host, slot)


def states(everyone: Sequence[Host]) -> list[str]:
    return [host.agent.ask("/v1/deployments/shop")["state"] for host in everyone]
