"""At a provider, the holder of a floating address runs a command, and the last successful run is the holder's."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest

from gary.core.networks.floating.claim_command import REPEAT_S, RETRY
from gary.spec import Origin, Service
from simulations.content.images import make_image
from tests.simulations.floating import ADDRESS, Site, service, shop
from tests.simulations.images.test_resolving import deploy
from tests.simulations.support import SEEDS, growth, soak

pytestmark = pytest.mark.long

NAME = "www.example.com"
CLAIM = Service("claim", image="claim", replicas=0)
each_seed = pytest.mark.parametrize("seed", [*SEEDS, *map(soak, range(3, 7))])
each_address = pytest.mark.parametrize("address", [ADDRESS, NAME])


def claimed(address: str = NAME, replicas: int = 2, claim: Service = CLAIM) -> tuple[Service, Service]:
    return service(replicas=replicas, floating_addresses=(address,), address_claim="claim"), claim


def cloud(seed: int = 1, address: str = NAME) -> Site:
    return Site(seed=seed, address=address, subnets=())


def pauses_s(site: Site) -> list[int]:
    return [round(second.at_s - first.at_s) for first, second in pairwise(site.cluster.provider.claims)]


@each_seed
@each_address
def test_another_replica_claims_the_address_after_a_power_loss_and_keeps_it(seed: int, address: str) -> None:
    site = cloud(seed, address)
    first = site.deploy(*claimed(address))
    site.cluster.kill(first)
    second = site.until_served(8.0)
    site.cluster.start(first)
    assert site.servers_during(30.0) == [second]
    assert site.settle() is second


@each_seed
@each_address
@pytest.mark.parametrize("work", ["update", "drain", "shutdown"])
def test_planned_work_waits_for_a_slow_claim(seed: int, address: str, work: str) -> None:
    site = cloud(seed, address)
    web, claim = claimed(address)
    first = site.deploy(web, claim)
    site.cluster.provider.takes_s = 8.0
    if work == "update":
        site.submit(replace(web, image="img:2"), claim)
    else:
        site.cluster.shut_down(first) if work == "shutdown" else site.cluster.post(first, work, {})
    servers = site.servers_during(50.0)
    assert len(servers) > 1
    assert None not in servers


@each_seed
def test_of_replicas_that_become_healthy_together_only_one_finishes_a_claim(seed: int) -> None:
    site = cloud(seed)
    site.cluster.provider.takes_s = 3.0
    site.submit(*claimed(replicas=3))
    assert site.servers_during(20.0) == [None, site.settle()]


def test_a_holder_does_not_repeat_its_claim_while_a_successor_claims() -> None:
    site = cloud()
    site.deploy(*claimed(replicas=3))
    site.cluster.provider.takes_s = 3.0
    for _ in range(4):
        first, earlier = site.settle(), len(site.cluster.provider.claims)
        site.cluster.post(first, "drain", {})
        site.until_served(10.0, but=first)
        assert first not in [each.host for each in site.cluster.provider.claims[earlier:]]
        site.cluster.answer(first, "undrain")
        site.cluster.run(20.0)


@each_address
def test_an_agent_restart_does_not_move_a_claimed_address(address: str) -> None:
    site = cloud(address=address)
    holder = site.deploy(*claimed(address))
    site.cluster.stop(holder)
    site.cluster.clock.after(8.0, site.cluster.start, holder)
    assert site.servers_during(30.0) == [holder]


def test_the_claim_is_repeated_without_writes() -> None:
    site = cloud()
    holder = site.deploy(*claimed())
    site.cluster.run(15.0)
    site.cluster.provider.records.clear()
    assert growth(site.cluster, REPEAT_S) == []
    assert site.server() is holder
    assert pauses_s(site)[-1] == REPEAT_S


@each_address
def test_a_failing_claim_is_a_problem_and_is_retried_with_backoff_and_without_writes(address: str) -> None:
    site = cloud(address=address)
    site.cluster.provider.refused.update(site.cluster.hosts)
    site.submit(*claimed(address, 1))
    site.cluster.run(20.0)
    assert site.problems() == [f"cannot hold {address}: the claim command claim exited with code 1"]
    changes = site.changes()
    site.cluster.run(180.0)
    assert site.changes() == changes
    assert pauses_s(site) == pytest.approx([2, 4, 8, 16, 32, 60, 60], abs=2)
    site.cluster.provider.refused.clear()
    site.settle(RETRY.max_s + 5.0)


def test_claims_that_fail_on_all_hosts_cause_no_writes() -> None:
    site = cloud()
    site.cluster.provider.refused.update(site.cluster.hosts)
    site.submit(*claimed(replicas=3))
    site.cluster.run(30.0)
    changes = site.changes()
    site.cluster.run(120.0)
    assert (site.changes(), len(site.problems())) == (changes, 3)
    assert len(site.cluster.provider.claims) < 30
    site.cluster.provider.refused.clear()
    site.settle(RETRY.max_s + 10.0)


def test_a_claim_that_hangs_is_stopped_at_its_timeout() -> None:
    site = cloud()
    site.cluster.provider.takes_s = 20.0
    site.submit(*claimed(replicas=1, claim=replace(CLAIM, timeout_s=10.0)))
    site.cluster.run(40.0)
    assert site.problems() == [f"cannot hold {NAME}: the claim command claim timed out after 10 s"]
    assert site.cluster.provider.records == {}


@each_seed
@pytest.mark.parametrize("able", [0, 1, 2])
def test_a_host_whose_claim_fails_lets_another_try(seed: int, able: int) -> None:
    site = cloud(seed)
    site.cluster.provider.refused.update(site.others(site.cluster.hosts[able]))
    assert site.deploy(*claimed(replicas=3)) is site.cluster.hosts[able]


@each_seed
@each_address
@pytest.mark.parametrize("is_holder_cut", [True, False])
def test_after_a_partition_the_last_claim_is_the_winners(seed: int, address: str, is_holder_cut: bool) -> None:
    site = cloud(seed, address)
    first = site.deploy(*claimed(address, 3))
    site.cluster.cut(first if is_holder_cut else site.others(first)[0])
    site.cluster.run(30.0)
    site.cluster.heal()
    site.cluster.run(20.0)
    winner = site.settle(0.0)
    assert (winner is not first) is is_holder_cut
    assert site.servers_during(20.0) == [winner]


def test_the_image_of_the_claim_outlives_the_host_that_it_was_deployed_from() -> None:
    site = cloud()
    cluster, local = site.cluster, site.cluster.hosts[0]
    web, claim = claimed(replicas=1)
    site.spec = shop(web, claim)
    deploy(cluster, local, site.spec, at_hand={"claim": make_image("claim")}, built=frozenset({"claim"}))
    for host in {local, site.settle()}:
        cluster.kill(host)
    site.until_served(30.0)


def test_a_host_has_the_public_image_of_the_claim_before_it_needs_it() -> None:
    site = cloud()
    site.cluster.registry.push("claim", image := make_image("claim", Origin.PUBLIC))
    for replicas in (1, 3):
        deploy(site.cluster, site.cluster.hosts[0], shop(*claimed(replicas=replicas)))
    assert len({claim.host for claim in site.cluster.provider.claims}) == 1
    assert [image.variants[0].id in host.content_store.loaded for host in site.hosts_of()] == [True] * 3


@each_seed
def test_the_winner_claims_again_after_a_rival_has_given_up(seed: int) -> None:
    """The provider may apply the rival's request late, although its command was stopped."""
    site = cloud(seed)
    site.cluster.provider.takes_s = 3.0
    site.submit(*claimed(replicas=3))
    site.cluster.run(20.0)
    hosts, winner = [claim.host for claim in site.cluster.provider.claims], site.settle()
    assert hosts.count(winner) == (2 if len(set(hosts)) > 1 else 1)
