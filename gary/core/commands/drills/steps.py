"""The steps of one drill on its host, and the report that they fill in."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.drills import health
from gary.core.commands.drills.checks import Check, Outcome, check_services_run, failure_of, outcome_of, parse_checks
from gary.core.commands.drills.data import capacity, measuring
from gary.core.commands.drills.data.sources import DrillSource
from gary.core.commands.drills.instance import create_drill
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.replies.job_json import has_completed
from gary.core.deployments.deployment import Deployment
from gary.core.isolation.isolated_spec import Isolated, isolate
from gary.core.tasks import TaskFailed
from gary.model.identity import service_of
from gary.protocol import operations as ops
from gary.spec.drills import Drill

if TYPE_CHECKING:
    from gary.protocol.replies.drills import DrillReport

CHECK_PAUSE_S = 2.0
CHECK_RETRY_S = 180.0
"""How long checks are repeated if a service has no health check, and so may not be ready."""


def wanted_data(command: Command) -> tuple[str, str]:
    """Return the snapshot and the backup that a command names. Both are empty for the newest copy."""
    return (command["id"], "") if command.operation is ops.DRILL_SNAPSHOT else ("", command["backup"] or "")


class DrillSteps:
    """``report`` has what is known so far, also after ``run`` has failed or was cancelled."""

    def __init__(
        self, here: CommandedNode, command: Command, original: Deployment, drill: Drill, source: DrillSource
    ) -> None:
        snapshot, backup = wanted_data(command)
        self.report: DrillReport = {
            "name": drill.original,
            "instance": drill.name,
            "node_name": here.settings.name,
            "source": "snapshot" if snapshot else "backup" if backup else "copy",
            "backup": None,
            "snapshot": snapshot or None,
            "generation": None,
            "data_age_s": None,
            "healthy_after_s": None,
            "is_kept": False,
            "failures": [],
            "volumes": [],
            "checks": [],
            "left_out": [],
            "not_checked": [],
            "logs": [],
        }
        self._node = here
        self._command = command
        self._original = original
        self._drill = drill
        self._source = source

    async def run(self) -> None:
        """Raises ``CommandError`` if the drill is refused or cannot continue."""
        here, source, began_at = self._node, self._source, self._node.clock.now
        checks = parse_checks(self._command["checks"] or ())
        await self._choose_data()
        isolated = self._isolate()
        check_services_run(checks, isolated.spec)
        instance = await self._create(isolated)
        healthy_at = await health.wait_until_healthy(here, instance, source, self._show)
        self.report["healthy_after_s"], runs = round(healthy_at - began_at, 1), health.current_runs(here, instance)
        source.release_snapshots()
        await self._check(checks, instance, isolated)
        if instance.state.is_removed:
            raise TaskFailed(source.removal)
        await self._measure(instance)
        state, later = instance.state, health.current_runs(here, instance)
        completed = {promise.slot for promise in state.promises if has_completed(state, promise)}
        if lost := [slot for slot in sorted(runs.keys() - completed) if later.get(slot) != runs[slot]]:
            raise TaskFailed(f"{listed(lost)} did not stay healthy")

    async def _choose_data(self) -> None:
        source, (snapshot, backup) = self._source, wanted_data(self._command)
        if backup:
            await source.choose_backup("" if backup == ops.NEWEST_BACKUP else backup)
            self.report["backup"] = source.id
        else:
            await source.choose_copy(snapshot)
            self.report["generation"] = source.generation
        self.report["data_age_s"] = round(source.age_s)

    def _isolate(self) -> Isolated:
        isolated, report = isolate(self._source.spec, self._drill.name, self._drill), self.report
        report["left_out"] = [
            {"service": each.service, "reason": each.reason, "has_data": each.has_data} for each in isolated.left_out
        ]
        report["failures"] += [
            f"{each.service} has data, but is left out" for each in isolated.left_out if each.has_data
        ]
        report["not_checked"] += isolated.notes
        idle = (each.name for each in isolated.spec.services if not each.replicas and not each.is_job)
        report["not_checked"] += [f"{name} has no replicas" for name in idle]
        if not any(service.replicas for service in isolated.spec.services):
            raise TaskFailed("no service can run in the drill")
        return isolated

    async def _create(self, isolated: Isolated) -> Deployment:
        source = self._source
        self._show("checking memory and disk space")
        await capacity.check(self._node, self._original, isolated.spec, source)
        spec = await source.restoring(isolated)
        self.report["failures"] += source.left_out
        self.report["not_checked"] += source.notes
        hostnames = {own: name for slot, name in source.hostnames.items() if (own := isolated.slot(slot))}
        return await create_drill(self._node, self._command, self._drill, spec, hostnames)

    async def _check(self, checks: Sequence[Check], instance: Deployment, isolated: Isolated) -> None:
        here, report, retry_until = self._node, self.report, 0.0
        if unchecked := health.without_health_check(here, instance):
            report["not_checked"].append(f"no health check in {listed(unchecked)}")
            retry_until = here.clock.now + CHECK_RETRY_S
        if not checks:
            report["not_checked"].append("the contents of the data; add --check SERVICE=COMMAND")
        for check in (each for given in checks for each in _for_each_copy(given, isolated)):
            self._show(f"running the check in {check.service}")
            own = replace(check, service=isolated.renamed.get(check.service, check.service))
            while (drilled := await self._outcome(own, instance)).error and here.clock.now < retry_until:
                await here.tasks.sleep(CHECK_PAUSE_S)
            live = await self._outcome(check, self._original)
            if failure := failure_of(drilled, live):
                report["failures"].append(f"the check in {check.service} failed: {failure}")
            elif live.error:
                report["not_checked"].append(f"the check in {check.service} has no live output to compare with")
            report["checks"].append(
                {
                    "service": check.service,
                    "command": list(check.command),
                    "drill": {"output": drilled.output, "error": drilled.error},
                    "live": {"output": live.output, "error": live.error},
                    "failure": failure,
                }
            )

    async def _outcome(self, check: Check, deployment: Deployment) -> Outcome:
        return await outcome_of(self._node, check, deployment, self._command["timeout_s"])

    async def _measure(self, instance: Deployment) -> None:
        self._show("measuring the data")
        self.report["volumes"] = await measuring.compare(self._node, self._original, instance, self._source)
        unmeasured = (row for row in self.report["volumes"] if row["unavailable"])
        self.report["not_checked"] += [f"the size of {row['name']}: {row['unavailable']}" for row in unmeasured]

    def _show(self, step: str) -> None:
        self._source.job.step = step


def _for_each_copy(check: Check, isolated: Isolated) -> list[Check]:
    """A check of a service runs in each replica that has data of its own."""
    return [replace(check, service=slot) for slot in isolated.renamed if service_of(slot) == check.service] or [check]
