"""Delete the data of a removed drill. Its document stays until then, so an agent that crashes begins again."""

from __future__ import annotations

from gary.core.backups.node_interface import BackupNode
from gary.core.deployments.deployment import Deployment
from gary.core.io.drill_requests import DeleteDrillData
from gary.core.tasks import TaskFailed
from gossip.backoff import Backoff

RETRY = Backoff(0.25, 30.0)
REPORT_AFTER_S = 10.0
"""Earlier failures are normal: the staging areas and the holds of the volumes are still being removed."""


async def delete_drill_data(here: BackupNode, instance: Deployment) -> None:
    """Return once the data is deleted, or this node has dropped the instance."""
    drill, began_at, pause_s, reported = instance.state.drill, here.clock.now, 0.0, ""
    assert drill is not None
    here.backups.look_soon(instance.id)
    here.moves.look_soon(instance.id)
    while here.deployments.get(instance.id) is instance:
        try:
            await here.tasks.io(DeleteDrillData(instance.id, drill))
        except TaskFailed as error:
            if here.clock.now >= began_at + REPORT_AFTER_S and str(error) != reported:
                reported = str(error)
                here.events.tell("drill", f"cannot delete the drill's data yet: {error}", deployment=instance.name)
            await here.tasks.sleep(pause_s := RETRY.after(pause_s))
        else:
            here.evaluate(instance.id)
            return
