"""No client reaches a database during its load, a failed load is repeated, and a tiny dump replaces no good one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.backups.dumps import IGNORE_SMALL_DUMP, obstacle_to_repeat
from gary.core.deployments.documents.state import State
from gary.model.identity import Generation
from gary.runtime.base import StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import BackupMethod, BackupPart, DumpRecipe, Mount, MountType, PartKind, Port, Retention, Service
from gary.spec.replication import Replicate
from simulations.host import Host
from tests.simulations.backups.test_backups import DB, DUMPING, VOLUME, WEB, Site, shop
from tests.simulations.replicated import OFTEN
from tests.simulations.support import settled

PUBLISHED = replace(DUMPING, ports=(Port(5432, host=5432),))
CLIENT = replace(WEB, environment=(("URL", "postgres://db:5432/shop"),))
DATA = BackupPart(PartKind.VOLUME, "shop_data", ("db/1",))
SHARED_NAMESPACE = "programs that share its network namespace may have written to it"
RECIPE = replace(DB, backup=BackupMethod(recipe=DumpRecipe.POSTGRES))
EXPORTS = Mount(MountType.VOLUME, "exports", "/exports")
TINY = replace(DUMPING, backup=BackupMethod(dump=("dump-nothing",), load=("load",)))


def interrupted(service: Service) -> Site:
    it = Site(shop(service, WEB), hosts=3 if service.replicate else 1)
    it.backup()
    it.restore()
    it.until(lambda: it.store.loads)
    it.cluster.restart(it.host("db/1"))
    it.cluster.run(5.0)
    return it


@pytest.mark.long
@pytest.mark.parametrize("service", [PUBLISHED, replace(DUMPING, replicate=OFTEN)], ids=("ordinary", "replicated"))
def test_an_interrupted_load_is_repeated_in_empty_volumes(service: Service) -> None:
    it = interrupted(service)
    it.until(it.is_restored, 120.0)
    assert (it.starts, len(it.store.loads)) == ([("db/1", ()), ("db/1", ()), ("web/1", ())], 2)


@pytest.mark.long
def test_a_recipe_is_loaded_without_a_health_check() -> None:
    it = Site(shop(RECIPE, WEB), hosts=1)
    it.backup()
    it.restore()
    it.until(it.is_restored)
    assert len(it.store.loads) == 1


@pytest.mark.long
@pytest.mark.parametrize("replicate", [None, OFTEN], ids=("ordinary", "replicated"))
def test_a_recipe_replaces_only_the_volume_of_its_database(replicate: Replicate | None) -> None:
    mounts = (VOLUME, EXPORTS, Mount(MountType.VOLUME, "", "/logs"))
    it = Site(shop(replace(RECIPE, mounts=mounts, replicate=replicate)), has_private_networks=True)
    result = it.backup()
    has_files = {part["name"]: part["size_bytes"] > 0 for part in result["parts"]}
    assert (has_files, result["stopped"]) == (
        {"db/1": True, "shop_data": False, "shop_exports": True, "/logs": True},
        [],
    )
    it.restore()
    it.until(it.is_restored, 120.0)
    ((_, found),) = it.starts
    assert len([run for run in found if run.slot == "db/1"]) == 2


@pytest.mark.long
@pytest.mark.parametrize(("shared", "stopped"), [(EXPORTS, ["web/1"]), (VOLUME, ["db/1", "web/1"])])
def test_a_database_stops_only_if_another_service_writes_to_its_own_volume(shared: Mount, stopped: list[str]) -> None:
    it = Site(shop(replace(RECIPE, mounts=(VOLUME, EXPORTS)), replace(WEB, mounts=(shared,))), hosts=1)
    result = it.backup()
    assert [row["slot"] for row in result["stopped"]] == stopped
    assert all(part["size_bytes"] for part in result["parts"] if part["name"] == f"shop_{shared.source}")


@pytest.mark.long
def test_a_load_is_not_repeated_if_clients_could_connect() -> None:
    it = interrupted(replace(PUBLISHED, network_mode="host"))
    it.cluster.run(30.0)
    (failure,) = it.status()["restore"]["failures"]
    assert (failure["is_retried"], len(it.store.loads), it.starts) == (False, 1, [("db/1", ())])
    assert "may have written to it" in failure["reason"]
    it.restore()
    it.until(it.is_restored)
    assert (it.starts[0], len(it.store.loads)) == (("db/1", ()), 2)


@pytest.mark.long
def test_the_attempts_are_bounded_across_restarts_and_their_data_is_told_from_the_previous_data() -> None:
    it = interrupted(replace(DUMPING, backup=BackupMethod(dump=("dump",), load=("false",))))
    for _ in range(2):
        it.cluster.run(40.0)
        it.cluster.restart(it.host("db/1"))
    it.cluster.run(150.0)
    restore = it.status()["restore"]
    assert (len(it.store.loads), list(it.cluster.running())) == (3, ["db/1"])
    assert [row["is_retried"] for row in restore["failures"]] == [False]
    assert [row["is_partial"] for row in restore["set_aside"]] == [False, True, True]
    it.restore()
    it.until(lambda: it.starts)
    assert [row["is_partial"] for row in it.status()["restore"]["set_aside"]] == [False, True, True, True]


@pytest.mark.parametrize(
    ("services", "parts", "expected"),
    [
        ((DUMPING, CLIENT, Service("cache", image="cache")), [DATA], ""),
        ((replace(DUMPING, mounts=(VOLUME, Mount(MountType.TMPFS, "", "/tmp"))),), [DATA], ""),
        ((DUMPING,), [], "it has no volume that the restore created"),
        ((DUMPING,), [replace(DATA, name="other")], "the restore did not create shop_data"),
        ((replace(DUMPING, same_everywhere=("data",)),), [DATA], "the restore did not create data"),
        ((DUMPING,), [replace(DATA, slots=("db/1", "web/1"))], "it shares its data with web/1"),
        ((PUBLISHED, replace(CLIENT, depends_on=())), [DATA], ""),
        ((DUMPING, replace(WEB, network_of="db")), [DATA], ""),
        ((DUMPING, replace(WEB, network_of="db", depends_on=())), [DATA], SHARED_NAMESPACE),
    ],
)
def test_obstacles_to_another_load(services: tuple[Service, ...], parts: list[BackupPart], expected: str) -> None:
    assert obstacle_to_repeat(State({Generation("", 0, "0"): shop(*services)}), "db/1", parts) == expected


@pytest.mark.long
def test_a_tiny_dump_is_a_warning_until_a_label_dismisses_it() -> None:
    it = Site(shop(TINY), hosts=1)
    (warning,) = it.backup()["warnings"]
    assert "the dump of db/1 has only 1,024 bytes" in warning
    assert (it.status()["state"], it.status()["backup"]["warning"]) == ("whole", warning)
    assert IGNORE_SMALL_DUMP in str(it.cluster.answer(it.member, "doctor")["findings"])
    settled(it.cluster, shop(replace(TINY, service_labels=((IGNORE_SMALL_DUMP, "true"),))))
    assert (it.backup()["warnings"], it.status()["backup"]["warning"], len(it.starts)) == ([], "", 1)


@pytest.mark.long
def test_the_tiny_dump_of_a_recipe_is_no_warning_and_replaces_older_backups() -> None:
    it = Site(shop(RECIPE, keep=Retention(last=1)), hosts=1)
    it.backup()
    it.store.are_databases_empty = True
    last = it.backup()
    assert (last["warnings"], it.status()["backup"]["warning"], it.ids()) == ([], "", [last["id"]])


@pytest.mark.long
def test_tiny_dumps_replace_only_each_other_until_a_label_accepts_them() -> None:
    keep = Retention(last=2)
    it = Site(shop(DUMPING, keep=keep), hosts=1)
    good = [it.backup()["id"] for _ in range(2)]
    settled(it.cluster, shop(TINY, keep=keep))
    tiny = [it.backup()["id"] for _ in range(4)]
    assert it.ids()[::-1] == [*good, *tiny[2:]]
    settled(it.cluster, shop(replace(TINY, service_labels=((IGNORE_SMALL_DUMP, "true"),)), keep=keep))
    accepted = [it.backup()["id"] for _ in range(2)]
    assert it.ids()[::-1] == accepted


@pytest.mark.long
def test_a_dump_that_is_always_tiny_does_not_hide_that_another_one_has_shrunk() -> None:
    keep, cache = Retention(last=1), replace(TINY, name="cache", mounts=(replace(VOLUME, source="cache"),))
    it = Site(shop(DUMPING, cache, keep=keep), hosts=1)
    good = [it.backup()["id"] for _ in range(2)]
    settled(it.cluster, shop(TINY, cache, keep=keep))
    tiny = [it.backup()["id"] for _ in range(2)]
    assert it.ids() == [tiny[-1], good[-1]]


def closed_site(*services: Service) -> tuple[Site, list[bool]]:
    """Return a site with a backup, and a list that gets for each later start of ``db`` whether it was closed."""
    it, found = Site(shop(*services), hosts=1, has_private_networks=True), list[bool]()
    it.backup()

    def started(host: Host, request: StartRequest) -> None:
        if request.labels.slot == "db/1":
            own = tuple(each.address for each in request.attachments)
            found.append([(each.addresses, each.ports) for each in it.store.closed(host)] == [(own, PUBLISHED.ports)])

    it.cluster.driver.watch_starts(started)
    return it, found


@pytest.mark.long
@pytest.mark.parametrize("with_host", [False, True], ids=("agent killed", "power cut"))
def test_a_database_is_closed_from_before_its_start_until_it_is_loaded(with_host: bool) -> None:
    it, was_closed = closed_site(PUBLISHED, WEB)
    (host,) = it.cluster.hosts
    host.engine.behave("db", Behaviour(healthy_after_s=5.0))
    it.restore()
    for has_come in (lambda: it.starts, lambda: it.store.loads, lambda: it.state.restores[0].loaded):
        assert it.cluster.run_until(has_come, 60.0, 0.001)
        assert it.store.closed(host)
        it.cluster.kill(host, with_host)
        it.cluster.start(host)
    it.until(lambda: it.status()["restore"]["waiting"] == [])
    assert (was_closed, it.store.closed(host)) == ([True] * (2 + with_host), [])


@pytest.mark.long
def test_a_database_that_cannot_be_closed_keeps_its_data() -> None:
    it, was_closed = closed_site(PUBLISHED)
    data, it.store.firewall_error = it.data("db/1"), "nft is not installed"
    it.restore()
    it.cluster.run(8.0)
    assert "nft is not installed" in str(it.status()["restore"]["failures"])
    assert (list(it.member.data.contents.values()), was_closed) == ([data], [])
    it.store.firewall_error = ""
    it.until(it.is_restored)
    assert was_closed == [True]


@pytest.mark.long
def test_after_a_reboot_an_empty_database_starts_only_once_it_is_closed_again() -> None:
    it, was_closed = closed_site(PUBLISHED)
    (host,) = it.cluster.hosts
    host.engine.behave("db", Behaviour(healthy_after_s=5.0))
    it.restore()
    it.until(lambda: it.starts)
    it.cluster.kill(host)
    it.store.firewall_error = "nft has failed"
    it.cluster.start(host)
    it.cluster.run(20.0)
    assert (it.cluster.running(), "nft has failed" in str(it.status()["slots"])) == ({}, True)
    it.store.firewall_error = ""
    it.until(it.is_restored)
    assert was_closed == [True, True]


@pytest.mark.long
def test_giving_up_a_load_opens_the_database_and_makes_its_data_the_users() -> None:
    failing = shop(replace(PUBLISHED, backup=BackupMethod(dump=("dump",), load=("false",))))
    it, _ = closed_site(*failing.services)
    (host,) = it.cluster.hosts
    it.restore()
    it.until(lambda: it.store.loads)
    it.cluster.answer(host, "remove", {"app": "shop"})
    it.cluster.run(10.0)
    assert it.store.closed(host) == []
    settled(it.cluster, failing)
    it.restore()
    it.until(lambda: it.starts)
    assert [row["is_partial"] for row in it.status()["restore"]["set_aside"]] == [False]


@pytest.mark.long
def test_only_the_members_of_a_database_cluster_reach_each_other_during_a_load() -> None:
    standby = replace(DB, name="standby", mounts=(replace(VOLUME, source="standby"),))
    it, _ = closed_site(PUBLISHED, standby, Service("psql", image="db"))
    (host,) = it.cluster.hosts
    it.restore()
    it.until(lambda: it.store.loads)
    (closed,), addresses = it.store.closed(host), it.state.network.allocation.addresses("default")
    assert {slot for (_, slot), address in addresses.items() if address in closed.admitted} == {"db/1", "standby/1"}
