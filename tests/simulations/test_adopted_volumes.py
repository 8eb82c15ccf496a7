"""Anonymous volumes that were taken over from Docker Compose have a home. A deploy warns about all others."""

from dataclasses import replace

import pytest

from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.runtime.other_containers import OtherMount
from gary.spec import Mount, MountType, Partition, Service, to_json
from gary.spec.caches import as_cache
from simulations.faults.replication import OFTEN
from tests.simulations.support import cluster_of, is_whole, long, replace_with_release, soak
from tests.simulations.test_from_compose import ANONYMOUS, VOLUME, composed, shop

DB = Service("db", image="db")
OLD = "0.16.0"
HOME, OTHERS, ALL = slice(2, 3), slice(0, 2), slice(0, 3)


class Shop:
    """``db`` was taken over on ``home``. Its only volume is one that its image declares."""

    def __init__(self, *services, hosts=3, release=""):
        self.cluster = cluster = cluster_of(hosts, 1, has_private_networks=True)
        self.at, self.other, *_, self.home = cluster.hosts
        cluster.registry.volumes["db"] = ("/db",)
        self.home.projects.containers = [composed("db", OtherMount("/db", volume=ANONYMOUS)), composed("web")]
        if release:
            self.install(release, *cluster.hosts)
        self.plan = self.deploy(*services, take_over=True)
        self.settle()
        self.first_run = self.seen()[0]

    def install(self, release, *hosts):
        for host in hosts:
            if release:
                replace_with_release(self.cluster, host, release)
            else:
                host.release = ""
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


def test_the_slot_waits_for_its_host_for_any_length_of_time():
    it = Shop(DB, Service("web", image="web"))
    for plan in (it.plan, it.deploy(dry_run=True)):
        assert plan["host_loss"] == [{"service": "db", "outcome": "waits"}]
        assert "'partition: heal' if they are only a cache" in plan["warnings"][0]
    assert [(row["source"], row["node"]) for row in it.ask("status")["data"]] == [("anonymous volumes", it.home.node)]
    assert [row["places"] for row in it.ask("placement")["slots"]] == [[it.home.node], []]
    assert "shop/db/1 would be left behind" in str(it.cluster.command(it.home, "leave", {}).error)
    it.switch_off(it.home)
    for host in it.cluster.live():
        it.cluster.driver.skip_time(host, 2 * FORGET_AFTER_S)
    it.cluster.run(70.0)
    assert "web/1" in it.cluster.running()
    it.check_held_until_start_of(it.home)


@pytest.mark.long
@pytest.mark.parametrize(("is_stopped", "release"), [(False, ""), (True, ""), (False, OLD)])
def test_a_move_takes_the_home_along(is_stopped, release):
    it = Shop()
    it.install(release, it.other)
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
    it.at = next(host for host in it.cluster.hosts if not host.agent.deployments)
    it.ask("remove")
    it.cluster.run(10.0)
    it.install("", *it.cluster.hosts)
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


@pytest.mark.parametrize(
    ("upgraded", "is_stopped"),
    [long(HOME, False), long(OTHERS, False), long(ALL, True), soak(HOME, True), soak(OTHERS, True), soak(ALL, False)],
)
def test_a_take_over_by_the_last_release_gets_its_home_at_the_upgrade(upgraded, is_stopped):
    it = Shop(release=OLD)
    if is_stopped:
        it.ask("stop")
        it.settle()
    before = it.cluster.started()
    it.install("", *it.cluster.hosts[upgraded])
    it.settle()
    assert it.cluster.started() == before
    it.switch_off(it.home)
    if is_stopped:
        it.ask("start")
        it.cluster.run(10.0)
    it.check_held_until_start_of(it.home)


@pytest.mark.long
def test_a_volume_that_compose_never_had_gets_no_home():
    it = Shop(DB, Service("web", image="web"))
    it.deploy(DB, Service("web", image="db"))
    it.settle()
    assert it.ask("status")["anonymous_data"] == ["web"]


def warned(cluster, *services, **more):
    artifacts = LocalArtifacts(upload=lambda *_: None, progress=lambda _: None)
    answer = cluster.operator(cluster.hosts[0]).deploy({"spec": to_json(shop(*services)), **more}, artifacts)
    return [warning.split()[0] for warning in answer["warnings"] if "starts EMPTY" in warning]


def test_a_plan_warns_about_the_anonymous_volumes_that_would_be_left_behind():
    cluster = cluster_of(3, 1)
    cluster.registry.volumes["db"] = ("/db",)
    listed = Service("listed", image="web", mounts=(Mount(MountType.VOLUME, "", "/a"),))
    safe = (
        as_cache(replace(listed, name="cache")),
        replace(listed, name="held", partition=Partition.HOLD),
        replace(DB, name="named", mounts=(VOLUME,), partition=Partition.HOLD),
        replace(DB, name="memory", mounts=(Mount(MountType.TMPFS, "", "/db"),)),
    )
    assert warned(cluster, DB, listed, *safe) == ["listed"]  # No engine has the image yet.
    cluster.run(10.0)
    assert cluster.answer(cluster.hosts[0], "status", {"app": "shop"})["anonymous_data"] == ["db", "listed"]
    assert warned(cluster, DB, listed, *safe, dry_run=True) == ["db", "listed"]
