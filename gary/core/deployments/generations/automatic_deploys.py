"""Write the generations that no command writes: a merge, a rollback, and new values of secrets.

Each is a proposal until it has passed the checks of a deploy. A refused one is reported, and checked again later.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from gary.core.clock import DelayedCall
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.external_secret_values import Value, origins, with_newer_values
from gary.core.deployments.generations.history import add_generation, following
from gary.core.deployments.generations.history_records import AUTOMATIC_ROLLBACK, MERGE, Cause
from gary.core.deployments.generations.proposals import Proposal, Proposals
from gary.core.deployments.generations.register_records import Registers
from gary.core.deployments.generations.registers import Head, after_change, after_rollback, merges, with_fault
from gary.core.deployments.generations.secret_access import SEED_SIZE_BYTES
from gary.core.deployments.generations.serial_order import head_of
from gary.core.deployments.jobs.done_jobs import still_done
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.automatic_rollback import RollbackPlan, rollback_plans
from gary.core.deployments.volumes.missing_mount_directories import without_used_directories
from gary.model.identity import DeploymentId, Generation, rendezvous, service_of
from gary.spec import Spec
from gary.spec.external import external_files

STEP_IN_S = 3.0
MERGE_STEP_IN_S = 0.5
RANKS_MAX = 10


@dataclass(slots=True)
class _Unmerged:
    heads: Sequence[Generation]
    since_s: float
    merges: tuple[Generation, Sequence[tuple[Spec, Registers]]] | None = None


class AutomaticDeploys:
    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        sync: DocumentSync,
        view: Callable[[], ClusterView],
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._view = view
        self._due_since: float | None = None
        self._merges, self._rollbacks, self._values = (
            Proposals(here.clock, partial(here.check_change, id), partial(here.evaluate, id), self._report_refusal)
            for _ in range(3)
        )
        self._objections: Mapping[str, str] = {}
        self._unmerged: _Unmerged | None = None
        self._next_turn = DelayedCall(here.clock, MERGE_STEP_IN_S, partial(here.evaluate, id))

    def merge(self, now: float) -> None:
        """Write the generation that merges concurrent ones. Until then, each member stays at its own.

        Members take turns as in ``propagate_secrets``, so that usually only one writes it.
        """
        state, here = self._store.state, self._node
        if len(state.heads) < 2 or here.is_expelled:
            self._unmerged = None
            return
        if self._unmerged is None or self._unmerged.heads != state.heads:
            self._unmerged = _Unmerged(state.heads, now if self._unmerged is None else self._unmerged.since_s)
        due = self._unmerged
        if now < due.since_s + self._rank() * MERGE_STEP_IN_S * here.pace:
            self._next_turn.schedule()
            return
        if due.merges is None:
            due.merges = merges([head_of(state, each) for each in state.heads])
        (base, results), specs = due.merges, tuple(state.specs[each] for each in state.heads)
        choices = (spec if spec in specs else without_used_directories(state, spec) for spec, _ in results)
        proposals = [Proposal("merge concurrent commands", spec, specs, base) for spec in choices]
        if (allowed := self._merges.first_allowed(state.effective, proposals)) is None:
            return
        (index, checked), sides = allowed, [replace(state, followed=each) for each in state.heads]
        done = tuple(sorted({job for side in sides for job in still_done(side, MERGE, checked.spec, ())}))
        draft, generation = self._store.document.draft(), following(sides[0], here.node)
        registers = with_fault(results[index][1], results[0][1], self._merges.refusal(proposals[0]))
        add_generation(draft, sides[0], self._view(), generation, checked, self._cause(MERGE), (), done, registers)
        self._sync.write(draft, now)
        self._unmerged, number = None, self._store.state.number(generation)
        message = f"generation {number} merges the changes of nodes that had not received each other's"
        here.events.tell("deploy", message, deployment=state.name)

    def _rank(self) -> int:
        state = self._store.state
        order = rendezvous(state.name, live_members(state, self._view()))
        return min([*order, self._node.node].index(self._node.node), RANKS_MAX)

    def roll_back(self, now: float) -> bool:
        """Write a generation that rolls back the services whose update has failed. Return whether one was written."""
        state = self._store.state
        may_be_due = state.updates.failed and self._sync.is_synced and len(state.heads) == 1
        if not (plans := rollback_plans(state, self._view()) if may_be_due and not self._node.is_expelled else []):
            return False
        if (allowed := self._rollbacks.first_allowed(state.effective, list(map(_proposal_of, plans)))) is None:
            self._record_refusals(plans, now)
            return False
        due, draft = plans[allowed[0]], self._store.document.draft()
        generation, cause = following(state, self._node.node), self._cause(AUTOMATIC_ROLLBACK)
        registers = _registers_of(due, state, generation, allowed[1].spec, cause)
        add_generation(draft, state, self._view(), generation, allowed[1], cause, registers=registers)
        for rollback in due.rollbacks:
            draft.roll_back(rollback)
            message = (
                f"rolling back service {rollback.service} to generation {state.number(rollback.before)}: "
                f"{rollback.reason}"
            )
            self._node.events.tell("deploy", message, deployment=self._store.state.name)
        self._sync.write(draft, now)
        return True

    def _record_refusals(self, plans: Sequence[RollbackPlan], now: float) -> None:
        """Let every member's status say why an update stays paused. The first cause is kept (rule 6)."""
        refusals = {
            each.service: self._rollbacks.refusal(_proposal_of(plan)) for plan in plans for each in plan.rollbacks
        }
        draft = self._store.document.draft()
        for status in self._store.state.updates.failed:
            refusal = refusals.get(service_of(status.slot), "")
            if refusal and status.node == self._node.node and not status.rollback_refusal:
                draft.record_update_status(replace(status, rollback_refusal=refusal))
        if draft:
            self._sync.write(draft, now)

    def _report_refusal(self, proposal: Proposal, cause: str) -> None:
        self._node.events.tell("deploy", f"cannot {proposal.what}: {cause}", deployment=self._store.state.name)

    def _cause(self, action: str) -> Cause:
        return Cause(action, self._node.cluster.display_name(self._node.node), int(self._node.clock.wall_s()))

    def propagate_secrets(self, now: float, wake_up: WakeUp) -> None:
        """Write a generation with the changed values or tokens of external secrets, if one is due.

        The first member in rendezvous order writes at once. Each next one waits ``STEP_IN_S`` longer, and writes only
        if no member has done so.
        """
        state = self._store.state
        self._add_seed(now)
        if not state.secrets or not self._sync.is_synced or self._node.is_expelled or len(state.heads) > 1:
            return
        assert state.spec is not None
        assert state.effective is not None
        here, view = self._node, self._view()
        members = live_members(state, view)
        self._report_objections()
        proposals = _proposed_values(state, here.secrets.values_for(state))
        if not proposals or here.node not in members:
            self._due_since = None
            return
        if self._due_since is None:
            self._due_since = now
        if now < (due_at := self._due_since + self._rank() * STEP_IN_S * here.pace):
            wake_up.by(due_at)
            return
        if (allowed := self._values.first_allowed(state.effective, proposals)) is None:
            return
        self._due_since, (index, checked), draft = None, allowed, self._store.document.draft()
        action = "secret" if _versions(checked.spec) != _versions(state.spec) else "access"
        add_generation(draft, state, view, following(state, here.node), checked, self._cause(action))
        message = f"generation {state.number(state.effective) + 1} applies {_change(state, proposals[index].spec)}"
        here.events.tell("deploy", message, deployment=state.name)
        self._sync.write(draft, now)

    def _add_seed(self, now: float) -> None:
        """In the document of a secret, write the seed for its tokens once one is needed."""
        document = self._store.document
        if document.state.value is not None and not self._node.secrets.access(document).tokens:
            draft = document.draft()
            draft.add_seed(self._node.random_bytes(SEED_SIZE_BYTES))
            self._sync.write(draft, now)

    def _report_objections(self) -> None:
        state = self._store.state
        before, self._objections = self._objections, self._node.secrets.objections(state)
        for name, objection in sorted(self._objections.items() - before.items()):
            message = f"{state.name} gets no new values of secret {name}: {objection}"
            self._node.events.tell("deploy", message, deployment=state.name)


