"""Removes the instance of a drill before it fills the disk, which the original's data may share."""

from __future__ import annotations

from gary.core.backups.drills.removal import remove_drill
from gary.core.backups.node_interface import BackupNode
from gary.core.backups.part_sources import DrillPartSource
from gary.core.deployments.deployment import Deployment
from gary.core.io.drill_requests import InspectDrillDisk
from gary.core.tasks import TaskFailed

POLL_S = 0.5
DISK_FULL = "its instance was removed, because the disk is almost full"


async def watch_disk(here: BackupNode, instance: Deployment, source: DrillPartSource | None) -> None:
    """Return once the instance is removed, for any reason. ``source`` belongs to the drill's command."""

    def exists() -> bool:
        return here.deployments.get(instance.id) is instance and not instance.state.is_removed

    reported = ""
    while exists():
        try:
            disk = await here.tasks.io(InspectDrillDisk())
        except TaskFailed as error:
            if str(error) != reported:
                reported = str(error)
                here.events.tell("drill", f"cannot measure the free disk space: {error}", deployment=instance.name)
        else:
            if exists() and disk.free_bytes <= 0:
                _remove(here, instance, source)
        await here.tasks.sleep(POLL_S)


def _remove(here: BackupNode, instance: Deployment, source: DrillPartSource | None) -> None:
    if source is not None:
        source.removal = DISK_FULL
    here.events.tell("drill", f"the drill has ended: {DISK_FULL}", deployment=instance.name)
    remove_drill(instance, here.clock.now)
    here.evaluate(instance.id)
