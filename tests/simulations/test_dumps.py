"""A failed load is repeated only in new volumes, and a tiny dump causes a warning."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.backups.dumps import IGNORE_SMALL_DUMP, obstacle_to_repeat
from gary.core.deployments.documents.state import State
from gary.identity import Generation
from gary.spec import BackupMethod, BackupPart, Mount, MountType, PartKind, Port, Service
from tests.simulations.replicated import OFTEN
from tests.simulations.support import settled
from tests.simulations.test_backups import DUMPING, VOLUME, WEB, Site, shop

PUBLISHED = replace(DUMPING, ports=(Port(5432, host=5432),))
CLIENT = replace(WEB, environment=(("URL", "postgres://db:5432/shop"),))
DATA = BackupPart(PartKind.VOLUME, "shop_data", ("db/1",))


def interrupted(service: Service) -> Site:
    it = Site(shop(service, WEB), hosts=3 if service.replicate else 1)
    it.backup()
    it.restore()
    it.until(lambda: it.store.loads)
    it.cluster.restart(it.host("db/1"))
    it.cluster.run(5.0)
    return it


@pytest.mark.long
@pytest.mark.parametrize("service", [DUMPING, replace(DUMPING, replicate=OFTEN)], ids=("ordinary", "replicated"))
def test_an_interrupted_load_is_repeated_in_empty_volumes(service: Service) -> None:
    it = interrupted(service)
    it.until(it.is_restored, 120.0)
    assert (it.starts, len(it.store.loads)) == ([("db/1", ()), ("db/1", ()), ("web/1", ())], 2)


@pytest.mark.long
def test_a_load_is_not_repeated_if_clients_could_connect() -> None:
    it = interrupted(PUBLISHED)
    it.cluster.run(30.0)
    (failure,) = it.status()["restore"]["failures"]
    assert (failure["is_retried"], len(it.store.loads), it.starts) == (False, 1, [("db/1", ())])
    assert "clients may have written" in failure["reason"]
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
        ((DUMPING, replace(CLIENT, depends_on=())), [DATA], "web may have written to it"),
    ],
)
def test_obstacles_to_another_load(services: tuple[Service, ...], parts: list[BackupPart], expected: str) -> None:
    assert obstacle_to_repeat(State({Generation("", 0, "0"): shop(*services)}), "db/1", parts) == expected


@pytest.mark.long
def test_a_tiny_dump_is_a_warning_until_a_label_dismisses_it() -> None:
    db = replace(DUMPING, backup=BackupMethod(dump=("dump-nothing",), load=("load",)))
    it = Site(shop(db), hosts=1)
    (warning,) = it.backup()["warnings"]
    assert "the dump of db/1 has only 1,024 bytes" in warning
    assert (it.status()["state"], it.status()["backup"]["warning"]) == ("whole", warning)
    assert IGNORE_SMALL_DUMP in str(it.cluster.answer(it.member, "doctor")["findings"])
    settled(it.cluster, shop(replace(db, service_labels=((IGNORE_SMALL_DUMP, "true"),))))
    assert (it.backup()["warnings"], it.status()["backup"]["warning"], len(it.starts)) == ([], "", 1)
