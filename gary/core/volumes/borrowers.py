"""Keep this node's applications with the data that they borrow from others (see ``borrowed_data``).

A borrower runs on its lender's host, which is a member of both. So that node reads in one document where the data has
gone, and writes it into the other. Only a node that lacks the lender's document asks its members: before a start, with
the borrower's periodic evaluation, and while the lender's host is down.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Final

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MissingContent
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.volumes.borrowed_data import (
    NamedData,
    lender_name,
    lending_deployment,
    loan_of,
    loan_records,
    loans_of,
    must_follow,
    named_data,
    node_of,
    nodes_of_other_data,
    places_of,
    slots_using,
)
from gary.core.deployments.volumes.chosen_locations import record_locations
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.data_places import data_on
from gary.core.volumes.moves.node_interface import MovingNode
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId, index_of, rendezvous
from gary.model.problem_codes import ProblemCode
from gary.model.reasons import ReasonCode, waiting_for
from gary.protocol import operations as ops
from gary.spec import Service, Spec
from gary.spec.host_data import is_within
from gary.text.shell_commands import shell_command

ASK_AGAIN_S: Final = 10.0
"""For this long, the answer of a lender's members is good enough to start a container."""
ASKED_MAX: Final = 3
SYNC_POLL_S: Final = 1.0
"""How often a borrower looks whether the lender's document has caught up after the agent's start."""


@dataclass(slots=True)
class _Answer:
    node: NodeId = ""
    at_s: float = -math.inf
    is_awaited: bool = False


@dataclass(slots=True)
class _Application:
    """``written``: what it wrote at its last evaluation, and where. ``settled``: the part with a home on this node."""

    spec: Spec | None
    data: Mapping[str, NamedData]
    written: Sequence[VolumeClaim] = ()
    settled: set[str] | None = None
    answers: dict[tuple[str, str], _Answer] = field(default_factory=dict)


