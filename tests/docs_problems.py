"""Generate the tables of ``docs/reference/problems.md`` from the problem codes and the alerts that they cause."""

from __future__ import annotations

import ast
import inspect
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

from gary.core.deployments.status.problems import Problem
from gary.core.notifications import application_alerts, host_alerts
from gary.model.host_faults import HostFault
from gary.model.problem_codes import ProblemCode, kind_of

_REPORTED_FOR_THE_HOST_S = {
    ProblemCode.NODE_NOT_RESPONDING: host_alerts.LOST_S,
    ProblemCode.PROMOTION_NEEDED: host_alerts.LOST_S,
    ProblemCode.UNREACHABLE: host_alerts.FAULT_S,
    ProblemCode.OUT_OF_MEMORY: host_alerts.FAULT_S,
    ProblemCode.DISK_SATURATED: host_alerts.SATURATED_S,
}


def problems(*, degrades: bool) -> str:
    """Return the table of the problems that make an application ``degraded``, or of the others."""
    rows = ["| Code | Cause | `gary doctor` | Message after |", "| --- | --- | --- | --- |"]
    causes = _causes()
    for code in sorted(ProblemCode):
        if (kind := kind_of(code)).degrades == degrades:
            doctor = "warns" if kind.is_warning else "fails"
            rows.append(f"| `{code}` | {causes[code]} | {doctor} | {_delay(code)} |")
    return "\n".join(rows) + "\n"


def faults() -> str:
    """Return the table of the faults of hosts."""
    rows = ["| Code | Condition | Cause | Fix on that host |", "| --- | --- | --- | --- |"]
    for fault in HostFault:
        cause, fix = (f"{text[0].upper()}{text[1:]}." for text in (fault.cause, fault.fix))
        fix = fix.replace(" '", " `").replace("',", "`,").replace("' ", "` ").replace("'.", "`.")
        rows.append(f"| `{fault.name.lower()}` | {fault.condition} | {cause} | {fix} |")
    return "\n".join(rows) + "\n"


def _causes() -> dict[str, str]:
    """Return the docstring of each code. A code without one is missing, so the page cannot be generated."""
    (definition,) = ast.parse(inspect.getsource(ProblemCode)).body
    causes = {}
    for statements in pairwise(definition.body):
        match statements:
            case ast.Assign(value=ast.Constant(code)), ast.Expr(ast.Constant(str(text))):
                causes[code] = " ".join(text.split())
    return causes


def _delay(code: ProblemCode) -> str:
    """Return how long the problem must last, on a host that is up, before its first alert is due."""
    cluster = SimpleNamespace(display_name=str, alive={""}, awaited=(), profile=lambda node: None, knows=bool)
    here: Any = SimpleNamespace(cluster=cluster)
    deployment: Any = SimpleNamespace(id="", name="shop", state=SimpleNamespace(name="shop"))
    group: Any = SimpleNamespace(id="", slots=["db/1"])
    problem = Problem("", code, "", "")
    alerts = [
        *application_alerts._failed("", problem),
        *application_alerts._of_group(here, deployment, group, problem),
        *(application_alerts._degraded(here, "", deployment.state, problem) if problem.degrades else ()),
    ]
    delay_s = _REPORTED_FOR_THE_HOST_S.get(code, min((alert.patience_s for alert in alerts), default=None))
    return "no message" if delay_s is None else f"{delay_s:g} s"
