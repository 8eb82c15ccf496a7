"""What clients see while agents are silent but their hosts work, and after the network has been gone for a while."""

from dataclasses import replace

import pytest

from gary.core.host.host_checks import ENGINE_RESTART_S
from gary.core.replication.failover.records import Kind
from gary.core.replication.group import Group
from gary.model.host_faults import HostFault
from gary.spec import Mode, Mount, MountType, Partition, Port, Service, Spec
from simulations.cluster import Cluster
from simulations.faults.replication import OFTEN
from simulations.host import Host
from tests.simulations.floating import Site, service
from tests.simulations.support import first_of, settled
from tests.simulations.traffic import EDGE, Running, Traffic, traffic_of

pytestmark = pytest.mark.long

SERVED_WITHIN_S = 3.0


def shop(**web: object) -> Spec:
    client = Service("client", image="img", mode=Mode.GLOBAL, networks=("default",))
    return Spec("shop", (client, replace(Service("web", image="img", networks=("default",)), **web)))  # type: ignore[arg-type]


DATABASE = shop(mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.FAILOVER, replicate=OFTEN)


def web_and_client(traffic: Traffic) -> tuple[Running, Running]:
    """Return a replica of ``web``, and a client on another host."""
    web = next(each for each in traffic.running() if each.slot.startswith("web/"))
    return web, next(
        each for each in traffic.running() if each.slot.startswith("client/") and each.host is not web.host
    )


def containers(cluster: Cluster) -> set[tuple[str, str]]:
    return {(host.name, id) for host in cluster.hosts for id in host.engine.living(cluster.clock.now)}


@pytest.mark.parametrize("mode", [Mode.REPLICATED, Mode.GLOBAL])
def test_a_replica_stays_a_target_and_in_dns_while_its_agent_is_paused(mode: Mode) -> None:
    traffic = traffic_of(shop(mode=mode))
    cluster, (web, client) = traffic.cluster, web_and_client(traffic)
    before = containers(cluster)
    cluster.pause(web.host)
    for _ in range(100):
        cluster.run(0.1)
        is_replaced = len(list(traffic.running(web.slot))) > 1
        assert client.reaches("web")
        assert is_replaced or web.addresses & client.reaches("tasks.web")
    assert client.host.agent is not None
    assert web.host.node not in client.host.agent.alive
    cluster.resume(web.host)
    for _ in range(150):
        cluster.run(0.1)
        assert client.reaches("web")
    assert containers(cluster) == before
    assert [node for node in cluster.answer(web.host, "nodes")["nodes"] if node["problems"]] == []


def test_a_replacement_gets_the_traffic_of_a_replica_that_no_agent_watches() -> None:
    spec = shop(networks=("edge",))
    client = replace(spec.services[0], networks=("edge",))
    traffic = traffic_of(Spec("shop", spec.services[1:], networks=(EDGE,)), Spec("other", (client,), networks=(EDGE,)))
    web, asker = web_and_client(traffic)
    traffic.cluster.pause(web.host)
    traffic.cluster.run(20.0)
    (replacement,) = (each for each in traffic.running("web/1") if each.host is not web.host)
    assert asker.reaches("tasks.web") == replacement.addresses


def test_a_host_that_loses_power_while_its_agent_is_paused_stops_being_a_target() -> None:
    traffic = traffic_of(shop(mode=Mode.GLOBAL))
    web, client = web_and_client(traffic)
    traffic.cluster.pause(web.host)
    traffic.cluster.run(8.0)
    traffic.cluster.kill(web.host)
    assert traffic.cluster.run_until(lambda: not traffic.routed_by(web), 2.0)
    assert client.reaches("web")


def cut(cluster: Cluster, host: Host | None, for_s: float) -> None:
    """Disconnect ``host``, or all hosts, from each other and from the client."""
    alone = [host] if host else cluster.hosts
    cluster.partition([each for each in cluster.hosts if each not in alone], *([each] for each in alone))
    cluster.run(for_s)
    cluster.heal()


GAPS = [(False, 7.0), (False, 10.0), (True, 25.0), *first_of((True, 7.0), (False, 3.0), (True, 10.0), (True, 300.0))]


@pytest.mark.parametrize(("is_everywhere", "gap_s"), GAPS)
def test_all_replicas_are_reached_soon_after_a_gap_and_the_original_containers_stay(
    is_everywhere: bool, gap_s: float
) -> None:
    traffic = traffic_of(shop(replicas=3))
    cluster, (web, client) = traffic.cluster, web_and_client(traffic)
    settled(cluster, replace(shop(replicas=3), resilience=4))  # The promises are now older than the generation.
    before, targets = containers(cluster), client.reaches("tasks.web")
    cut(cluster, None if is_everywhere else web.host, gap_s)
    cluster.run(SERVED_WITHIN_S)
    for _ in range(40):
        assert client.reaches("tasks.web") == targets
        cluster.run(0.5)
    assert containers(cluster) == before


