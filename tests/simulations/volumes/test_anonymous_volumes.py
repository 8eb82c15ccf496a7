"""An anonymous volume gives its slot a home, unless the service leaves it unwritten."""

from dataclasses import replace

import pytest

from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.core.deployments.volumes.anonymous_volumes import SETTLE_S, WATCH_S
from gary.runtime.other_containers import OtherMount
from gary.spec import Mount, MountType, Partition, RestartCondition, RestartPolicy, Service, to_json
from gary.spec.caches import as_cache
from simulations.content.host_data import Run
from simulations.faults.replication import OFTEN
from tests.simulations.deploy.test_from_compose import ANONYMOUS, VOLUME, composed, shop
from tests.simulations.support import cluster_of, is_whole

DB = Service("db", image="db")


class Shop:
    """``db`` runs on ``home``. Its only volume is one that its image declares."""

    def __init__(self, *services, hosts=3, take_over=False, writes=True):
        self.cluster = cluster = cluster_of(hosts, 1, has_private_networks=True)
        self.at, *_, last = cluster.hosts
        cluster.registry.volumes["db"] = ("/db",)
        cluster.registry.not_writing.update(() if writes else ["db"])
        if take_over:
            last.projects.containers = [composed("db", OtherMount("/db", volume=ANONYMOUS))]
        self.plan = self.deploy(*services, **({"take_over": True} if take_over else {}))
        self.settle()
        self.home = self.host
        self.hosts = [*(host for host in cluster.hosts if host is not self.home), self.home]
        self.at, self.other, *_ = self.hosts
        self.first_run = self.seen()[0] if writes else None

    def write(self, host):
        (key,) = host.data.contents
        host.data.contents[key] += (Run(host.name, "db/1", self.cluster.clock.now),)
        self.first_run = host.name, self.cluster.clock.now

    def problems(self):
        status = self.ask("status")
        return [row["code"] for row in (*status["problems"], *status.get("other_problems", ()))]

    def skip_weeks(self):
        for host in self.cluster.live():
            self.cluster.driver.skip_time(host, 2 * FORGET_AFTER_S)
        self.cluster.run(70.0)

    def restart(self, *hosts):
        for host in hosts:
            self.cluster.restart(host)
            self.cluster.run(3.0)

    def ask(self, operation, **arguments):
        return self.cluster.answer(self.at, operation, {"app": "shop", **arguments})

    def deploy(self, *services, **more):
        return self.cluster.answer(self.at, "deploy", {"spec": to_json(shop(*services or (DB,))), **more})

    def settle(self):
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.at), 90.0, 1.0), self.ask("status")
        self.cluster.run(2.0)

    @property
    def host(self):
        (name,) = self.cluster.running()["db/1"]
        return next(host for host in self.cluster.hosts if host.name == name)

    def seen(self):
        """Return the runs whose writes the running container has in its anonymous volume."""
        data, running = self.host.data, self.cluster.started()
        (request,) = (each for id, each in data.requests.items() if id in running and each.labels.slot == "db/1")
        key = f"{request.labels.deployment}:db/1:/db"
        return [(run.host, run.started_s) for run in data.contents_for(request, key)[key]]

    def switch_off(self, host):
        self.cluster.kill(host)
        self.at = self.cluster.live()[0] if self.at is host else self.at
        self.cluster.run(25.0)

    def check_held_until_start_of(self, host):
        assert "db/1" not in self.cluster.running()
        assert [row["state"] for row in self.ask("status")["slots"] if row["slot"] == "db/1"] == ["held"]
        self.cluster.start(host)
        self.settle()
        assert (self.host, self.seen()[0]) == (host, self.first_run)

    def check_outage(self):
        self.switch_off(host := self.host)
        self.check_held_until_start_of(host)
        assert self.problems() == []


@pytest.mark.parametrize("take_over", [False, True])
def test_the_slot_waits_for_its_host_for_any_length_of_time(take_over):
    it = Shop(DB, Service("web", image="web"), take_over=take_over)
    for plan in (it.deploy(dry_run=True), *[it.plan] * take_over):
        assert plan["host_loss"] == [{"service": "db", "outcome": "waits"}]
        assert "'partition: heal' if they are only a cache" in plan["warnings"][0]
    assert it.ask("status")["bound_by_anonymous_volumes"] == ["db"]
    assert [(row["source"], row["node"]) for row in it.ask("status")["data"]] == [("anonymous volumes", it.home.node)]
    assert [row["places"] for row in it.ask("placement")["slots"]] == [[it.home.node], []]
    assert "shop/db/1 would be left behind" in str(it.cluster.command(it.home, "leave", {}).error)
    it.switch_off(it.home)
    it.skip_weeks()
    assert "web/1" in it.cluster.running()
    it.check_held_until_start_of(it.home)


