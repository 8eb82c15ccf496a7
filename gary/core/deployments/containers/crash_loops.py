"""Read which replicas keep crashing, and which versions have failed for that. ``crash_counter`` records it. No IO."""

from __future__ import annotations

from gary.core.deployments.containers.crash_records import MEMORY_S, CrashLoop
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.model.identity import Slot, service_of


def crash_loop_of(state: State, promise: Promise) -> CrashLoop | None:
    """Return the loop that the promised container is in, if any."""
    loop = state.crash_loops.get((promise.node, promise.slot))
    return loop if loop and not loop.is_over and loop.fingerprint == promised_fingerprint(state, promise) else None


def failed_services(state: State) -> set[str]:
    """Return the services whose current version has failed, because it began to crash in its first minutes.

    That lasts as long as the loop. After an update it also lasts until the next deploy. A first deploy is not held
    against its version, because its services often crash until the others are up.
    """
    failed = set()
    for loop in state.crash_loops.values():
        if state.effective and loop.is_early and loop.fingerprint == wanted_fingerprint(state, loop.slot):
            holders = state.active_promises.get(loop.slot, ())
            is_update = loop.slot in state.updates.last_statuses and loop.generation.is_same_version(state.effective)
            if is_update or (holders and crash_loop_of(state, holders[0]) is loop):
                failed.add(service_of(loop.slot))
    return failed


def untouched_services(state: State) -> set[str]:
    """Return the services that the last deploy has left as they were. One that has changed nothing retries them all."""
    if (effective := state.effective) is None:
        return set()
    earlier = (each for each in state.specs if each.order < effective.order and not each.is_same_version(effective))
    before = max(earlier, key=lambda generation: generation.order, default=None)
    if before is None or before.instance != effective.instance:
        return set()
    fingerprints, replicas = state.versions.fingerprints, {s.name: s.replicas for s in state.specs[before].services}
    alike = {name for name in state.services if fingerprints.get((before, name)) == fingerprints[effective, name]}
    untouched = {name for name in alike if replicas[name] == state.services[name].replicas}
    return set() if untouched == state.services.keys() == replicas.keys() else untouched


def inherited_loops(state: State) -> set[Slot]:
    """Return the slots that were in a crash loop before the last deploy, which has not changed their service."""
    loops = [each for each in state.crash_loops.values() if not each.is_over]
    if not loops or state.effective is None:
        return set()
    untouched = untouched_services(state)
    return {
        loop.slot
        for loop in loops
        if service_of(loop.slot) in untouched and loop.fingerprint == wanted_fingerprint(state, loop.slot)
        if not loop.generation.is_same_version(state.effective)
    }


def unsteady_versions(state: State, wall_s: float) -> set[str]:
    """Return the configuration hashes of the current services that crashed while new, and have not made up for it."""
    recent = (each for each in state.crash_loops.values() if each.crashed_at_s > max(0, wall_s - MEMORY_S))
    return {each.fingerprint for each in recent if each.fingerprint == wanted_fingerprint(state, each.slot)}


def promised_fingerprint(state: State, promise: Promise) -> str:
    return state.versions.fingerprints.get((promise.generation, service_of(promise.slot)), "")