class Borrowers:
    """Implements ``node_interface.BorrowedData``."""

    def __init__(self, here: MovingNode) -> None:
        self._node = here
        self._applications: dict[DeploymentId, _Application] = {}
        self._readers: set[DeploymentId] = set()
        """The applications with data that ``lacks_owner``."""
        self._lenders: dict[DeploymentId, set[DeploymentId]] = {}
        """The lenders of each application that has any."""

    def advance(self, id: DeploymentId, wake_up: WakeUp) -> set[DataFinding]:
        deployment = self._node.deployments.get(id)
        if deployment is None or not (known := self._known(deployment)).data:
            return set()
        if self._readers or self._lenders:
            self._tell_borrowers(deployment, known)
        else:
            known.settled = None
        loans = list(loans_of(deployment.state, known.data.values()))
        self._lenders.pop(deployment.id, None)
        if loans:
            self._lenders[deployment.id] = {lending_deployment(loan) for _, loan in loans}
        return {finding for data, loan in loans for finding in self._follow(deployment, data, loan, wake_up)}

    def lack(self, id: DeploymentId, service: Service) -> MissingContent | None:
        if (deployment := self._node.deployments.get(id)) is None:
            return None
        for data, loan in loans_of(deployment.state, self._known(deployment).data.values()):
            if all(each.name != service.name for each in data.services) or not self._is_responsible(deployment, data):
                continue
            node = self._lenders_node(id, data, loan, age_max_s=ASK_AGAIN_S)
            if node is None or must_follow(deployment.state, deployment.view(), data, loan, node):
                return MissingContent(waiting_for(f"the application that writes {data.name} to say where it is"))
        return None

    def of(self, lender: DeploymentId) -> frozenset[DeploymentId]:
        return frozenset(id for id, lenders in self._lenders.items() if lender in lenders)

    def forget(self, id: DeploymentId) -> None:
        self._applications.pop(id, None)
        self._lenders.pop(id, None)
        self._readers.discard(id)

    def _known(self, deployment: Deployment) -> _Application:
        id, state = deployment.id, deployment.state
        known = self._applications.get(id)
        if known is not None and known.spec is state.spec:
            return known
        self.forget(id)
        data = {} if state.drill else named_data(state.spec)
        if any(each.lacks_owner for each in data.values()):
            self._readers.add(id)
        self._applications[id] = _Application(state.spec, data, settled=None if known is None else known.settled)
        return self._applications[id]

    # The lender's part

    def _tell_borrowers(self, lender: Deployment, known: _Application) -> None:
        here, state = self._node, lender.state
        written = [data for data in known.data.values() if data.writers]
        if borrowers := self.of(lender.id):
            view = lender.view()
            places = [
                place for data in written if lender.sync.is_synced_with_all for place in places_of(state, view, data)
            ]
            for id in sorted(borrowers) if places != known.written else ():
                here.evaluate(id)
            known.written = places
        homes = data_on(state, here.node).values()
        indexes = {key: index_of(home.slot) for home in homes for key in state.data.locations.names(home.sources)}
        before, known.settled = known.settled, {data.name for data in written if data.key in indexes}
        for name in sorted(known.settled - before) if before is not None else ():
            if not known.data[name].is_replicated:
                self._lend(name, lender_name(lender.id, indexes[known.data[name].key]))

    def _lend(self, name: str, lender: str) -> None:
        """Begin the loans of the readers that were deployed before the data had a writer."""
        here = self._node
        for reader in filter(None, map(here.deployments.get, sorted(self._readers))):
            for data in self._applications[reader.id].data.values():
                state = reader.state
                if not data.lacks_owner or not is_within(data.name, name) or loan_of(state, data):
                    continue
                is_free = {node_of(state, data), *nodes_of_other_data(state, data)} <= {"", here.node}
                room = here.advertising.room()
                if is_free and all(is_suitable(each, room, is_running_there=True) for each in data.services):
                    self._record(reader, data, lender, here.node)

    # The borrower's part

    def _follow(
        self, deployment: Deployment, data: NamedData, loan: VolumeClaim, wake_up: WakeUp
    ) -> Iterator[DataFinding]:
        here, node = self._node, node_of(deployment.state, data)
        if self._is_responsible(deployment, data):
            self._ask_if_due(deployment.id, data, loan)
            lenders_node = self._lenders_node(deployment.id, data, loan, age_max_s=ASK_AGAIN_S)
            if node not in here.cluster.alive and self._members_of(loan):
                wake_up.by(here.clock.now + ASK_AGAIN_S)
            if lenders_node is None:
                wake_up.by(here.clock.now + SYNC_POLL_S)
            elif must_follow(deployment.state, deployment.view(), data, loan, lenders_node):
                self._record(deployment, data, loan.lender, lenders_node)
            node = self._lenders_node(deployment.id, data, loan, age_max_s=math.inf) or node
        if node not in ("", here.node):
            yield from self._findings(deployment.state, data, node)

    def _is_responsible(self, deployment: Deployment, data: NamedData) -> bool:
        """The lender's host knows first that the data has left. Another member's view of the lender may be older."""
        here, state = self._node, deployment.state
        if (node := node_of(state, data)) in here.cluster.alive:
            return node == here.node
        is_first = rendezvous(deployment.id, live_members(state, deployment.view()))[:1] == [here.node]
        return is_first or (not node and bool(state.promises_of(here.node)))

    def _lenders_node(self, id: DeploymentId, data: NamedData, loan: VolumeClaim, *, age_max_s: float) -> NodeId | None:
        """Return where the lender has the data. It is empty if the lender cannot say, and None until it has."""
        lender = self._node.deployments.get(lending_deployment(loan))
        if lender is not None:
            if not lender.sync.is_synced_with_all:
                return None
            outer = (each for each in self._known(lender).data.values() if each.writers)
            lent = (each for each in outer if is_within(data.name, each.name))
            places = (place for each in lent for place in places_of(lender.state, lender.view(), each))
            return next((each.node for each in places if lender_name(lender.id, each.index) == loan.lender), "")
        if not self._members_of(loan):
            return ""
        answer = self._applications[id].answers.get((data.name, loan.lender), _Answer())
        return answer.node if self._node.clock.now - answer.at_s < age_max_s else None

    def _members_of(self, loan: VolumeClaim) -> list[NodeId]:
        cluster = self._node.cluster
        return [node for node in cluster.responsible(lending_deployment(loan)) if node in cluster.alive][:ASKED_MAX]

    def _ask_if_due(self, id: DeploymentId, data: NamedData, loan: VolumeClaim) -> None:
        here = self._node
        answer = self._applications[id].answers.setdefault((data.name, loan.lender), _Answer())
        is_due = not answer.is_awaited and here.clock.now - answer.at_s >= ASK_AGAIN_S
        if is_due and lending_deployment(loan) not in here.deployments and self._members_of(loan):
            answer.is_awaited = True
            here.tasks.start(self._ask(id, data.name, loan, answer))

    async def _ask(self, id: DeploymentId, name: str, loan: VolumeClaim, answer: _Answer) -> None:
        from gary.core.volumes.data_users import ANSWER_WAIT_S, SALT_SIZE_BYTES, read_uses, users_question

        here, replies, salt = self._node, [], self._node.random_hex(SALT_SIZE_BYTES)
        arguments = {"salt": salt, "except": salted_hash(salt, id), "users": asdict(users_question(salt, [name]))}
        for node in self._members_of(loan):
            with suppress(CommandError):  # Without any answer, the recorded location stands (rule 5).
                replies.append(await here.tasks.call(node, ops.SURVEY, arguments, ANSWER_WAIT_S))
        uses = (use for use in read_uses(replies, [name])[name] if use.writes and use.covers)
        answer.node = next((use.node for use in uses if lender_name(use.deployment, use.index) == loan.lender), "")
        answer.at_s, answer.is_awaited = here.clock.now, False
        here.evaluate(id)

    def _record(self, deployment: Deployment, data: NamedData, lender: str, node: NodeId) -> None:
        here, state, draft = self._node, deployment.state, deployment.document.draft()
        if state.effective is None:
            return
        record_locations(draft, loan_records(state, data, lender, node, state.effective.clock), state.effective.clock)
        deployment.write(draft, here.clock.now)
        message = f"another application has {data.name} on {here.cluster.display_name(node)}, so its users run there"
        here.events.tell("volumes", message, deployment=deployment.name)
        here.evaluate(deployment.id)

    def _findings(self, state: State, data: NamedData, lenders_node: NodeId) -> Iterator[DataFinding]:
        here = self._node
        host, using = here.cluster.display_name(lenders_node), slots_using(state, data.services)
        cause = f"the application that writes {data.name} has it on {host}, and this host has another copy"
        unfinished = (each for each in state.promises_of(here.node) if each.reason_code is not ReasonCode.COMPLETED)
        for slot in (promise.slot for promise in unfinished if promise.slot in using):
            fix = f"it follows by itself once it can run on {host}; check its constraints and its other data"
            if node_of(state, data) == here.node:
                release = shell_command("gary release {}/{} --to {}", state.name, slot, host)
                fix = f"copy what you need from this host; then, to continue with the data on {host}, run: {release}"
            yield DataFinding(here.node, slot, ProblemCode.DATA_OUTDATED, data.name, cause, fix)
