"""Describes an application's last drills for ``gary status``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.deployments.documents.state import State
from gary.core.deployments.drills.drill_records import last_drills
from gary.core.deployments.status.problems import Naming

if TYPE_CHECKING:
    from gary.protocol.replies.drills import DrillRow, StatusOfDrills


def drill_status(state: State, now_s: float, names: Naming) -> StatusOfDrills:
    """Return the field ``drills`` of an application that has had one, or ``drill_of`` of a drill's instance."""
    if state.drill is not None:
        return {"drill_of": state.drill.original}
    rows: list[DrillRow] = [
        {
            "source": record.source,
            "passed": not record.failure,
            "failure": record.failure,
            "checks": record.checks,
            "ended_at": record.at_s,
            "age_s": max(0, round(now_s - record.at_s)),
            "node_name": names(record.node),
        }
        for record in last_drills(state.drills)
    ]
    return {"drills": rows} if rows else {}
