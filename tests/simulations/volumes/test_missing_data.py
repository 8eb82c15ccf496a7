"""A service waits while the disk lacks its data, whatever the document says."""

from dataclasses import replace

import pytest

from gary.core.io.effects import CreateContainer, StartContainer
from gary.model.errors import CommandError
from gary.runtime.memory import Behaviour
from gary.spec import Mode, Mount, MountType, Partition
from gary.spec.host_data import EMPTY
from gary.spec.limits import CREATE_HOST_PATH
from simulations.checkers.base import Checker
from simulations.content.directories import TMPFS
from tests.simulations.disk_changes import delete, unmount
from tests.simulations.replicated import OFTEN
from tests.simulations.support import app, asked, cluster_of, growth, long, settled

VOLUME = Mount(MountType.VOLUME, "data", "/data")
PATH = Mount(MountType.BIND, "/mnt/disk", "/data")
RELATIVE = Mount(MountType.BIND, f"{TMPFS}/site", "/data", beside="site")
ANONYMOUS = Mount(MountType.VOLUME, "", "/data")


def database(mount=VOLUME, **more):
    return app(1, **{"mounts": (mount,), "partition": Partition.HOLD if mount.source else Partition.HEAL, **more})


class Shop:
    def __init__(self, spec=None, hosts=2):
        self.cluster = cluster_of(hosts, 1)
        for host in self.cluster.hosts:
            host.files.own[PATH.source], host.data.disks = EMPTY, {PATH.source}
        settled(self.cluster, spec or database())
        (self.home,) = (host for host in self.cluster.hosts if host.data.contents)
        self.other = next((host for host in self.cluster.hosts if host is not self.home), self.home)
        (self.key,) = self.home.data.contents

    def do(self, operation, **arguments):
        *_, answer = asked(self.cluster, self.other, operation, {"app": "shop", **arguments})
        self.cluster.run(5.0 * (operation != "status"))
        return answer

    def deploy(self, spec):
        assert self.cluster.deploy(self.other, spec).error is None
        self.cluster.run(8.0)

    def problems(self):
        status = self.do("status")
        return {each["code"]: each for each in (*status.get("problems", ()), *status.get("other_problems", ()))}

    def waits(self):
        return not self.cluster.running() and "data_missing" in self.problems()

    def serves(self):
        return self.cluster.run_until(lambda: self.cluster.running() and self.do("status")["state"] == "whole", 30.0, 1)

    def pruned(self):
        self.do("stop")
        restore = delete(self.home, self.key)
        self.do("start")
        return restore


@pytest.mark.parametrize("mount", [VOLUME, long(PATH), long(ANONYMOUS)])
def test_a_service_whose_data_was_deleted_waits_until_an_empty_start_is_accepted(mount):
    it = Shop(database(mount))
    it.pruned()
    assert it.waits()
    (problem,) = it.problems().values()
    assert problem["node_name"] == it.home.name
    assert it.key in problem["cause"]
    assert problem["fix"].endswith("gary accept shop/web/1 --empty")
    assert not growth(it.cluster, 20.0)
    with pytest.raises(CommandError, match="is missing"):
        it.do("accept", slot="web/1")
    assert it.waits()
    assert it.do("accept", slot="web/1", empty=True)["accepted"][0]["code"] == "data_missing"
    assert it.serves()
    assert not it.problems()
    assert (PATH.source in it.home.files.own, len(it.home.data.contents[it.key])) == (True, 1)


@pytest.mark.long
@pytest.mark.parametrize(
    "mount",
    [RELATIVE, replace(RELATIVE, source="/srv/site", flags=(CREATE_HOST_PATH,))],
    ids=["in memory", "create_host_path"],
)
def test_a_relative_mount_that_is_not_created_again_is_missing_data(mount):
    it = Shop(database(mount))
    restore = it.pruned()
    assert it.waits()
    restore()
    assert it.serves()
    assert "data_missing" not in it.problems()
    it.do("accept", slot="web/1")
    it.pruned()
    assert it.waits()
    assert not growth(it.cluster, 10.0)
    assert it.do("accept", slot="web/1", empty=True)["accepted"][0]["code"] == "data_missing"
    assert it.serves()
    assert not it.problems()


@pytest.mark.long
def test_a_healthy_replica_does_not_show_why_an_earlier_start_failed():
    it = Shop()
    it.do("stop")
    it.home.engine.behave(database().services[0].image, Behaviour(refusal="no such device"))
    it.do("start")
    it.cluster.run(30.0)
    assert "no such device" in it.do("status")["slots"][0]["reason"]
    it.home.engine.behave(database().services[0].image, Behaviour())
    assert it.cluster.run_until(lambda: it.do("status")["state"] == "whole", 90.0, 1)
    assert it.do("status")["slots"][0]["reason"] == ""


