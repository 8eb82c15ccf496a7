"""Describes replicated groups and their operations as JSON, for ``gary status`` and ``gary ps``. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.replication.member_reports import MOVE, ListedSnapshot, MemberReport, OperationProgress
from gary.core.commands.replication.promotion_plan import needs_force
from gary.core.commands.replication.survey import Survey
from gary.core.commands.replication.update_advice import update_advice
from gary.core.commands.volume_names import store_name
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.replication.replicated_groups import is_replicating
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.status.current_problems import with_last_known_names
from gary.core.deployments.status.group_health import Damage, GroupHealth, awaiting_import
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.replication.failover.protocol import reaches_minimum
from gary.core.replication.fitness import SelfReport, fitness_of, is_worth_moving
from gary.core.replication.holder.lost_writes import replaced_at_s
from gary.core.replication.operations import COPYING
from gary.core.replication.store.history import before_new_homes, is_in_lineage, last_before
from gary.model.host_faults import HostFault, Overload
from gary.model.identity import NodeId
from gary.spec import Partition
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.replication import (
        CopyRow,
        GroupRow,
        GroupWait,
        OperationRow,
        ReplicationSummary,
        SnapshotFacts,
        SnapshotRow,
        SummaryOfGroups,
    )

_NO_PROMOTION = ("taking_over", "no_copy", "holders_unable", "may_be_serving")
"""The reasons to wait that ``gary promote`` does not end."""


class GroupJson:
    """Describes the groups of one deployment, as they are now."""

    def __init__(self, here: CommandedNode, deployment: Deployment) -> None:
        self.names = with_last_known_names(deployment.state, here.cluster.display_name)
        self._node = here
        self._state = deployment.state
        self._name = deployment.name
        self._alive = here.cluster.alive
        self._now_s = here.clock.wall_s()

    def age_s(self, survey: Survey, snapshot: ListedSnapshot) -> int:
        """Return for how long a copy may have been missing writes, going by the member that knows best."""
        known = [snapshot, *(each for report in survey.reports.values() for each in report.snapshots)]
        current_s = max(each.current_s or each.taken_s for each in known if each.position == snapshot.position)
        entry, taken_s = self._state.data.group_entries.get(survey.id), {each.position: each.taken_s for each in known}
        replaced_s = replaced_at_s(survey.record, entry, taken_s, snapshot.position)
        return max(0, round(self._now_s - min(current_s, replaced_s)))

    def groups(self, surveys: Sequence[Survey]) -> list[GroupRow]:
        """Return a row for each group. A former one is listed only while it has data."""
        rows = ((survey, self.group(survey)) for survey in surveys)
        return [row for survey, row in rows if survey.spec is not None or survey.is_active or row["kept"]]

    def group(self, survey: Survey) -> GroupRow:
        spec, record, names = survey.spec, survey.record, self.names
        home = record.home if survey.is_active else home_of(self._state, survey.name)
        holders = sorted(record.holders if survey.is_active else (), key=names)
        copies = [self._copy(survey, node) for node in holders]
        code, reason = self.waiting(survey)
        return {
            "id": survey.id,
            "name": survey.name,
            "slots": list(survey.slots),
            "mode": None if spec is None else spec.mode.value,
            "is_replicated": survey.is_active,
            "home": names(home) if home else None,
            "is_home_reachable": home in survey.reports,
            "copies_wanted": 0 if spec is None else spec.settings.copies,
            "max_data_loss_s": None if spec is None else spec.settings.max_data_loss_s,
            "copies": copies,
            "late_copies": sum(copy["is_late"] for copy in copies) + (survey.home.unplaced if survey.home else 0),
            "damaged": [
                {"node_name": names(each.node), "cause": each.cause, "remedy": each.fix}
                for each in self._damage(survey)
            ],
            "unordered": [
                {"node_name": names(node), "remedy": report.unordered_remedy}
                for node, report in sorted(survey.reports.items())
                if report.unordered_remedy and (node == home or node in holders)
            ],
            "written_bytes_per_day": (survey.home and survey.home.written_bytes_per_day) or None,
            "slow_sync_ms": (survey.home and survey.home.slow_sync_ms) or None,
            "voters": sorted(map(names, record.all_voters)) if survey.is_active else [],
            "waiting": self._waiting_json(survey, code, reason) if code else None,
            "problems": self._problems(survey, home) + self._lack_of_voters(survey),
            "kept": [row for row in self.snapshots(survey, "") if row["kept_for"]],
            "restorable": [
                {"slot": slot, "snapshot": self.snapshot(snapshot), "needs_rollback": needs_rollback}
                for slot, snapshot, needs_rollback in update_advice(self._state, survey, self._now_s)
                if Overload.OUT_OF_MEMORY not in self._node.cluster.overloads.get(survey.record.home, ())
            ],
            "operations": [
                self.operation(survey, node, progress)
                for node, report in sorted(survey.reports.items())
                for progress in report.operations
            ],
        }

    def _waiting_json(self, survey: Survey, code: str, reason: str) -> GroupWait:
        is_in_doubt = survey.may_home_serve or self._may_run_elsewhere(survey)
        return {
            "code": code,
            "reason": reason,
            "needs_operator": code not in _NO_PROMOTION,
            "is_in_doubt": is_in_doubt,
            "needs_force": self._needs_force(survey, code),
        }

    def _needs_force(self, survey: Survey, code: str) -> bool:
        return code not in ("", *_NO_PROMOTION) and needs_force(self._node, self._state, survey)

    def _may_run_elsewhere(self, survey: Survey) -> bool:
        """Whether an unreachable host could be serving. A lease needs half of the voters, and a takeover more."""
        cluster, record = self._node.cluster, survey.record
        known = survey.reports.keys() | cluster.left.difference(cluster.expelled)
        return not (record.has_majority(known) if survey.home is None else record.has_half(known))

    def health(self, survey: Survey) -> GroupHealth:
        """Return what the reachable members know about the group's health."""
        record, home, (code, reason) = survey.record, survey.home, self.waiting(survey)
        holders = sorted(record.holders if survey.is_active else (), key=self.names)
        copies = [self._copy(survey, node) for node in holders]
        importers = [] if survey.is_active else awaiting_import(self._state, survey.id)
        errors = {node: report.errors for node, report in survey.reports.items() if node in importers and report.errors}
        has_ended = survey.spec is None and not survey.is_active
        data_home = record.home if survey.is_active else home_of(self._state, survey.name)
        voters = self._lack_of_voters(survey) if len(self._alive) + len(self._node.cluster.away()) >= 3 else []
        return GroupHealth(
            survey.id,
            survey.slots,
            record.home,
            failure=home.failure if survey.is_active and home is not None else "",
            lacks_only_space=home is not None and home.lacks_only_space,
            waiting=reason if code not in _NO_PROMOTION else "",
            import_errors=tuple((node, "; ".join(errors[node])) for node in sorted(errors)),
            damage=tuple(self._damage(survey)),
            has_copies=any(copy["is_late"] or copy["age_s"] is not None for copy in copies),
            late=tuple(copy["node"] for copy in copies if copy["is_late"]),
            unreachable=tuple(copy["node"] for copy in copies if not copy["is_reachable"]),
            unplaced=0 if home is None else home.unplaced,
            is_behind=home is not None and home.is_behind,
            shortfalls=() if errors or has_ended else (*self._problems(survey, data_home), *voters),
            is_in_doubt=self._may_run_elsewhere(survey),
            may_home_serve=survey.is_active and survey.may_home_serve,
            needs_force=self._needs_force(survey, code),
        )

    def _copy(self, survey: Survey, node: NodeId) -> CopyRow:
        report, home = survey.reports.get(node), survey.home
        if report is None:
            age_s = None if home is None else home.ages_s.get(node)
        else:
            age_s = None if report.newest is None else self.age_s(survey, report.newest)
        is_old = survey.spec is not None and (age_s is None or age_s > survey.spec.settings.max_data_loss_s)
        # The home cannot know the age of a copy that comes through another holder.
        is_relayed = home is not None and report is not None and not is_old and not report.errors
        is_late = (is_old and report is not None) if home is None else node in home.late and not is_relayed
        return {
            "node": node,
            "node_name": self.names(node),
            "is_reachable": report is not None,
            "age_s": age_s,
            "bytes_per_minute": None if report is None else _bytes_per_minute(report, self._now_s),
            "written_bytes_per_day": (report and report.written_bytes_per_day) or None,
            "is_late": is_late,
            "is_behind": home is not None and home.is_behind and age_s is not None,
            "problem": "" if report is None else "; ".join(report.errors),
            "is_damaged": report is not None and bool(report.damage),
            "verified_age_s": max(0, round(self._now_s - report.verified_at))
            if report and report.verified_at
            else None,
        }

    def _damage(self, survey: Survey) -> Iterator[Damage]:
        for node, report in sorted(survey.reports.items()):
            if report.damage:
                yield Damage(node, report.damage, self._remedy(survey, report), is_live=report is survey.home)
            for id in report.damaged_images:
                cause = "a disk image with unreadable metadata was set aside, with any snapshots that were kept in it"
                remove = shell_command("gary volumes --remove {}", store_name(self._name, id))
                yield Damage(node, cause, f"check that host's disk; once the copies are current, run '{remove}' there")

    def _remedy(self, survey: Survey, damaged: MemberReport) -> str:
        intact = [node for node, _ in survey.copies() if node in survey.record.holders]
        if damaged.is_home and intact:
            move = shell_command("gary move {}/{} --to {}", self._name, survey.name, self.names(intact[0]))
            return f"to continue on an intact copy, run: {move}"
        if damaged.is_home:
            return "replace or delete what is unreadable, or restore a snapshot or a backup"
        return "Gary replaces it when it can reach intact data; check that host's disk"

    def _problems(self, survey: Survey, home: NodeId) -> list[str]:
        """Return why the data is not replicated, or has fewer copies than the spec and the cluster's size allow."""
        errors = survey.reports[home].errors if home in survey.reports else []
        if survey.spec is None:
            return [f"{self.names(home)}: {error}" for error in errors]
        if not survey.is_active:
            return [f"not replicated: {self.names(home)}: {error}" for error in errors] or ["not replicated yet"]
        found = [f"{self.names(home)}: {error}" for error in errors]
        found += self._held_on_broken_host(survey) if survey.spec.mode is Partition.HOLD else ()
        placed, wanted = len(survey.record.holders), survey.spec.settings.copies
        cluster = self._node.cluster
        others = [cluster.room(node) for node in {*self._alive, *cluster.away()} - {home}]
        if placed < min(wanted, sum(room is None or not room.only_votes for room in others)):
            declined = {} if survey.home is None else survey.home.declined
            reasons = sorted(f"{self.names(node)}: {reason}" for node, reason in declined.items())
            free = (cluster.room(node) for node in self._alive if node != home and node not in survey.record.holders)
            is_full = all(room is not None and room.only_votes for room in free)
            other = (
                "the other hosts are down" if is_full else "no other node that accepts replicas could run the service"
            )
            found.append(f"{placed} of {wanted} copies: {'; '.join(reasons) or other}")
        return found

    def _lack_of_voters(self, survey: Survey) -> list[str]:
        is_wanted = survey.spec is not None and survey.is_active and survey.spec.mode is Partition.FAILOVER
        if is_wanted and len(survey.record.all_voters) == 1 and len(survey.reports) < 3:
            return ["it cannot fail over until the cluster has three nodes that are up and not drained"]
        return []

    def _held_on_broken_host(self, survey: Survey) -> Iterator[str]:
        home, here, state = survey.record.home, self._node, self._state
        if survey.home is None or not survey.home.is_serving or home not in here.cluster.faults:
            return
        own = fitness_of(here, state, survey.slots, home, SelfReport())
        grades = (survey.fitness(here, state, node).grade for node, _ in survey.copies())
        if any(is_worth_moving(own.grade, grade, is_running=True) for grade in grades):
            remedy = shell_command("run: gary move {}/{}", self._name, survey.name)
            if HostFault.STATE_UNWRITABLE in here.cluster.faults[home]:  # A move must be stored.
                remedy = HostFault.STATE_UNWRITABLE.fix
            yield f"{self.names(home)}: {own.reason}, and partition: hold keeps the service there; {remedy}"

    def waiting(self, survey: Survey) -> tuple[str, str]:
        """Return why no node is known to serve the group, as a code and as a sentence. Both are empty if one does."""
        (code, reason), home, record = self._obstacle(survey), survey.home, survey.record
        if not code or record.successor:
            return code, reason
        name = self.names(record.home)
        if home is not None and home.may_home_serve:
            return "may_be_serving", f"{name} still runs the service, although {home.failure}"
        if home is not None and home.awaits_grants and not self._may_run_elsewhere(survey):
            return "taking_over", f"{name} is about to renew its lease"
        if home is None and survey.may_home_serve and (code not in _NO_PROMOTION or record.home in self._alive):
            return "may_be_serving", f"{name} has not answered in time, and may still be serving"
        if code not in _NO_PROMOTION and self._node.write_queue.failure and self._node.cluster.is_isolated:
            return "may_be_serving", "this node cannot write to its disk and reaches no other node, so ask another one"
        return code, reason

    def _obstacle(self, survey: Survey) -> tuple[str, str]:
        spec, record, home, copies = survey.spec, survey.record, survey.home, survey.copies()
        if spec is None or not survey.is_active or (home is not None and home.is_serving):
            return "", ""
        if record.successor in survey.reports:
            obstacle = survey.reports[record.successor].waiting
            return "taking_over", obstacle or f"{self.names(record.successor)} is taking over"
        name = self.names(record.successor or record.home)
        cause = f"{name} is unreachable" if home is None else f"{name} cannot serve the data: {home.failure}"
        if not copies and survey.damaged_copies():
            return "copy_damaged", f"{cause}, and every reachable copy is damaged"
        if not copies:
            return "no_copy", f"{cause}, and no reachable node has a copy"
        if home is None and not is_replicating(self._state, survey.id):
            return "held", f"{cause}, and has not been heard since the application was removed"
        if len(record.all_voters) > 1 and not record.has_majority(survey.reports.keys()):
            absent = listed(sorted(map(self.names, record.all_voters - survey.reports.keys())))
            return "no_majority", f"the voters have no majority without {absent}"
        if uncopied := data_left_behind(self._state, survey.slots):
            return "held", f"{cause}, and {uncopied}"
        if len(record.all_voters) == 1 and spec.mode is Partition.FAILOVER:
            return "held", f"{cause}, and was the only voter, because fewer than three nodes were up"
        if len(record.all_voters) == 1 and spec.mode is Partition.HOLD:
            return "held", cause
        if len(record.all_voters) > 1 and copies[0][1].position.term < record.term:
            return "no_first_copy", f"{cause}, and its first copy as the new home has not arrived"
        if len(record.all_voters) > 1 and not reaches_minimum(record, copies[0][1].position):
            limit = f"max_data_loss ({spec.settings.max_data_loss_s:g} s)"
            return "copy_too_old", f"{cause}, and no reachable copy is within {limit}"
        aware = {node for node, report in survey.reports.items() if not report.awaits_home}
        can_win = any(node in aware or record.has_majority({node, *aware}) for node, _ in copies)
        if len(record.all_voters) > 1 and not can_win:
            return "voters_were_down", f"{cause}, and may have newer writes: the other voters were shut down before it"
        obstacles = [report.waiting for report in survey.reports.values() if report.waiting]
        holders = {node: survey.fitness(self._node, self._state, node) for node, _ in copies if node != record.home}
        if not holders and home is not None:
            return "no_copy", f"{cause}, and no other reachable node has a copy"
        if holders and all(each.grade is Grade.UNABLE for each in holders.values()):
            node, fitness = next(iter(holders.items()))
            return "holders_unable", f"{cause}; {self.names(node)} cannot take over: {fitness.reason}"
        if spec.mode is Partition.HEAL and home is None:
            obstacles.append(f"a holder will take over, but first waits for {name} if it has just booted or is alone")
        return "taking_over", f"{cause}; {next(iter(obstacles), 'another node is about to take over')}"

    def snapshots(self, survey: Survey, history_of: NodeId) -> list[SnapshotRow]:
        """Return all snapshots of the node ``history_of``, the newest first.

        Those of other members are included if they are kept, or the last one before an update, a job or a failover.
        """
        taken_s = {s.position: s.taken_s for report in survey.reports.values() for s in report.snapshots}
        jobs = [(last_before(taken_s, survey.record, at_s), job) for job, at_s in survey.job_starts]
        homes = before_new_homes(taken_s, survey.record)
        rows: dict[str, SnapshotRow] = {}
        for node, report in sorted(survey.reports.items(), key=lambda item: self.names(item[0])):
            for snapshot in report.snapshots:
                before_jobs, home = {job for at, job in jobs if at == snapshot.position}, homes.get(snapshot.position)
                if not (snapshot.kept_for or snapshot.before_update or before_jobs or home or node == history_of):
                    continue
                row = rows.setdefault(snapshot.id, {**self.snapshot(snapshot), "hosts": [], "kept_for": ""})
                row["hosts"].append(self.names(node))
                row["kept_for"] = row["kept_for"] or snapshot.kept_for
                row["before_update_of"] = sorted({*row["before_update_of"], *snapshot.before_update})
                row["before_jobs"], row["before_new_home"] = sorted(before_jobs), home and self.names(home)
                if not row["kept_for"] and not is_in_lineage(survey.record, snapshot.position):
                    row["is_abandoned"] = True
        return sorted(rows.values(), key=lambda row: -row["taken_at"])

    def snapshot(self, snapshot: ListedSnapshot) -> SnapshotFacts:
        return {
            "id": snapshot.id,
            "taken_at": snapshot.taken_s,
            "age_s": max(0, round(self._now_s - snapshot.taken_s)),
            "size_bytes": snapshot.size_bytes,
            "is_damaged": snapshot.is_damaged,
            "before_update_of": sorted(snapshot.before_update),
        }

    def operation(self, survey: Survey, node: NodeId, progress: OperationProgress) -> OperationRow:
        """Describe an operation of ``node``. It is ``done`` once the services are healthy where it has put them."""
        step, reason = self._step(survey, progress)
        return {
            "id": progress.id,
            "kind": progress.kind,
            "slots": list(survey.slots),
            "from": self.names(node),
            "to": self.names(progress.target),
            "step": step,
            "reason": reason,
            "down": [] if progress.target in self._alive or step == "failed" else [self.names(progress.target)],
            "kept": progress.kept or None,
        }

    def _step(self, survey: Survey, progress: OperationProgress) -> tuple[str, str]:
        record, target = survey.record, survey.reports.get(progress.target)
        if not progress.is_over and progress.kind == MOVE:
            return ("stopped" if progress.has_stopped else "copying"), progress.step
        if not progress.is_over:
            return "running", progress.step
        if progress.error:
            return "failed", progress.error
        if progress.target not in (record.home, record.successor):
            return "superseded", f"{self.names(record.home)} has taken over"
        if record.is_ended:
            return ("done", "") if progress.target == record.home else ("failed", "the service is no longer replicated")
        if target is not None and target.failing:
            return "failing", target.failing
        if target is not None and target.is_running and home_of(self._state, survey.name) == progress.target:
            # A move replaces nothing: every copy that may take over after it has all writes from before it.
            return ("running", COPYING) if target.is_copying and progress.kind != MOVE else ("done", "")
        return "starting", "" if target is None else target.failure or target.waiting

    def summary(self, surveys: Sequence[Survey]) -> SummaryOfGroups:
        """Return the ``replication`` field of a row of ``gary ps``, or nothing if no data is replicated."""
        rows = [self.group(survey) for survey in surveys if survey.spec is not None]
        summary: ReplicationSummary = {
            "late_copies": sum(row["late_copies"] for row in rows),
            "damaged": [row["name"] for row in rows if row["damaged"]],
            "not_replicated": [row["name"] for row in rows if not row["is_replicated"]],
            "waiting": [row["name"] for row in rows if needs_operator(row)],
        }
        return {"replication": summary} if rows else {}


def needs_operator(row: GroupRow) -> bool:
    """Whether the described group waits, and ``gary promote`` could start it."""
    return row["waiting"] is not None and row["waiting"]["needs_operator"]


def _bytes_per_minute(report: MemberReport, now_s: float) -> int | None:
    """Return the rate of the last pull, which falls while no other one follows, or None if that was the first one."""
    if len(report.snapshots) < 2 or (interval_s := report.snapshots[-1].taken_s - report.snapshots[-2].taken_s) < 0.01:
        return None
    return round(60 * report.pulled_bytes / max(interval_s, now_s - report.snapshots[-1].taken_s))
