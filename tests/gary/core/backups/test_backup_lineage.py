"""The default backup, for any mix of clusters in a repository and any later loss of backups."""

from hypothesis import given
from hypothesis import strategies as st

from gary.core.backups.catalog import BackupName, CompleteBackup
from gary.core.backups.lineage import default_backup, lineage_after


def backup(number, cluster):
    return CompleteBackup(BackupName(f"{number:08x}", "shop", cluster, 0), "", 0, 0)


@given(st.lists(st.sampled_from(["own", "lost", "trial"]), min_size=1, max_size=6), st.data())
def test_the_default_follows_the_last_choice_and_then_the_new_backups(clusters, data):
    backups, lineage = [backup(*each) for each in enumerate(clusters)], None
    assert (default_backup(backups, "own", None) is None) == (len(set(clusters)) > 1)
    for restored in data.draw(st.lists(st.sampled_from(backups), min_size=1, max_size=3)):
        lineage = lineage_after(restored, backups, "own", lineage, "node") or lineage
        left = [each for each in backups if data.draw(st.booleans())]
        same = (each for each in left if each.name.deployment == restored.name.deployment)
        assert default_backup(left, "own", lineage) == next(same, None)
        assert default_backup([later := backup(99, "own"), *left], "own", lineage) == later
        assert lineage_after(later, [later, *left], "own", lineage, "node") is None