@pytest.mark.long
def test_a_global_service_waits_too():
    it = Shop(database(mode=Mode.GLOBAL), hosts=1)
    it.pruned()
    assert it.waits()


def test_a_service_starts_by_itself_when_its_disk_is_mounted_after_the_boot():
    it = Shop(database(PATH))
    it.cluster.kill(it.home)
    mount = unmount(it.home, it.key)
    it.cluster.start(it.home)
    it.cluster.run(10.0)
    assert it.waits()
    assert "another, empty directory" in it.problems()["data_missing"]["cause"]
    mount()
    assert it.serves()
    assert not it.problems()


@pytest.mark.long
def test_files_in_the_mount_point_of_a_missing_disk_are_used_only_if_the_operator_chooses_them():
    it = Shop(database(PATH))
    files = it.home.data.contents[it.key]
    it.do("stop")
    unmount(it.home, it.key)
    it.home.data.contents[it.key] = files
    it.do("start")
    assert it.waits()
    assert it.problems()["data_missing"]["fix"].endswith("gary accept shop/web/1")
    it.do("accept", slot="web/1")
    assert it.serves()
    assert not it.problems()


@pytest.mark.long
def test_a_prune_just_before_the_container_is_created_is_noticed():
    it = Shop()
    it.do("stop")
    for container in it.home.engine.present(it.cluster.clock.now):  # As ``docker system prune`` does.
        it.home.engine.stop(container.id, 0.0, it.cluster.clock.now)
    it.cluster.driver.engine_changed(it.home)
    it.cluster.run(1.0)

    class Prune(Checker):
        watches = (CreateContainer, StartContainer)

        def performs(self, cluster, host, effect):
            delete(host, it.key)

    it.cluster.watch(Prune())
    it.do("start")
    assert it.waits()


@pytest.mark.long
def test_data_that_was_restored_by_hand_is_used_and_reported_until_it_is_accepted():
    it = Shop()
    it.pruned()()
    assert it.serves()
    it.cluster.restart(it.home)
    it.cluster.run(5.0)
    assert list(it.problems()) == ["data_replaced"]
    it.do("accept", slot="web/1")
    assert not it.problems()


@pytest.mark.long
@pytest.mark.parametrize("is_pruned", [False, True])
def test_a_program_may_empty_its_own_volume(is_pruned):
    it = Shop()
    it.home.data.contents[it.key] = ()
    it.do("stop")
    if is_pruned:
        delete(it.home, it.key)
    it.do("start")
    assert it.serves()
    assert not it.problems()


@pytest.mark.long
def test_a_cache_may_start_empty():
    it = Shop(database(partition=Partition.HEAL), hosts=1)
    it.pruned()
    assert it.serves()


@pytest.mark.long
@pytest.mark.parametrize("change", [delete, unmount])
def test_a_deploy_after_a_removal_starts_without_deleted_data_but_waits_for_an_unmounted_disk(change):
    it = Shop(database(PATH))
    it.do("remove")
    change(it.home, it.key)
    it.deploy(database(PATH))
    assert it.serves() if change is delete else it.waits()


@pytest.mark.long
def test_a_directory_that_disappears_under_a_running_service_is_reported():
    it = Shop(database(PATH))
    unmount(it.home, it.key)
    it.cluster.run(65.0)
    assert it.cluster.running()
    assert (it.do("status")["state"], list(it.problems())) == ("degraded", ["data_missing"])


@pytest.mark.long
def test_an_empty_mount_point_is_neither_moved_nor_replicated():
    it = Shop(database(PATH), hosts=3)
    mount = unmount(it.home, it.key)
    it.home.data.contents[it.key] = ()
    with pytest.raises(CommandError, match="another, empty directory"):
        it.do("move", slot="web", to=it.other.name)
    it.deploy(database(PATH, replicate=OFTEN))
    assert not any(store.live for store in it.home.data.stores.values())
    mount()
    it.cluster.run(65.0)
    assert it.serves()
    assert [len(store.live.contents[it.key]) for store in it.home.data.stores.values()] == [2]


@pytest.mark.long
def test_the_directories_that_gary_replaces_itself_are_no_problem():
    it = Shop(hosts=3)
    for host in (it.other, it.home):
        it.do("move", slot="web", to=host.name)
        assert it.cluster.run_until(lambda host=host: it.cluster.running() == {"web/1": [host.name]}, 30.0)
        assert it.serves()
    delete(it.other, it.key)
    for replicate in (OFTEN, None):
        it.deploy(database(replicate=replicate))
        assert it.serves()
    assert not it.problems()
    it.pruned()
    assert it.waits()


@pytest.mark.long
def test_exported_data_is_watched_while_no_service_mounts_it():
    it = Shop(hosts=3)
    for spec in (database(replicate=OFTEN), app(1)):
        it.deploy(spec)
    delete(it.home, it.key)
    it.deploy(database())
    assert "data_missing" in it.problems()
    assert it.key not in it.home.data.contents
