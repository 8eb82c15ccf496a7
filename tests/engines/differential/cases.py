"""Generate a case from a seed: a project, and the steps that a user and the hosts take with it.

The cases of a batch share the hosts, and so their steps that affect a whole host. A case is the same whether it runs
in its batch or alone.
"""

from __future__ import annotations

import copy
import random
from dataclasses import dataclass
from enum import StrEnum

from tests.engines.differential.features import COMMON, LOCAL, Draft
from tests.engines.differential.projects import Project, is_server

BATCH_SIZE = len(LOCAL)
HOSTS = 3


class Action(StrEnum):
    DEPLOY = "deploy"
    RESTART = "restart"
    STOP = "stop"
    START = "start"
    SCALE = "scale"
    MOVE = "move"
    WAIT = "wait"
    DRAIN = "drain"
    REBOOT = "reboot"
    CUT_POWER = "cut the power"
    FREE_PORT = "free Gary's UDP port"


@dataclass(frozen=True)
class Step:
    """``project`` has the files at the time of the step. Without a ``service``, it affects the whole application."""

    action: Action
    project: Project
    application: str = ""
    service: str = ""
    replicas: int = 0
    edit: str = ""

    def __str__(self) -> str:
        target = "/".join(filter(None, (self.application, self.service)))
        replicas = f"={self.replicas}" if self.action is Action.SCALE else ""
        return f"{f'{self.edit}, and ' if self.edit else ''}{self.action} {target}{replicas}".strip()


@dataclass(frozen=True)
class HostStep:
    """A step for a whole batch. ``host`` is the index of one of Gary's hosts. A power cut affects all of them."""

    action: Action
    host: int

    def __str__(self) -> str:
        return f"{self.action} ({'all hosts' if self.action is Action.CUT_POWER else f'h{self.host + 1}'})"


@dataclass(frozen=True)
class Case:
    """One of the batch's host steps follows each of the ``rounds`` but the last.

    ``address_host`` is the index of the host that has ``ADDRESS``. Without ``has_laptop``, the project's directory is
    on Gary's first host.
    """

    seed: int
    features: tuple[str, ...]
    rounds: tuple[tuple[Step, ...], ...]
    address_host: int
    has_laptop: bool


def host_steps(batch: int) -> list[HostStep]:
    rng = random.Random(f"batch {batch}")
    actions = rng.sample([Action.DRAIN, (Action.CUT_POWER, Action.REBOOT)[batch % 2]], 2)
    return [HostStep(action, rng.randrange(HOSTS)) for action in [Action.FREE_PORT] * (batch % 6 == 5) + actions]


def generate(seed: int) -> Case:
    """Return the case of a seed. Each batch has every feature of ``LOCAL``."""
    rng = random.Random(f"case {seed}")
    draft = Draft(seed, rng)
    features = [*dict.fromkeys([LOCAL[seed % BATCH_SIZE], *rng.sample(LOCAL, rng.randrange(2))])]
    features += rng.sample(COMMON, 5)
    for feature in features:
        feature(draft)
    first = tuple(_step(draft, Action.DEPLOY, application) for application in draft.project.applications)
    habits = [_edit, *rng.sample([_edit, _restart, _stop_and_start, _scale], 2)]
    if draft.movable:
        habits.append(_move)
    rng.shuffle(habits)
    rounds = [first, (), ()]
    for habit, index in zip(habits, sorted(rng.randrange(len(rounds)) for _ in habits), strict=True):
        rounds[index] += tuple(habit(draft))
    rounds[-1] += (_step(draft, Action.WAIT),)  # It shows whether the last writes arrive.
    if host_steps(seed // BATCH_SIZE)[0].action is Action.FREE_PORT:
        rounds[:1] = first[:1], rounds[0][1:]
    names = tuple(feature.__name__ for feature in features)
    return Case(seed, names, tuple(rounds), rng.randrange(HOSTS), has_laptop=rng.random() < 0.7)


def _step(draft: Draft, action: Action, application: str = "", service: str = "", **more: int | str) -> Step:
    return Step(action, copy.deepcopy(draft.project), application, service, **more)


def _edit(draft: Draft) -> list[Step]:
    project, rng = draft.project, draft.rng
    application, kind = draft.main, rng.choice(("variable", "variable", "file", "file", "service", "nothing"))
    if draft.edits and (kind == "file" or draft.edits[0].endswith(".html")):
        path = draft.edits.pop(0)
        project.files[path] = project.files[path].replace("edition-1", "edition-2")
        edit = f"edit {path}"
    elif kind == "service" and "added" in project.services:
        del project.applications[application]["services"]["added"]
        edit = "remove the service added"
    elif kind == "service":
        edit = f"add the service {draft.server('added')}"
    elif kind == "nothing":
        edit = "change nothing"
    else:
        service = rng.choice(sorted(project.services))
        variables, application = draft[service]["environment"], project.application_of(service)
        variables["VERSION"] = str(int(variables["VERSION"]) + 1)
        edit = f"set VERSION of {service} to {variables['VERSION']}"
    return [_step(draft, Action.DEPLOY, application, edit=edit)]


def _restart(draft: Draft) -> list[Step]:
    return [_step(draft, Action.RESTART, draft.main, draft.rng.choice(("", draft.any())))]


def _stop_and_start(draft: Draft) -> list[Step]:
    service = draft.rng.choice(("", draft.any()))
    return [_step(draft, action, draft.main, service) for action in (Action.STOP, Action.START)]


def _scale(draft: Draft) -> list[Step]:
    """Compose cannot run two replicas of a service that has a fixed port or name."""
    service = draft.rng.choice([name for name in (*draft.plain, "worker") if is_server(draft.project, name)])
    is_single = draft[service].keys() & {"ports", "container_name"}
    counts = (0, 1) if is_single else (draft.rng.choice((1, 3)) if service == "worker" else 2,)
    return [_step(draft, Action.SCALE, draft.main, service, replicas=count) for count in counts]


def _move(draft: Draft) -> list[Step]:
    """Gary moves no volume that another application is using, so that one is stopped meanwhile."""
    move = _step(draft, Action.MOVE, draft.main, draft.movable[0])
    if "volumes" not in draft.project.applications.get(draft.second, ()):
        return [move]
    return [_step(draft, Action.STOP, draft.second), move, _step(draft, Action.START, draft.second)]
