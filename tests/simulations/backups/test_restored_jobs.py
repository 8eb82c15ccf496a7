"""A job that had completed on saved data does not run on it again. One whose results are not restored does."""

from dataclasses import replace

import pytest

from gary.protocol import operations as ops
from gary.runtime.memory import Behaviour
from gary.spec import Condition, Dependency, Healthcheck, RestartCondition, RestartPolicy, Service, Spec, to_json
from tests.simulations.backups.test_backups import BARE, DB, GIVEN, WEB, Site, shop
from tests.simulations.backups.test_duplicates import NAME, Scene
from tests.simulations.drills.test_drills_from_snapshots import WITH_HISTORY, Past
from tests.simulations.support import cluster_of, deployed, settled

pytestmark = pytest.mark.long

JOB = Service("job", image="job", is_job=True, restart=RestartPolicy(RestartCondition.NONE))
CHECKED = replace(DB, healthcheck=Healthcheck(("CMD", "true")))
MIGRATE = replace(JOB, name="migrate", depends_on=(Dependency("db", Condition.HEALTHY),))
SEED = replace(JOB, name="seed", mounts=DB.mounts, partition=DB.partition)
WARM = replace(JOB, name="warm", depends_on=(Dependency("cache"),))
CLIENT = replace(WEB, depends_on=(Dependency("migrate", Condition.COMPLETED),))
SERVICES = (Service("cache", image="web"), CHECKED, MIGRATE, SEED, WARM, CLIENT)


def with_jobs(hosts=1):
    cluster = cluster_of(hosts, 1, has_private_networks=True)
    for host in cluster.hosts:
        host.engine.behave("job", Behaviour(ends_after_s=1.0, exit_code=0))
        host.engine.behave("db", Behaviour(healthy_after_s=5.0))
    return cluster


def jobs_run(it):
    """Return the jobs that have started since the last call."""
    it.cluster.run(20.0)
    slots, _ = [slot for slot, _ in it.starts], it.starts.clear()
    return sorted(slot[:-2] for slot in slots if slot[:-2] in ("migrate", "seed", "warm"))


def backed_up():
    it = Scene(*SERVICES, cluster=with_jobs())
    assert jobs_run(it) == []
    return it


def test_a_duplicate_repeats_only_the_job_that_fills_a_cache_until_a_deploy_changes_another():
    it = backed_up()
    it.duplicate()
    assert jobs_run(it) == ["warm"]
    it.deploy(*SERVICES)
    assert jobs_run(it) == ["warm"]
    it.deploy(*SERVICES)
    assert jobs_run(it) == []
    it.duplicate()
    assert jobs_run(it) == ["warm"]
    it.deploy(*(replace(each, command=("new",)) if each is MIGRATE else each for each in SERVICES))
    assert jobs_run(it) == ["migrate", "warm"]


def test_a_drill_of_a_backup_repeats_no_migration_but_a_deploy_to_it_runs_a_new_one():
    it = backed_up()
    arguments = {"app": "shop", "backup": "newest", "keep": True}
    *_, report = it.cluster.operator(it.member, wait_s=300.0).command(ops.DRILL, arguments)
    assert (report["failures"], jobs_run(it)) == ([], ["warm"])
    for command, expected in ((None, []), (("new",), ["migrate"])):
        services = tuple(replace(each, command=command) if each is MIGRATE else each for each in SERVICES)
        deployed(it.cluster, it.member, Spec("shop-drill", services))
        assert jobs_run(it) == expected


def test_a_new_cluster_repeats_no_migration_and_its_clients_still_wait_for_the_database():
    new = Site(None, cluster=with_jobs(), after=backed_up())
    new.restore(**GIVEN)
    new.until(lambda: "db/1" in dict(new.starts))
    new.cluster.run(3.0)
    assert "web/1" not in dict(new.starts)
    assert (jobs_run(new), new.status()["state"]) == (["warm"], "whole")


@pytest.mark.parametrize("is_replicated", [False, True])
def test_a_job_that_has_no_container_gets_its_data_and_is_backed_up_again(is_replicated):
    services = (DB, replace(SEED, mounts=BARE.mounts))
    if is_replicated:
        services = (WITH_HISTORY, replace(SEED, replicate=WITH_HISTORY.replicate))
    old = Site(shop(*services), cluster=with_jobs(2))
    parts = [(row["name"], row["slots"]) for row in old.backup()["parts"]]
    new = Site(None, cluster=with_jobs(2), after=old)
    new.restore(**GIVEN)
    assert (jobs_run(new), new.is_restored()) == ([], True)
    assert [(row["name"], row["slots"]) for row in new.backup()["parts"]] == parts
    assert jobs_run(new) == []


def test_a_restore_in_place_does_not_repeat_the_migration_of_an_older_version():
    it = backed_up()
    settled(it.cluster, shop(*(replace(each, command=("new",)) if each.is_job else each for each in SERVICES)))
    it.restore()
    assert (jobs_run(it), it.status()["state"]) == (["warm"], "whole")


def test_a_job_that_had_not_completed_at_the_backup_runs_on_its_data():
    it = Site(shop(CHECKED), cluster=with_jobs())
    it.member.engine.behave("job", Behaviour(ends_after_s=1.0, exit_code=1))
    deployed(it.cluster, it.member, shop(CHECKED, MIGRATE))
    assert jobs_run(it) == ["migrate"]
    list(it.cluster.operator(it.member, wait_s=120.0).command(ops.BACKUP, {"app": "shop"}))
    new = Site(None, cluster=with_jobs(), after=it)
    new.restore(**GIVEN)
    assert jobs_run(new) == ["migrate"]


def test_a_drill_of_a_copy_or_a_snapshot_repeats_no_migration_like_a_failover():
    job = replace(MIGRATE, depends_on=(Dependency("db"),))
    it = Past(shop(WITH_HISTORY, job))
    it.starts.clear()
    *_, report = it.cluster.operator(it.home, wait_s=300.0).command(ops.DRILL, {"app": "shop"})
    assert (report["failures"], jobs_run(it)) == ([], [])
    settled(it.cluster, shop(WITH_HISTORY, replace(job, command=("new",))))
    it.cluster.run(10.0)
    for field, generation in (("before_jobs", 1), ("id", 2)):
        assert (it.drill(it.marked(field)[0]["id"])["generation"], jobs_run(it)) == (generation, [])


def test_a_backup_does_not_claim_to_have_stopped_a_finished_job():
    assert [row["slot"] for row in backed_up().backup()["stopped"]] == ["db/1"]


def test_the_first_deploy_to_a_duplicate_does_not_list_the_settings_that_isolate_it():
    it = Scene(DB, report := replace(JOB, is_job=False, name="report", schedule="0 3 * * *"), cluster=with_jobs())
    it.duplicate()
    spec = Spec(NAME, (replace(DB, environment=(("STAGE", "1"),)), report))
    plan = {row["service"]: row["detail"] for row in it.on_duplicate("deploy", spec=to_json(spec))["changes"]}
    assert plan == {
        "": "no longer isolated",
        "db": "no longer isolated; environment +STAGE",
        "report": "no longer isolated; replicas 0 -> 1; schedule none -> 0 3 * * *",
    }
