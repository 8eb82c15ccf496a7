"""An edit in a large bind mount costs each host about the changed file."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.benchmarks.edited_mount import HOSTS, Site, growth_mb, kept_bytes, received_bytes
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.requirement import require_engines

pytestmark = [pytest.mark.engine, pytest.mark.soak]

MEGABYTES = 40
SMALL_MB = 2.0
WITHIN_S = 60.0


def wait_until_small(hosts: Cluster, kept_mb: Callable[[], float]) -> None:
    hosts.eventually(lambda: kept_mb() < SMALL_MB, WITHIN_S, "each host keeps little more than one version")


def wait_until_listed(hosts: Cluster, *among: Host) -> None:
    hosts.eventually(
        lambda: all(any(host.agent.directory.glob("content/*/*.pieces")) for host in among),
        WITHIN_S,
        "the hosts have listed the upload's pieces",
    )


def test_edits_and_a_rollback_send_and_keep_about_the_changed_file() -> None:
    require_engines()
    with cluster(HOSTS) as hosts:
        hosts.start_agents(HOSTS)
        site, first = Site(hosts, MEGABYTES), hosts.hosts[0]
        sent_mb = growth_mb(hosts, received_bytes)
        site.deploy("a", first)
        assert sent_mb() > MEGABYTES
        wait_until_listed(hosts, *hosts.hosts)
        kept_mb = growth_mb(hosts, kept_bytes)
        for character, through in zip("bc", hosts.hosts, strict=False):
            sent_mb = growth_mb(hosts, received_bytes)
            site.deploy(character, through)
            assert sent_mb() < SMALL_MB
            wait_until_small(hosts, kept_mb)
        sent_mb = growth_mb(hosts, received_bytes)
        first.agent.gary("rollback", "site")
        assert (site.shown(), sent_mb() < SMALL_MB) == ({"b"}, True)
        wait_until_small(hosts, kept_mb)
