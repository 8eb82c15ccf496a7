"""The backups that 0.18 has made restore after the upgrade, and in a new cluster."""

from __future__ import annotations

import pytest

from simulations.content.host_data import Contents
from tests.gary.state.simulated import read, upgraded
from tests.simulations.backups.test_backups import GIVEN
from tests.simulations.backups.test_replicated_backups import ReplicatedSite
from tests.simulations.backups.test_restored_jobs import jobs_run, with_jobs
from tests.simulations.support import first_of

pytestmark = [pytest.mark.long, pytest.mark.parametrize("where", first_of("upgraded", "new"))]


def restored(name: str, where: str) -> tuple[ReplicatedSite, Contents]:
    """Return the cluster after the restore, and the only data in the repository."""
    if where == "new":
        site = ReplicatedSite(None, cluster=with_jobs(3))
        site.store.repositories = read(f"0.18.0/{name}")["repositories"]
    else:
        site = ReplicatedSite(None, cluster=upgraded(f"0.18.0/{name}"))
    (saved,) = {each.contents for each in site.repository.snapshots.values() if each.contents}
    site.restore(**(GIVEN if where == "new" else {}))
    site.until(site.is_restored)
    return site, saved


def test_a_dump_is_loaded_into_an_empty_database(where: str) -> None:
    site, saved = restored("dump", where)
    assert ([contents for _, contents in site.store.loads], site.first_start()) == ([saved], ())


def test_replicated_data_comes_back(where: str) -> None:
    site, saved = restored("replicated-backup", where)
    assert site.starts == [("db/1", saved), ("web/1", ())]


def test_a_restore_repeats_no_migration(where: str) -> None:
    site, saved = restored("restored-jobs", where)
    assert site.first_start() == saved
    assert not {"migrate", "seed"} & {*jobs_run(site)}
