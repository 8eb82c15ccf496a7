"""``gary rollback`` returns all services to one release that has worked, and repeats no job that it had completed."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.deployments.generations.history import HISTORY_MAX
from gary.core.deployments.generations.releases import PROVEN_S
from gary.core.deployments.updates.manual_rollback import default_target
from gary.core.io.effects import StartContainer
from gary.runtime.memory import Behaviour
from gary.spec import (
    Condition,
    Dependency,
    FailureAction,
    Mount,
    MountType,
    Partition,
    RestartCondition,
    RestartPolicy,
    Service,
    Spec,
    Update,
    to_json,
)
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import Safely, cluster_of, is_whole

pytestmark = pytest.mark.long

CRASH, SUCCESS = Behaviour(ends_after_s=0.2), Behaviour(ends_after_s=1.0, exit_code=0)
FAULTS = {"bad": CRASH, "late": Behaviour(ends_after_s=30.0)}
CACHE = {"mounts": (Mount(MountType.VOLUME, "db", "/db"),), "partition": Partition.HEAL}
DATA = CACHE | {"partition": Partition.HOLD}


def job(name: str, image: str, **fields) -> Service:
    return Service(name, image=image, restart=RestartPolicy(RestartCondition.NONE), **fields)


def after(name: str) -> tuple[Dependency, ...]:
    return (Dependency(name, Condition.COMPLETED),)


class Shop:
    """An image's name may end with one of the ``FAULTS``. The others complete if they begin with ``job``."""

    watches = (StartContainer,)

    def __init__(self):
        self.cluster, self.safely, self.jobs_run = cluster_of(3, 1), Safely(), []
        self.host = self.cluster.hosts[0]
        self.cluster.watch(self.safely)
        self.cluster.watch(self)

    def performs(self, cluster, host, effect):
        self.jobs_run += [image] if (image := effect.request.service.image).startswith("job") else []

    def wrote(self, cluster, host, writes):
        pass

    def behave(self, image, behaviour):
        for host in self.cluster.hosts:
            host.engine.behave(image, behaviour)

    def deploy(self, *services, wait_s=20.0):
        for image in (service.image for service in services):
            usual = SUCCESS if image.startswith("job") else Behaviour()
            self.behave(image, FAULTS.get(image.partition("-")[2], usual))
        assert self.cluster.deploy(self.host, Spec("shop", services)).error is None
        self.cluster.run(wait_s)

    def web(self, image, **options):
        self.deploy(Service("web", image=image), **options)

    def pair(self, web, worker):
        update = Update(failure_action=FailureAction.ROLLBACK)
        self.deploy(Service("web", image=web, update=update), Service("worker", image=worker, update=update))

    def migrated(self, migration, web, **fields):
        self.deploy(job("migrate", migration, **fields), Service("web", image=web, depends_on=after("migrate")))

    def run(self, operation, wait_s=20.0, **arguments):
        answer = self.cluster.answer(self.host, operation, {"app": "shop", **arguments})
        self.cluster.run(wait_s)
        return answer

    def target(self):
        return self.run("rollback", 0.0, dry_run=True)["to_generation"]

    def outcomes(self):
        return [row["outcome"] for row in reversed(self.run("history", 0.0)["generations"])]

    def images(self):
        now, hosts = self.cluster.clock.now, self.cluster.live()
        return sorted(host.data.requests[id].service.image for host in hosts for id in host.engine.living(now))


@pytest.fixture
def shop():
    shop = Shop()
    yield shop
    assert shop.safely.violations == []


def test_a_rollback_passes_over_the_mixed_generation_of_an_automatic_one(shop):
    shop.pair("web1", "worker1")
    shop.pair("web2-bad", "worker2")
    shop.run("scale", services={"worker": 2})
    assert (shop.images(), shop.outcomes()) == (["web1", "worker2", "worker2"], ["succeeded", "failed", *["mixed"] * 2])
    _, status = run_gary(shop.cluster, shop.host, "status", "shop")
    assert "versions are mixed: web at generation 1; worker at generation 2" in status
    shop.pair("web3", "worker3")
    shop.run("rollback")
    assert shop.images() == ["web1", "worker1"]


def test_a_rollback_after_an_automatic_one_does_not_bring_back_the_failed_release(shop):
    shop.pair("web1", "worker1")
    shop.pair("web2", "worker2-bad")
    assert shop.images() == ["web2", "worker1"]
    shop.run("rollback")
    assert (shop.images(), shop.outcomes()[-1]) == (["web1", "worker1"], "succeeded")
    assert "mixed_versions" not in shop.run("status")


