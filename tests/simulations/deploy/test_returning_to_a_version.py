"""An update to a version that has run before is as careful as any other, whatever the earlier one left behind."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from gary.core.deployments.documents.state import State
from gary.runtime.base import ContainerState, Health
from gary.runtime.memory import Behaviour
from gary.spec import Condition, Dependency, Healthcheck, Service, Spec
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import Safely, app, cluster_of, is_whole, settled

pytestmark = pytest.mark.long


def version(image: str) -> Spec:
    return app(2, image=image, healthcheck=Healthcheck(test=("CMD", "true")))


def drain_and_undrain(cluster: Cluster, host: Host) -> None:
    cluster.post(host, "drain", {})
    cluster.run(15.0)
    cluster.answer(host, "undrain")


def power_off(cluster: Cluster, host: Host) -> None:
    cluster.kill(host)
    cluster.run(20.0)


def roll_back(cluster: Cluster, host: Host) -> None:
    cluster.answer(host, "rollback", {"app": "shop"})


def deploy_again(cluster: Cluster, host: Host) -> None:
    assert cluster.deploy(host, version("one")).error is None


Step = Callable[[Cluster, Host], None]


def fewest_healthy(move_away: Step, go_back: Step) -> tuple[int, list[str]]:
    """Run one version, move its first replica, run another and go back. Also return the checkers' findings."""
    cluster, safely = cluster_of(3, 1), Safely()
    cluster.watch(safely)
    for host in cluster.hosts:
        host.engine.behave("one", Behaviour(healthy_after_s=3.0))
    settled(cluster, version("one"))
    (first,) = (host for host in cluster.hosts if host.name in cluster.running()["web/1"])
    other = next(host for host in cluster.hosts if host is not first)
    move_away(cluster, first)
    settled(cluster, version("two"), other)
    go_back(cluster, other)
    fewest = 2
    for _ in range(200):
        cluster.run(0.1)
        present = (container for host in cluster.hosts for container in host.engine.present(cluster.clock.now))
        fewest = min(fewest, sum(c.state is ContainerState.RUNNING and c.health is Health.HEALTHY for c in present))
    assert is_whole(cluster, other)
    return fewest, safely.violations


@pytest.mark.parametrize(
    ("move_away", "go_back"),
    [(drain_and_undrain, roll_back), (power_off, deploy_again)],
)
def test_one_replica_stays_healthy(move_away: Step, go_back: Step) -> None:
    assert fewest_healthy(move_away, go_back) == (1, [])


def test_the_checker_notices_if_the_earlier_rollout_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    def was_ever_done(state: State, view: object, slot: str) -> bool:
        return any(
            promise.once_healthy and state.versions.is_current(promise) for promise in state.by_slot.get(slot, ())
        )

    monkeypatch.setattr("gary.core.deployments.updates.replica_order.is_done", was_ever_done)
    fewest, (finding,) = fewest_healthy(drain_and_undrain, roll_back)
    assert fewest == 0
    assert "exceeding its parallelism" in finding


def test_the_checker_lets_a_replica_that_is_being_replaced_take_the_next_version_first(monkeypatch) -> None:
    monkeypatch.setattr("gary.core.deployments.updates.failure_monitor.FAILOVER_PATIENCE_S", 0.0)
    cluster, safely = cluster_of(3, 1, has_private_networks=True), Safely()
    cluster.watch(safely)
    for host in cluster.hosts:
        host.engine.behave("three", Behaviour(healthy_after_s=30.0))
    settled(cluster, version("one"))
    first, second = (next(h for h in cluster.hosts if h.name in cluster.running()[s]) for s in ("web/1", "web/2"))
    (deployment,) = second.agent.deployments.values()
    before = cluster.started()
    cluster.deploy(first, version("two"))
    assert cluster.run_until(lambda: not deployment.state.promise(second.node, "web/2").once_healthy, 20.0, 0.01)
    cluster.deploy(first, version("three"))
    assert before.keys() & cluster.started().keys(), "the old container of web/2 is still draining"
    cluster.run(3.0)
    cluster.cut(first)
    before = cluster.started()

    assert cluster.run_until(lambda: not before.keys() <= cluster.started().keys(), 20.0)
    assert safely.violations == []


def test_a_service_that_a_rollback_brings_back_waits_for_its_dependency() -> None:
    (db,) = version("one").services
    db = replace(db, name="db", replicas=1)
    web = Service("web", image="web", depends_on=(Dependency("db", Condition.HEALTHY),))
    cluster = cluster_of(3, 1)
    for host in cluster.hosts:
        host.engine.behave("one", Behaviour(healthy_after_s=5.0))
    settled(cluster, Spec("shop", (db, web)))
    drain_and_undrain(cluster, next(host for host in cluster.hosts if host.name in cluster.running()["web/1"]))
    settled(cluster, Spec("shop", (replace(db, image="two"),)))
    roll_back(cluster, cluster.hosts[0])
    cluster.run(4.0)
    assert "web/1" not in cluster.running()
    assert cluster.run_until(lambda: "web/1" in cluster.running(), 10.0)
