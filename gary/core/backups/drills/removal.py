"""Removes the instance of a drill whose command has ended, also if it has ended with the agent."""

from __future__ import annotations

from gary.core.deployments.backups import restores
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State


def ends_with_command(state: State) -> bool:
    """Whether this is a drill that is not kept, or that lacks data which only its command can supply."""
    if state.drill is None or state.is_removed:
        return False
    return not state.drill.is_kept or bool(restores.unfinished(state))


def remove_drill(instance: Deployment, now: float) -> None:
    """Begin the removal. The node deletes the drill's data before it drops the document."""
    assert instance.state.drill is not None
    draft = instance.document.draft()
    for each in sorted(instance.state.instances):
        draft.remove(each)
    instance.write(draft, now)
