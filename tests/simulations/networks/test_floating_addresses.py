"""A floating address on a LAN stays on one host that serves it, through failures, planned work and edits."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.host.host_policy import Policy
from gary.core.networks.floating.holder import LIFETIME_S
from gary.model.host_faults import HostFault
from gary.runtime.base import Health
from gary.runtime.memory import Behaviour
from gary.spec import Constraint, Healthcheck, Mode, Mount, MountType, Partition, Port, Service, to_json
from simulations.faults.base import Fault
from simulations.faults.disks import DiskErrors, DiskFull
from simulations.faults.engines import EngineDown, EngineHang, RuncFails
from simulations.faults.network import TunnelBlocked
from simulations.faults.replication import OFTEN
from simulations.host import Host
from tests.simulations.floating import ADDRESS, Site, service, shop
from tests.simulations.support import SEEDS, growth, is_whole, soak

CHECK = Healthcheck(test=("CMD", "true"))
VOLUME = Mount(MountType.VOLUME, "data", "/data")
STATEFUL = service(replicas=1, mounts=(VOLUME,), partition=Partition.HOLD)
DATABASE = replace(STATEFUL, partition=Partition.FAILOVER, replicate=OFTEN)
INGRESS = service(ports=(), ingress=(Port(80, host=80),))
each_seed = pytest.mark.parametrize("seed", [*SEEDS, *map(soak, range(3, 7))])


def on(host: Host) -> tuple[Constraint, ...]:
    return (Constraint("node.hostname", True, host.name),)


# Lost hosts and agents


@each_seed
def test_a_second_replica_serves_within_5_s_of_a_power_loss_and_keeps_the_address(seed: int) -> None:
    site = Site(seed=seed)
    first = site.deploy()
    site.cluster.kill(first)
    second = site.until_served(5.0)
    site.cluster.start(first)
    assert site.servers_during(30.0) == [second]
    assert site.settle() is second


@pytest.mark.long
@each_seed
def test_a_sole_replica_is_served_within_2_s_of_being_healthy_again(seed: int) -> None:
    site = Site(seed=seed)
    for host in site.cluster.hosts:
        host.engine.behave("img", Behaviour(healthy_after_s=3.0))
    site.cluster.kill(site.deploy(service(replicas=1, healthcheck=CHECK)))
    site.wait(site.hosts_of, 20.0)
    site.cluster.run(2.9)
    assert site.holders() == []
    site.until_served(2.1)


@pytest.mark.long
@each_seed
def test_the_last_surviving_host_takes_the_address_and_keeps_it_when_the_others_return(seed: int) -> None:
    site = Site(seed=seed)
    last = site.others(site.deploy(service(replicas=3)))[0]
    for host in site.others(last):
        site.cluster.kill(host)
    assert site.until_served(30.0) is last
    site.cluster.run(15.0)
    for host in site.others(last):
        site.cluster.start(host)
    assert site.servers_during(30.0) == [last]
    for host in site.others(last):
        site.cluster.cut(host)
        site.cluster.run(20.0)
        site.cluster.heal()
        site.cluster.run(20.0)
        assert site.settle() is last


@pytest.mark.long
@each_seed
def test_a_holder_that_was_cut_off_does_not_take_the_address_back(seed: int) -> None:
    site = Site(seed=seed)
    first = site.deploy(service(replicas=3))
    site.cluster.cut(first)
    second = site.until_served(5.0)
    site.cluster.run(20.0)
    site.cluster.heal()
    site.wait(lambda: site.holders() == [second] and site.server() is second, 10.0)
    assert site.servers_during(20.0) == [second]


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 3, *map(soak, (2, 4, 5, 6))])
@pytest.mark.parametrize("count", [3, soak(2)])
def test_another_host_that_was_cut_off_does_not_take_the_address_when_it_returns(seed: int, count: int) -> None:
    site = Site(count, seed)
    holder = site.deploy(service(replicas=count))
    site.cluster.cut(site.others(holder)[0])
    assert site.servers_during(25.0) == [holder]
    site.cluster.heal()
    assert None not in site.servers_during(20.0)
    assert site.settle() is holder or count == 2  # Neither of two hosts can tell which of them was cut off.


@pytest.mark.long
@each_seed
def test_the_winner_announces_the_address_again_to_a_client_that_was_on_the_losing_side(seed: int) -> None:
    site = Site(seed=seed)
    first = site.deploy(service(replicas=3))
    site.cluster.lan.client_address = first.address
    site.cluster.cut(first)
    assert site.servers_during(20.0) == [first]
    site.cluster.heal()
    site.cluster.run(10.0)
    assert site.violations() == []


@pytest.mark.long
@each_seed
def test_a_paused_agent_loses_the_address_and_does_not_take_it_back(seed: int) -> None:
    site = Site(seed=seed)
    first = site.deploy(service(replicas=3))
    site.cluster.pause(first)
    second = site.until_served(LIFETIME_S + 2.0, but=first)
    site.cluster.run(10.0)
    site.cluster.resume(first)
    assert site.servers_during(20.0) == [second]
    assert site.settle() is second


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("is_orderly", [True, False])
def test_an_agent_restart_moves_nothing(seed: int, is_orderly: bool) -> None:
    site = Site(seed=seed)
    holder = site.deploy()
    site.cluster.stop(holder) if is_orderly else site.cluster.kill(holder, with_host=False)
    site.cluster.clock.after(8.0, site.cluster.start, holder)
    assert site.servers_during(30.0) == [holder]
    assert site.cluster.counters["addresses_added"] == 1


@pytest.mark.long
@each_seed
def test_the_address_leaves_a_host_whose_agent_stays_dead(seed: int) -> None:
    site = Site(seed=seed)
    first = site.deploy()
    site.cluster.kill(first, with_host=False)
    servers = site.servers_during(LIFETIME_S + 1.0)
    assert None not in servers
    assert site.holders() == servers[-1:] != [first]


@pytest.mark.long
def test_a_holder_whose_disk_is_restored_from_an_older_copy_keeps_the_address() -> None:
    site = Site()
    first = site.deploy(service(replicas=3))
    for host in site.others(first):
        host.backup = host.storage.copy()
    site.cluster.kill(first)
    second = site.until_served(5.0)
    site.cluster.run(5.0)
    site.cluster.kill(second, with_host=False)
    assert second.backup is not None
    second.storage = second.backup
    site.cluster.start(second)
    assert None not in site.servers_during(LIFETIME_S + 10.0)


# Broken hosts


@pytest.mark.long
@pytest.mark.parametrize("fault", [EngineDown(), EngineHang(), RuncFails(), DiskErrors(), DiskFull()], ids=repr)
@pytest.mark.parametrize("replicas", [2, soak(1)])
def test_a_broken_host_gives_the_address_up(fault: Fault, replicas: int) -> None:
    site = Site()
    first = site.deploy(service(replicas=replicas, healthcheck=CHECK))
    repair = site.inject(fault, first)
    site.cluster.answer(site.others(first)[0], "scale", {"app": "shop", "services": {"web": replicas + 1}})
    second = site.until_served(35.0, but=first)
    site.wait(lambda: site.holders() == [second], 5.0)
    repair()
    assert site.servers_during(20.0) == [second]
    assert site.settle() is second


@pytest.mark.long
@each_seed
def test_a_host_whose_tunnel_is_blocked_loses_the_address_before_it_reports_the_fault(seed: int) -> None:
    site = Site(seed=seed, has_private_networks=True)
    first = site.deploy(INGRESS)
    site.inject(TunnelBlocked(), first)
    site.until_served(8.0, but=first)
    assert not first.agent.here.conditions.faults


@pytest.mark.long
@each_seed
def test_tunnels_that_are_all_blocked_do_not_move_the_address(seed: int) -> None:
    site = Site(seed=seed, has_private_networks=True)
    first = site.deploy(replace(INGRESS, replicas=3))
    repair = site.inject(TunnelBlocked(), *site.cluster.hosts)
    assert site.servers_during(20.0) == [first]
    repair()
    assert site.servers_during(20.0) == [first]


@pytest.mark.long
def test_an_unhealthy_replica_loses_the_address() -> None:
    site = Site()
    first = site.deploy(service(healthcheck=CHECK))
    first.engine.set_health(first.engine.present(site.cluster.clock.now)[0].id, Health.UNHEALTHY)
    site.until_served(5.0, but=first)


@pytest.mark.long
def test_a_fault_on_all_hosts_moves_nothing() -> None:
    site = Site()
    holder = site.deploy()
    for host in (holder, *site.others(holder)):
        site.cluster.act(host, lambda a, now: a.host_checked(HostFault.DATA_UNWRITABLE, "read-only", "test", now))
    assert site.servers_during(30.0) == [holder]


# Planned work


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("work", ["update", "drain", "shutdown", "leave", "move", "scale"])
def test_planned_work_moves_the_address_before_the_replica_stops(seed: int, work: str) -> None:
    site = Site(seed=seed)
    cluster, first = site.cluster, site.deploy(replace(STATEFUL, replicas=2) if work == "move" else service())
    (slot,) = (slot for slot, hosts in cluster.running().items() if first.name in hosts)
    (spare,) = site.others(*site.hosts_of())
    before = {container.id for container in first.engine.present(cluster.clock.now)}
    match work:
        case "update":
            cluster.post(first, "deploy", {"spec": to_json(shop(service(image="img:2")))})
        case "shutdown":
            cluster.shut_down(first)
        case "move":
            cluster.post(spare, "move", {"app": "shop", "slot": slot, "to": spare.name})
        case "scale":
            cluster.post(first, "scale", {"app": "shop", "services": {"web": 1}})
        case _:
            cluster.post(first, work, {})
    assert None not in site.servers_during(30.0)
    assert before.isdisjoint(cluster.started()) or (work, slot) == ("scale", "web/1")
    assert site.violations() == []


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("work", ["drain", "shutdown", "leave"])
def test_a_sole_replica_is_served_throughout_a_handover(seed: int, work: str) -> None:
    site = Site(seed=seed)
    first = site.deploy(service(replicas=1))
    site.cluster.shut_down(first) if work == "shutdown" else site.cluster.post(first, work, {})
    assert site.servers_during(20.0) == [first, *site.hosts_of()]


@pytest.mark.long
def test_the_address_follows_data_that_is_moved() -> None:
    site = Site()
    target = site.others(site.deploy(STATEFUL))[0]
    site.run("move", slot="web/1", to=target.name)
    site.wait(lambda: site.hosts_of() == [target], 30.0)
    site.until_served(2.0)
    assert site.settle() is target


# Which hosts can hold it


@pytest.mark.long
def test_with_ingress_ports_only_an_entry_host_holds_the_address_and_it_needs_no_replica() -> None:
    site = Site(4, has_private_networks=True)
    inner, *_ = site.cluster.hosts
    entries = (Constraint("node.hostname", False, inner.name),)
    first = site.deploy(replace(INGRESS, replicas=1, constraints=on(inner), entries=entries))
    site.cluster.kill(first)
    assert inner not in (first, site.until_served(5.0))


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("work", ["drain", "shutdown", "leave"])
def test_planned_work_on_an_entry_host_interrupts_nothing(seed: int, work: str) -> None:
    site = Site(4, seed, has_private_networks=True)
    first = site.deploy(INGRESS)
    site.cluster.shut_down(first) if work == "shutdown" else site.cluster.post(first, work, {})
    assert None not in site.servers_during(20.0)
    assert first not in site.holders()


@pytest.mark.long
def test_a_global_service_has_an_address() -> None:
    site = Site()
    first = site.deploy(service(replicas=1, mode=Mode.GLOBAL))
    site.cluster.kill(first)
    second = site.until_served(5.0)
    site.cluster.shut_down(second)
    assert site.servers_during(20.0) == [second, *site.others(first, second)]


@pytest.mark.long
@pytest.mark.parametrize("declines", ["addresses", "all", ""], ids=["addresses", "all", "another subnet"])
@pytest.mark.parametrize("web", [service(replicas=1), INGRESS], ids=["host port", "ingress"])
def test_a_host_that_declines_addresses_or_is_outside_the_subnet_gives_it_up(declines: str, web: Service) -> None:
    site = Site(has_private_networks=True)
    first = site.deploy(web)
    if declines:
        first.policy = Policy(declines=(declines,))
    else:
        first.subnets = ("10.0.0.0/8",)
    site.cluster.restart(first)
    site.until_served(20.0, but=first)
    assert site.settle() is not first


# Replicated data


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("is_lan_cut", [True, False])
def test_the_address_of_a_failover_service_follows_its_lease(seed: int, is_lan_cut: bool) -> None:
    site = Site(seed=seed, has_private_networks=True)
    site.cluster.lan.is_never_cut = not is_lan_cut
    first = site.deploy(DATABASE)
    site.cluster.run(15.0)
    site.cluster.cut(first)
    site.wait(lambda: set(site.hosts_of()) - {first}, 40.0)
    assert first not in site.holders()
    second = site.until_served(2.0, but=first)
    site.cluster.heal()
    assert site.servers_during(20.0) == [second]
    assert site.settle() is second


@pytest.mark.long
def test_an_agent_restart_leaves_the_address_of_a_failover_service_in_place() -> None:
    site = Site(has_private_networks=True)
    holder = site.deploy(DATABASE)
    site.cluster.run(15.0)
    site.cluster.stop(holder)
    site.cluster.clock.after(3.0, site.cluster.start, holder)
    assert site.servers_during(20.0) == [holder]


@pytest.mark.long
def test_a_partition_of_the_agents_alone_moves_the_address_at_most_once() -> None:
    site = Site()
    site.cluster.lan.is_never_cut = True
    site.cluster.cut(site.deploy(service(replicas=3)))
    servers = site.servers_during(60.0)
    assert None not in servers
    assert len(servers) <= 2
    assert site.holders() == servers[-1:]
    site.cluster.heal()
    assert site.servers_during(20.0) == servers[-1:]


# Shared addresses


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("event", ["power loss", "drain", "partition"])
def test_services_that_share_an_address_stay_together(seed: int, replicas: int, event: str) -> None:
    site = Site(4, seed)
    first = site.deploy(service(replicas=replicas), service("mail", replicas, 25))
    if event == "drain":
        site.cluster.post(first, "drain", {})
        assert None not in site.servers_during(30.0)
    else:
        site.cluster.kill(first) if event == "power loss" else site.cluster.cut(first)
        site.until_served(20.0)
        site.cluster.run(15.0)
        site.cluster.start(first) if event == "power loss" else site.cluster.heal()
        site.cluster.run(30.0)
    site.settle()
    assert site.hosts_of("web") == site.hosts_of("mail")


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("name", ["mail", "www"])
@pytest.mark.parametrize(
    "web",
    [service(), STATEFUL, replace(STATEFUL, partition=Partition.HEAL), DATABASE],
    ids=["stateless", "hold", "heal", "replicated"],
)
def test_running_services_come_together_when_an_edit_makes_them_share_an_address(
    seed: int, name: str, web: Service
) -> None:
    site = Site(4, seed, has_private_networks=True)
    other = service(name, web.replicas, 25, partition=web.partition, replicate=web.replicate)
    site.deploy(web, replace(other, floating_addresses=(), replicate=None, partition=Partition.HEAL))
    before = site.hosts_of("web")
    site.submit(web, other)
    site.cluster.run(30.0)
    site.settle()
    assert site.hosts_of("web") == site.hosts_of(name)
    assert site.hosts_of("web") == before or not web.mounts


@pytest.mark.long
@pytest.mark.parametrize("partition", [Partition.HOLD, Partition.HEAL])
def test_services_that_begin_to_share_an_address_meet_only_if_their_volumes_are_disposable(
    partition: Partition,
) -> None:
    site = Site()
    one, other, _ = site.cluster.hosts
    web = replace(STATEFUL, partition=partition)
    mail = service("mail", 1, 25, mounts=(replace(VOLUME, source="mail"),), partition=partition)
    site.deploy(replace(web, constraints=on(one)), replace(mail, constraints=on(other), floating_addresses=()))
    site.submit(web, mail)
    site.cluster.run(30.0)
    if partition is Partition.HOLD:
        assert (site.hosts_of("web"), site.hosts_of("mail"), site.holders()) == ([one], [other], [one])
        assert site.problems() == [f"no node can hold {ADDRESS}: none serves all of its services"]
        site.run("move", slot="mail/1", to=one.name)
        assert site.settle() is one
    assert site.hosts_of("web") == site.hosts_of("mail") == site.holders()
    assert site.problems() == []


# Edits


@pytest.mark.long
@pytest.mark.parametrize("operation", ["stop", "remove"])
def test_stopping_or_removing_the_application_releases_the_address(operation: str) -> None:
    site = Site()
    site.deploy()
    site.run(operation)
    site.wait(lambda: not site.holders(), 2.0)
    site.cluster.run(10.0)
    site.run("start") if operation == "stop" else site.submit()
    site.until_served(10.0)
    site.settle()


@pytest.mark.long
def test_an_address_that_is_no_longer_wanted_when_its_probe_ends_is_released() -> None:
    site = Site(1)
    site.deploy(service(replicas=1))
    site.submit(service(replicas=1, floating_addresses=("192.168.1.51",)))
    site.run("stop")
    site.cluster.run(2.0)
    assert (site.cluster.counters["addresses_added"], site.violations()) == (2, [])


@pytest.mark.long
def test_a_changed_address_is_released_and_a_rollback_restores_it() -> None:
    site, other = Site(), "192.168.1.51"
    site.deploy()
    started = site.cluster.started()
    site.submit(service(floating_addresses=(other,)))
    site.wait(lambda: site.cluster.lan.reached(other) and not site.holders(), 2.0)
    site.run("rollback")
    site.wait(lambda: site.holders() and not site.cluster.lan.holders(other), 2.0)
    assert site.cluster.started() == started


# Conflicts


@pytest.mark.long
@each_seed
@pytest.mark.parametrize("count", [1, 4])
def test_of_two_applications_that_race_for_an_address_one_gets_it_and_the_other_waits(seed: int, count: int) -> None:
    site = Site(count, seed)
    cluster, names = site.cluster, ("blog", "wiki")
    for port, (name, host) in enumerate(zip(names, (cluster.hosts[0], cluster.hosts[-1]), strict=True), 80):
        cluster.post(host, "deploy", {"spec": to_json(replace(shop(service(replicas=1, port=port)), name=name))})
    cluster.run(40.0)
    assert len(site.holders()) == 1
    members = {each.name: host for host in cluster.hosts if host.agent for each in host.agent.deployments.values()}
    winner, loser = sorted(names, key=lambda name: not is_whole(cluster, members[name], name))
    assert not is_whole(cluster, members[loser], loser)
    assert growth(cluster, 20.0) == []
    cluster.answer(members[winner], "remove", {"app": winner})
    cluster.run(10.0)
    assert site.violations() == []
    assert is_whole(cluster, members[loser], loser)


@pytest.mark.long
@pytest.mark.parametrize("delay_s", [-0.2, 0.0, 0.2])
def test_replicas_that_become_healthy_together_report_no_problem_with_their_address(delay_s: float) -> None:
    site = Site(2)
    for host, after_s in zip(site.cluster.hosts, (3.0, 3.0 + delay_s), strict=True):
        host.engine.behave("img", Behaviour(healthy_after_s=after_s))
    site.deploy(service(healthcheck=CHECK))
    events = (event for host in site.cluster.hosts if host.agent for event in host.agent.here.events.past)
    assert [event.message for event in events if event.kind == "problem"] == []


@pytest.mark.long
def test_a_deploy_is_refused_while_another_machine_has_the_address() -> None:
    site = Site()
    site.cluster.lan.foreign.add(ADDRESS)
    assert "another machine uses it" in str(site.cluster.deploy(site.cluster.hosts[0], shop()).error)


@pytest.mark.long
@pytest.mark.parametrize("is_held", [True, False], ids=["after it is held", "before it is held"])
def test_another_machine_with_the_address_is_a_problem_that_causes_no_writes(is_held: bool) -> None:
    site = Site()
    site.deploy() if is_held else site.submit()
    site.cluster.lan.foreign.add(ADDRESS)
    site.cluster.run(30.0)
    assert "another machine uses it" in site.problems()[0]
    assert len(site.holders()) == is_held
    assert growth(site.cluster, 60.0) == []
    site.cluster.lan.foreign.clear()
    site.settle(6.0)


@pytest.mark.long
def test_an_idle_address_causes_no_writes() -> None:
    site = Site()
    site.deploy()
    site.cluster.run(10.0)
    assert growth(site.cluster, 130.0) == []
