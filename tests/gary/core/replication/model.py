"""Visit every state that a few nodes can reach with ``protocol`` and ``vote_wait`` of ``replication.failover``.

The model adds only what those modules expect of their caller, the network and the kernel.

- **Time** is an order. A home's timers end oldest first, at any moment. The real ``VoteWait`` decides which
  timers a voter's wait outlasts: after a grant, a restart and every other message. The wait can end once those have
  ended. A longer wait only causes a refusal, which equals a lost message.
- **Requests** can be lost or repeated. With ``has_late_messages``, every record and every request ever sent can arrive
  at any later time.
- **Replies** are counted at once, and the node acts on them at any later time or never. That covers late and lost ones.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from inspect import isfunction
from itertools import combinations
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from gary.core.replication.failover import protocol, vote_wait
from gary.core.replication.failover.protocol import Election, Position, Record, Term, Voter
from tests.gary.core.replication.model_waits import Waits


class ViolationError(AssertionError):
    """An invariant does not hold. The notes list the steps that lead there."""


class Budget(NamedTuple):
    """How many more times each step may happen. All other steps are unlimited."""

    elections: int = 0
    changes: int = 0
    handovers: int = 0
    forces: int = 0
    snapshots: int = 0
    shutdowns: int = 0
    lone_heals: int = 0


@dataclass(frozen=True)
class Model:
    """The bounds of one exploration. ``A`` is the first home.

    - ``holders``: those of the first record. They may stand without being voters.
    - ``candidates``: the nodes that may stand.
    - ``wanted``: the sets of voters to which a home may change. It adds itself to each.
    - ``rounds``: how many of a home's timers may wait for grants. With 0, a renewal is a single step.
    - ``has_data``: whether snapshots are taken and pulled. Otherwise each node has the copy that its record requires.
    - ``has_timers``: whether leases last. Otherwise each ends at once.
    """

    budget: Budget
    nodes: str = "ABC"
    voters: str = "ABC"
    holders: str = ""
    candidates: str = "ABCDE"
    wanted: tuple[str, ...] = ()
    rounds: int = 0
    has_data: bool = False
    has_timers: bool = True
    has_late_messages: bool = False
    accepts_loss: bool = False


class Timer(NamedTuple):
    """A running kernel timer. ``record`` is None once it is active. ``waiting``: the voters whose wait outlasts it."""

    record: Record | None
    grants: frozenset[str] = frozenset()
    waiting: frozenset[str] = frozenset()


class Snapshot(NamedTuple):
    """``history`` is the truth that ``ancestors`` must describe: this snapshot and all that it developed from."""

    position: Position
    ancestors: tuple[Position, ...]
    history: frozenset[Position]


class Node(NamedTuple):
    """``history``: that of its live data. ``newest_voted``: the newest copy of those that voted in ``election``."""

    voter: Voter
    snapshot: Snapshot | None = None
    history: frozenset[Position] = frozenset()
    timers: tuple[Timer, ...] = ()
    has_no_fence: bool = False
    leased: Record | None = None
    election: Election | None = None
    newest_voted: Position = Position()


class State(NamedTuple):
    """``records``, ``requests`` and ``snapshots`` are all that ever existed. ``minimum``: the highest with a lease.

    ``unaware``: the nodes that have shut down, and not heard from a home since. ``lone``: the terms that nodes forced
    while they were cut off, each with the term of the data that it began with.
    """

    nodes: tuple[Node, ...]
    budget: Budget
    records: frozenset[Record]
    requests: frozenset[Election] = frozenset()
    snapshots: frozenset[Position] = frozenset()
    minimum: Position = Position()
    unaware: frozenset[str] = frozenset()
    lone: frozenset[tuple[Term, Term]] = frozenset()

    def update(self, index: int, **fields: Any) -> State:
        node = self.nodes[index]._replace(**fields)
        return State((*self.nodes[:index], node, *self.nodes[index + 1 :]), *self[1:])

    def spend(self, step: str) -> State:
        return self._replace(budget=self.budget._replace(**{step: getattr(self.budget, step) - 1}))


Steps = Iterator[tuple[str, State]]


def _require(condition: bool, invariant: str) -> None:
    if not condition:
        raise ViolationError(invariant)


class Explorer:
    """A breadth-first search of ``model``. ``rules`` and ``waits``: the real modules, or mutations of them."""

    def __init__(self, model: Model, rules: ModuleType = protocol, waits: ModuleType = vote_wait) -> None:
        self._waits = Waits(waits)
        self._model = model
        self._rules = SimpleNamespace(
            **{name: cache(each) if isfunction(each) else each for name, each in vars(rules).items()}
        )
        self._names = model.nodes
        self._indexes = range(len(model.nodes))
        counts = range(1, max(1, len(model.nodes) // 2) + 1)
        self._dead = [dead for count in counts for dead in combinations(self._indexes, count)]
        self._recoverable: set[tuple[tuple[Voter, Position | None], ...]] = set()
        self._outcome = cache(self._recover)
        self._can_take_over = cache(self._takes_over)

    def explore(self) -> int:
        """Return the number of states, or raise ``ViolationError`` with a shortest path."""
        first = self._first_state()
        parents: dict[State, tuple[str, State] | None] = {first: None}
        queue = deque([first])
        while queue:
            state = queue.popleft()
            try:
                self._check(state)
                for name, following in self._steps(state):
                    parent = name, state
                    if following is not state and parents.setdefault(following, parent) is parent:
                        queue.append(following)
            except ViolationError as error:
                path = []
                while step := parents[state]:
                    path.append(step[0])
                    state = step[1]
                error.add_note("after: " + "; ".join(reversed(path)))
                raise
        return len(parents)

    def _first_state(self) -> State:
        term = Term(0, "", 1, "A")
        record = self._rules.Record(term, 0, (frozenset(self._model.voters),), 0, frozenset(self._model.holders))
        position = Position(term, 0)
        snapshot = Snapshot(position, (), frozenset({position})) if self._model.has_data else None
        grantee = "A" if len(self._model.voters) > 1 else ""
        nodes = tuple(Node(self._rules.Voter(name, term, Term(), grantee, record), snapshot) for name in self._names)
        state = State(nodes, self._model.budget, frozenset({record}), snapshots=frozenset({position}), minimum=position)
        home = replace(nodes[0].voter, live=term)
        return state.update(0, voter=home, history=frozenset({position}), has_no_fence=not grantee)

    def _steps(self, state: State) -> Steps:
        for index in self._indexes:
            voter = state.nodes[index].voter
            yield from self._host_steps(state, index)
            yield from self._message_steps(state, index)
            yield from self._election_steps(state, index)
            if voter.is_home:
                yield from self._lease_steps(state, index)
            if voter.is_home and not state.nodes[index].election:
                yield from self._revision_steps(state, index)
            yield from self._activation_steps(state, index)
            if self._model.has_data:
                yield from self._data_steps(state, index)

    # Hosts and the network

    def _host_steps(self, state: State, index: int) -> Steps:
        node, name = state.nodes[index], self._names[index]
        if node.timers:
            yield f"{name}'s oldest timer ends", state.update(index, timers=node.timers[1:])
        # Only a home gains steps by forgetting an election, so models of whole renewals skip the other restarts.
        if self._model.rounds or (node.election and node.voter.is_home):
            yield f"{name} restarts", self._restart(state, index)
        if node.voter.live is not None:
            stopped = self._stop(state, index)
            yield f"{name} steps down", stopped.update(index, voter=self._rules.step_down(node.voter))
        # Votes from before a shutdown stay valid, so the rule concerns only the elections that begin after it.
        if state.budget.shutdowns and name not in state.unaware and not any(each.election for each in state.nodes):
            down = self._store(state.spend("shutdowns"), index, self._rules.shut_down(node.voter))
            yield f"{name} shuts down and returns", down._replace(unaware=state.unaware | {name})
        for sender in self._names.replace(name, "") if name in state.unaware else ():
            heard = self._store(state, index, self._rules.hear(node.voter, sender))
            unaware = state.unaware - {name} if sender == node.voter.record.home else state.unaware
            yield f"{name} hears from {sender}", heard._replace(unaware=unaware)

    def _restart(self, state: State, index: int) -> State:
        """The kernel keeps the active timer. The agent forgets its wait, and begins a new one."""
        if not self._waits.begins_at_start(state.nodes[index].voter):
            state = self._end_wait(state, index)
        node = state.nodes[index]
        active = tuple(timer for timer in node.timers if timer.record is None)
        if active == node.timers and not node.leased and not node.election:
            return state
        return state.update(index, timers=active, leased=None, election=None, newest_voted=Position())

    def _stop(self, state: State, index: int) -> State:
        if self._model.has_data:
            state = self._take_snapshot(state, index)
        state = state.update(index, timers=(), has_no_fence=False)
        return state.update(index, history=frozenset(), leased=None, election=None, newest_voted=Position())

    def _message_steps(self, state: State, index: int) -> Steps:
        name, known = self._names[index], state.nodes[index].voter.record
        is_late = self._model.has_late_messages
        for record in sorted(state.records, key=lambda record: record.rank):
            if is_late or (record.rank > known.rank and any(node.voter.record == record for node in state.nodes)):
                yield f"{name} learns {record.rank}", self._learn(state, index, record)
            if is_late and name in record.all_voters and name != record.home:
                yield f"{name} gets a late lease request", self._grant(state, index, record)[0]
        for election in sorted(state.requests, key=lambda election: (election.term, sorted(election.votes))):
            if name != election.term.candidate:
                yield f"{name} gets a late request for {election.term}", self._vote(state, index, election)

    def _learn(self, state: State, index: int, record: Record) -> State:
        known = state.nodes[index].voter
        if self._model.budget.lone_heals and self._overrules(state, index, record):
            voter = self._rules.force(known, record.term.force + 1, self._ancestors(state.nodes[index]))
            return self._become_home(state, index, voter)
        learned = known if known.record is record else self._rules.learn(known, record)
        if not self._has_waited(state, index) and not self._waits.survives(known, learned, record):
            state = self._end_wait(state, index)
        return self._store(state, index, learned)

    def _overrules(self, state: State, index: int, rival: Record) -> bool:
        node, bases = state.nodes[index], dict(state.lone)
        is_challenged = node.voter.is_home and node.voter.live not in bases and rival.term > node.voter.record.term
        must_stay = is_challenged and bases.get(rival.term) in {position.term for position in node.history}
        stays: bool = self._rules.may_overrule(node.voter, rival)
        _require(stays or not must_stay, "a lone node deposes the home")
        _require(must_stay or not stays, "a replaced home returns")
        return stays

    def _store(self, state: State, index: int, voter: Voter | None) -> State:
        return state if voter is None or voter == state.nodes[index].voter else state.update(index, voter=voter)

    def _publish(self, state: State, index: int, voter: Voter) -> State:
        _require(all(record.rank != voter.record.rank for record in state.records), "a term or version is used twice")
        return state.update(index, voter=voter)._replace(records=state.records | {voter.record})

    # Leases

    def _lease_steps(self, state: State, index: int) -> Steps:
        node, name = state.nodes[index], self._names[index]
        if self._model.rounds:
            if sum(timer.record is not None for timer in node.timers) < self._model.rounds:
                yield f"{name} starts a timer", self._start_timer(state, index)
            for place, timer in enumerate(node.timers):
                for other in sorted(timer.record.all_voters - timer.grants) if timer.record else ():
                    yield f"{name} asks {other} for a grant", self._ask_for_grant(state, index, place, other)
            return
        outcomes = {name: self._start_timer(state, index)}
        for other in sorted(node.voter.record.all_voters - {name}):
            for asked, before in list(outcomes.items()):
                outcomes[asked + other] = self._ask_for_grant(before, index, len(node.timers), other)
        for asked, following in outcomes.items():
            renewed = self._activate(following, index, len(node.timers))
            yield f"{name} renews with {asked}", renewed or self._drop_last_timer(following, index)

    def _drop_last_timer(self, state: State, index: int) -> State:
        return state.update(index, timers=state.nodes[index].timers[:-1])

    def _start_timer(self, state: State, index: int) -> State:
        node = state.nodes[index]
        state = state.update(index, timers=(*node.timers, Timer(node.voter.record)))
        return self._ask_for_grant(state, index, len(node.timers), node.voter.node)

    def _ask_for_grant(self, state: State, index: int, place: int, other: str) -> State:
        record = state.nodes[index].timers[place].record
        assert record is not None
        state, is_granted = self._grant(state, self._names.index(other), record)
        if not is_granted:
            return state
        timers = list(state.nodes[index].timers)
        timers[place] = timers[place]._replace(grants=timers[place].grants | {other})
        return state.update(index, timers=tuple(timers))

    def _grant(self, state: State, index: int, record: Record) -> tuple[State, bool]:
        state, name = self._learn(state, index, record), self._names[index]
        voter = self._rules.grant(state.nodes[index].voter, record.term)
        if voter is None:
            return state, False
        # A home sends itself no request, and so begins no wait. Its live data keeps it from voting.
        is_waiting = name != record.home and self._waits.begins_with_request(voter, record)
        for home, node in enumerate(state.nodes) if is_waiting else ():
            if any(name not in timer.waiting for timer in node.timers):
                timers = tuple(Timer(each.record, each.grants, each.waiting | {name}) for each in node.timers)
                state = state.update(home, timers=timers)
        return (self._store(state, index, voter) if self._model.has_timers else state), True

    def _activation_steps(self, state: State, index: int) -> Steps:
        for place in range(len(state.nodes[index].timers)):
            if following := self._activate(state, index, place):
                yield f"{self._names[index]} activates timer {place}", following

    def _activate(self, state: State, index: int, place: int) -> State | None:
        node = state.nodes[index]
        record, grants, waiting = node.timers[place]
        if record is None or not self._rules.holds_lease(node.voter, record, grants):
            return None
        before, after = (
            tuple(timer for timer in part if timer.record) for part in (node.timers[:place], node.timers[place + 1 :])
        )
        active = (Timer(None, waiting=waiting),) if self._model.has_timers else ()
        leased = record if node.leased is None or node.leased.rank < record.rank else node.leased
        state = state.update(
            index,
            timers=(*before, *active, *after),
            leased=leased if self._model.wanted else None,
            has_no_fence=node.has_no_fence or record.all_voters == node.voter.record.all_voters == {node.voter.node},
        )
        minimum = Position(record.term, record.minimum)
        return state._replace(minimum=max(state.minimum, minimum)) if self._model.has_data else state

    def _end_wait(self, state: State, index: int) -> State:
        for home, node in enumerate(state.nodes):
            timers = (timer._replace(waiting=timer.waiting - {self._names[index]}) for timer in node.timers)
            state = state.update(home, timers=tuple(timers))
        return state

    def _has_waited(self, state: State, index: int) -> bool:
        return not any(self._names[index] in timer.waiting for node in state.nodes for timer in node.timers)

    # What a home decides

    def _revision_steps(self, state: State, index: int) -> Steps:
        node, name = state.nodes[index], self._names[index]
        record = node.voter.record
        is_joint = len(record.voters) > 1
        for wanted in self._model.wanted if node.leased and (is_joint or state.budget.changes) else ():
            voter = self._rules.change_voters(node.voter, node.leased, frozenset(wanted + name))
            if voter != node.voter:
                fenced = state.update(index, has_no_fence=False)
                following = self._publish(fenced if is_joint else fenced.spend("changes"), index, voter)
                yield f"{name} lists {[''.join(sorted(each)) for each in voter.record.voters]}", following
        for successor in self._names.replace(name, "") if state.budget.handovers else ():
            stopped = self._stop(state.spend("handovers"), index)
            final = stopped.nodes[index].snapshot
            voter = self._rules.hand_over(node.voter, successor, final.position.sequence if final else 0)
            if final:
                stopped = stopped._replace(minimum=max(stopped.minimum, self._handed_over(record, final)))
            yield f"{name} hands over to {successor}", self._publish(stopped, index, voter)
        newest = node.snapshot.position if node.snapshot else Position()
        if newest > Position(record.term, record.minimum):
            voter = self._rules.revise(node.voter, replace(record, minimum=newest.sequence))
            yield f"{name} raises the minimum", self._publish(state, index, voter)

    def _handed_over(self, record: Record, final: Snapshot) -> Position:
        """Without other voters, nothing but the handover can start a new term, so it must lose no writes."""
        return final.position if len(record.all_voters) == 1 else Position()

    # Elections

    def _newest(self, node: Node) -> Position | None:
        if not self._model.has_data:
            return Position(node.voter.record.term, node.voter.record.minimum)
        return node.snapshot.position if node.snapshot else None

    def _election_steps(self, state: State, index: int) -> Steps:
        node, name = state.nodes[index], self._names[index]
        if state.budget.forces:
            yield f"{name} is forced", self._force(state.spend("forces"), index)
        if state.budget.lone_heals and node.snapshot and node.voter.live is None:
            voter = self._rules.force(node.voter, 0, self._ancestors(node), is_provisional=True)
            alone = state.spend("lone_heals")._replace(lone=state.lone | {(voter.term, node.snapshot.position.term)})
            yield f"{name} heals alone", self._become_home(alone, index, voter)
        may_stand = state.budget.elections and name in self._model.candidates
        for heard in sorted({each.voter.term for each in state.nodes}) if may_stand else ():
            election = self._rules.stand(node.voter, heard, self._newest(node), accepts_loss=self._model.accepts_loss)
            if election:
                voter = replace(node.voter, attempt=election.term)
                following = state.spend("elections").update(index, voter=voter, newest_voted=Position())
                yield f"{name} stands for {election.term}", self._send(following, index, election)
        if node.election:
            for other in sorted(node.election.record.nodes - node.election.votes - {name}):
                yield f"{name} asks {other} for a vote", self._ask_for_vote(state, index, self._names.index(other))
            if following_win := self._win(state, index):
                yield f"{name} wins", following_win

    def _send(self, state: State, index: int, election: Election) -> State:
        requests = state.requests | {election} if self._model.has_late_messages else state.requests
        return state.update(index, election=election)._replace(requests=requests)

    def _vote(self, state: State, index: int, election: Election) -> State:
        state = self._learn(state, index, election.record)
        node = state.nodes[index]
        voter = self._rules.vote(node.voter, election, self._newest(node), has_waited=self._has_waited(state, index))
        return self._store(state, index, voter)

    def _ask_for_vote(self, state: State, index: int, other: int) -> State:
        candidate, had_voted = state.nodes[index], state.nodes[other].voter.term
        election = candidate.election
        assert election is not None
        state = self._vote(state, other, election)
        node = state.nodes[other]
        if node.voter.term != election.term:
            return state
        if node.snapshot and had_voted != election.term:
            state = state.update(index, newest_voted=max(candidate.newest_voted, node.snapshot.position))
        return self._send(state, index, replace(election, votes=election.votes | {node.voter.node}))

    def _ancestors(self, node: Node) -> tuple[Position, ...]:
        if node.snapshot is None:
            return ()
        if node.voter.live is not None:
            return (*node.voter.record.ancestors, self._rules.copy_of(node.voter, None))
        return (*node.snapshot.ancestors, node.snapshot.position)

    def _win(self, state: State, index: int) -> State | None:
        node = state.nodes[index]
        has_waited = self._has_waited(state, index)
        voter = self._rules.win(
            node.voter, node.election, self._newest(node), self._ancestors(node), has_waited=has_waited
        )
        if voter is None:
            return None
        assert node.election is not None
        record, electors = node.voter.record, node.election.votes | {voter.node}
        is_informed = record.home in electors or bool(record.successor) or not electors <= state.unaware
        _require(is_informed or self._model.accepts_loss, "voters that were down replace the home")
        if node.snapshot and node.voter.live is None:
            _require(node.snapshot.position >= node.newest_voted, "a voter had a newer copy")
            is_bound = voter.term > state.minimum.term and voter.term[:2] == state.minimum.term[:2]
            is_allowed = self._model.accepts_loss or not is_bound or node.snapshot.position >= state.minimum
            _require(is_allowed, "a start below the minimum")
        return self._become_home(state, index, voter)

    def _force(self, state: State, index: int) -> State:
        if state.nodes[index].voter.live is not None:
            state = self._stop(state, index)
            state = state.update(index, voter=self._rules.step_down(state.nodes[index].voter))
        node = state.nodes[index]
        return self._become_home(state, index, self._rules.force(node.voter, 0, self._ancestors(node)))

    def _become_home(self, state: State, index: int, voter: Voter) -> State:
        node = state.nodes[index]
        history = node.snapshot.history if node.snapshot and node.voter.live is None else node.history
        state = state.update(index, history=history, election=None, newest_voted=Position())
        return self._publish(state.update(index, has_no_fence=voter.record.all_voters == {voter.node}), index, voter)

    # Data

    def _data_steps(self, state: State, index: int) -> Steps:
        node, name = state.nodes[index], self._names[index]
        assert node.snapshot is not None
        if node.voter.is_home and node.snapshot.position.term != node.voter.live:
            yield f"{name} takes its first snapshot", self._take_snapshot(state, index)
        elif node.voter.is_home and state.budget.snapshots:
            yield f"{name} takes a snapshot", self._take_snapshot(state.spend("snapshots"), index)
        for source in state.nodes if node.voter.live is None else ():
            if source.snapshot and source.snapshot.position > node.snapshot.position:
                pulled = self._learn(state, index, source.voter.record).update(index, snapshot=source.snapshot)
                yield f"{name} pulls from {source.voter.node}", pulled

    def _take_snapshot(self, state: State, index: int) -> State:
        node = state.nodes[index]
        term, newest = node.voter.live, node.snapshot
        assert term is not None
        assert newest is not None
        position = Position(term, newest.position.sequence + 1 if newest.position.term == term else 0)
        (ancestors,) = {record.ancestors for record in state.records if record.term == term}
        history = node.history | {position}
        for other in state.snapshots:
            claimed = self._rules.descends(position, ancestors, other)
            _require(claimed == (other in history), "a wrong lineage")
        for each in state.nodes:
            if each.snapshot:
                claimed = self._rules.descends(each.snapshot.position, each.snapshot.ancestors, position)
                _require(not claimed, "a wrong lineage")
        state = state.update(index, snapshot=Snapshot(position, ancestors, history), history=history)
        return state._replace(snapshots=state.snapshots | {position})

    # Invariants of states

    def _check(self, state: State) -> None:
        forces = [
            (node.voter.live or node.voter.record.term)[:2]
            for node in state.nodes
            if node.has_no_fence or any(timer.record is None for timer in node.timers)
        ]
        _require(len(forces) == len(set(forces)), "two unfenced homes")
        durable = tuple((node.voter, self._newest(node)) for node in state.nodes)
        if durable in self._recoverable:
            return
        self._recoverable.add(durable)
        _require(self._outcome(durable) == "serves", "nobody serves")
        for dead in self._dead:
            reachable = tuple(each for index, each in enumerate(durable) if index not in dead)
            _require(self._outcome(reachable) != "stuck", "nobody serves")

    def _recover(self, reachable: tuple[tuple[Voter, Position | None], ...]) -> str:
        """Let these nodes restart and communicate without faults or bounds. Return "serves", "waits" or "stuck"."""
        rules = self._rules
        record = max((voter.record for voter, _ in reachable), key=lambda record: record.rank)
        voters = [rules.learn(voter, record) for voter, _ in reachable]
        copies = [copy for _, copy in reachable if copy]
        if record.home in {voter.node for voter in voters if voter.live == record.term}:
            copies.append(Position(record.term, record.minimum))
        copies += [Position(voter.live, 2**32) for voter in voters if voter.is_deposed]
        voters = [rules.step_down(voter) if voter.is_deposed else voter for voter in voters]
        newest, names = max(copies), {voter.node for voter in voters}
        if any(len(each & names) <= len(each - names) for each in record.voters):
            return self._without_majority(record, voters)
        if newest < Position(record.term, record.minimum):
            return "waits"
        homes = [voter for voter in voters if voter.is_home]
        if record.home in names:
            voters = [voter if voter.node == record.home else rules.hear(voter, record.home) for voter in voters]
        needs_operator = record.home not in names and not record.successor and all(each.was_down for each in voters)
        # If the model has holders, only they have the data. Each must be able to take over, voter or not.
        holders = [voter for voter in voters if voter.node in self._model.holders and len(record.all_voters) > 1]
        wins = (
            self._can_take_over(v, tuple(voters), newest, is_promoted=needs_operator)
            for v in homes or holders or voters
        )
        if not (all(wins) if holders else any(wins)):
            return "stuck"
        return "waits" if needs_operator else "serves"

    def _without_majority(self, record: Record, voters: list[Voter]) -> str:
        """A home must keep serving with exactly half of the voters, unless they have voted for another node."""
        home = next((voter for voter in voters if voter.is_home), None)
        grants = frozenset(voter.node for voter in voters if voter.term == record.term)
        if home is None or home.node not in grants or any(len(v & grants) < len(v - grants) for v in record.voters):
            return "waits"
        return "serves" if self._rules.holds_lease(home, record, grants) else "stuck"

    def _takes_over(self, candidate: Voter, voters: tuple[Voter, ...], newest: Position, *, is_promoted: bool) -> bool:
        rules = self._rules
        election = rules.stand(candidate, max(voter.term for voter in voters), newest, accepts_loss=is_promoted)
        if election is None:
            return False
        others = [rules.vote(each, election, newest, has_waited=True) or each for each in voters if each != candidate]
        election = replace(election, votes=frozenset(each.node for each in others if each.term == election.term))
        home = rules.win(candidate, election, newest, (), has_waited=True)
        if home is None:
            return False
        grants = {each.node for each in (home, *others) if rules.grant(rules.learn(each, home.record), home.term)}
        return bool(rules.holds_lease(home, home.record, frozenset(grants)))
