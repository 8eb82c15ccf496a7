"""Compare the records of Compose and Gary after a step."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from tests.engines.differential.cases import Step
from tests.engines.differential.projects import Definition, Project, is_server
from tests.engines.differential.stand_in import Record


@dataclass(frozen=True)
class Outcome:
    """``before`` is the project of the previous step. Gary has put a replica of each of ``moved`` on another host."""

    step: Step
    before: Project
    compose: Record
    gary: Record
    moved: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Mismatch:
    """A fact about one program, a service or a hook, that differs between the records."""

    outcome: Outcome
    program: str
    fact: str

    @property
    def compose(self) -> tuple[str, ...]:
        return self.outcome.compose.get((self.program, self.fact), ())

    @property
    def gary(self) -> tuple[str, ...]:
        return self.outcome.gary.get((self.program, self.fact), ())

    @property
    def service(self) -> str:
        return self.outcome.step.project.service_of(self.program)

    @property
    def definition(self) -> Definition:
        return self.outcome.step.project.services.get(self.service, {})

    def __str__(self) -> str:
        compose, gary = (", ".join(map(repr, values)) or "nothing" for values in (self.compose, self.gary))
        return f"{self.program}: {self.fact}: {compose} under Compose, {gary} under Gary"


def blind_spots(step: Step, record: Record) -> list[str]:
    """Return what the servers of a new application should see, but do not. Then equal records would prove nothing."""
    project, missing = step.project, []
    for name in filter(partial(is_server, project), project.applications[step.application]["services"]):
        variables = project.services[name]["environment"]
        expected = ["running", *(f"call {target}" for target in variables.get("CALLS", "").split())]
        expected += [f"began after {other}" for other in variables.get("AFTER", "").split()]
        expected += [f"site traefik.http.routers.{sites}web.rule" for sites in variables.get("SITES", "").split()]
        missing += [f"{name} lacks the fact '{fact}'" for fact in expected if (name, fact) not in record]
    return missing


def mismatches(outcome: Outcome) -> list[Mismatch]:
    """Return all facts that differ. Of a service with another number of replicas, return only that fact."""
    every = (Mismatch(outcome, *key) for key in sorted({*outcome.compose, *outcome.gary}))
    found = [each for each in every if each.compose != each.gary]
    miscounted = {each.program for each in found if each.fact == "running"}
    return [each for each in found if each.fact == "running" or each.program not in miscounted]
