"""What a deployment's document says, as immutable values: all decisions are functions of a ``State``.

The same for all who hold the same changes. How it is read and written is in ``document``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from itertools import islice

from gary import formats
from gary import spec as specs
from gary.core.deployments.address_allocation import Allocation
from gary.core.deployments.addresses import (
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    layout_of,
    networks_of,
)
from gary.core.deployments.secret_values import origins
from gary.identity import Claim, Generation, NodeId, Slot, index_of, service_of, slot_order
from gary.reasons import ReasonCode, code_of
from gary.spec import FailureAction, Mode, Network, Payload, Service, Spec

UNKEPT_MAX = 128
"""For so many slots of one service keepers are looked for at a time."""
_NUMBER = re.compile(r"[1-9][0-9]{0,8}")


class Role(StrEnum):
    """``invited`` by another, ``member`` by its own word; ``left`` of its own accord, ``forgotten`` by the others."""

    INVITED = "invited"
    MEMBER = "member"
    LEFT = "left"
    FORGOTTEN = "forgotten"


GONE = (Role.LEFT, Role.FORGOTTEN)


class PromiseState(StrEnum):
    STARTING = "starting"
    HEALTHY = "healthy"
    FAILING = "failing"
    WITHDRAWN = "withdrawn"
    UNFAMILIAR = "unfamiliar"
    """Kept, in a way that only a later Gary knows."""


@dataclass(frozen=True, slots=True)
class Promise:
    """A node's own statement: "I keep this slot at this generation".

    ``boot_epoch`` is the promiser's when it last said so: one from before its last start is no evidence of health.
    ``once_healthy``: has once been healthy at ``generation``; never goes back. ``yielding``: somebody else may take
    over, because it fails for good here or because the node is leaving. ``instead_of``: the nodes whose yielding
    promise on this slot it replaces. ``further``: what a later Gary has said besides, packed.
    """

    node: NodeId
    slot: Slot
    claim: Claim
    generation: Generation
    boot_epoch: int
    state: PromiseState
    once_healthy: bool = False
    yielding: bool = False
    instead_of: tuple[NodeId, ...] = ()
    reason: str = ""
    further: bytes = b""

    @property
    def reason_code(self) -> ReasonCode:
        return code_of(self.reason)

    @property
    def precedence(self) -> tuple[int, int, int, str]:
        """Sorts the promises on one slot, the winner first: the higher generation, then the lower claim."""
        clock, author, _ = self.generation.order
        return (-clock, -author, self.claim.lamport, self.claim.node)


@dataclass(frozen=True, slots=True)
class Home:
    """A node's own statement: "The data of this slot are here".

    ``turn``: how many homes the slot has had before. ``since``: the clock of the generation at which it first started
    there, which tells older data from newer ones also where two sides have deployed anew without each other.
    ``sources``: the volumes and directories. ``host``: what operators call the node, when nobody hears of it any more.
    """

    node: NodeId
    slot: Slot
    turn: int
    since: int
    sources: tuple[str, ...]
    host: str


@dataclass(frozen=True, slots=True)
class Move:
    """An operator's word: the homes of ``slot`` before ``turn`` count no more. ``to``: the node at which it is to run;
    empty: wherever it starts next.
    """

    slot: Slot
    turn: int
    to: NodeId


@dataclass(frozen=True, slots=True)
class TerminalStatus:
    """A node's own statement: "What I kept on this slot has ended for good".

    ``turn``: how often anybody has said so of the slot before. ``fingerprint``: of the container; empty: what was said
    before counts no more. ``reason``: why it was given up; empty: it has completed, and nobody runs it again.
    """

    node: NodeId
    slot: Slot
    turn: int
    fingerprint: str
    reason: str = ""


class Stage(StrEnum):
    """Of a trial. At one generation it only goes forward, in this order."""

    OPEN = "open"
    FAILED = "failed"
    OVER = "over"


@dataclass(frozen=True, slots=True)
class UpdateStatus:
    """A node's own statement: "So it goes with the update of this slot to ``generation``".

    ``replaces``: the generation of the container that ran here. ``before``: the last one that ran well on the slot.
    """

    node: NodeId
    slot: Slot
    generation: Generation
    replaces: Generation
    before: Generation
    stage: Stage
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Rollback:
    """A node's own statement: "What ``origin`` wants of this service has failed; it is as in ``before`` again"."""

    node: NodeId
    service: str
    origin: Generation
    before: Generation
    reason: str