def test_a_frozen_service_stays_a_target_so_that_its_clients_are_served_with_the_next_lease() -> None:
    traffic = traffic_of(DATABASE)
    cluster, web = traffic.cluster, traffic.one("web/1")
    client = next(each for each in traffic.running() if each.slot.startswith("client/") and each.host is web.host)
    cluster.run(20.0)
    cluster.partition(*([host] for host in cluster.hosts))
    cluster.run(25.0)
    assert any(container.is_paused for container in web.host.engine.present(cluster.clock.now))
    assert client.reaches("web") == web.addresses


def test_few_outdated_requests_arrive_after_a_gap_to_delay_the_next_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = traffic_of(DATABASE).cluster
    cluster.run(20.0)
    cut(cluster, None, 25.0)
    kinds, receive = [], Group.received
    monkeypatch.setattr(Group, "received", lambda *to, **more: (kinds.append(to[2].kind), receive(*to, **more)))
    cluster.run(1.0)
    assert Kind.GRANT in kinds
    assert len(kinds) < 120


@pytest.mark.parametrize("web", first_of(service(), service(ports=(), ingress=(Port(80, host=80),))))
@pytest.mark.parametrize(("is_everywhere", "gap_s"), GAPS)
def test_an_address_serves_soon_after_a_gap(is_everywhere: bool, gap_s: float, web: Service) -> None:
    site = Site(has_private_networks=True)
    holder = site.deploy(replace(web, networks=("default",)))
    before = containers(site.cluster)
    cut(site.cluster, None if is_everywhere else holder, gap_s)
    site.cluster.run(SERVED_WITHIN_S)
    assert None not in site.servers_during(20.0)
    site.settle()
    assert containers(site.cluster) == before


def test_a_host_that_returns_leaves_the_address_to_a_holder_that_it_has_not_heard_from_yet() -> None:
    site = Site(seed=3)
    holder = site.deploy(service(replicas=3))
    cluster, (late, third) = site.cluster, site.others(holder)
    cluster.lan.is_never_cut = True  # As with a link that is down, it cannot take the address meanwhile.
    cluster.cut(late)
    cluster.run(25.0)
    cluster.partition([late, third], [holder])
    assert late.agent is not None
    site.wait(lambda: third.node in late.agent.alive, 5.0)
    cluster.run(0.3)
    cluster.heal()
    assert site.servers_during(10.0) == [holder]


def test_a_host_that_is_cut_off_does_not_blame_another_machine_for_the_holders_answers() -> None:
    site = Site()
    holder = site.deploy(service(replicas=3))
    site.cluster.lan.is_never_cut = True
    site.cluster.cut(holder)
    site.cluster.run(30.0)
    site.cluster.heal()
    site.cluster.run(10.0)
    assert not [event for event in holder.agent.events if "another machine" in event.message]


def test_a_holder_that_was_cut_off_draws_no_client_away_from_its_successor() -> None:
    site = Site()
    first = site.deploy(service(replicas=3))
    site.cluster.cut(first)
    second = site.until_served(5.0, but=first)
    site.cluster.run(1.0)
    site.cluster.lan.is_never_cut = True  # ARP works again before the agents have reconnected.
    assert site.servers_during(1.5) == [second]
    site.cluster.heal()
    assert site.servers_during(10.0) == [second]


def test_the_address_leaves_a_container_that_has_exited_while_its_engine_hangs() -> None:
    site = Site()
    holder, cluster = site.deploy(), site.cluster
    (container,) = holder.engine.living(cluster.clock.now)
    cluster.driver.set_engine_hanging(holder, hangs=True)
    holder.engine.crash(container, cluster.clock.now)
    cluster.act(holder, lambda agent, now: agent.programs_exited("docker", [container], now))
    site.until_served(0.5, but=holder)


def test_an_engine_that_is_down_behind_an_open_socket_is_reported_as_soon_as_a_stopped_one() -> None:
    site = Site()
    host, cluster = site.deploy(), site.cluster
    assert host.agent is not None
    host.engine_hangs = True
    cluster.act(host, lambda agent, now: agent.observed("docker", None, None, now, "the event stream closed"))
    cluster.run(ENGINE_RESTART_S - 1)
    assert not host.agent.here.conditions.faults
    cluster.run(2.0)
    assert HostFault.ENGINE_NOT_RESPONDING in host.agent.here.conditions.faults


@pytest.mark.parametrize("apart_s", first_of(30.0, 8.0))
def test_the_last_of_three_hosts_serves_the_address_soon(apart_s: float) -> None:
    site = Site()
    first = site.deploy(service(replicas=1))
    site.cluster.kill(first)
    site.cluster.run(apart_s)
    second = site.until_served(0.0)
    site.cluster.kill(second)
    site.until_served(8.5, but=second)


def test_a_host_that_loses_both_peers_at_once_starts_nothing_during_a_short_gap() -> None:
    site = Site()
    holder = site.deploy(service(replicas=1))
    before = containers(site.cluster)
    site.cluster.cut(site.others(holder)[0])
    site.cluster.run(10.0)
    assert containers(site.cluster) == before
