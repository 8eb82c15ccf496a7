"""Each part of the original's data goes to the drill's mount with the same target, or is named as lacking."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.isolation.isolated_spec import isolate
from gary.core.isolation.renamed_data import RenamedParts, renamed_parts
from gary.spec import BackupPart, Mount, MountType, Partition, PartKind, Service, Spec
from gary.spec.drills import Drill
from gary.spec.isolation import owns

DRILL = Drill("shop", "a" * 32, "0123abcd", "b" * 32)
VOLUME = Mount(MountType.VOLUME, "data", "/data")
BOUND = replace(VOLUME, options=(("device", "/srv/data"), ("o", "bind"), ("type", "none")))
DB = Service("db", image="db", mounts=(VOLUME,), partition=Partition.HOLD)
DATA = BackupPart(PartKind.VOLUME, "shop_data", ("db/1",))
PATH = BackupPart(PartKind.PATH, "/srv/data", ("db/1",))


def renamed(services: tuple[Service, ...], *parts: BackupPart) -> RenamedParts:
    spec = Spec("shop", services)
    return renamed_parts(spec, isolate(spec, DRILL.name, DRILL), parts)


@pytest.mark.parametrize(
    ("mount", "part"),
    [
        (VOLUME, DATA),
        (replace(VOLUME, subpath="inner"), DATA),
        (replace(VOLUME, source="", external_name="outside"), replace(DATA, name="outside")),
        (Mount(MountType.BIND, "/srv/data", "/data"), PATH),
        (BOUND, PATH),
    ],
)
def test_a_part_is_restored_only_to_a_place_of_the_drill(mount: Mount, part: BackupPart) -> None:
    (own,) = renamed((replace(DB, mounts=(mount,)),), part).origins
    assert owns(DRILL, own.name)


def test_replicas_keep_their_data_and_dumps_apart() -> None:
    second, dump = replace(DATA, slots=("db/2",)), BackupPart(PartKind.DUMP, "db/2", ("db/2",))
    parts = renamed((replace(DB, replicas=2),), DATA, second, dump).origins
    assert [part.slots for part in parts] == [("db/1",), ("db-2/1",), ("db-2/1",)]
    assert len({part.name for part in parts}) == 3


def test_a_reader_of_an_inner_path_waits_for_the_data() -> None:
    web = Service("web", image="web", mounts=(Mount(MountType.BIND, "/srv/data/pages", "/pages", read_only=True),))
    (own,) = renamed((replace(DB, mounts=(BOUND,)), web), PATH).origins
    assert own.slots == ("db/1", "web/1")


def test_data_without_a_place_is_named() -> None:
    found = renamed((replace(DB, privileged=True),), DATA)
    assert (found.origins, len(found.left_out)) == ({}, 1)
    found = renamed((replace(DB, schedule="0 3 * * *"),), DATA)
    assert (found.origins, found.left_out, len(found.notes)) == ({}, [], 1)
    found = renamed((replace(DB, replicas=2, partition=Partition.HEAL),), DATA, replace(DATA, slots=("db/2",)))
    assert (len(found.origins), found.left_out, len(found.notes)) == (1, [], 1)


@pytest.mark.parametrize("drill", [DRILL, None])
def test_data_is_lacking_unless_only_scheduled_jobs_write_it(drill: Drill | None) -> None:
    job, part = replace(DB, name="job", schedule="0 3 * * *"), replace(DATA, slots=("job/1", "db/1"))

    def lines(other: Service) -> tuple[list[str], int]:
        spec = Spec("shop", (other, job))
        found = renamed_parts(spec, isolate(spec, DRILL.name, drill), [part])
        return found.left_out, len(found.notes)

    assert lines(replace(DB, mounts=(replace(VOLUME, read_only=True),))) == ([], 1)
    assert lines(replace(DB, privileged=True)) == (
        ["db has data, but it needs access to its host (privileged: true)"],
        0,
    )