@pytest.mark.long
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_move_takes_the_home_along(is_stopped):
    it = Shop()
    if is_stopped:
        it.ask("stop")
        it.settle()
    it.ask("move", slot="db/1", to=it.other.name)
    it.cluster.run(15.0)
    assert it.cluster.command(it.home, "leave", {}).error is None
    if is_stopped:
        it.ask("start")
    it.settle()
    assert it.host is it.other
    it.check_outage()


@pytest.mark.long
def test_a_released_slot_gets_a_new_home():
    it = Shop()
    it.switch_off(it.home)
    assert it.ask("release", slot="db/1")["left"][0]["sources"] == ["anonymous volumes"]
    it.settle()
    (it.first_run,) = it.seen()
    it.cluster.start(it.home)
    it.cluster.run(10.0)
    it.check_outage()


@pytest.mark.long
def test_a_node_that_abandons_the_data_can_leave():
    it = Shop()
    it.cluster.answer(it.home, "leave", {"abandon_data": True})
    it.settle()
    assert it.host is not it.home


@pytest.mark.long
def test_the_home_outlasts_edits():
    it = Shop()
    for service in (replace(DB, mounts=(VOLUME,), partition=Partition.HOLD), Service("web", image="web"), DB):
        it.deploy(service, replace=True)
        it.settle()
    it.check_outage()


@pytest.mark.long
@pytest.mark.parametrize("is_reader", [False, True])
def test_the_home_follows_a_failover_and_stays_when_replication_ends(is_reader):
    writer = Service("web", image="web", mounts=(VOLUME,), partition=Partition.HOLD) if is_reader else DB
    readers = [replace(DB, mounts=(replace(VOLUME, read_only=True),))] if is_reader else []
    it = Shop(writer, *readers)
    it.deploy(replace(writer, replicate=OFTEN, partition=Partition.FAILOVER), *readers)
    it.settle()
    it.cluster.run(15.0)
    it.switch_off(it.home)
    assert it.cluster.run_until(lambda: "db/1" in it.cluster.running(), 30.0)
    it.cluster.start(it.home)
    it.deploy(writer, *readers)
    it.settle()
    assert it.host is not it.home
    it.check_outage()


@pytest.mark.long
@pytest.mark.parametrize("is_down", [False, True])
def test_a_plain_deploy_after_a_removal_returns_to_the_data_even_through_a_node_that_never_knew_it(is_down):
    it = Shop(hosts=5)
    it.cluster.run(20.0)
    it.at = next(host for host in it.hosts if not host.agent.deployments)
    it.ask("remove")
    it.cluster.run(10.0)
    it.restart(*it.cluster.hosts)
    for host in it.cluster.hosts:
        host.timing.write_s = (0.002, 0.002) if host is it.at else (0.5, 0.5)
    if is_down:
        it.switch_off(it.home)
    it.deploy()
    it.cluster.run(20.0)
    assert [host for host in it.cluster.hosts if host.data.contents] == [it.home]
    if not is_down:
        it.switch_off(it.home)
    it.check_held_until_start_of(it.home)


@pytest.mark.long
def test_a_cache_fails_over_and_does_not_return_to_old_contents():
    it = Shop()
    before = it.cluster.started()
    it.deploy(as_cache(DB))
    it.settle()
    assert (it.cluster.started(), it.ask("status")["services"][0]["labels"]) == (before, {})
    it.switch_off(it.home)
    assert "anonymous" not in str(it.ask("status"))
    (it.first_run,) = it.seen()
    it.cluster.start(it.home)
    it.deploy(DB)
    it.settle()
    it.check_outage()


@pytest.mark.long
def test_an_unused_volume_does_not_stop_a_failover_or_change_the_document():
    it = Shop(writes=False)
    it.cluster.run(SETTLE_S)
    (deployment,) = it.home.agent.deployments.values()
    before = deployment.state
    it.cluster.run(4 * WATCH_S)
    assert deployment.state is before
    it.restart(it.home)
    assert [row["places"] for row in it.ask("placement")["slots"]] == [[]]
    assert it.deploy(dry_run=True)["host_loss"] == []
    it.switch_off(it.home)
    it.cluster.start(it.home)
    it.settle()
    it.cluster.run(10.0)
    assert it.host is not it.home
    assert (it.problems(), it.ask("status")["data"]) == ([], [])


@pytest.mark.long
@pytest.mark.parametrize("is_update", [False, True])
def test_a_volume_is_data_until_the_version_has_left_it_unwritten_for_a_while(is_update):
    it = Shop(writes=False)
    if is_update:
        it.cluster.run(SETTLE_S)
        it.deploy(replace(DB, command=("serve",)))
        it.settle()
    it.switch_off(it.home)
    it.write(it.home)
    it.skip_weeks()
    it.check_held_until_start_of(it.home)