def _registers_of(plan: RollbackPlan, state: State, generation: Generation, spec: Spec, cause: Cause) -> Registers:
    assert state.effective is not None
    old = head_of(state, state.effective)
    targets = {each.service: head_of(state, each.before) for each in plan.rollbacks}
    return after_rollback(old, Head(generation, spec, after_change(old, generation, spec, cause, ())), targets)


def _proposal_of(plan: RollbackPlan) -> Proposal:
    names = ", ".join(each.service for each in plan.rollbacks)
    return Proposal(f"roll back {names}", plan.spec, plan.earlier)


def _proposed_values(state: State, values: Mapping[str, Value]) -> list[Proposal]:
    """Return the spec with all new ``values``, then with each alone, so that a refused one holds back no other."""
    assert state.spec is not None
    if (whole := with_newer_values(state.spec, values)) == state.spec:
        return []
    # Any new generation retries what has failed, and ends a rollback. A token alone is no reason for that.
    needs_value = state.is_failing or bool(state.updates.rolled_back)
    alone = [with_newer_values(state.spec, {name: values[name]}) for name in sorted(values)]
    return [
        Proposal(f"apply {_change(state, spec)}", without_used_directories(state, spec))
        for spec in (whole, *(each for each in alone if each not in (state.spec, whole)))
        if not needs_value or _versions(spec) != _versions(state.spec)
    ]


def _change(state: State, spec: Spec) -> str:
    assert state.spec is not None
    changed = [name for name, origin in origins(spec).items() if origin != state.secrets[name]]
    what = "value of" if _versions(spec) != _versions(state.spec) else "list of keys for"
    return f"the new {what} secret {', '.join(sorted(changed or state.secrets))}"


def _versions(spec: Spec) -> list[str]:
    return [file.version for file in external_files(spec)]