def test_a_rollback_stays_at_the_release_that_an_automatic_one_has_restored(shop):
    shop.pair("web0", "worker")
    shop.pair("web1", "worker")
    shop.pair("web2-bad", "worker")
    assert shop.outcomes() == ["succeeded", "succeeded", "failed", "succeeded"]
    shop.run("rollback")
    assert shop.images() == ["web1", "worker"]
    assert shop.run("status")["updates"] == []


@pytest.mark.parametrize("operation", ["stop", "restart"])
def test_a_command_after_a_failure_does_not_make_the_release_a_target(shop, operation):
    shop.web("web1")
    shop.web("web2-bad")
    shop.behave("web2-bad", Behaviour(ends_after_s=100.0))
    shop.run(operation)
    shop.web("web3")
    assert shop.target() == 1


def test_a_deploy_offers_a_rollback_only_if_a_release_has_worked(shop):
    def can_roll_back(image):
        shop.behave(image, FAULTS.get(image.partition("-")[2], Behaviour()))
        spec = to_json(Spec("shop", (Service("web", image=image),)))
        answer = shop.cluster.answer(shop.host, "deploy", {"spec": spec})
        shop.cluster.run(20.0)
        return answer["can_roll_back"]

    assert list(map(can_roll_back, ("web1-bad", "web2-bad", "web3", "web4-bad"))) == [False, False, False, True]
    assert shop.target() == 3


def test_a_crash_loop_after_a_rollback_suggests_no_rollback_that_is_refused(shop):
    def fixes():
        return " ".join(row["fix"] for row in shop.run("status", 0.0)["problems"] if row["code"] == "crash_loop")

    shop.web("web1")
    shop.web("web2-bad")
    assert "gary rollback shop" in fixes()
    shop.behave("web1", CRASH)
    shop.run("rollback")
    assert "gary logs" in fixes()
    assert "gary rollback" not in fixes()


def test_a_release_that_was_replaced_before_it_ran_is_no_target(shop):
    shop.web("web1")
    shop.web("web2", wait_s=0.1)
    shop.web("web3")
    assert (shop.outcomes(), shop.target()) == (["succeeded", "replaced", "succeeded"], 1)


def test_a_release_is_no_target_if_its_service_begins_to_crash_under_the_next_one(shop):
    shop.pair("web1", "worker1")
    shop.pair("web1", "worker2-late")
    shop.pair("web3", "worker2-late")
    shop.cluster.run(60.0)
    assert (shop.outcomes(), shop.target()) == (["succeeded"] * 3, 1)  # The last deploy has not changed the worker.


def test_a_release_has_worked_although_a_replica_found_no_host(shop):
    shop.deploy(Service("web", image="web1", replicas=4, replicas_per_node_max=1))
    shop.web("web2")
    assert shop.target() == 1


def test_a_release_that_has_run_well_for_long_is_a_target_although_a_restart_failed(shop):
    shop.web("web1")
    shop.web("web2", wait_s=PROVEN_S)
    shop.behave("web2", CRASH)
    shop.run("restart")
    shop.web("web3")
    assert (shop.outcomes()[2], shop.target()) == ("failed", 3)


def test_a_failure_is_remembered_after_it_has_left_the_history(shop):
    shop.web("web1")
    shop.web("web2-bad")
    shop.web("web3")
    for number in range(HISTORY_MAX + 1):
        shop.run("scale", 0.5, services={"web": 2 + number % 2})
    (deployment,) = shop.host.agent.deployments.values()
    compacted = Document(shop.host.agent.here.blank_document().replica, deployment.document.node)
    compacted.commit_all(facts_to_copy(deployment.document, compacted))
    assert compacted.state.number(default_target(compacted.state)) == 1


@pytest.mark.parametrize("fields", [{}, DATA], ids=["stateless", "with data"])
@pytest.mark.parametrize(("migration", "web"), [("job2", "web2-bad"), ("job2-bad", "web2")])
def test_the_old_migration_does_not_run_again(shop, migration, web, fields):
    shop.migrated("job1", "web1", **fields)
    shop.migrated(migration, web, **fields)
    (note,) = shop.run("rollback")["notes"]
    assert "gary restart shop/migrate" in note
    assert (shop.images(), shop.jobs_run, shop.outcomes()[-1]) == (["web1"], ["job1", migration], "succeeded")
    assert is_whole(shop.cluster, shop.host)


