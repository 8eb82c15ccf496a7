"""Find out why an application has not taken the new value of an external secret. Every member shows the finding."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.external_secret_values import Value, with_newer_values
from gary.core.deployments.generations.proposals import RETRY_S, CheckedSpec, Proposal
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.missing_mount_directories import without_used_directories
from gary.core.tasks import Future
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, Generation
from gary.model.problem_codes import ProblemCode
from gary.spec import Spec
from gary.spec.external import external_files

PATIENCE_S: Final = 2.0
"""An allowed value is usually applied within this time, and then needs no second check."""


@dataclass(slots=True)
class _Check:
    """``inputs``: the generations of the application and of the secret."""

    inputs: tuple[Generation | None, Generation]
    due_at: float
    result: Future[CheckedSpec] | None = None


class RefusedSecrets:
    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self._checks: dict[str, _Check] = {}

    def advance(
        self, state: State, newer: Mapping[str, Value], published: Collection[DataFinding], wake_up: WakeUp
    ) -> set[DataFinding]:
        """Check each of the ``newer`` values alone. A ``published`` finding stays until its next check has ended."""
        assert state.spec is not None
        here, code, findings = self._node, ProblemCode.SECRET_NOT_APPLIED, set[DataFinding]()
        before, self._checks = self._checks, {}
        for name, value in sorted(newer.items()):
            if _versions(spec := with_newer_values(state.spec, {name: value})) == _versions(state.spec):
                continue
            inputs, check = (state.effective, value.generation), before.get(name)
            if check is None or check.inputs != inputs:
                check = _Check(inputs, here.clock.now + PATIENCE_S * here.pace)
            self._checks[name] = check
            self._begin_if_due(check, Proposal(f"apply secret {name}", without_used_directories(state, spec)))
            wake_up.by(check.due_at)
            if check.result is None or not check.result.is_done:
                findings.update(each for each in published if (each.code, each.name) == (code, name))
            elif isinstance(error := check.result.error, CommandError):
                cause = f"{state.name} still uses the old value of secret {name}: {error.message}"
                fix = error.hint or "correct that, and then set the secret again or deploy"
                findings.add(DataFinding(here.node, "", code, name, cause, fix))
        return findings

    def _begin_if_due(self, check: _Check, proposal: Proposal) -> None:
        here = self._node
        if here.clock.now >= check.due_at:
            check.due_at, check.result = here.clock.now + RETRY_S, here.check_change(self._id, proposal)
            if not check.result.is_done:
                check.result.listen(partial(here.evaluate, self._id))


def _versions(spec: Spec) -> list[str]:
    return [file.version for file in external_files(spec)]
