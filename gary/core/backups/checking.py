"""Check a repository after a backup. restic does not read the data that a new backup shares with earlier ones.

The check runs without a lock, so that it delays no other backup. After errors, it is repeated with the lock.
"""

from __future__ import annotations

from gary.core.backups.job import Job
from gary.core.deployments.backups.backup_records import RepositoryCheck
from gary.core.io.backup_requests import Access, CheckRepository

INTERVAL_S = 20 * 3600
"""Less than a day, so that each daily backup is checked."""
SUBSETS = 16
SMALL_BYTES_MAX = 10**9
"""If all backups add up to no more than this, each check reads all data."""


def is_check_due(last: RepositoryCheck, now_s: float) -> bool:
    return bool(last.damage) or not last.number or abs(now_s - last.at_s) >= INTERVAL_S


async def check_repository(
    job: Job, access: Access, last: RepositoryCheck, size_bytes: int, now_s: int
) -> RepositoryCheck:
    """Read the next subset of the data. After damage, read the same one again, and all data if that passes."""
    job.step = "checking the repository"
    damage, is_small = "", size_bytes <= SMALL_BYTES_MAX
    if not is_small:
        damage = await job.tasks.io(CheckRepository(access, last.passed % SUBSETS + 1, SUBSETS))
    if is_small or (last.damage and not damage):
        damage = await job.tasks.io(CheckRepository(access))
    return RepositoryCheck(last.number + 1, last.passed + (not damage), now_s, damage)


def damage_message(damage: str) -> str:
    return (
        f"the repository is damaged, so even new backups may not be restorable ({damage}); check its storage, then "
        "deploy with a new x-gary.backup.repository, or repair this one with restic 0.18 or later: "
        "'restic check --read-data' prints the commands"
    )