def test_the_old_migration_runs_again_only_when_it_is_asked_to(shop):
    shop.migrated("job1", "web1")
    shop.migrated("job2", "web2")
    shop.run("rollback")
    for host in shop.cluster.hosts:
        shop.cluster.restart(host)
    shop.cluster.run(20.0)
    shop.run("restart", service="web")
    shop.run("stop")
    shop.run("start")
    shop.migrated("job1", "web1")
    assert (shop.images(), shop.jobs_run) == (["web1"], ["job1", "job2"])
    shop.migrated("job2", "web2")
    shop.run("rollback")
    shop.run("restart", service="migrate")
    assert shop.jobs_run == ["job1", "job2", "job2", "job1"]


def test_a_job_that_the_later_release_has_dropped_does_not_run_again(shop):
    shop.migrated("job1", "web1")
    shop.web("web2")
    shop.run("rollback")
    assert (shop.images(), shop.jobs_run) == (["web1"], ["job1"])


@pytest.mark.parametrize(("fields", "runs"), [(DATA, 2), (CACHE, 3)], ids=["data", "cache"])
def test_a_hook_runs_again_only_if_it_fills_a_disposable_volume(shop, fields, runs):
    hook = job("web-pre-start-1", "job1", **fields)
    for image in ("web1", "web2"):
        shop.deploy(Service("web", image=image, depends_on=after(hook.name), **fields), hook)
    shop.run("rollback")
    assert (shop.images(), shop.jobs_run) == (["web1"], ["job1"] * runs)


def test_a_job_runs_if_the_chosen_release_has_never_completed_it(shop):
    shop.migrated("job1", "web1")
    shop.migrated("job2-bad", "web2")
    shop.run("rollback")
    shop.behave("job2-bad", SUCCESS)
    shop.run("rollback", generation=2)
    assert (shop.images(), shop.jobs_run) == (["web2"], ["job1", "job2-bad", "job2-bad"])


def test_a_release_has_not_succeeded_while_its_job_runs(shop):
    shop.cluster.deploy(shop.host, Spec("shop", (replace(job("import", "slow"), is_job=True),)))
    shop.cluster.run(20.0)
    assert shop.outcomes() == ["in progress"]


def test_a_release_has_failed_if_its_migration_fails_after_a_while(shop):
    shop.migrated("job1", "web1")
    shop.migrated("job2-late", "web2")
    shop.cluster.run(15.0)
    assert shop.outcomes() == ["succeeded", "failed"]


def test_the_rollback_of_a_stopped_application_says_that_it_is_stopped(shop):
    shop.migrated("job1", "web1")
    shop.migrated("job2", "web2")
    shop.run("stop")
    code, output = run_gary(shop.cluster, shop.host, "rollback", "shop")
    assert (code, output.splitlines()[-1]) == (0, "shop: stopped; to start it, run: gary start shop")
    shop.run("start")
    assert (shop.images(), shop.jobs_run) == (["web1"], ["job1", "job2"])


@pytest.mark.parametrize("stopped_s", [0.0, PROVEN_S], ids=["running", "stopped"])
def test_a_release_that_crashed_once_before_its_hotfix_is_passed_over(shop, stopped_s):
    shop.web("web1")
    shop.web("web2-late", wait_s=40.0)
    if stopped_s:
        shop.run("stop", stopped_s)
    shop.web("web3-bad")
    assert shop.outcomes()[:2] == ["succeeded", "succeeded"]
    assert run_gary(shop.cluster, shop.host, "rollback", "shop", errors=(errors := io.StringIO()))[0] == 0
    assert f"to choose it anyway, run: gary rollback shop {3 if stopped_s else 2}" in errors.getvalue()
    assert shop.images() == ["web1"]


def test_a_release_is_passed_over_if_its_service_crashes_once_under_the_next_one(shop):
    shop.pair("web1", "worker1")
    shop.pair("web1", "worker2-late")
    assert shop.target() == 1
    shop.pair("web3", "worker2-late")
    assert (shop.outcomes(), shop.target()) == (["succeeded"] * 3, 1)


def test_a_release_that_crashed_is_a_target_if_none_is_better_or_it_has_run_well_since(shop):
    shop.web("web1-bad")
    shop.web("web2-late", wait_s=40.0)
    shop.web("web3")
    assert shop.target() == 2
    shop.web("web4-late")
    shop.behave("web4-late", Behaviour())
    shop.cluster.run(20.0 + PROVEN_S)
    shop.web("web5")
    assert shop.target() == 4
