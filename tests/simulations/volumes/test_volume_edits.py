"""An edit of the file keeps each volume's data, or is refused. ``Sequence`` checks the data at every step."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.io.io_requests import RequestIo
from gary.spec import Partition, Spec
from tests.simulations.marked_cluster import Simulated
from tests.simulations.replicated import VOLUME, Replicated, database, live_data
from tests.volume_files import APP, File
from tests.volume_oracle import MissingMarks
from tests.volume_sequences import HOSTS, Sequence

pytestmark = pytest.mark.long


def deployed(mode: str, **services: str) -> Sequence:
    it = Sequence(Simulated(1))
    assert it.deploy("h1", File(mode, services))
    it.settle()
    return it


def other_than(*hosts: str) -> str:
    return next(host for host in HOSTS if host not in hosts)


def in_own_groups(mode: str, **services: str) -> Sequence:
    it = Sequence(Simulated())
    assert it.deploy("h1", File(mode, services, groups={name: name for name in services}))
    it.settle()
    return it


def apart(mode: str) -> Sequence:
    it = in_own_groups(mode, web="state", media="uploads")
    it.move("h1", "media", other_than(it.host_of("web")))
    it.settle()
    assert it.host_of("web") != it.host_of("media")
    return it


def test_a_volume_that_goes_to_a_new_service_keeps_its_data() -> None:
    it = deployed("failover", web="state uploads")
    assert it.deploy("h1", File("failover", {"web": "state", "media": "uploads"}))
    it.finish()


def test_a_new_deploy_on_a_former_home_finds_the_data() -> None:
    it = deployed("failover", db="state")
    it.power_off(former := it.host_of("db"))
    it.wait(25)
    it.remove(it.host_of("db"))
    it.wait(8)
    it.settle()
    assert it.deploy(former, File("off", {"db": "state"}))


@pytest.mark.parametrize("mode", ["off", "failover"])
def test_services_that_swap_their_volumes_swap_their_hosts(mode: str) -> None:
    it = apart(mode)
    before = it.host_of("web"), it.host_of("media")
    assert it.deploy("h1", File(mode, {"web": "uploads", "media": "state"}))
    it.finish()
    assert (it.host_of("media"), it.host_of("web")) == before


@pytest.mark.parametrize("mode", ["off", "failover"])
def test_joining_data_from_two_hosts_is_refused_until_it_is_moved(mode: str) -> None:
    it, joined = apart(mode), File(mode, {"web": "state uploads"})
    assert not it.deploy("h1", joined)
    assert f"state on {it.host_of('web')}, uploads on {it.host_of('media')}" in it.steps[-1]
    it.move("h1", "media", it.host_of("web"))
    it.settle()
    assert it.deploy("h1", joined)
    it.finish()


def test_a_volume_that_stays_behind_is_found_after_its_service_has_moved_away_and_back() -> None:
    it = deployed("off", web="state uploads")
    first = it.host_of("web")
    assert it.deploy("h1", File("off", {"web": "state"}))
    for host in (other_than(first), first, other_than(first)):
        it.settle()
        it.move("h1", "web", host)
    it.finish()
    assert it.host_of("check-uploads") == first != it.host_of("web")


@pytest.mark.parametrize("mode", ["failover", "heal"])
def test_an_edit_just_after_the_loss_of_the_home_does_not_prevent_the_failover(mode: str) -> None:
    it = deployed(mode, web="state uploads")
    it.power_off(it.host_of("web"))
    assert it.deploy(other_than(it.off), File(mode, {"web": "state", "media": "uploads"}))
    it.wait_for_services()
    it.finish()


def test_a_copy_can_be_promoted_after_an_edit() -> None:
    it = deployed("hold", web="state uploads")
    it.power_off(it.host_of("web"))
    assert it.deploy(other_than(it.off), File("hold", {"web": "state", "media": "uploads"}))
    it.wait(20)
    assert not it.cluster.containers()
    it.promote(other_than(it.off), "media")
    it.wait_for_services()
    it.finish()


def test_a_new_service_waits_for_the_host_of_its_volume_until_it_is_released() -> None:
    it = deployed("off", web="state")
    it.power_off(it.host_of("web"))
    host = other_than(it.off)
    assert it.deploy(host, File("off", {"web": "", "db": "state"}))
    it.wait(20)
    assert "db" not in [each.service for each in it.cluster.containers()]
    it.cluster.cluster.answer(it.cluster.hosts[host], "release", {"app": APP, "slot": "db/1"})
    with pytest.raises(MissingMarks, match=r"db on h. has no data"):
        it.wait(10)


def test_data_that_is_now_only_read_keeps_its_service_from_failing_over_and_moving() -> None:
    it, file = deployed("failover", web="state uploads"), File("failover", {"web": "state uploads:ro"})
    home = it.host_of("web")
    assert it.deploy("h1", file)
    assert it.cluster.deploy("h1", file)["host_loss"] == [{"service": "web", "outcome": "waits"}]
    it.settle()
    it.move("h1", "web", other_than(home))
    assert "uploads is not copied, because it is only mounted read-only" in it.steps[-1]
    it.power_off(home)
    it.wait(30)
    it.finish()
    assert it.host_of("web") == home


def test_a_new_volume_joins_a_replicated_group_without_a_new_copy_of_the_others() -> None:
    it = deployed("failover", web="state")
    home = it.cluster.hosts[it.host_of("web")]
    assert it.deploy("h1", File("failover", {"web": "state uploads"}))
    it.settle()
    assert not home.data.set_aside
    it.power_off(home.name)
    it.wait_for_services()


@pytest.mark.parametrize("loss", ["expelled before", "expelled after", "state lost"])
def test_a_redeploy_does_not_start_empty_when_the_home_was_lost_around_the_removal(loss: str) -> None:
    world = Replicated(6)
    cluster, home = world.cluster, world.deploy(spec := database(Partition.HOLD))
    cluster.run(40)
    written, holder = live_data(home), next(host for host in world.holders() if host is not home)
    stranger = next(host for host in reversed(cluster.hosts) if host not in world.holders())

    def expel() -> None:
        cluster.kill(home)
        cluster.run(5)
        cluster.answer(holder, "expel", {"node": home.name})
        cluster.run(5)

    if loss == "expelled before":
        expel()
    cluster.answer(holder, "remove", {"app": APP})
    cluster.run(5)
    if loss == "expelled after":
        expel()
    elif loss == "state lost":
        cluster.kill(home, with_host=False)
        home.storage.wipe()
        cluster.start(home)
        assert cluster.join(home, holder).error is None
    cluster.run(10)
    assert cluster.deploy(stranger, spec).error is None
    cluster.run(30)
    if not world.serving():
        cluster.answer(stranger, "promote", {"app": APP, "slot": "web", "force": True})
    assert live_data(world.until_served())[0].started_s == written[0].started_s


def test_a_copy_from_before_the_group_began_again_does_not_take_over() -> None:
    it = apart("heal")
    home, cluster = it.host_of("media"), it.cluster.cluster
    assert it.deploy("h1", File("heal", {"web": "uploads", "media": "state"}))
    (deployment,) = it.cluster.hosts[other_than(home)].agent.deployments.values()

    def has_holders() -> bool:
        entries = deployment.state.data.group_entries.values()
        return any((e.slots, e.sources) == (("web/1",), ("uploads",)) and len(e.nodes) == 3 for e in entries)

    assert cluster.run_until(has_holders, 10, 0.01)
    it.power_off(home)
    it.wait(25)
    it.promote(other_than(home), "web")
    it.wait(5)
    it.finish()


def test_a_node_does_not_leave_with_data_that_a_service_only_reads() -> None:
    it = deployed("off", web="state")
    assert it.deploy("h1", File("off", {"web": "state:ro"}))
    it.settle()
    cluster, host = it.cluster.cluster, it.cluster.hosts[it.host_of("web")]
    assert "shop/web/1 would be left behind" in cluster.command(host, "leave", {}).error["error"]["message"]


def begin_import(it: Sequence, file: File) -> None:
    home = it.cluster.hosts[it.host_of("web")]
    home.timing.engine_late_s, imports = 1.0, []
    it.cluster.cluster.driver.watch(RequestIo, lambda host, effect: imports.append("ImportData" in repr(effect)))
    assert it.deploy("h1", file)
    assert it.cluster.cluster.run_until(lambda: any(imports), 20)


def test_an_edit_during_an_import_keeps_the_data() -> None:
    it = deployed("off", web="state")
    begin_import(it, File("hold", {"web": "state"}))
    assert it.deploy("h1", File("off", {"web": "state"}))
    it.finish()


def test_a_group_that_begins_while_a_writer_is_stopped_gets_its_data_too() -> None:
    it = deployed("hold", db="path state uploads")
    assert it.deploy("h1", File("failover", {"db": "path state uploads", "media": "uploads:ro", "api": "state"}))
    it.stop("h1", "db")
    it.settle()
    it.stop("h1", "api")
    it.settle()
    it.power_off(it.host_of("media"))
    it.wait_for_services()
    it.finish()


def test_an_edit_that_joins_the_groups_of_a_lost_host_fails_over_only_after_a_rollback() -> None:
    it = in_own_groups("heal", web="state", db="uploads")
    it.power_off(it.host_of("web"))
    host = other_than(it.off)
    assert it.deploy(host, File("heal", {"web": "state uploads"}))
    it.wait(15)
    it.promote(host, "web")
    assert "also needs data that is not in this copy" in it.steps[-1]
    it.rollback(host)
    it.wait_for_services()


def test_a_sequence_fails_if_gary_wrongly_claims_that_data_is_on_several_hosts() -> None:
    with pytest.raises(AssertionError, match="the data is on one host"):
        deployed("off", web="state uploads")._separate_volumes()


def test_a_removal_during_an_import_and_a_redeploy_with_fewer_volumes_keep_the_data() -> None:
    it = deployed("off", web="state uploads")
    begin_import(it, File("hold", {"web": "state uploads"}))
    it.remove("h1")
    assert it.deploy("h1", File("hold", {"web": "state"}))
    it.finish()


def test_a_released_slot_that_also_reads_old_data_records_its_new_home_once() -> None:
    it = deployed("off", web="state uploads")
    assert it.deploy("h1", File("off", {"web": "state uploads:ro"}))
    it.settle()
    it.power_off(it.host_of("web"))
    it.wait(8)
    cluster, host = it.cluster.cluster, it.cluster.hosts[other_than(it.off)]
    cluster.answer(host, "release", {"app": APP, "slot": "web/1"})
    cluster.run(10)
    (deployment,) = host.agent.deployments.values()
    assert deployment.state.data.home_by_slot["web/1"].turn == 1
    assert it.host_of("web") != it.off


def test_the_document_of_a_host_that_missed_a_removal_does_not_undo_later_home_records() -> None:
    it = Sequence(Simulated(9))
    it.deploy("h1", File("heal", {"web": "state", "db": "path uploads"}, groups={"web": "web"}))
    it.settle()
    it.power_off("h1")
    it.wait(8)
    it.wait(8)
    it.remove("h3")
    it.wait(4)
    it.boot()
    it.settle()
    it.deploy("h1", File("heal", {"db": "state", "web": "path uploads"}))
    it.wait(4)
    it.move("h2", "web", "h1")
    it.settle()
    it.power_off("h1")
    it.wait(8)
    it.wait(4)
    it.remove("h2")
    it.deploy("h3", File("off", {"db": "state", "web": "path uploads"}))
    it.wait(4)
    it.wait(4)
    it.finish()


def test_a_host_that_knew_a_group_by_another_slot_gets_a_copy() -> None:
    it = Sequence(Simulated(54))
    it.deploy("h2", File("failover", {"web": "uploads", "db": "path state"}))
    it.wait(0.3)
    it.stop("h2", "db")
    it.power_off("h1")
    it.wait(1)
    it.start("h3")
    it.wait(20)
    it.settle()


@pytest.mark.parametrize("mounts", ["state:ro uploads:ro", ""], ids=["read", "unused"])
def test_data_of_a_removed_group_is_not_given_up_when_its_home_is_lost_before_the_export(mounts: str) -> None:
    it = deployed("hold", web="uploads", db="state")
    home = it.host_of("db")
    it.remove(home)
    it.wait(4)
    assert it.deploy(other_than(home), File("off", {"db": mounts}))
    it.wait(0.1)
    it.power_off(home)
    it.wait(8)
    it.finish()


def test_releasing_the_only_writer_keeps_the_data_of_its_group_that_another_service_reads() -> None:
    it = Sequence(Simulated())
    for host in it.cluster.hosts.values():
        host.fails_transfers = True  # A release is refused while there is a copy.
    assert it.deploy("h1", File("hold", {"db": "state uploads"}))
    it.wait(10)
    it.power_off(it.host_of("db"))
    it.wait(8)
    cluster, name = it.cluster.cluster, other_than(it.off)
    assert it.deploy(name, File("off", {"db": "state", "web": "uploads:ro"}))
    cluster.answer(it.cluster.hosts[name], "release", {"app": APP, "slot": "db/1"})
    cluster.run(10)
    it.cluster.boot(it.off)
    cluster.run(20)
    running = {each.service: (each.host == it.off, all(each.marks.values())) for each in it.cluster.containers()}
    assert running == {"db": (False, False), "web": (True, True)}


def test_a_move_waits_for_the_last_writes_of_a_member_that_is_still_stopping() -> None:
    it = deployed("failover", web="uploads", db="state")
    home = it.host_of("db")
    timing = it.cluster.hosts[home].timing
    usual_s, timing.stop_s = timing.stop_s, (8.0, 8.0)
    it.stop(home, "db")
    it.wait(0.5)
    timing.stop_s = usual_s
    it.move(home, "web", other_than(home))
    it.wait(12)
    it.start(home)
    it.finish()
    assert it.host_of("db") == other_than(home)


def test_a_member_that_was_stopped_when_its_group_ended_does_not_block_the_export() -> None:
    it = Sequence(Simulated(84))
    it.deploy("h2", File("heal", {"web": "state uploads", "db": "path"}))
    it.wait(0.3)
    it.stop("h1", "db")
    it.wait(4)
    it.start("h1")
    it.wait(0.1)
    it.stop("h3", "web")
    it.reboot_all()
    it.wait(0.4)
    it.start("h1")
    it.wait(1)
    it.stop("h1", "db")
    it.wait(0.1)
    it.deploy("h3", File("heal", {"web": "path:ro uploads", "db": "path", "media": ""}))
    it.start("h2")
    it.settle()


def test_a_member_that_was_stopped_while_its_group_moved_starts_there_after_an_edit_that_ends_the_group() -> None:
    it = deployed("heal", web="uploads", db="path")
    it.stop(old := it.host_of("web"), "web")
    it.wait(4)
    it.move(old, "db", other_than(old))
    it.wait(10)
    assert it.deploy(old, File("off", {"db": "uploads", "web": "path"}))
    it.finish()
    assert it.host_of("web") == other_than(old)


@pytest.mark.parametrize("event", ["move", "failover"])
def test_the_anonymous_volume_of_a_stopped_member_follows_its_group_when_replication_ends(event: str) -> None:
    def shop(partition: Partition, **settings: str | None) -> Spec:
        (web,) = database(partition, mounts=(replace(VOLUME, source=""),), **settings).services
        return Spec(APP, (replace(web, name="db", mounts=(VOLUME,)), web))

    world = Replicated()
    cluster, old = world.cluster, world.deploy(shop(Partition.FAILOVER, group="db"))
    cluster.run(20.0)
    cluster.answer(old, "stop", {"app": APP, "services": ["web"]})
    cluster.run(20.0)
    cluster.post(old, "move", {"app": APP, "slot": "db/1"}) if event == "move" else cluster.kill(old)
    new = world.until_served(but=old)
    if event == "failover":
        cluster.start(old)
    cluster.run(20.0)
    assert cluster.deploy(old, shop(Partition.HOLD, replicate=None)).error is None
    cluster.run(40.0)
    assert world.serving() == [new]
    (anonymous,) = (runs for name, runs in new.data.contents.items() if ":web/1:" in name)
    assert [run.host for run in anonymous] == [old.name, new.name]
    assert world.safely.violations == []