@dataclass(frozen=True, slots=True)
class DocumentMember:
    """``inviter``: who has named it; the node itself if it is ``State.unheard``."""

    role: Role
    inviter: NodeId


@dataclass(frozen=True, slots=True)
class Grant:
    """Whether an operator may command, who said so, and the word by which the operator knows a member."""

    is_granted: bool
    by: NodeId
    watchword: bytes


@dataclass(frozen=True)
class State:
    """What a document says, as one immutable value; the same for all who hold the same changes.

    ``superseded``: earlier generations whose specs nobody needs any more. ``format``: what the document may hold; see
    ``gary.formats``.
    """

    specs: Mapping[Generation, Spec] = field(default_factory=dict)
    superseded: frozenset[Generation] = frozenset()
    homes: tuple[Home, ...] = ()
    moves: tuple[Move, ...] = ()
    endings: tuple[TerminalStatus, ...] = ()
    trials: tuple[UpdateStatus, ...] = ()
    rollbacks: tuple[Rollback, ...] = ()
    ranges: tuple[RangeClaim, ...] = ()
    subnets: tuple[SubnetClaim, ...] = ()
    virtuals: tuple[VirtualClaim, ...] = ()
    addresses: tuple[SlotAddress, ...] = ()
    guests: tuple[SharedEndpoint, ...] = ()
    removed: frozenset[str] = frozenset()
    members: Mapping[NodeId, DocumentMember] = field(default_factory=dict)
    promises: tuple[Promise, ...] = ()
    verdicts: frozenset[tuple[Generation, NodeId, Slot]] = frozenset()
    calling: Mapping[NodeId, NodeId] = field(default_factory=dict)
    releases: frozenset[tuple[NodeId, Slot]] = frozenset()
    grants: Mapping[tuple[str, bytes], Grant] = field(default_factory=dict)
    malformed: int = 0
    format: int = formats.FIRST
    void_lamport: int = 0
    """The highest claim of promises that are void. A new one is higher: it must not look like one of them."""

    @cached_property
    def effective(self) -> Generation | None:
        """The generation that counts: the highest of an instance that lives; None once all are removed."""
        living = [generation for generation in self.specs if generation.instance not in self.removed]
        return max(living, key=lambda generation: generation.order, default=None)

    @cached_property
    def instances(self) -> frozenset[str]:
        """The lives of the deployment that have not ended: one, or several if it was deployed apart."""
        return frozenset(generation.instance for generation in self.specs) - self.removed

    @cached_property
    def spec(self) -> Spec | None:
        return None if self.effective is None else self.specs[self.effective]

    @cached_property
    def name(self) -> str:
        """The deployment's name; all generations share it."""
        return next((spec.name for spec in self.specs.values()), "")

    @cached_property
    def operators(self) -> Mapping[bytes, Grant]:
        """Who may command the deployment from outside, by public key: all that may command an instance that lives."""
        living = {generation.instance for generation in self.specs} - self.removed
        return {key: grant for (instance, key), grant in self.grants.items() if grant.is_granted and instance in living}

    @property
    def is_removed(self) -> bool:
        return bool(self.specs or self.removed) and self.effective is None

    @property
    def before_removal(self) -> State:
        """As if its last instance had not been removed. The containers of that one may still be stopping."""
        return self._revived if self.is_removed and self.specs else self

    @cached_property
    def _revived(self) -> State:
        return replace(self, removed=self.removed - {max(self.specs, key=lambda one: one.order).instance})

    @cached_property
    def clock(self) -> int:
        """The highest hybrid logical clock in it, or that a member may give to a rollback without being heard here."""
        reserved = sum(one.update.failure_action is FailureAction.ROLLBACK for one in self.services.values())
        return reserved + max((generation.clock for generation in self.specs), default=0)

    @cached_property
    def lamport(self) -> int:
        return max((self.void_lamport, *(promise.claim.lamport for promise in self.promises)))

    @cached_property
    def by_slot(self) -> Mapping[Slot, tuple[Promise, ...]]:
        """All promises by slot, withdrawn ones too."""
        found: dict[Slot, list[Promise]] = {}
        for promise in self.promises:
            found.setdefault(promise.slot, []).append(promise)
        return {slot: tuple(promises) for slot, promises in found.items()}

    @cached_property
    def standing(self) -> Mapping[Slot, tuple[Promise, ...]]:
        """The promises that are not withdrawn by slot, the winner first: who has the slot's data wins."""
        found: dict[Slot, list[Promise]] = {}
        for promise in self.promises:
            if promise.state is not PromiseState.WITHDRAWN:
                found.setdefault(promise.slot, []).append(promise)
        return {slot: tuple(sorted(promises, key=self.precedence)) for slot, promises in found.items()}

    def precedence(self, promise: Promise) -> tuple[bool, int, int, int, str]:
        """Sorts the promises on one slot, the winner first: the node where its data are, then by ``Promise``."""
        home = self.at_home.get(promise.slot) if self.has_data(promise.slot) else None
        return (home is not None and home.node != promise.node, *promise.precedence)

    @cached_property
    def turns(self) -> Mapping[Slot, Move]:
        """The latest word of an operator on each slot that had one."""
        found: dict[Slot, Move] = {}
        for move in sorted(self.moves, key=lambda move: (move.turn, move.to)):
            found[move.slot] = move
        return found

    @cached_property
    def at_home(self) -> Mapping[Slot, Home]:
        """Where the data of each slot are, as the node itself has said.

        Of those that say so, the latest turn counts, and in that the slot's first start.
        """
        found: dict[Slot, Home] = {}
        for home in sorted(self.homes, key=lambda home: (-home.turn, home.since, home.node)):
            if home.slot not in found and home.turn >= self._turn(home.slot):
                found[home.slot] = home
        return found

    def data_at(self, node: NodeId) -> Mapping[Slot, Home]:
        """The slots of which ``node`` has data that count, even if another one has those that come first."""
        return {home.slot: home for home in self.homes if home.node == node and home.turn >= self._turn(home.slot)}

    def next_turn(self, slot: Slot) -> int:
        """The turn that ends all homes of ``slot`` so far."""
        home = self.at_home.get(slot)
        return 1 + max(self._turn(slot), 0 if home is None else home.turn)

    def _turn(self, slot: Slot) -> int:
        move = self.turns.get(slot)
        return 0 if move is None else move.turn

    @cached_property
    def _by_node(self) -> Mapping[NodeId, tuple[Promise, ...]]:
        found: dict[NodeId, list[Promise]] = {}
        for promise in self.promises:
            if promise.state is not PromiseState.WITHDRAWN:
                found.setdefault(promise.node, []).append(promise)
        return {node: tuple(promises) for node, promises in found.items()}

    @cached_property
    def _by_place(self) -> Mapping[tuple[NodeId, Slot], Promise]:
        return {(promise.node, promise.slot): promise for promise in self.promises}

    @cached_property
    def replicas(self) -> tuple[Slot, ...]:
        """The slots of all services that run in a number of replicas, in order."""
        return tuple(f"{name}/{index}" for name, count in self._counts.items() for index in range(1, count + 1))

    @cached_property
    def _counts(self) -> Mapping[str, int]:
        return {name: one.replicas for name, one in sorted(self.services.items()) if one.mode is Mode.REPLICATED}

    @cached_property
    def current_replicas(self) -> tuple[Slot, ...]:
        """Those that are kept or have data, and of each service the first of the others, in order.

        Somebody may ask for far more than there is room for. The rest gets its turn as these are taken.
        """
        if all(count <= UNKEPT_MAX for count in self._counts.values()):
            return self.replicas
        known = {slot for slot in (*self.standing, *self.at_home, *self.turns) if self._is_replica(slot)}
        for name, count in self._counts.items():
            slots = (f"{name}/{index}" for index in range(1, count + 1))
            known.update([*islice((slot for slot in slots if slot not in known), UNKEPT_MAX)])
        return tuple(sorted(known, key=slot_order))

    def _is_replica(self, slot: Slot) -> bool:
        index = index_of(slot)
        return _NUMBER.fullmatch(index) is not None and int(index) <= self._counts.get(service_of(slot), 0)

    @cached_property
    def fingerprints(self) -> Mapping[tuple[Generation, str], str]:
        return {
            (generation, service.name): specs.fingerprint(service)
            for generation, spec in self.specs.items()
            for service in spec.services
        }

    @cached_property
    def services(self) -> Mapping[str, Service]:
        """The effective spec's services by name."""
        return {} if self.spec is None else {service.name: service for service in self.spec.services}

    @cached_property
    def networks(self) -> tuple[str, ...]:
        """The private networks of its own that something is in, be it wanted or still kept, in order."""
        return tuple(sorted(self.allocation.layouts))

    @cached_property
    def shared(self) -> tuple[Network, ...]:
        """The networks that it shares with other applications, each as the latest spec has it that is in use."""
        found = {network.name: network for spec in self._in_use for network in spec.networks if network.external_name}
        return tuple(found.values())

    @cached_property
    def _in_use(self) -> tuple[Spec, ...]:
        """The specs that are wanted, or at which something is still kept, the latest one last."""
        kept = {promise.generation for promises in self.standing.values() for promise in promises}
        # With ``start-first`` the old container runs on after the promise has moved.
        kept.update(
            trial.replaces
            for trial in self.trials
            if trial.stage is Stage.OPEN and any(one.node == trial.node for one in self.standing.get(trial.slot, ()))
        )
        generations = self.specs.keys() & {*kept, self.effective}
        return tuple(self.specs[one] for one in sorted(generations, key=lambda one: one.order))

    @property
    def is_network(self) -> bool:
        """It is no application, but a network that applications share."""
        return self.spec is not None and self.spec.is_network

    @property
    def value(self) -> Payload | None:
        """What it holds if it is no application, but an external secret."""
        return None if self.spec is None else self.spec.value

    @property
    def takes_guests(self) -> bool:
        """Applications share it, and their members are let in."""
        return self.is_network or self.value is not None

    @cached_property
    def secrets(self) -> Mapping[str, Generation]:
        """The external secrets that the effective spec uses: see ``secret_values.origins``."""
        return {} if self.spec is None else origins(self.spec)

    def runs_on(self, node: NodeId) -> bool:
        """Whether ``node`` keeps a slot of it, or uses the network or the secret that it is."""
        return bool(self.promises_of(node)) or any(guest.node == node for guest in self.guests)

    @cached_property
    def allocation(self) -> Allocation:
        """Who has which addresses in these networks. Who has left or was forgotten has no subnets."""
        subnets = tuple(claim for claim in self.subnets if not self.is_gone(claim.node))
        layouts = {network: layout_of(spec, network) for spec in self._in_use for network in _own_networks(spec)}
        return Allocation(layouts, self.ranges, subnets, self.virtuals, self.addresses)

    def service(self, slot: Slot) -> Service | None:
        return self.services.get(service_of(slot))

    @cached_property
    def _with_data(self) -> frozenset[str]:
        return frozenset(name for name, service in self.services.items() if specs.has_home(service))

    def has_data(self, slot: Slot) -> bool:
        """Whether the effective spec says that ``slot`` writes what would be missed on another host."""
        return service_of(slot) in self._with_data

    @cached_property
    def sharing(self) -> Mapping[str, frozenset[str]]:
        """``spec.sharing`` of the effective spec."""
        return {} if self.spec is None else specs.sharing(self.spec)

    @cached_property
    def network_owners(self) -> frozenset[str]:
        """The services whose containers' networks others use."""
        return frozenset(service.network_of for service in self.services.values() if service.network_of)

    def is_understood(self, slot: Slot, generation: Generation | None = None) -> bool:
        """Whether this Gary can read all that the spec of ``generation`` (None: the effective one) says of a slot."""
        spec = self.spec if generation is None else self.specs.get(generation)
        service = None if spec is None else spec.service(service_of(slot))
        return spec is None or service is None or not (spec.unread or service.unread)

    def wants(self, slot: Slot) -> bool:
        """Whether the effective spec asks for ``slot``. Which nodes a global service is for, no spec says."""
        service = self.service(slot)
        return service is not None and (service.mode is Mode.GLOBAL or self._is_replica(slot))

    def is_current(self, promise: Promise) -> bool:
        """Whether the promised container is the one that the effective spec wants, whichever generation named it."""
        if self.effective is None:
            return False
        service = service_of(promise.slot)
        wanted = self.fingerprints.get((self.effective, service))
        return wanted is not None and wanted == self.fingerprints.get((promise.generation, service))

    def promise(self, node: NodeId, slot: Slot) -> Promise | None:
        return self._by_place.get((node, slot))

    def promises_of(self, node: NodeId) -> tuple[Promise, ...]:
        """That node's promises which it has not withdrawn."""
        return self._by_node.get(node, ())

    def promised(self, promise: Promise) -> Service | None:
        """The service as ``promise`` keeps it, which may be an earlier generation's."""
        spec = self.specs.get(promise.generation)
        return None if spec is None else spec.service(service_of(promise.slot))

    @cached_property
    def last_endings(self) -> Mapping[Slot, TerminalStatus]:
        """The latest word on each slot on which anything has ended for good."""
        return {ending.slot: ending for ending in sorted(self.endings, key=lambda ending: (ending.turn, ending.node))}

    @cached_property
    def _endings_by_place(self) -> Mapping[tuple[NodeId, Slot], TerminalStatus]:
        return {(ending.node, ending.slot): ending for ending in self.endings}

    def ending(self, promise: Promise) -> TerminalStatus | None:
        """How the container that ``promise`` is about has ended for good, if it has."""
        ending = self._endings_by_place.get((promise.node, promise.slot))
        promised = self.fingerprints.get((promise.generation, service_of(promise.slot)))
        return ending if ending is not None and ending.fingerprint == promised else None

    def has_completed(self, slot: Slot, node: NodeId) -> bool:
        """Whether ``node`` need not run what the effective spec wants for ``slot``, since that has been done.

        What a service has written is done only where it is.
        """
        ending = self.last_endings.get(slot)
        if ending is None or self.effective is None or ending.reason or (self.has_data(slot) and ending.node != node):
            return False
        return ending.fingerprint == self.fingerprints.get((self.effective, service_of(slot)))

    @cached_property
    def _trials_by_place(self) -> Mapping[tuple[NodeId, Slot], UpdateStatus]:
        return {(trial.node, trial.slot): trial for trial in self.trials}

    def trial(self, node: NodeId, slot: Slot) -> UpdateStatus | None:
        return self._trials_by_place.get((node, slot))

    @cached_property
    def last_trials(self) -> Mapping[Slot, UpdateStatus]:
        """Of each slot the trial of the latest generation that has come farthest."""
        stages, living = list(Stage), (one for one in self.trials if one.generation.instance not in self.removed)
        in_order = sorted(living, key=lambda one: (one.generation.order, stages.index(one.stage), one.node))
        return {trial.slot: trial for trial in in_order}

    @cached_property
    def failed_trials(self) -> tuple[UpdateStatus, ...]:
        """Of the slots whose update to the effective generation has failed."""
        last = self.last_trials.values()
        return tuple(one for one in last if one.stage is Stage.FAILED and one.generation == self.effective)

    @cached_property
    def gone_back(self) -> Mapping[str, Rollback]:
        """The services that have gone back since an operator's last change, by name: see ``rollbacks``."""
        origin = max((one.origin for one in self.rollbacks), key=lambda one: one.order, default=None)
        if origin is None or self.effective is None or origin.instance != self.effective.instance:
            return {}
        found = {one.service: one for one in self.rollbacks if one.origin == origin}
        return found if self.effective.clock <= origin.clock + len(found) else {}

    @cached_property
    def failures(self) -> frozenset[tuple[NodeId, Slot]]:
        """Where slots have failed for good since the last deploy: with each, all may try again."""
        return frozenset((node, slot) for generation, node, slot in self.verdicts if generation == self.effective)

    @property
    def is_failing(self) -> bool:
        """Whether a slot or its update fails, or it has failed for good on a node."""
        promises = (promise for slot in self.current_replicas for promise in self.standing.get(slot, ()))
        has_failed = bool(self.failures or self.failed_trials)
        return has_failed or any(promise.state is PromiseState.FAILING for promise in promises)

    def failed_at(self, slot: Slot) -> frozenset[NodeId]:
        """The nodes on which ``slot`` has failed for good since the last deploy: with each, they may try again."""
        return frozenset(node for node, failed in self.failures if failed == slot)

    def is_gone(self, node: NodeId) -> bool:
        """Whether ``node`` was a member, and has left or was forgotten."""
        membership = self.members.get(node)
        return membership is not None and membership.role in GONE

    def number(self, generation: Generation) -> int:
        """The generation's place in the deployment's history, from 1; what people are shown."""
        earlier = [
            g
            for g in {*self.specs, *self.superseded}
            if g.instance == generation.instance and g.order <= generation.order
        ]
        return len(earlier)

    @cached_property
    def unheard(self) -> frozenset[NodeId]:
        """The nodes that have data of the deployment from before, and have yet to say of which slots.

        Gossip tells of them at first. It forgets who is away for days, and the document does not.
        """
        named = (Role.INVITED, Role.FORGOTTEN)
        return frozenset(node for node, one in self.members.items() if one.role in named and one.inviter == node)

    @cached_property
    def holders(self) -> tuple[NodeId, ...]:
        """The nodes that hold the document or were asked to: neither left nor forgotten."""
        return tuple(node for node, membership in sorted(self.members.items()) if membership.role not in GONE)


def _own_networks(spec: Spec) -> list[str]:
    if spec.is_network:
        return [network.name for network in spec.networks]
    return sorted({network for one in spec.services for network in networks_of(one) if spec.shared(network) is None})
