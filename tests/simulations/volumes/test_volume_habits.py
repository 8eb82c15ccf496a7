"""What users do outside Gary loses no data unnoticed. ``UserSequence`` checks that at every step."""

from dataclasses import replace

import pytest

from gary.core.deployments.volumes import data_gate
from gary.core.volumes.known_directories import Change
from tests.simulations.marked_cluster import Simulated
from tests.volume_files import File
from tests.volume_habits import UserSequence
from tests.volume_sequences import HOSTS

pytestmark = pytest.mark.long

PLAIN = File("off", {"db": "path state"})
REPLICATED = replace(PLAIN, mode="failover")
QUEUE = File("off", {"queue": "anonymous"})


def deploy(it, file):
    """Return the host of the service, and another one."""
    assert it.deploy("h1", file)
    it.settle()
    home = it.host_of(*file.services)
    return home, min(set(HOSTS) - {home})


def remove(it):
    it.remove("h1")
    it.settle()


def prune_during_a_stop(it):
    home, other = deploy(it, PLAIN)
    it.stop(other)
    it.settle()
    it.prune_containers(home)
    it.prune(home, "restore an old copy")
    it.start(other)


def boot_without_the_disk(it):
    it.boot_without_disk(deploy(it, PLAIN)[0])


def lose_the_host_of_a_taken_over_volume(it):
    it.come_from_compose("h2", QUEUE, True)
    it.power_off("h2")
    it.wait(25)


def take_over_after_a_trial(it):
    home, _ = deploy(it, REPLICATED)
    remove(it)
    it.come_from_compose(home, PLAIN, True)


def rename(it):
    deploy(it, REPLICATED)
    remove(it)
    it.rename("h1", replace(REPLICATED, renamed="store"))


def compose_up_by_habit(it):
    deploy(it, PLAIN)
    it.compose_up_by_habit("db")


def back_up_cold(it):
    deploy(it, PLAIN)
    it.back_up_cold("db", "docker")


def release_and_remove(it):
    home, other = deploy(it, PLAIN)
    it.power_off(home)
    it.wait(8)
    it.release(other, "db")
    it.remove(other)
    it.wait(4)
    assert it.deploy(other, PLAIN)
    it.wait(8)


@pytest.mark.parametrize(
    "habit",
    [
        prune_during_a_stop,
        boot_without_the_disk,
        lose_the_host_of_a_taken_over_volume,
        take_over_after_a_trial,
        rename,
        compose_up_by_habit,
        back_up_cold,
        release_and_remove,
    ],
)
def test_a_service_sees_its_newest_data_or_gary_says_why(habit):
    habit(it := UserSequence(Simulated(1)))
    it.finish()


def test_a_second_take_over_is_no_replacement_of_data():
    it = UserSequence(Simulated())
    for _ in range(2):
        it.come_from_compose("h2", QUEUE, True)
        assert not it.cluster.command("h2", "status")["other_problems"]
        remove(it)


def test_a_release_names_chosen_data_on_which_the_service_has_not_run_yet():
    it = UserSequence(Simulated(3))
    home, other = deploy(it, PLAIN)
    remove(it)
    it.rename(other, replace(PLAIN, renamed="store"))
    it.power_off(home)
    it.wait(8)
    (left,) = it.cluster.command(other, "release", "db/1")["left"]
    assert (left["node_name"], left["sources"]) == (home, ["/srv/shop/files", "shop_state"])


def test_anonymous_writes_are_reported_if_replication_begins_without_them():
    it = UserSequence(Simulated(13))
    file = File("off", {"web": "state", "queue": "anonymous"})
    it.deploy("h1", file)
    it.wait(6)
    it.power_off(home := it.host_of("queue"))
    it.wait(10)
    assert it.deploy(min(set(HOSTS) - {home}), replace(file, mode="hold"))
    it.finish()


def test_a_service_that_mounts_its_data_again_returns_to_it():
    it = UserSequence(Simulated())
    home, other = deploy(it, PLAIN)
    deploy(it, File("off", {"db": ""}))
    it.power_off(home)
    it.wait(10)
    it.stop(other)
    it.wait(2)
    it.start(other)
    it.wait(4)
    it.settle()
    assert it.host_of("db") != home
    assert deploy(it, PLAIN)[0] == home


@pytest.mark.parametrize("file", [QUEUE, replace(PLAIN, renamed="store")], ids=["anonymous", "renamed"])
def test_the_oracle_finds_a_start_on_a_pruned_volume_that_was_in_use(file, monkeypatch):
    monkeypatch.setattr(data_gate, "compare", lambda *_, **__: Change.NONE)
    it = UserSequence(Simulated())
    home, other = deploy(it, replace(file, renamed=""))
    if file.renamed:
        remove(it)
        it.rename(other, file)
        it.settle()
    it.stop(other)
    it.settle()
    it.prune_containers(home)
    it.prune(home, "accept")
    it.start(other)
    with pytest.raises(AssertionError, match="has no data"):
        it.finish()


def test_the_oracle_finds_a_false_alarm_after_a_prune_that_removed_nothing(monkeypatch):
    it = UserSequence(Simulated())
    it.prune(deploy(it, QUEUE)[0], "accept")
    monkeypatch.setattr(data_gate, "compare", lambda *_, **__: Change.REPLACED)
    it.wait(65)
    with pytest.raises(AssertionError, match="nobody has touched"):
        it.finish()


def test_the_oracle_finds_a_start_on_released_data_after_a_wrong_choice(monkeypatch):
    it = UserSequence(Simulated())
    home, other = deploy(it, PLAIN)
    remove(it)
    it.rename(other, replace(PLAIN, renamed="store"))
    it.settle()
    it.power_off(home)
    it.wait(8)
    it.release(other, "db")
    it.wait(8)
    assert it.deploy(other, replace(PLAIN, mode="hold", renamed="store"))
    it.wait(8)
    it.settle()
    remove(it)
    it.rename(other, PLAIN)
    monkeypatch.setattr(it, "_newest_mark", lambda label: label == home)
    with pytest.raises(AssertionError, match="has old data"):
        it.finish()
