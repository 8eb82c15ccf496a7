"""Tests that a deploy never chooses silently between two sets of data, and that a service gets the chosen one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState
from gary.runtime.other_containers import OtherMount, OtherVolume
from gary.spec import Mount, MountType, Partition, Spec, to_json
from gary.spec.host_data import EMPTY, UNKNOWN
from gary.spec.limits import CREATE_HOST_PATH
from simulations.content.host_data import Run, mount_key
from simulations.faults.replication import OFTEN
from tests.simulations.deploy.test_from_compose import ANONYMOUS, DB, VOLUME, composed, on
from tests.simulations.support import asked, cluster_of

DIRECTORY = Mount(MountType.BIND, "/srv/shop/data", "/data", beside="data")
PATH = Mount(MountType.BIND, "/srv/shop/data", "/data", flags=(CREATE_HOST_PATH,))
NAMED = replace(VOLUME, external_name="shop_data")
long, soak = pytest.mark.long, pytest.mark.soak


class World:
    """Three hosts. Each deploy, and Compose, leaves a mark in the data at ``/data``."""

    def __init__(self, mount=VOLUME, *others, cluster=None):
        self.cluster = cluster or cluster_of(3, 1, has_private_networks=True)
        self.first, self.second, self.third = self.cluster.hosts
        self.mount, self.others = mount, others

    def spec(self, name="shop", replicate=None, at=None):
        partition = Partition.FAILOVER if replicate and not at else Partition.HOLD
        db = replace(DB, mounts=(self.mount, *self.others), replicate=replicate, partition=partition)
        return Spec(name, (replace(db, constraints=on(at) if at else ()),))

    def ask(self, operation, **arguments):
        return list(asked(self.cluster, self.host() or self.cluster.live()[0], operation, arguments))[-1]

    def deploy(self, mark, *args, at=None, **more):
        answer = self.ask("deploy", spec=to_json(self.spec(*args, at=at)), **more)
        self.settle()
        contents, key = self._data()
        contents[key] = (*contents[key], Run(mark, "", self.cluster.clock.now))
        return " ".join((*answer["notes"], *answer["warnings"]))

    def refusal(self, *args, at=None, **more):
        with pytest.raises(CommandError) as raised:
            self.ask("deploy", spec=to_json(self.spec(*args, at=at)), **more)
        return f"{raised.value.message}\n{raised.value.hint}"

    def settle(self):
        self.cluster.run(8.0)
        assert self.cluster.run_until(self.host, 90.0, 0.5)

    def remove(self, name="shop"):
        self.ask("remove", app=name)
        assert self.cluster.run_until(lambda: not any(host.agent.deployments for host in self.cluster.live()), 30.0)
        self.cluster.run(3.0)

    def move(self, name="shop"):
        target = self.other()
        self.ask("move", app=name, slot="db/1", to=target.name)
        assert self.cluster.run_until(lambda: self.host() is target, 60.0, 0.5)
        self.settle()

    def compose(self, host, *, stays=False, path=DIRECTORY.source):
        key = path if self.mount.beside else "shop_data"
        host.data.contents[key] = (*host.data.contents.get(key, ()), Run("compose", "", self.cluster.clock.now))
        if self.mount.beside:
            host.files.own[key], mount = UNKNOWN, OtherMount("/data", path=key)
        else:
            host.projects.volumes, mount = [OtherVolume(key, "shop", "data")], OtherMount("/data", volume=key)
        host.projects.containers = [composed("db", mount)] if stays else []
        self.cluster.run(1.0)

    def host(self):
        return next((host for host in self.cluster.live() if self._running(host)), None)

    def other(self):
        return self.cluster.hosts[self.cluster.hosts.index(self.host()) - 1]

    def marks(self):
        contents, key = self._data()
        return [run.host for run in contents[key] if not run.slot]

    def kept(self):
        """Return the marks in ordinary volumes and paths."""
        copies = (runs for host in self.cluster.hosts for runs in (*host.data.set_aside, *host.data.contents.values()))
        return {run.host for runs in copies for run in runs}

    def _running(self, host):
        return [each for each in host.engine.present(self.cluster.clock.now) if each.state is ContainerState.RUNNING]

    def _data(self):
        host = self.host()
        request = host.data.requests[self._running(host)[0].id]
        key = mount_key(request, request.service.mounts[0])
        return host.data.contents_for(request, key), key


IN_CI = [
    (DIRECTORY, OFTEN, True, "compose", None),
    (VOLUME, OFTEN, True, "trial", OFTEN),
    (VOLUME, OFTEN, False, "take-over", OFTEN),
    (VOLUME, None, False, "compose", None),
]
CHOICES = [
    (mount, trial, is_same_host, choice, replicate)
    for mount in (VOLUME, DIRECTORY)
    for trial, is_same_host in ((OFTEN, True), (OFTEN, False), (None, False))
    for choice in ("trial", "compose", "take-over")
    for replicate in (None, OFTEN)
]


@pytest.mark.parametrize(
    ("mount", "trial", "is_same_host", "choice", "replicate"),
    [pytest.param(*each, marks=long if each in IN_CI else soak) for each in CHOICES],
)
def test_the_chosen_data_is_used_for_good_and_the_other_is_kept(mount, trial, is_same_host, choice, replicate):
    world, takes_over = World(mount), choice == "take-over"
    world.deploy("trial", "shop", trial)
    home, host = world.host(), world.host() if is_same_host else world.other()
    world.remove()
    world.compose(host, stays=takes_over)
    labels = {"trial": home.name + (":shop" if trial else ""), "compose": host.name}

    said = world.refusal("shop", replicate, take_over=takes_over)
    assert all(f"[{label}]" in said and f"--use-data {label}" in said for label in labels.values())
    assert said.count("95.4 MiB, last written") == 2

    chosen, other = ("trial", "compose") if choice == "trial" else ("compose", "trial")
    world.deploy("chosen", "shop", replicate, take_over=takes_over, use_data=[labels[chosen]])
    assert world.marks() == [chosen, "chosen"]
    world.deploy("replicated", "shop", OFTEN)
    world.cluster.run(OFTEN.every_s + 5.0)
    world.cluster.kill(lost := world.host())
    world.settle()
    world.cluster.start(lost)
    world.cluster.run(15.0)
    world.remove()
    world.deploy("again")
    assert world.marks() == [chosen, "chosen", "replicated", "again"]
    assert other in world.kept()


@long
@pytest.mark.parametrize("trial", [None, OFTEN])
def test_a_take_over_compares_composes_directory_with_that_of_another_checkout(trial):
    world = World(DIRECTORY)
    world.deploy("trial", "shop", trial)
    home = world.host()
    world.remove()
    world.compose(home, stays=True, path="/opt/shop/data")
    assert f"[{home.name}:shop]" in world.refusal(take_over=True)
    world.deploy("gary", "shop", trial, take_over=True, use_data=[home.name])
    assert world.marks() == ["compose", "gary"]


@long
@pytest.mark.parametrize("is_same_host", [False, True])
def test_a_take_over_gets_no_anonymous_volume_from_a_trial(is_same_host):
    world = World(Mount(MountType.VOLUME, "", "/data"))
    world.deploy("trial", "shop", OFTEN)
    host = world.host() if is_same_host else world.other()
    world.remove()
    host.projects.containers = [composed("db", OtherMount("/data", volume=ANONYMOUS))]
    assert "the anonymous data of db (95.4 MiB" in world.refusal(take_over=True)
    world.deploy("gary", "shop", OFTEN, take_over=True, use_data=[host.name])
    assert world.marks() == ["gary"]


@pytest.mark.parametrize("mount", [VOLUME, pytest.param(DIRECTORY, marks=long)])
def test_the_copy_that_a_move_has_left_counts_only_once_something_has_written_to_it(mount):
    world = World(mount)
    world.compose(world.third)
    world.deploy("gary")
    world.move()
    world.remove()
    world.cluster.restart(world.third)
    world.cluster.run(8.0)
    assert world.third.name not in world.deploy("again")
    world.compose(world.third)
    world.deploy("later")
    world.remove()
    assert f"[{world.third.name}]" in world.refusal()


def test_composes_continuation_after_an_export_needs_no_choice():
    world = World()
    world.deploy("gary", "shop", OFTEN)
    home = world.host()
    world.remove()
    world.ask("export_data", application="shop")
    world.compose(home, stays=True)
    assert "shop_data" not in world.deploy("again", take_over=True)
    assert world.marks() == ["gary", "compose", "again"]


def test_a_first_deploy_describes_the_data_of_several_hosts():
    world = World()
    world.compose(world.second)
    world.compose(world.third)
    assert f"shop_data on {world.second.name} (95.4 MiB, last written 2 s ago)" in world.refusal()
    assert "has no data that this deploy could use" in world.refusal(use_data=[world.first.name])
    world.deploy("gary", use_data=[world.third.name])
    assert world.host() is world.third


@pytest.mark.parametrize("replicate", [None, OFTEN])
def test_a_new_name_starts_empty_and_is_told_how_to_get_the_data(replicate):
    world = World()
    world.deploy("shop", "shop", replicate, at=world.third)
    assert "shop_data" not in str(world.ask("deploy", spec=to_json(world.spec("new")), dry_run=True))
    world.remove()
    assert "set 'name: shop_data' on the volume data, or deploy with --name shop" in world.deploy("x", "new", replicate)
    assert world.marks() == ["x"]
    world.mount = NAMED
    world.deploy("new", "new", replicate)
    assert world.marks() == ["shop", "new"]


@long
@pytest.mark.parametrize("mount", [NAMED, pytest.param(DIRECTORY, marks=soak)])
@pytest.mark.parametrize("first", [None, OFTEN])
@pytest.mark.parametrize("second", [None, OFTEN])
def test_renaming_there_and_back_keeps_the_newest_data(mount, first, second):
    world, names = World(mount), ["shop", "new", "shop"]
    for count, name in enumerate(names, 1):
        said = world.deploy(name, name, first if name == "shop" else second)
        assert world.marks() == names[:count]
        assert count == 1 or not any(word in said for word in ("empty", "older", "starts without"))
        if count < len(names):
            world.move(name)
            world.remove(name)


def test_replicated_data_is_not_taken_from_a_deployed_application_nor_by_a_dry_run_nor_from_a_lost_host():
    world = World(NAMED)
    world.deploy("shop", "shop", OFTEN)
    home = world.host()
    assert f"another application still runs with shop_data on {home.name}" in world.refusal("new")
    world.remove()
    assert "is exported first" in str(world.ask("deploy", spec=to_json(world.spec("new")), dry_run=True))
    assert "shop" not in world.kept()
    world.cluster.kill(home)
    world.cluster.run(20.0)
    assert f"on {home.name} (the host has not answered)" in world.refusal("new")


@long
def test_the_export_of_a_renamed_application_does_not_replace_a_chosen_directory():
    world = World(DIRECTORY, replace(NAMED, target="/other"))
    world.deploy("trial", "shop", OFTEN)
    home = world.host()
    world.remove()
    world.compose(home)
    assert "db starts on shop_data in the replicated storage" in world.deploy("new", "new", use_data=[home.name])
    assert world.marks() == ["compose", "new"]


def test_a_key_with_the_role_deploy_learns_nothing_of_other_data_and_cannot_choose():
    world, key = World(), KeyPair(b"k" * 32)
    world.deploy("trial", "shop", OFTEN)
    world.remove()
    world.compose(world.third)
    world.ask("grant_cluster", operator=world.cluster.operator(world.first, key).credential(""), role="deploy")
    world.cluster.run(3.0)
    operator = world.cluster.operator(world.first, key, key_socket=True)

    def plan(name, **more):
        return str(list(operator.command(ops.DEPLOY, {"spec": to_json(world.spec(name)), "dry_run": True, **more})))

    assert "shop" not in plan("new")
    with pytest.raises(CommandError, match=r"db could start on different data$"):
        plan("shop")
    with pytest.raises(CommandError, match="needs the role admin"):
        plan("shop", use_data=[world.third.name])


@pytest.mark.parametrize("mount", [PATH, pytest.param(NAMED, marks=long)])
@pytest.mark.parametrize("replicate", [None, pytest.param(OFTEN, marks=long)])
def test_a_new_name_that_only_reads_the_data_stays_with_it(mount, replicate):
    world = World(mount)
    world.deploy("shop", "shop", replicate, at=world.third)
    world.remove()
    world.mount = replace(mount, read_only=True)
    assert "db starts on" in world.deploy("new", "new")
    assert world.marks() == ["shop", "new"]
    with pytest.raises(CommandError, match="only mounted read-only"):
        world.move("new")


@long
@pytest.mark.parametrize("source", ["/srv/shop", "/srv/shop/data/db"])
def test_a_new_name_is_told_of_data_inside_or_around_its_path(source):
    world = World(PATH)
    world.deploy("shop", at=world.third)
    world.remove()
    world.mount = replace(PATH, source=source)
    plan = world.ask("deploy", spec=to_json(world.spec("new")), dry_run=True)
    assert f"without /srv/shop/data, which a removed application has left on {world.third.name}" in str(plan)


def test_a_removal_lists_the_kept_data_and_a_new_name_is_told_that_anonymous_volumes_stay_behind():
    world = World(NAMED, Mount(MountType.VOLUME, "", "/bare"))
    world.deploy("shop", at=world.third)
    kept = world.ask("remove", app="shop")["kept_data"]
    assert kept == [{"node_name": world.third.name, "names": ["data", "the anonymous volumes of db/1"]}]
    world.cluster.run(8.0)
    plan = world.ask("deploy", spec=to_json(world.spec("new")), dry_run=True, use_data=[world.third.name])
    assert "anonymous volumes (/bare of db)" in str(plan["warnings"])


def test_a_deploy_does_not_name_another_application_for_the_key_of_its_volume():
    world = World()
    world.third.projects.volumes = [OtherVolume("blog_data", "blog", "data", deployment="b" * 32)]
    assert "blog" not in str(world.ask("deploy", spec=to_json(world.spec()), dry_run=True))


@long
def test_the_copies_from_before_an_export_are_not_blamed_on_a_failover():
    world = World()
    world.deploy("first", "shop", OFTEN)
    world.remove()
    world.ask("export_data", application="shop")
    world.deploy("second", "shop", OFTEN)
    said = str(world.ask("snapshots", app="shop", slot="db/1"))
    assert "earlier data that the service no longer uses" in said
    assert "lost out" not in said


@long
def test_a_directory_that_appears_at_a_replicated_path_is_reported():
    world = World(mount := DIRECTORY)
    world.deploy("gary", "shop", OFTEN)
    files = world.host().files.own

    def after(*operations):
        for operation in operations:
            world.ask(operation, app="shop")
            world.cluster.run(6.0)
        problems = world.ask("status", app="shop").get("other_problems", ())
        return " ".join(each["cause"] for each in problems if each["code"] == "data_ignored")

    assert not after("stop", "start")
    files[mount.source] = EMPTY
    world.cluster.run(65.0)
    assert "created the empty directory /srv/shop/data" in after()
    world.ask("accept", app="shop", slot="db/1")
    assert not after("stop")
    files[mount.source] = UNKNOWN
    assert "put files into /srv/shop/data" in after("start")
    del files[mount.source]
    assert not after("stop")


@long
@pytest.mark.parametrize("has_moved", [False, pytest.param(True, marks=soak)])
def test_a_deploy_on_a_clock_that_was_ahead_hides_no_later_data_and_outranks_no_later_deploy(has_moved):
    def clock():
        return next(iter(world.host().agent.deployments.values())).state.first_clock

    world = World()
    for host in world.cluster.hosts:
        host.wall_skew_s = 86_400.0
    world.deploy("trial")
    before, other = clock(), world.host() if has_moved else world.other()
    if has_moved:
        world.move()
    world.remove()
    for host in world.cluster.hosts:
        host.wall_skew_s = 0.0
    world.compose(other)
    assert "could start on different data" in world.refusal()
    world.deploy("chosen", use_data=[other.name])
    assert (world.marks()[-2:], clock() > before) == (["compose", "chosen"], True)
