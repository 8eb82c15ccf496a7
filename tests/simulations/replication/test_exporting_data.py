"""``gary export-data``, run by the real CLI and API against a simulated cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.commands.replication import export_host
from gary.spec import Mount, MountType, Partition
from simulations.host import Host
from tests.simulations.replicated import OFTEN, Replicated, database, live_data
from tests.simulations.replication.test_replication_commands import Console, it

__all__ = ["it"]
pytestmark = pytest.mark.long
DATA = "shop_data"


def remove(it: Console) -> None:
    assert "export-data shop" in it.run("remove shop --detach")
    assert it.cluster.run_until(lambda: not any(host.agent.deployments for host in it.cluster.live()), 60.0)


def writers(host: Host) -> list[str]:
    """Return the hosts whose writes are in the ordinary volume on ``host``."""
    return [run.host for run in host.data.contents.get(DATA, ())]


def write_under_compose(host: Host) -> None:
    runs = host.data.contents[DATA]
    host.data.contents[DATA] = (*runs, runs[-1]._replace(host="compose", started_s=runs[-1].started_s + 1))


def fail_over(it: Console) -> Host:
    it.cluster.kill(it.home)
    home = it.world.until_served(but=it.home)
    it.cluster.run(10.0)
    it.at = next(host for host in it.cluster.live() if host is not home)
    return home


def test_the_images_of_a_removed_application_are_mounted_only_while_a_command_uses_them(it: Console) -> None:
    def mounting() -> list[str]:
        it.cluster.run(2.0)
        return [h.name for h in it.cluster.hosts for store in h.data.stores.values() if store.opened_in == h.life]

    it.begin(Partition.HOLD)
    assert len(mounting()) > 1
    remove(it)
    assert mounting() == []
    it.run("export-data shop")
    assert (writers(it.home), mounting()) == ([it.home.name], [])


@pytest.mark.parametrize("partition", [Partition.HOLD, Partition.FAILOVER])
@pytest.mark.parametrize("replicate", [OFTEN, None])
def test_a_later_deploy_continues_with_what_compose_has_written(it: Console, partition, replicate) -> None:
    it.begin(partition)
    assert "gary remove shop" in it.run("export-data shop", 5)
    remove(it)
    assert writers(it.home) == []

    output = it.run("export-data shop")
    assert f"On {it.home.name}, run" in output
    assert '    web:\n      hostname: "shop-web-1"\n' in output
    assert [writers(host) for host in it.cluster.hosts if writers(host)] == [[it.home.name]]

    write_under_compose(it.home)
    assert it.run("export-data shop").endswith(output[output.index("HOST") :])
    assert writers(it.home) == [it.home.name, "compose"]

    assert it.world.deploy(database(partition if replicate else Partition.HOLD, replicate)) is it.home
    it.cluster.run(30.0)
    found = [run.host for run in live_data(it.home)] if replicate else writers(it.home)
    assert found[:3] == [it.home.name, "compose", it.home.name]


@pytest.mark.parametrize("returns", [False, True])
def test_the_data_is_exported_where_it_was_written_last(it: Console, returns: bool) -> None:
    it.begin(Partition.FAILOVER)
    home = fail_over(it)
    remove(it)
    if returns:
        it.cluster.start(it.home)
        it.cluster.run(30.0)
        it.at = it.home
    result = it.json("export-data shop")
    assert result["hosts"] == [home.name]
    assert it.home.name in " ".join(result["warnings"])
    assert (writers(home), writers(it.home)) == ([it.home.name, home.name], [])


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("replicate", [OFTEN, None])
def test_an_older_copy_is_exported_only_by_choice_and_then_stays_in_use(it: Console, returns, replicate) -> None:
    _, holder = it.begin(Partition.HOLD)
    remove(it)
    it.cluster.kill(it.home)
    it.cluster.run(20.0)
    refusal = " ".join(it.run("export-data shop", 1).split())
    assert f"{it.home.name} is unreachable" in refusal
    assert "export-data shop --from" in refusal
    assert not any(map(writers, it.cluster.hosts))

    assert "without later writes" in it.run(f"export-data shop --from {holder.name}")
    write_under_compose(holder)
    if returns:
        it.cluster.start(it.home)
        it.cluster.run(20.0)
    assert it.json("export-data shop")["hosts"] == [holder.name]
    assert it.world.deploy(database(Partition.HOLD, replicate)) is holder
    it.cluster.run(30.0)
    assert it.world.serving() == [holder]
    assert "compose" in ([run.host for run in live_data(holder)] if replicate else writers(holder))


def test_a_holder_that_may_have_taken_over_alone_must_answer(it: Console) -> None:
    _, holder = it.begin(Partition.HEAL)
    remove(it)
    it.cluster.kill(holder)
    it.cluster.run(20.0)
    assert f"--from {it.home.name}" in it.run("export-data shop", 1)
    assert it.json(f"export-data shop --from {it.home.name}")["hosts"] == [it.home.name]


@pytest.mark.parametrize("after_s", [0.25, 0.4, 0.55])
def test_an_export_continues_after_its_host_has_crashed(it: Console, after_s: float) -> None:
    it.begin(Partition.HOLD, 2)
    remove(it)
    it.cluster.post(it.at, "export_data", {"application": "shop"})
    it.cluster.run(after_s)
    it.cluster.kill(it.home)
    it.cluster.start(it.home)
    it.cluster.run(15.0)
    assert it.json("export-data shop")["hosts"] == [it.home.name]
    assert (writers(it.home), live_data(it.home)) == ([it.home.name], ())


def test_an_invalid_list_of_data_from_a_host_is_an_error(
    it: Console, monkeypatch: pytest.MonkeyPatch, reply_checks
) -> None:
    async def nameless(*arguments: object) -> list[object]:
        return [{"kind": "volume"}]

    it.begin(Partition.HOLD, 2)
    remove(it)
    with monkeypatch.context() as faulty:
        faulty.setattr(export_host, "_data", nameless)
        assert f"on {it.home.name}: it has sent an invalid answer" in it.run("export-data shop", 1)
    reply_checks.faults.clear()
    assert it.json("export-data shop")["hosts"] == [it.home.name]


def test_data_on_several_hosts_is_gathered_by_the_suggested_commands(it: Console) -> None:
    it.world = Replicated(2)
    it.cluster, (service,) = it.world.cluster, (spec := database(Partition.HOLD)).services
    cache = replace(service, name="cache", replicate=None, mounts=(Mount(MountType.VOLUME, "cache", "/data"),))
    it.at, spec = it.cluster.hosts[0], replace(spec, services=(cache, service))

    def deploy() -> None:
        assert it.cluster.deploy(it.at, spec).error is None
        it.cluster.run(30.0)

    deploy()
    assert len(it.world.serving()) == 2
    remove(it)
    rows = it.json("export-data shop")["data"]
    assert {row["name"]: row["was_replicated"] for row in rows} == {DATA: True, "shop_cache": False}
    (move,) = (line for line in it.run("export-data shop").splitlines() if " --to " in line)
    deploy()
    it.run(move[move.index("move") :])
    remove(it)
    result = it.json("export-data shop")
    assert (result["hosts"], len(result["data"])) == ([move.split()[-1]], 2)


def test_an_unknown_application_is_an_error(it: Console) -> None:
    it.cluster = Replicated(1).cluster
    (it.at,) = it.cluster.hosts
    assert "no host has data" in it.run("export-data shop", 4)


def test_no_holder_starts_from_its_stale_copy_while_the_exported_data_is_unreachable(it: Console) -> None:
    it.begin(Partition.FAILOVER, 4)
    remove(it)
    it.run("export-data shop")
    write_under_compose(it.home)
    it.cluster.kill(it.home)
    it.cluster.run(20.0)
    assert it.cluster.deploy(it.at, database()).error is None
    it.cluster.run(60.0)
    assert it.world.serving() == []
    it.cluster.start(it.home)
    assert it.world.until_served(150.0) is it.home
    it.cluster.run(20.0)
    assert "compose" in [run.host for run in live_data(it.home)]


@pytest.mark.parametrize("after_s", [0.0, 2.0, 2.5, 3.0, 20.0])
def test_a_removal_during_or_after_a_move_loses_no_write(it: Console, after_s: float) -> None:
    it.begin(Partition.HOLD, 2)
    it.cluster.answer(it.at, "move", {"app": "shop", "slot": "web/1", "to": it.at.name})
    it.cluster.run(after_s)
    remove(it)
    longest = max((live_data(host) for host in it.cluster.hosts), key=len)
    (name,) = it.json("export-data shop")["hosts"]
    (host,) = (host for host in it.cluster.hosts if host.name == name)
    assert writers(host) == ([run.host for run in longest] or [it.home.name])
    write_under_compose(host)
    assert it.world.deploy(database(Partition.HOLD)) is host
    it.cluster.run(20.0)
    assert "compose" in [run.host for run in live_data(host)]


def test_a_deploy_during_an_export_waits_for_it_and_gets_the_data(it: Console) -> None:
    it.begin(Partition.HOLD, 2)
    remove(it)
    it.home.timing.engine_late_s = 3.0
    number = it.cluster.post(it.at, "export_data", {"application": "shop"})
    it.cluster.run(1.0)
    assert it.world.deploy(database(Partition.HOLD)) is it.home
    assert it.at.replies[number][-1].error is None
    it.cluster.run(20.0)
    assert it.writers()[:2] == [it.home.name] * 2


def test_an_export_on_a_full_disk_fails_and_works_once_there_is_room(it: Console) -> None:
    it.begin(Partition.HOLD, 2)
    remove(it)
    it.home.storage.failing = "no space left on device"
    assert "no space left" in it.run("export-data shop", 5)
    it.home.storage.failing = None
    it.run("export-data shop")
    assert writers(it.home) == [it.home.name]


def test_a_host_that_has_left_exports_its_data_after_it_has_joined_again(it: Console) -> None:
    it.begin(Partition.HOLD, 2)
    remove(it)
    it.cluster.answer(it.home, "leave", {})
    it.cluster.run(10.0)
    assert "is gone" in it.run("export-data shop", 1)
    it.cluster.start(it.home)
    it.cluster.run(1.0)
    assert it.cluster.join(it.home, it.at).error is None
    it.cluster.run(10.0)
    it.run("export-data shop")
    assert writers(it.home) == [it.home.name]


def test_two_replicas_on_one_host_do_not_replace_each_others_data(it: Console) -> None:
    it.world = Replicated(1)
    it.cluster, (service,) = it.world.cluster, (spec := database(Partition.HOLD)).services
    it.at = it.world.deploy(replace(spec, services=(replace(service, replicas=2),)))
    it.cluster.run(20.0)
    remove(it)
    for _ in range(2):
        assert "web/2 stays replicated" in it.json("export-data shop")["warnings"][0]
        assert (writers(it.at), len(live_data(it.at))) == ([it.at.name], 1)
