"""Hosts that still gossip, but whose engine or disk is broken, report that and give up their stateless work."""

from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest

from gary.core.host.conditions import LASTING_S, MOVES_AT_ONCE
from gary.core.host.host_checks import HEALTH_DOUBT_S_MAX
from gary.core.io.effects import StopContainer
from gary.model.host_faults import HostFault
from gary.runtime.base import Health
from gary.runtime.memory import Behaviour
from gary.spec import Constraint, Healthcheck, Mount, MountType, Partition, RestartCondition, RestartPolicy, Service
from simulations.cluster import Cluster
from simulations.faults.base import Fault, FaultContext, Undo
from simulations.faults.disks import DiskErrors, DiskFull
from simulations.faults.engines import EngineDown, EngineHang, EngineSlow, RuncFails
from simulations.host import Host
from tests.simulations.support import Safely, app, cluster_of, is_whole, per_host, runs, settled

pytestmark = pytest.mark.long

CHECK = Healthcheck(test=("CMD", "true"))
VOLUME = Mount(MountType.VOLUME, "data", "/data")
FAULTS = [EngineDown(), EngineHang(), RuncFails(), DiskErrors()]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    cluster, safely = cluster_of(3, 1), Safely()
    cluster.watch(safely)
    yield cluster
    assert safely.violations == []


def inject(cluster: Cluster, fault: Fault, *hosts: Host) -> Undo:
    undo = fault.inject(cast("FaultContext", SimpleNamespace(cluster=cluster)), hosts)
    assert undo is not None
    return undo


def report(cluster: Cluster, host: Host, error: str = "blocked", fault: HostFault = HostFault.TUNNEL_BLOCKED) -> None:
    cluster.act(host, lambda agent, now: agent.host_checked(fault, error, "test", now))


def split(cluster: Cluster, slot: str = "web/1") -> tuple[Host, list[Host]]:
    """Return the host that has a container of ``slot``, and the other hosts."""
    now = cluster.clock.now
    (host,) = (h for h in cluster.hosts if any(c.labels.slot == slot for c in h.engine.present(now)))
    return host, [other for other in cluster.hosts if other is not host]


def events(host: Host, kind: str = "condition") -> list[str]:
    assert host.agent is not None
    return [event.message for event in host.agent.here.events.past if event.kind == kind]


def has_recovered(cluster: Cluster) -> bool:
    return all(h.agent and not h.agent.here.cluster.faults and is_whole(cluster, h) for h in cluster.hosts)


def fill_disk_and_crash(cluster: Cluster, host: Host) -> Undo:
    undo = inject(cluster, DiskFull(), host)
    host.engine.behave("img", Behaviour(ends_after_s=0.1))
    for container in host.engine.present(cluster.clock.now):
        host.engine.crash(container.id, cluster.clock.now)
    return undo


@pytest.mark.parametrize("fault", FAULTS, ids=repr)
def test_a_sole_replica_leaves_a_broken_host_and_the_surplus_goes_after_the_repair(
    cluster: Cluster, fault: Fault
) -> None:
    host, others = split(settled(cluster, app(1, healthcheck=CHECK)))
    repair = inject(cluster, fault, host)
    assert cluster.run_until(lambda: runs(cluster, 1, others), 30.0)
    cluster.run(20.0)
    repair()
    assert cluster.run_until(lambda: has_recovered(cluster) and runs(cluster, 1), 12.0, 1.0)
    assert runs(cluster, 1, others)
    for each in cluster.hosts:
        assert events(each)[0].startswith(f"node {host.name}: ")
        assert events(each)[-1].startswith(f"node {host.name} has recovered")


@pytest.mark.parametrize("full_s", [0.0, 1.0, 30.0])
def test_a_replica_that_exits_on_a_full_disk_is_replaced_and_the_replacement_stays(
    cluster: Cluster, full_s: float
) -> None:
    host, others = split(settled(cluster, app(1)))
    repair = fill_disk_and_crash(cluster, host)
    assert cluster.run_until(lambda: runs(cluster, 1, others), 15.0)
    cluster.run(full_s)
    repair()
    assert not cluster.run_until(lambda: not runs(cluster, 1, others), 20.0)
    assert has_recovered(cluster)
    assert runs(cluster, 1)


def test_a_container_that_cannot_be_stopped_is_retried_slowly_and_logged_once(cluster: Cluster) -> None:
    host, _ = split(settled(cluster, app(1, healthcheck=CHECK)))
    stops: list[Host] = []
    cluster.driver.watch(StopContainer, lambda host, effect: stops.append(host))
    inject(cluster, RuncFails(), host)
    cluster.run(40.0)
    assert 1 < len(stops) < 15
    assert len(events(host, "container")) == 1


