"""The work of hosts that share the proxy's network. ``tests/benchmarks/sites.py`` measures its time."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace

import pytest

from gary.core import batching
from gary.core.io.io_requests import ProbeTunnel, RequestIo
from tests.benchmarks.sites import Sites
from tests.simulations.test_many_applications import counting

pytestmark = pytest.mark.long

HOSTS = 12


@pytest.fixture(scope="module")
def loss():
    """Lose a zone of a small cluster whose hosts pause as long as those of a large one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(batching, "MANY_PEERS", 8)
        patch.setattr(batching, "PAUSE_PER_PEER_S", 1.0)
        sites, counts = Sites(HOSTS, "default"), Counter()
        sites.cluster.driver.watch(RequestIo, lambda host, effect: counts.update([type(effect.question)]))
        with counting(counts):
            work = sites.measure(sites.lose_zone)
    hosts = sites.cluster.live()
    counts["configurations"] = work.configurations.total()
    return SimpleNamespace(hosts=hosts, listed_s=work.listed_s, counts=counts)


@pytest.mark.parametrize(("work", "per_host_max"), [("evaluations", 60), ("configurations", 10), (ProbeTunnel, 50)])
def test_the_hosts_that_die_together_share_their_survivors_rounds_of_work(loss, work, per_host_max):
    assert loss.counts[work] <= per_host_max * len(loss.hosts)


def test_the_proxy_and_every_site_reach_all_sites_after_the_loss_of_a_zone(loss):
    assert loss.listed_s < 15.0
    for network in (host.private_network for host in loss.hosts):
        shared = max(network.applied.networks, key=lambda each: len(each.virtual))
        for number in range(HOSTS):
            assert network.reaches(shared.clients[0].address, *dict(shared.names)[f"site{number}_web"])