@pytest.mark.long
def test_a_late_first_write_gives_the_slot_a_home():
    it = Shop(writes=False)
    it.cluster.run(SETTLE_S + 20.0)
    it.write(it.home)
    it.cluster.run(WATCH_S + 1.0)
    it.check_outage()


@pytest.mark.long
def test_a_program_that_writes_only_when_it_exits_gets_its_data_back_after_a_shutdown():
    it = Shop(writes=False)
    it.cluster.run(SETTLE_S)
    it.cluster.shut_down(it.home)
    assert it.cluster.run_until(lambda: it.home not in it.cluster.live(), 60.0)
    it.write(it.home)
    it.cluster.run(25.0)
    it.skip_weeks()
    it.check_held_until_start_of(it.home)


@pytest.mark.long
@pytest.mark.parametrize("has_new_data", [False, True])
def test_a_first_write_that_a_failover_has_missed_is_used_or_reported(has_new_data):
    it = Shop(writes=False)
    it.cluster.run(SETTLE_S)
    it.write(it.home)
    it.switch_off(it.home)
    if has_new_data:
        it.write(it.host)
    it.cluster.run(SETTLE_S)
    it.cluster.start(it.home)
    it.cluster.run(40.0)
    assert (it.seen()[0], it.problems()) == (it.first_run, ["data_left_behind"] * has_new_data)
    if has_new_data:
        it.ask("accept", slot="db/1")
        it.cluster.run(WATCH_S)
        assert it.problems() == []


@pytest.mark.long
def test_a_partition_starts_no_second_database():
    it = Shop()
    it.cluster.cut(it.home)
    it.cluster.run(30.0)
    assert it.cluster.running() == {"db/1": [it.home.name]}


@pytest.mark.long
def test_first_writes_on_both_sides_of_a_partition_are_reported():
    it = Shop(writes=False)
    it.cluster.run(SETTLE_S)
    it.cluster.cut(it.home)
    it.cluster.run(20.0)
    for host in (host for host in it.hosts if host.data.contents):
        it.write(host)
    it.cluster.run(WATCH_S + 1.0)
    it.cluster.heal()
    it.cluster.run(30.0)
    assert len(it.cluster.running()["db/1"]) == 1
    assert it.problems() == ["data_left_behind"]


@pytest.mark.long
def test_a_home_from_a_former_named_volume_does_not_take_the_slot_from_its_new_data():
    it = Shop(replace(DB, mounts=(VOLUME,), partition=Partition.HOLD), writes=False)
    it.deploy(DB, replace=True)
    it.cluster.run(SETTLE_S + 20.0)
    it.switch_off(it.home)
    it.write(it.host)
    it.cluster.start(it.home)
    it.cluster.run(20.0)
    assert it.host is not it.home
    it.check_outage()


def test_a_drain_moves_a_cache():
    it = Shop(as_cache(DB))
    it.cluster.answer(it.home, "drain")
    it.cluster.run(15.0)
    assert it.host is not it.home


@pytest.mark.long
@pytest.mark.parametrize(("more", "is_bound"), [({"schedule": "* * * * *"}, True), ({"is_job": True}, False)])
def test_a_scheduled_job_keeps_its_volume_and_a_job_that_runs_once_does_not(more, is_bound):
    cluster = cluster_of(2, 1)
    cluster.registry.volumes["db"] = ("/db",)
    cluster.answer(
        cluster.hosts[0],
        "deploy",
        {"spec": to_json(shop(replace(DB, restart=RestartPolicy(RestartCondition.NONE), **more)))},
    )
    cluster.run(70.0)
    assert any(host.data.contents for host in cluster.hosts)
    assert bool(cluster.answer(cluster.hosts[0], "status", {"app": "shop"})["data"]) is is_bound


def test_a_first_deploy_does_not_start_empty_beside_the_container_of_compose():
    cluster = cluster_of(2, 1)
    cluster.hosts[0].projects.containers = [composed("db", OtherMount("/db", volume=ANONYMOUS))]
    cluster.driver.engine_changed(cluster.hosts[0])
    cluster.run(1.0)
    assert "--take-over" in str(cluster.command(cluster.hosts[0], "deploy", {"spec": to_json(shop(DB))}).error)


def test_a_plan_says_which_services_wait_for_their_host_and_which_are_caches():
    listed = Service("listed", image="web", mounts=(Mount(MountType.VOLUME, "", "/a"),))
    memory = replace(DB, name="memory", mounts=(Mount(MountType.TMPFS, "", "/db"),))
    it = Shop(DB, listed, as_cache(replace(listed, name="cache")), memory)
    assert {row["service"]: row["outcome"] for row in it.plan["host_loss"]} == {"cache": "cache", "listed": "waits"}
    assert it.ask("status")["bound_by_anonymous_volumes"] == ["db", "listed"]