def test_a_sidecar_follows_its_replica_from_a_full_disk(cluster: Cluster) -> None:
    sidecar = Service("side", image="img", network_of="web", network_mode="none")
    cluster.deploy(cluster.hosts[0], replace(app(1), services=(sidecar, *app(1).services)))
    cluster.run(10.0)
    host, others = split(cluster)
    fill_disk_and_crash(cluster, host)
    assert cluster.run_until(lambda: any(per_host(cluster).get(other.name) == 2 for other in others), 25.0)


def test_a_replica_leaves_a_host_that_rebooted_without_its_engine(cluster: Cluster) -> None:
    host, others = split(settled(cluster, app(1)))
    cluster.kill(host)
    host.engine.go_down()
    cluster.start(host)
    assert cluster.run_until(lambda: runs(cluster, 1, others), 30.0)


@pytest.mark.parametrize("fault", FAULTS, ids=repr)
def test_a_fault_on_all_hosts_stops_and_moves_nothing(cluster: Cluster, fault: Fault) -> None:
    before = settled(cluster, app(3, healthcheck=CHECK)).started()
    repair = inject(cluster, fault, *cluster.hosts)
    cluster.run(70.0)
    assert all(map(events, cluster.hosts))
    repair()
    cluster.run(30.0)
    assert cluster.started() == before
    assert has_recovered(cluster)


@pytest.mark.parametrize(("fault", "for_s"), [(EngineDown(), 12.0), (EngineSlow(20.0), 40.0)], ids=repr)
def test_a_restarting_or_slow_engine_is_no_fault(cluster: Cluster, fault: Fault, for_s: float) -> None:
    before = settled(cluster, app(3)).started()
    repair = inject(cluster, fault, cluster.hosts[1])
    cluster.run(for_s)
    repair()
    cluster.run(20.0)
    assert cluster.started() == before
    assert events(cluster.hosts[1]) == []


def test_a_canary_that_never_works_is_ignored_once_a_restart_succeeds() -> None:
    cluster = settled(cluster_of(1, 1), app(1, healthcheck=CHECK))
    (host,) = cluster.hosts
    host.canary_error = "not on this engine"
    for limit_s in (HEALTH_DOUBT_S_MAX + 80.0, 10.0):
        ((sick, started_at_s),) = cluster.started().items()
        host.engine.set_health(sick, Health.UNHEALTHY)
        cluster.run(limit_s)
        assert runs(cluster, 1)
        assert cluster.started()[sick] > started_at_s
    assert len(events(host)) == 2


def test_a_broken_application_is_no_fault_and_moves_no_other(cluster: Cluster) -> None:
    before = settled(cluster, app(3)).started()
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(refusal="runc did not terminate successfully"))
    cluster.deploy(cluster.hosts[0], app(3, name="bad", image="bad"))
    cluster.run(40.0)
    assert cluster.started() == before
    assert not any(map(events, cluster.hosts))


@pytest.mark.parametrize("fault", [HostFault.TUNNEL_BLOCKED, HostFault.STATE_UNWRITABLE])
@pytest.mark.parametrize(
    "settings",
    [
        {"mounts": (VOLUME,), "partition": Partition.HOLD},
        {"mounts": (VOLUME,), "partition": Partition.HEAL},
        {"mounts": (Mount(MountType.VOLUME, "", "/data"),)},
        {"restart": RestartPolicy(RestartCondition.NONE)},
    ],
    ids=["volume", "volume with heal", "anonymous volume", "runs once"],
)
def test_data_and_running_jobs_stay(cluster: Cluster, fault: HostFault, settings: dict[str, Any]) -> None:
    before = settled(cluster, app(1, **settings)).started()
    report(cluster, split(cluster)[0], fault=fault)
    cluster.run(20.0)
    assert cluster.started() == before


@pytest.mark.parametrize("fault", [EngineDown(), RuncFails()], ids=repr)
def test_a_heal_service_without_copies_leaves_its_data_once_its_container_has_stopped(
    cluster: Cluster, fault: Fault
) -> None:
    host, others = split(settled(cluster, app(1, mounts=(VOLUME,), partition=Partition.HEAL)))
    (container,) = before = cluster.started()
    inject(cluster, fault, host)
    cluster.run(40.0)
    assert cluster.started() == before
    host.engine.crash(container, cluster.clock.now)
    assert cluster.run_until(lambda: runs(cluster, 1, others), 30.0)


