"""The mismatches that the rows of ``differences.py`` excuse. Each function names the facts and their values."""

from __future__ import annotations

from collections.abc import Callable

from tests.engines.differential.cases import Action
from tests.engines.differential.comparison import Mismatch
from tests.engines.differential.projects import Project, is_server

BOOTS = (Action.REBOOT, Action.CUT_POWER)
MOVES = (Action.DRAIN, Action.MOVE, *BOOTS)


def default_hostname(mismatch: Mismatch) -> bool:
    return mismatch.fact == "hostname" and "hostname" not in mismatch.definition


def moved_replica(mismatch: Mismatch) -> bool:
    """A stopped service that reads another application's volume follows it at its start."""
    outcome = mismatch.outcome
    follows = outcome.step.action is Action.START and "certs:/m/certs:ro" in mismatch.definition.get("volumes", ())
    may_move = follows or outcome.step.action in MOVES
    return may_move and mismatch.service in outcome.moved and _is_of_new_container(mismatch)


def start_after_a_boot(mismatch: Mismatch) -> bool:
    """A host that was not rebooted has kept its containers and their tmpfs. The others may have started them twice."""
    action = mismatch.outcome.step.action
    if action not in BOOTS or not _is_server(mismatch):
        return False
    if mismatch.fact == "starts":
        return (action is Action.CUT_POWER) * _replicas(mismatch) <= _count(mismatch.gary) <= 2 * _replicas(mismatch)
    return action is Action.REBOOT and _is_in(mismatch, *mismatch.definition.get("tmpfs", ())) and not mismatch.compose


def late_network(mismatch: Mismatch) -> bool:
    return mismatch.outcome.step.action is Action.FREE_PORT and _is_of_new_container(mismatch)


def edited_upload(mismatch: Mismatch) -> bool:
    return _is_edited(mismatch, mismatch.service, Project.uploads) and _is_of_new_container(mismatch)


def replaced_dependent(mismatch: Mismatch) -> bool:
    followed = [link.partition(":")[0] for link in mismatch.definition.get("links", ())]
    followed += [name for name, keys in mismatch.definition.get("depends_on", {}).items() if keys.get("restart")]
    is_due = any(_is_edited(mismatch, name, part) for name in followed for part in (Project.settings, Project.uploads))
    return is_due and _is_of_new_container(mismatch)


def mode_of_secret(mismatch: Mismatch) -> bool:
    is_secret = mismatch.fact in ("mode /run/secrets/password", "mode /m/rules")
    return is_secret and set(mismatch.compose) == {"644 0:0"} and set(mismatch.gary) == {"444 0:0"}


def read_only_config(mismatch: Mismatch) -> bool:
    """Compose copies a config without a file into the container."""
    return mismatch.fact == "mount /m/rules" and not mismatch.compose and set(mismatch.gary) == {"ro"}


def finished_program(mismatch: Mismatch) -> bool:
    """Compose has repeated a program whose service has not changed."""
    outcome = mismatch.outcome
    is_unchanged = outcome.before.services.get(mismatch.service) == mismatch.definition
    is_repeat = mismatch.fact == "starts" and (_count(mismatch.compose), _count(mismatch.gary)) == (1, 0)
    has_run = (mismatch.program, "arguments") in outcome.gary
    is_up = outcome.step.action in (Action.DEPLOY, Action.SCALE)
    return is_up and is_repeat and is_unchanged and has_run and not _is_server(mismatch)


def refilled_volume(mismatch: Mismatch) -> bool:
    outcome = mismatch.outcome
    is_disposable = mismatch.definition.get("x-gary") == {"partition": "heal"}
    is_repeat = mismatch.fact == "starts" and (_count(mismatch.compose), _count(mismatch.gary)) == (0, 1)
    users = {name for name, each in outcome.step.project.services.items() if "cache:/m/cache" in each["volumes"]}
    return is_disposable and is_repeat and not _is_server(mismatch) and not users.isdisjoint(outcome.moved)


def scheduled_job(mismatch: Mismatch) -> bool:
    return "schedule" in mismatch.definition.get("x-gary", ()) and not mismatch.gary


def _is_edited(mismatch: Mismatch, service: str, part: Callable[[Project, str], object]) -> bool:
    """Whether the step has changed this ``part`` of a service that it has neither added nor removed."""
    before, after = mismatch.outcome.before, mismatch.outcome.step.project
    return service in before.services and service in after.services and part(before, service) != part(after, service)


def _is_server(mismatch: Mismatch) -> bool:
    return is_server(mismatch.outcome.step.project, mismatch.program)


def _replicas(mismatch: Mismatch) -> int:
    return len(mismatch.outcome.gary.get((mismatch.program, "running"), ()))


def _count(values: tuple[str, ...]) -> int:
    return sum(map(int, values))


def _is_in(mismatch: Mismatch, *directories: str) -> bool:
    """Whether the fact is about a file in one of these directories."""
    kind, _, path = mismatch.fact.partition(" ")
    return kind in ("file", "mode") and path.rpartition("/")[0] in directories


def _is_of_new_container(mismatch: Mismatch) -> bool:
    """Whether Gary has started a server once more, or the server lacks a file outside its volumes."""
    if not _is_server(mismatch):
        return False
    if mismatch.fact == "starts":
        return 0 < _count(mismatch.gary) - _count(mismatch.compose) <= _replicas(mismatch)
    is_lost = len(mismatch.gary) < len(mismatch.compose) and set(mismatch.gary) <= set(mismatch.compose)
    return is_lost and _is_in(mismatch, "/tmp", *mismatch.definition.get("tmpfs", ()))
