"""Which backups are complete, which snapshots retention removes, and when a schedule is due."""

from __future__ import annotations

import calendar
import math
from contextlib import suppress
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.backups import catalog
from gary.core.backups.catalog import BackupName, Manifest, SnapshotRole
from gary.core.deployments.backups.backup_history import due_at_s
from gary.core.deployments.backups.backup_records import (
    BackupRecord,
    RepositoryCheck,
    decode_backup,
    decode_restore,
    encode_backup,
)
from gary.core.io.backup_requests import ResticSnapshot
from gary.spec import Backup, BackupPart, PartKind, Retention, Service, Spec
from gary.spec.repositories import secret_file
from gary.spec.schedules import CATCH_UP_S

HOUR, DAY = 3600, 86_400
MONDAY = calendar.timegm((2024, 1, 29, 0, 0, 0))
NIGHTLY = Backup("/srv/backups", secret_file("backup", value=b"RESTIC_PASSWORD=x"), "0 3 * * *")

scalars = st.none() | st.booleans() | st.integers() | st.text(max_size=4)
values = st.recursive(scalars, lambda inner: st.lists(inner, max_size=10) | st.dictionaries(st.text(max_size=4), inner))


def name(started_s: int, application: str = "shop", deployment: str = "here") -> BackupName:
    return BackupName(f"{started_s:08x}", application, deployment, started_s)


def snapshots(of: BackupName, *, parts: int = 2, has_manifest: bool = True) -> list[ResticSnapshot]:
    found = [ResticSnapshot(f"{of} part {index}", of.tags(SnapshotRole.PART)) for index in range(parts)]
    return [*found, ResticSnapshot(f"{of} manifest", of.manifest_tags(2, 0, of.started_s))] if has_manifest else found


def test_only_a_backup_with_its_manifest_and_all_parts_is_complete() -> None:
    found = [*snapshots(name(1)), *snapshots(name(2), parts=1), *snapshots(name(3), has_manifest=False)]
    found += [ResticSnapshot("first", name(2).tags(SnapshotRole.FIRST_PASS)), *snapshots(name(4))]
    assert [backup.name for backup in catalog.complete_backups(found)] == [name(4), name(1)]


def test_retention_follows_restics_rules() -> None:
    every_12_hours = [name(MONDAY + 8 * DAY - index * 12 * HOUR) for index in range(20)]

    def kept(**counts: int) -> list[int]:
        dates_s = {each: each.started_s for each in every_12_hours}
        return sorted(map(every_12_hours.index, catalog.kept_backups(dates_s, Retention(**counts))))

    assert (kept(last=2), kept(hourly=3), kept(daily=3)) == ([0, 1], [0, 1, 2], [0, 1, 3])
    assert (kept(weekly=5), kept(monthly=5), kept(yearly=5, last=2)) == ([0, 3, 17, 19], [0, 11, 19], [0, 1, 19])
    assert (kept(weekly=3), kept(monthly=2)) == ([0, 3, 17], [0, 11]), "the oldest needs an unused slot"
    assert kept() == list(range(20))


@given(
    st.integers(3, 15),
    st.integers(-19_000, -40) | st.integers(2, 40) | st.integers(40, 19_000),
    st.builds(Retention, st.just(0), *[st.integers(2, 3)] * 5),
)
def test_a_backup_with_a_wrong_date_displaces_no_other(night: int, error_days: int, keep: Retention) -> None:
    def add(dates_s: dict[BackupName, int], number: int, day: int) -> dict[BackupName, int]:
        dates_s = {name(number): MONDAY + day * DAY, **dates_s}
        kept = catalog.kept_backups(dates_s, keep)
        return {each: date_s for each, date_s in dates_s.items() if each in kept}

    right, mixed = {}, {}
    for day in range(20):
        right = right if day == night else add(right, day, day)
        mixed = add(mixed, day, day + error_days * (day == night))
        assert right.keys() <= mixed.keys()
        assert name(day) in mixed


def test_incomplete_backups_are_removed_and_do_not_displace_a_complete_one() -> None:
    good, failed, later = snapshots(name(1)), snapshots(name(2), has_manifest=False), snapshots(name(9))
    first_pass = ResticSnapshot("first", name(3).tags(SnapshotRole.FIRST_PASS))
    found = [*good, *failed, first_pass, *snapshots(name(3), has_manifest=False), *later]
    assert catalog.obsolete_snapshots(found, name(3), 3, Retention(last=2)) == (*(item.id for item in failed), "first")


@given(
    st.lists(st.builds(name, st.integers(0, 90 * DAY), st.sampled_from(["shop", "blog"]), st.sampled_from("ab"))),
    st.builds(Retention, *[st.integers(0, 2)] * 6),
    st.lists(st.lists(st.sampled_from(["gary", "app=shop", "deployment=a", "backup=1", "started=x", "role=part"]))),
)
def test_retention_spares_the_latest_backup_and_all_that_are_not_its_own(
    names: list[BackupName], keep: Retention, other_tags: list[list[str]]
) -> None:
    latest = name(91 * DAY, "shop", "a")
    found = [snapshot for backup in {latest, *names} for snapshot in snapshots(backup)]
    found += [ResticSnapshot("other", tuple(tags)) for tags in other_tags]
    removed = set(catalog.obsolete_snapshots(found, latest, latest.started_s, keep))
    for backup in {catalog.name_of(snapshot) for snapshot in found if snapshot.id in removed}:
        assert backup is not None
        assert (backup.application, backup.deployment, backup == latest) == ("shop", "a", False)
        assert removed >= {snapshot.id for snapshot in snapshots(backup)}


def test_a_manifest_survives_encoding_and_a_newer_or_damaged_one_is_refused() -> None:
    part = BackupPart(PartKind.PATH, "/srv/files", ("db/1",), "a" * 64, 10)
    manifest = Manifest(Spec("shop", (Service("db", image="db"),), backup=NIGHTLY), (part,), "b" * 64, ("n1",))
    data = catalog.encode_manifest(name(1), manifest)
    assert catalog.decode_manifest(data) == manifest
    for damaged, reason in (
        (data[:-5], "not valid JSON"),
        (data.replace(b'"format": 2', b'"format": 3'), "newer version"),
        (data.replace(b"/srv/files", b"/srv/../etc"), "invalid name"),
        (b"[]", "incomplete"),
    ):
        with pytest.raises(ValueError, match=reason):
            catalog.decode_manifest(damaged)


@given(values)
def test_any_record_is_decoded_or_refused(fields: object) -> None:
    for decode in (decode_backup, decode_restore):
        with suppress(ValueError):
            decode("0" * 32, fields)


@given(values)
def test_a_record_survives_its_encoding_also_with_a_later_field(other: object) -> None:
    record = BackupRecord("0" * 32, "hash", 1, 2, check=RepositoryCheck(4, 3, 2, "pack 07"))
    assert decode_backup(record.node, [*encode_backup(record), other]) == record


def test_a_missed_backup_is_made_up_for_only_within_an_hour() -> None:
    three = MONDAY + 3 * HOUR
    assert due_at_s(NIGHTLY, MONDAY, three + CATCH_UP_S - 60) == three
    assert due_at_s(NIGHTLY, MONDAY, three + CATCH_UP_S + 60) == three + DAY
    assert due_at_s(NIGHTLY, three + 5, three + 10) == three + DAY
    assert due_at_s(NIGHTLY, three + 400 * DAY, three - 10) == three, "a wrong clock does not suspend the schedule"
    assert due_at_s(replace(NIGHTLY, is_paused=True), MONDAY, three) == math.inf
