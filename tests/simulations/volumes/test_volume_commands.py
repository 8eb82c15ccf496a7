"""Restores, restarts and commands on outdated hosts keep the data and the version. ``RestoreSequence`` checks that."""

from dataclasses import replace

import pytest

from tests.simulations.marked_cluster import Simulated
from tests.simulations.volumes.test_volume_habits import PLAIN, QUEUE, REPLICATED, deploy
from tests.volume_files import File
from tests.volume_restores import RestoreSequence
from tests.volume_sequences import CRASH, CUT_OFF, FAILOVER_S, HOSTS, ON_HOLD, Refused

pytestmark = pytest.mark.long


def lose_the_host_of_an_images_volume(it):
    it.power_off(deploy(it, replace(QUEUE, in_image=True))[0])
    it.wait(FAILOVER_S)


def restart(it):
    it.restart(deploy(it, PLAIN)[1])


def stop_and_start(it):
    _, other = deploy(it, PLAIN)
    it.stop(other)
    it.settle()
    it.start(other)


def prune_during_a_stop(it):
    home, other = deploy(it, PLAIN)
    it.stop(other)
    it.settle()
    it.prune(home, "restore")


def scale_with_a_volume(it):
    it.scale(deploy(it, PLAIN)[1], "db", 3)


def miss_an_upgrade(it, isolation):
    home, other = deploy(it, PLAIN)
    it.power_off(other)
    assert it.deploy(home, replace(PLAIN, version=1))
    it.wait(8)
    it.isolate(other, isolation) if isolation else it.boot()
    return other


def restart_after_a_boot(it):
    it.restart(miss_an_upgrade(it, ""))


def scale_while_cut_off(it):
    it.scale(miss_an_upgrade(it, CUT_OFF), "db", 0)


def stop_on_hold(it):
    host = miss_an_upgrade(it, ON_HOLD)
    it.wait(15)
    it.stop(host)


def run_on_hold(it):
    home, other = deploy(it, PLAIN)
    it.power_off(home)
    it.wait(8)
    it.release(other, "db")
    it.wait(8)
    it.isolate(home, ON_HOLD)
    it.wait(15)
    it.run(home, "db")


def miss_the_first_deploy(it):
    it.power_off("h3")
    it.wait(8)
    assert it.deploy("h1", PLAIN)
    it.wait(8)
    it.isolate("h3", CUT_OFF)
    it.wait(15)
    it.deploy("h3", PLAIN)
    it.wait(8)


def lose_the_home_after_a_restore(it):
    home, other = deploy(it, replace(REPLICATED, has_backups=True))
    it.back_up(other)
    it.go_back(other)
    it.power_off(home)
    it.wait(FAILOVER_S)


def lose_the_home_after_going_back_to_a_snapshot(it):
    home, other = deploy(it, REPLICATED)
    it.note_snapshot(other, "db")
    it.go_back(other)
    it.power_off(home)
    it.wait(FAILOVER_S)


def crash_during_the_import_of_a_restore(it):
    home, other = deploy(it, replace(REPLICATED, has_backups=True))
    it.back_up(other)
    it.strike(home, CRASH, 4.0)
    it.go_back(other)


STEPS = (
    lose_the_host_of_an_images_volume,
    restart,
    stop_and_start,
    prune_during_a_stop,
    scale_with_a_volume,
    restart_after_a_boot,
    scale_while_cut_off,
    stop_on_hold,
    run_on_hold,
    miss_the_first_deploy,
    lose_the_home_after_a_restore,
    lose_the_home_after_going_back_to_a_snapshot,
    crash_during_the_import_of_a_restore,
)


def run(steps):
    steps(it := RestoreSequence(Simulated(1)))
    it.finish()


@pytest.mark.parametrize("steps", STEPS)
def test_a_command_keeps_the_data_and_the_version_or_is_refused(steps):
    run(steps)


def test_a_redeploy_without_replication_waits_for_the_home_of_a_replicated_anonymous_volume():
    it, file = RestoreSequence(Simulated(28)), File("hold", {"db": "state", "queue": "anonymous"})
    assert it.deploy("h1", file)
    it.settle()
    it.power_off("h1")
    it.wait(8)
    it.remove("h2")
    it.wait(2)
    assert it.deploy("h2", replace(file, mode="off"))
    it.wait(8)
    assert not it.cluster.containers()
    it.finish()


def test_the_oracle_finds_a_refused_command_that_has_changed_something(monkeypatch):
    it = RestoreSequence(Simulated())
    home, _ = deploy(it, PLAIN)
    command = it.cluster.command

    def act_and_refuse(*arguments):
        command(*arguments)
        raise Refused("nothing was changed")

    monkeypatch.setattr(it.cluster, "command", act_and_refuse)
    with pytest.raises(AssertionError, match="a refused command has changed the containers"):
        it.recreate(home)


@pytest.mark.parametrize("mode", ["off", "hold"])
def test_a_stopped_service_gets_no_volume_from_another_host_than_its_anonymous_one(mode):
    it, file = RestoreSequence(Simulated()), File("off", {"db": "state", "queue": "anonymous"}, in_image=True)
    assert it.deploy("h1", file)
    it.settle()
    it.move("h1", "db", min(set(HOSTS) - {it.host_of("queue")}))
    it.settle()
    assert it.deploy("h1", file := replace(file, mode=mode))
    it.settle()
    it.stop("h1")
    it.settle()
    assert not it.deploy("h1", file.with_mount("queue", "state"))
    assert "anonymous volumes or a container's files on" in it.steps[-1]
    it.finish()


def test_the_stop_of_a_restart_is_not_by_hand_if_the_service_is_dropped_and_back_before_it_ends():
    it = RestoreSequence(Simulated(3))
    home, _ = deploy(it, PLAIN)
    assert it.deploy(home, both := PLAIN.with_mount("web", "uploads"))
    it.settle()
    it.restart(home, "web")
    it.wait(0.1)
    assert it.deploy(home, PLAIN)
    it.wait(0.1)
    assert it.deploy(home, both)
    it.finish()


def test_what_compose_wrote_is_not_taken_for_the_data_of_a_replica_that_shared_a_store():
    it, file = RestoreSequence(Simulated(2)), replace(REPLICATED, shared=("db",))
    home, other = deploy(it, file)
    it.scale(other, "db", 2)
    it.settle()
    it.remove(other)
    it.settle()
    it.come_from_compose(home, file, False)
    assert "could start on different data" in it.steps[-1]