def test_a_faulty_host_gets_only_the_work_that_no_other_can_take(cluster: Cluster) -> None:
    host = cluster.hosts[1]
    report(cluster, host)
    cluster.run(2.0)
    cluster.deploy(cluster.hosts[0], app(6))
    cluster.deploy(
        cluster.hosts[0],
        app(1, name="bound", constraints=(Constraint(attribute="node.hostname", equal=True, value=host.name),)),
    )
    cluster.run(4.0)
    before = cluster.started()
    assert (len(before), per_host(cluster)[host.name]) == (7, 1)
    cluster.run(30.0)
    assert cluster.started() == before


def test_a_fault_on_all_hosts_blocks_no_deploy(cluster: Cluster) -> None:
    for host in cluster.hosts:
        report(cluster, host)
    cluster.run(2.0)
    cluster.deploy(cluster.hosts[0], app(3))
    assert cluster.run_until(lambda: len(per_host(cluster)) == 3, 4.0)


def test_a_brief_fault_moves_nothing_and_a_flapping_one_moves_a_replica_once(cluster: Cluster) -> None:
    host, others = split(settled(cluster, app(1)))
    seen: set[str] = set()
    for flap in range(8):
        report(cluster, host)
        cluster.run(3.0)
        report(cluster, host, "")
        cluster.run(6.0)
        seen.update(cluster.started())
        assert len(seen) == (2 if flap else 1)
    assert runs(cluster, 1, others)
    assert len(events(others[0])) == 3


def test_many_replicas_leave_a_few_at_a_time(cluster: Cluster) -> None:
    host, others = split(settled(cluster, app(48)))
    report(cluster, host)
    cluster.run(LASTING_S + 0.2)
    assert host.agent is not None
    (deployment,) = host.agent.deployments.values()
    assert sum(promise.yielding for promise in deployment.state.promises) == MOVES_AT_ONCE
    assert cluster.run_until(lambda: runs(cluster, 48, others), 10.0)


@pytest.mark.parametrize("fault", [DiskFull(), EngineHang()], ids=repr)
def test_a_rolling_update_does_not_wait_for_a_broken_host(cluster: Cluster, fault: Fault) -> None:
    host, others = split(settled(cluster, app(3, replicas_per_node_max=1)))
    before = cluster.started()
    repair = inject(cluster, fault, host)
    assert cluster.deploy(others[0], app(3, replicas_per_node_max=1, image="new")).error is None
    assert cluster.run_until(lambda: runs_new(cluster, others, before), 40.0)
    repair()
    assert cluster.run_until(lambda: runs_new(cluster, cluster.hosts, before) and has_recovered(cluster), 30.0, 1.0)


@pytest.mark.parametrize("has_networks", [False, True])
def test_a_replica_that_cannot_record_its_update_keeps_running_while_the_next_one_fails(has_networks: bool) -> None:
    settings = {"replicas_per_node_max": 1, "healthcheck": CHECK}
    cluster = settled(cluster_of(3, seed=1, has_private_networks=has_networks), app(3, **settings))
    first, second = (split(cluster, slot)[0] for slot in ("web/1", "web/2"))
    old = {host: set(host.engine.living(cluster.clock.now)) for host in cluster.hosts}
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(healthy_after_s=-1.0, ends_after_s=3.0))
    repair = inject(cluster, DiskFull(), first)
    assert cluster.deploy(second, app(3, image="bad", **settings)).error is None
    cluster.run(20.0)
    repair()
    cluster.run(20.0)
    assert [host for host in cluster.hosts if old[host].isdisjoint(host.engine.living(cluster.clock.now))] == [second]


def runs_new(cluster: Cluster, hosts: list[Host], before: dict[str, float]) -> bool:
    return all(set(host.engine.living(cluster.clock.now)) - before.keys() for host in hosts)


@pytest.mark.parametrize("fault", [DiskFull(), RuncFails(), EngineHang()], ids=repr)
def test_a_scheduled_job_moves_and_runs_once_for_each_time(cluster: Cluster, fault: Fault) -> None:
    starts: list[Host] = []
    cluster.driver.watch_starts(lambda host, request: starts.append(host))
    for each in cluster.hosts:
        each.engine.behave("img", Behaviour(ends_after_s=2.0, exit_code=0))
    cluster.deploy(cluster.hosts[0], app(1, schedule="* * * * *", restart=RestartPolicy(RestartCondition.NONE)))
    assert cluster.run_until(lambda: bool(starts), 70.0)
    cluster.run(10.0)
    repair = inject(cluster, fault, starts[0])
    cluster.run(80.0)
    assert len(starts) == 2
    repair()
    cluster.run(60.0)
    assert len(starts) == 3
    assert starts[0] not in starts[1:]
