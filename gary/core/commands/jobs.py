"""How far the jobs of a deployment are. Pure.

The promise of a job is healthy while it runs and when it has completed: that is what every version reads.
"""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.command import Json
from gary.core.deployments.assignment import SlotAssignment
from gary.core.deployments.state import Promise, PromiseState, State
from gary.core.deployments.updates.plan import is_job
from gary.identity import Slot, service_of
from gary.reasons import ReasonCode, exit_code_of
from gary.spec import Mode, RestartCondition


def names(state: State) -> set[str]:
    """The services that are meant to end. A restart policy does not tell: many servers have ``on-failure``."""
    spec = state.spec
    return set() if spec is None else {service.name for service in spec.services if is_job(spec, service)}


def has_completed(state: State, promise: Promise) -> bool:
    """Whether the promised container has ended well, and for good."""
    ending = state.ending(promise)
    return promise.reason_code is ReasonCode.COMPLETED if ending is None else not ending.reason


def needs_no_keeper(state: State, keeping: SlotAssignment) -> bool:
    """Whether nobody keeps the slot, and nothing is missing: it has completed, and no data are away with its host."""
    ending = state.last_endings.get(keeping.slot)
    if ending is None or keeping.holder is not None or keeping.held or state.has_data(keeping.slot):
        return False
    return state.has_completed(keeping.slot, ending.node)


def exited(state: State, situation: Iterable[SlotAssignment]) -> list[Slot]:
    """The slots whose container has exited with 0 and stays so, although the file does not declare a job."""
    declared = names(state)
    return [
        keeping.slot
        for keeping in situation
        if service_of(keeping.slot) not in declared
        if needs_no_keeper(state, keeping) or (keeping.holder is not None and has_completed(state, keeping.holder))
    ]


def hint(state: State, promise: Promise) -> str:
    """What to do about a container that is restarted each time it exits with 0; empty if it is not."""
    service = state.service(promise.slot)
    if service is None or service.restart.condition is not RestartCondition.ANY:
        return ""
    mode = "global-job" if service.mode is Mode.GLOBAL else "replicated-job"
    return f"to run it only once, set 'mode: {mode}' under 'deploy'; a server must stay in the foreground"


def progress(state: State, keeping: SlotAssignment, jobs: set[str]) -> Json:
    """``job`` and ``exit_code`` of a slot in a status, where they apply. ``jobs``: see ``names``."""
    promise = keeping.holder
    if needs_no_keeper(state, keeping) or (promise is not None and has_completed(state, promise)):
        return {"job": "completed", "exit_code": 0}
    if promise is None or service_of(promise.slot) not in jobs:
        return {}
    if promise.state is PromiseState.HEALTHY:
        return {"job": "running"}
    # What has failed at an earlier generation is about to be tried again.
    if promise.state is not PromiseState.FAILING or promise.generation != state.effective:
        return {}
    return {"job": "failed" if state.ending(promise) else "failing", "exit_code": exit_code_of(promise.reason)}
