"""A deployment's document: which facts it holds, how they are written, and the state they add up to.

The document is a ``crdt.Replica`` with one register per fact. Every fact has one kind of author (rule 1); ``Draft`` has
no method that would write a fact of somebody else's, and ``permission`` refuses such a fact when it comes from the
network. What the facts add up to is a ``state.State``.

    meta/epoch                             which of the documents of this deployment it is; absent in the first one
    specs/<generation>                     canonical spec, immutable, by the generation's author; later epochs have
                                           nothing in place of those that nobody needs any more
    removed/<instance>                     immutable; kills that instance for ever; by any member: whether it removed
                                           that itself, or has heard that somebody did
    members/<node>                         role; first by the inviter, then by the node itself alone
    promises/<node>/<slot>                 by <node> alone
    verdicts/<generation>/<node>/<slot>    grow-only "failed here", by <node> alone
    calling/<dead node>                    who calls for replacements of that node's slots; by any member
    releases/<node>/<slot>                 an operator gave up the reservation of a node that is away; by any member
    operators/<instance>/<key>             who may command that instance through nodes that are no members; by any
                                           member, which names itself
    breaks/<node>, carried/<node>/...      see ``facts``; by <node> alone
    formats/<node>                         up to which format <node> has found that all holders read; by <node> alone
    homes/<node>/<slot>                    the data of that slot are at <node>; by <node> alone
    moves/<node>/<slot>                    an operator moved the slot's home; by <node>, which was told so, alone
    endings/<node>/<slot>                  what <node> kept there has ended for good; by <node> alone
    trials/<node>/<slot>                   how the update of that slot goes at <node>; by <node> alone
    rollbacks/<node>/<service>             that service has gone back, and why; by <node>, which found so, alone
    guests/<node>/<slot>                   who uses a shared network or an external secret there; by <node> alone
    ranges/<node>/<network>, subnets/<node>/<network>, addresses/<node>/<network>/<slot>,
    virtuals/<node>/<network>/<service>    see ``addresses``; by <node> alone

A reader keeps, passes on and respects what it does not know: further fields of a value, states, roles, kinds of facts.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any, TypeVar

import msgpack

from crdt import Replica
from gary import formats
from gary import spec as specs
from gary.core.deployments.address_keys import slot_at
from gary.core.deployments.addresses import (
    MEMBER_SUBNETS,
    NOWHERE,
    OFFSETS,
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    parse_range,
)
from gary.core.deployments.facts import (
    ADDRESSES,
    BREAKS,
    CALLING,
    CARRIED,
    ENDINGS,
    EPOCH,
    FORMATS,
    GUESTS,
    HOMES,
    MEMBERS,
    META,
    MOVES,
    OPERATORS,
    PROMISES,
    RANGES,
    RELEASES,
    REMOVED,
    ROLLBACKS,
    SPECS,
    SUBNETS,
    SUPERSEDED,
    TRIALS,
    VERDICTS,
    VIRTUALS,
    Fact,
    Facts,
    Place,
    decode_number,
    encode_carried,
    epoch_of,
    read,
    register,
)
from gary.core.deployments.state import (
    DocumentMember,
    Grant,
    Home,
    Move,
    Promise,
    PromiseState,
    Role,
    Rollback,
    Stage,
    State,
    TerminalStatus,
    UpdateStatus,
)
from gary.core.trust.credentials import KEY_SIZE_BYTES, VERIFICATION_SECRET_SIZE_BYTES
from gary.identity import Claim, Generation, NodeId, Slot, is_instance, is_node_id, slot_order
from gary.spec import Spec
from gary.spec.limits import HOST_NAME, NAME

NOBODY = "-"
REASON_LENGTH_MAX = 300
WRITES_PER_CHANGE = 512
CHANGE_SIZE_BYTES = 256 * 1024
GONE_GUEST = b""
"""In place of what was said of a guest that is gone."""
_DEPTH_MAX = 256
"""Of a fact. All members must refuse the same facts, and where ``RecursionError`` comes depends on their Python."""
_UNREADABLE = (ValueError, TypeError, LookupError, RecursionError, specs.SpecError, msgpack.UnpackException)
"""What reading a value raises that is no fact."""

T = TypeVar("T")


class Draft:
    """Facts that one node is about to write, in one change. It can only state what that node may state."""

    def __init__(self, node: NodeId, breaks: int = 0) -> None:
        """``breaks``: how often the node has broken with what it promised before.

        Its subnets, addresses and guests end with that number. Else one that is void could not be stated again, since
        to write the value that a register has changes nothing.
        """
        self._node = node
        self._breaks = breaks
        self._writes: dict[Place, bytes] = {}

    def __bool__(self) -> bool:
        return bool(self._writes)

    @property
    def writes(self) -> Mapping[Place, bytes]:
        return self._writes

    def begin(self, epoch: int) -> None:
        """This is the first change of the document of ``epoch``."""
        self._writes[META, EPOCH] = _pack(epoch)

    def raise_format(self, format: int) -> None:
        """All that hold the document read ``format``, so from now on it may be written in that."""
        self._writes[FORMATS, self._node] = _pack(format)

    def break_off(self) -> None:
        """What this node has promised so far is void, unless it is stated anew, now or later."""
        self._writes[BREAKS, self._node] = _pack(self._breaks + 1)

    def state_again(self, facts: Facts, slots: Container[Slot] = ()) -> None:
        """Make void what this node has promised, and state again what still counts: its membership and what it keeps,
        with the addresses of that.

        Of the promises that it has withdrawn, only those on ``slots`` are stated again.
        """
        self.break_off()
        for place, fact in facts.items():
            owner, _, slot = place[1].partition("/")
            if owner != self._node or place in self._writes:
                continue
            if place[0] == ADDRESSES:
                slot = slot.partition("/")[2]
                if slot != slot_at(slot) and _is_nowhere(place, fact):
                    continue  # The seat of a former version.
            promise = (PROMISES, f"{owner}/{slot_at(slot)}")
            promised = facts.get(promise) if place[0] in (ADDRESSES, PROMISES) else None
            is_kept = promised is not None and (slot_at(slot) in slots or not is_withdrawn(promise, promised))
            guest = facts.get((GUESTS, f"{owner}/{slot}")) if place[0] in (ADDRESSES, GUESTS) else None
            is_kept = is_kept or (guest is not None and guest.value != GONE_GUEST)
            is_member = place[0] == MEMBERS and role_in(place[1], fact.value) in (Role.MEMBER, Role.LEFT)
            if is_kept or is_member or place[0] == SUBNETS:
                self._writes[place] = fact.value

    def carry(self, place: Place, fact: Fact) -> None:
        """Take along what somebody had stated in another document."""
        self._writes[CARRIED, f"{self._node}/{place[0]}/{place[1]}"] = encode_carried(fact)

    def deploy(self, generation: Generation, spec: Spec, format: int = formats.FIRST) -> None:
        """``format``: that of the document, which is raised if the spec needs a later one."""
        assert generation.author == self._node
        self._writes[SPECS, str(generation)] = specs.encode(spec)
        needed = specs.needed_format(spec)
        if needed > format:
            self.raise_format(needed)

    def remove(self, instance: str, *, is_hearsay: bool = False) -> None:
        """``is_hearsay``: somebody else has removed it, in a document that is gone."""
        self._writes[REMOVED, instance] = _pack(not is_hearsay)

    def stay(self, inviter: NodeId) -> None:
        """This node holds the document."""
        self._writes[MEMBERS, self._node] = _pack([Role.MEMBER, inviter])

    def leave(self) -> None:
        self._writes[MEMBERS, self._node] = _pack([Role.LEFT, self._node])
        self.break_off()

    def invite(self, node: NodeId) -> None:
        self._writes[MEMBERS, node] = _pack([Role.INVITED, self._node])

    def invite_owner(self, node: NodeId) -> None:
        """That node has data of the deployment from before, and is to say of which slots: see ``State.unheard``."""
        self._writes[MEMBERS, node] = _pack([Role.INVITED, node])

    def forget(self, node: NodeId, *, is_unheard: bool = False) -> None:
        """That node has been away for longer than anybody waits. ``is_unheard``: what it has is waited for."""
        self._writes[MEMBERS, node] = _pack([Role.FORGOTTEN, node if is_unheard else self._node])

    def promise(self, promise: Promise) -> None:
        assert promise.node == self._node
        assert promise.claim.node == self._node
        self._writes[PROMISES, f"{promise.node}/{promise.slot}"] = _pack(
            [
                promise.claim.lamport,
                str(promise.generation),
                promise.boot_epoch,
                promise.state,
                promise.once_healthy,
                promise.yielding,
                list(promise.instead_of),
                promise.reason[:REASON_LENGTH_MAX],
                *(_unpack(promise.further) if promise.further else ()),
            ]
        )

    def settle(self, home: Home) -> None:
        """The data of a slot are here."""
        assert home.node == self._node
        self._writes[HOMES, f"{home.node}/{home.slot}"] = _pack([home.turn, home.since, list(home.sources), home.host])

    def move(self, move: Move) -> None:
        self._writes[MOVES, f"{self._node}/{move.slot}"] = _pack([move.turn, move.to])

    def end(self, ending: TerminalStatus) -> None:
        """What this node kept on a slot has ended for good, or that counts no more."""
        assert ending.node == self._node
        reason = ending.reason[:REASON_LENGTH_MAX]
        self._writes[ENDINGS, f"{ending.node}/{ending.slot}"] = _pack([ending.turn, ending.fingerprint, reason])

    def try_out(self, trial: UpdateStatus) -> None:
        assert trial.node == self._node
        generations = map(str, (trial.generation, trial.replaces, trial.before))
        said = [*generations, trial.stage, trial.reason[:REASON_LENGTH_MAX]]
        self._writes[TRIALS, f"{trial.node}/{trial.slot}"] = _pack(said)

    def roll_back(self, rollback: Rollback) -> None:
        assert rollback.node == self._node
        said = [str(rollback.origin), str(rollback.before), rollback.reason[:REASON_LENGTH_MAX]]
        self._writes[ROLLBACKS, f"{rollback.node}/{rollback.service}"] = _pack(said)

    def claim_range(self, claim: RangeClaim) -> None:
        assert claim.node == self._node
        place = (RANGES, f"{claim.node}/{claim.network}")
        self._writes[place] = _pack([claim.turn, claim.since, str(claim.addresses)])

    def claim_subnets(self, network: str, claims: Sequence[SubnetClaim]) -> None:
        """These are all that this node claims in ``network``, the one with its gateway first."""
        assert all((claim.node, claim.network) == (self._node, network) for claim in claims)
        self._writes[SUBNETS, f"{self._node}/{network}"] = _pack(
            [[claim.lamport, claim.subnet, self._breaks] for claim in claims]
        )

    def claim_virtual(self, claim: VirtualClaim) -> None:
        assert claim.node == self._node
        self._writes[VIRTUALS, f"{claim.node}/{claim.network}/{claim.service}"] = _pack([claim.since, claim.offset])

    def give_address(self, given: SlotAddress) -> None:
        assert given.node == self._node
        self._writes[ADDRESSES, f"{given.node}/{given.network}/{given.slot}"] = _pack([given.offset, self._breaks])

    def connect(self, guest: SharedEndpoint) -> None:
        assert guest.node == self._node
        said = [guest.service, list(guest.aliases), guest.is_healthy, guest.has_virtual, self._breaks]
        if guest.application:
            said += [guest.application, guest.host_name, guest.boot_epoch]
        self._writes[GUESTS, f"{guest.node}/{guest.slot}"] = _pack(said)

    def disconnect(self, slot: Slot) -> None:
        """That guest is here no more."""
        self._writes[GUESTS, f"{self._node}/{slot}"] = GONE_GUEST

    def judge(self, generation: Generation, slot: Slot) -> None:
        """``slot`` failed for good here at ``generation``."""
        self._writes[VERDICTS, f"{generation}/{self._node}/{slot}"] = _pack(True)

    def call(self, missing: NodeId) -> None:
        self._writes[CALLING, missing or NOBODY] = _pack(self._node)

    def release(self, node: NodeId, slot: Slot) -> None:
        self._writes[RELEASES, f"{node}/{slot}"] = _pack(self._node)

    def grant(self, instance: str, key: bytes, watchword: bytes) -> None:
        """The operator with this public key may command that instance, and knows its members by ``watchword``."""
        self._writes[OPERATORS, f"{instance}/{key.hex()}"] = _pack([True, self._node, watchword])

    def revoke(self, instance: str, key: bytes) -> None:
        self._writes[OPERATORS, f"{instance}/{key.hex()}"] = _pack([False, self._node, b""])


class Document:
    """A replica read as a ``State`` and written through ``Draft``s."""

    def __init__(self, replica: Replica, node: NodeId) -> None:
        self.replica = replica
        self.node = node
        self._heads: tuple[bytes, ...] | None = None
        self._state = State()
        self._facts: Facts = {}
        self._decoded: dict[tuple[str, str, bytes], Any] = {}

    def draft(self) -> Draft:
        said = self.facts.get((BREAKS, self.node))
        return Draft(self.node, 0 if said is None else decode_number(said.value) or 0)

    def commit(self, draft: Draft) -> bytes:
        """Write the draft. Returns the new change, or nothing if all of it was there already.

        Others may have entered this epoch before this node, and carried its facts along. With its first change there it
        states them itself.
        """
        has_entered = not self.epoch or self.replica.get(BREAKS, self.node) is not None
        if draft and not has_entered and (BREAKS, self.node) not in draft.writes:
            draft.state_again(self.facts)
        return self._put(draft.writes)

    def commit_all(self, draft: Draft) -> list[bytes]:
        """Write a draft of any size, as it is; the new changes, in order."""
        pieces: list[dict[Place, bytes]] = [{}]
        room = CHANGE_SIZE_BYTES
        for place, value in sorted(draft.writes.items()):
            size = len(place[1].encode()) + len(value)
            if pieces[-1] and (size > room or len(pieces[-1]) >= WRITES_PER_CHANGE):
                pieces.append({})
                room = CHANGE_SIZE_BYTES
            pieces[-1][place] = value
            room -= size
        return [change for piece in pieces if (change := self._put(piece))]

    def _put(self, writes: Mapping[Place, bytes]) -> bytes:
        return self.replica.put({register(place): value for place, value in writes.items()})

    @property
    def epoch(self) -> int:
        return epoch_of(self.replica)

    @property
    def state(self) -> State:
        self._look()
        return self._state

    @property
    def facts(self) -> Facts:
        self._look()
        return self._facts

    def knew(self, later: Place, earlier: Place) -> bool:
        """Whether the author of ``later`` knew of ``earlier`` when it wrote that, or a node that has carried it did."""
        tellings = [(new, old) for new in self._tellings(later) for old in self._tellings(earlier)]
        return any(self.replica.knew(new, old) for new, old in tellings)

    def is_hearsay(self, instance: str) -> bool:
        """Whether ``instance`` was removed by somebody in another document: what that one knew cannot be told."""
        return self.facts[REMOVED, instance].value == _pack(False)

    def _tellings(self, place: Place) -> list[Place]:
        """The registers that state ``place``: its own, and those of who took it along."""
        carried = [(CARRIED, key) for key in self.replica.stamped(CARRIED) if key.partition("/")[2] == "/".join(place)]
        return carried if self.replica.get(*place) is None else [place, *carried]

    def _void_promises(self, facts: Facts) -> Iterator[bytes]:
        """Those that their promisers have broken with. To write one of them once more would change nothing."""
        for key, (_, raw) in self.replica.stamped(PROMISES).items():
            if (PROMISES, key) not in facts:
                yield raw

    def _look(self) -> None:
        heads = self.replica.heads()
        if heads != self._heads:
            self._state, self._facts = self._read()
            self._heads = heads

    def _read(self) -> tuple[State, Facts]:
        seen: dict[tuple[str, str, bytes], Any] = {}
        facts, malformed = read(self.replica)
        raws: dict[str, list[tuple[str, bytes]]] = {}
        for (map, key), fact in facts.items():
            raws.setdefault(map, []).append((key, fact.value))

        def registers(name: str, decode: Callable[[str, bytes], T]) -> list[T]:
            nonlocal malformed
            values: list[T] = []
            for key, raw in raws.get(name, ()):
                token = (name, key, raw)
                if token in self._decoded:
                    value = self._decoded[token]
                else:
                    try:
                        value = decode(key, raw)
                    except _UNREADABLE:
                        value = None
                seen[token] = value
                if value is None:
                    malformed += 1
                else:
                    values.append(value)
            return values

        members = dict(registers(MEMBERS, _membership))
        # Who comes back with an old document may promise something before it hears that it has left.
        left = {node for node, membership in members.items() if membership.role is Role.LEFT}
        promises = (promise for promise in registers(PROMISES, _promise) if promise.node not in left)
        known = dict(registers(SPECS, _spec))
        format = max(registers(FORMATS, _format), default=formats.FIRST)
        state = State(
            specs={generation: spec for generation, spec in known.items() if spec is not None},
            superseded=frozenset(generation for generation, spec in known.items() if spec is None),
            homes=tuple(registers(HOMES, _home)),
            moves=tuple(registers(MOVES, _move)),
            endings=tuple(registers(ENDINGS, _ending)),
            trials=tuple(registers(TRIALS, _trial)),
            rollbacks=tuple(registers(ROLLBACKS, _rollback)),
            ranges=tuple(registers(RANGES, _range)),
            subnets=tuple(claim for claims in registers(SUBNETS, _subnets) for claim in claims),
            virtuals=tuple(registers(VIRTUALS, _virtual)),
            addresses=tuple(registers(ADDRESSES, _address)),
            guests=tuple(guest for found in registers(GUESTS, _guests) for guest in found),
            removed=frozenset(registers(REMOVED, _removed)),
            members=members,
            promises=tuple(sorted(promises, key=lambda p: (slot_order(p.slot), p.node))),
            verdicts=frozenset(registers(VERDICTS, _verdict)),
            calling=dict(registers(CALLING, _calling)),
            releases=frozenset(registers(RELEASES, _release)),
            grants=dict(registers(OPERATORS, _grant)),
            malformed=malformed,
            format=format,
            void_lamport=max((lamport_in(raw) for raw in self._void_promises(facts)), default=0),
        )
        self._decoded = seen
        return state, facts


def lamport_in(raw: bytes) -> int:
    """The claim that a promise makes; 0 of what is none."""
    try:
        return _count(_unpack(raw)[0])
    except _UNREADABLE:
        return 0


def role_in(node: NodeId, raw: bytes) -> Role | None:
    """The role that a membership says; None for what is none."""
    try:
        return _membership(node, raw)[1].role
    except _UNREADABLE:
        return None


def granter_of(key: str, raw: bytes) -> NodeId | None:
    """The node that says who may command; None for what says nothing of the kind."""
    try:
        return _grant(key, raw)[1].by
    except _UNREADABLE:
        return None


def generation_in(place: Place, fact: Fact) -> Generation | None:
    """The generation that a spec is, or that a promise is at; None for anything else."""
    try:
        match place[0]:
            case "specs":
                return Generation.parse(place[1])
            case "promises":
                return _promise(place[1], fact.value).generation
    except _UNREADABLE:
        pass
    return None


def ways_back_in(place: Place, fact: Fact) -> tuple[Generation, ...]:
    """The earlier generations whose specs a trial or a rollback needs; none for anything else."""
    try:
        if place[0] == TRIALS and (trial := _trial(place[1], fact.value)).stage is not Stage.OVER:
            return trial.replaces, trial.before
        return (_rollback(place[1], fact.value).before,) if place[0] == ROLLBACKS else ()
    except _UNREADABLE:
        return ()


def _is_nowhere(place: Place, fact: Fact) -> bool:
    try:
        return _address(place[1], fact.value).offset == NOWHERE
    except _UNREADABLE:
        return False


def is_withdrawn(place: Place, fact: Fact) -> bool:
    """Whether it is a promise that its promiser withdrew."""
    try:
        return _promise(place[1], fact.value).state is PromiseState.WITHDRAWN
    except _UNREADABLE:
        return False


def _pack(value: object) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed


def _unpack(raw: bytes) -> Any:
    value = msgpack.unpackb(raw, strict_map_key=True)
    if len(raw) > _DEPTH_MAX and _depth(value) > _DEPTH_MAX:  # Each level takes a byte at least.
        raise ValueError("nested too deeply")
    return value


def _depth(value: object) -> int:
    """How many lists and maps are nested in each other."""
    depth, level = 0, [value]
    while containers := [one for one in level if isinstance(one, list | dict)]:
        depth += 1
        level = [inner for one in containers for inner in (one.values() if isinstance(one, dict) else one)]
    return depth


def _spec(key: str, raw: bytes) -> tuple[Generation, Spec | None]:
    return Generation.parse(key), None if raw == SUPERSEDED else specs.decode(raw)


def _removed(key: str, raw: bytes) -> str:
    if not is_instance(key):
        raise ValueError("not an instance")
    return key


def _format(key: str, raw: bytes) -> int:
    format = decode_number(raw)
    if format is None:
        raise ValueError("not a format")
    return format


def _membership(key: str, raw: bytes) -> tuple[NodeId, DocumentMember]:
    role, inviter, *_ = _unpack(raw)
    if not isinstance(role, str):
        raise TypeError("not a role")
    # Whoever is something that this Gary does not know holds the document.
    return _node(key), DocumentMember(Role(role) if role in set(Role) else Role.MEMBER, _node(inviter))


def _promise(key: str, raw: bytes) -> Promise:
    node, _, slot = key.partition("/")
    lamport, generation, epoch, state, once_healthy, yielding, instead_of, reason, *further = _unpack(raw)
    if not isinstance(generation, str) or not isinstance(state, str):
        raise TypeError("not a generation or not a state")
    is_familiar = state in set(PromiseState)
    return Promise(
        node=_node(node),
        slot=_slot(slot),
        claim=Claim(_count(lamport), node),
        generation=Generation.parse(generation),
        boot_epoch=_count(epoch),
        state=PromiseState(state) if is_familiar else PromiseState.UNFAMILIAR,
        once_healthy=once_healthy is True,
        yielding=yielding is True,
        instead_of=tuple(_node(other) for other in instead_of),
        reason=str(reason if is_familiar or reason else f"a later Gary calls it {state}")[:REASON_LENGTH_MAX],
        further=_pack(further) if further else b"",
    )


def _home(key: str, raw: bytes) -> Home:
    node, _, slot = key.partition("/")
    turn, since, sources, host, *_ = _unpack(raw)
    return Home(_node(node), _slot(slot), _count(turn), _count(since), tuple(map(str, sources)), str(host))


def _ending(key: str, raw: bytes) -> TerminalStatus:
    node, _, slot = key.partition("/")
    turn, fingerprint, reason, *_ = _unpack(raw)
    return TerminalStatus(_node(node), _slot(slot), _count(turn), str(fingerprint), str(reason))


def _trial(key: str, raw: bytes) -> UpdateStatus:
    node, _, slot = key.partition("/")
    generation, replaces, before, stage, reason, *_ = _unpack(raw)
    generation, replaces, before = (Generation.parse(str(one)) for one in (generation, replaces, before))
    return UpdateStatus(
        _node(node), _slot(slot), generation, replaces, before, Stage(stage), str(reason)[:REASON_LENGTH_MAX]
    )


def _rollback(key: str, raw: bytes) -> Rollback:
    node, _, service = key.partition("/")
    origin, before, reason, *_ = _unpack(raw)
    origin, before = (Generation.parse(str(one)) for one in (origin, before))
    return Rollback(_node(node), service, origin, before, str(reason)[:REASON_LENGTH_MAX])


def _move(key: str, raw: bytes) -> Move:
    _, _, slot = key.partition("/")
    turn, to, *_ = _unpack(raw)
    return Move(_slot(slot), _count(turn), _node(to) if to else "")


def _range(key: str, raw: bytes) -> RangeClaim:
    node, network, _ = _in_network(key)
    turn, since, text, *_ = _unpack(raw)
    return RangeClaim(node, network, _count(turn), _count(since), parse_range(str(text)))


def _subnets(key: str, raw: bytes) -> tuple[SubnetClaim, ...]:
    node, network, _ = _in_network(key)
    return tuple(
        SubnetClaim(node, network, _count(lamport), _one_of(MEMBER_SUBNETS, subnet))
        for lamport, subnet, *_ in _unpack(raw)
    )


def _virtual(key: str, raw: bytes) -> VirtualClaim:
    node, network, service = _in_network(key)
    since, offset, *_ = _unpack(raw)
    return VirtualClaim(node, network, service, _count(since), _one_of(OFFSETS, offset))


def _address(key: str, raw: bytes) -> SlotAddress:
    node, network, slot = _in_network(key)
    offset, *_ = _unpack(raw)
    return SlotAddress(node, network, _slot(slot), _one_of(OFFSETS, offset))


def _guests(key: str, raw: bytes) -> tuple[SharedEndpoint, ...]:
    """One, or none any more."""
    node, _, slot = key.partition("/")
    if raw == GONE_GUEST:
        return ()
    service, aliases, is_healthy, has_virtual, *further = _unpack(raw)
    names = (_network_name(service), tuple(_network_name(alias) for alias in aliases))
    application, host_name, epoch = [*further[1:], "", "", ""][:3]  # The first is the number of the node's breaks.
    later = (_name_or_nothing(application, NAME), _name_or_nothing(host_name, HOST_NAME).lower())
    boot_epoch = epoch if isinstance(epoch, int) else 0
    return (
        SharedEndpoint(_node(node), _slot(slot), *names, is_healthy is True, has_virtual is True, *later, boot_epoch),
    )


def _name_or_nothing(value: object, pattern: re.Pattern[str]) -> str:
    """For a field that older nodes do not read: if it made a fact unreadable, members would disagree on the fact."""
    return value if isinstance(value, str) and pattern.fullmatch(value) else ""


def _network_name(value: object) -> str:
    if not isinstance(value, str) or not HOST_NAME.fullmatch(value):
        raise ValueError("not a name in a network")
    return value


def _in_network(key: str) -> tuple[NodeId, str, str]:
    """The node, the network, and what of that the rest of the key is about."""
    node, network, about = [*key.split("/", 2), ""][:3]
    if not NAME.fullmatch(network):
        raise ValueError("not the name of a network")
    return _node(node), network, about


def _verdict(key: str, raw: bytes) -> tuple[Generation, NodeId, Slot]:
    generation, node, slot = key.split("/", 2)
    return Generation.parse(generation), _node(node), _slot(slot)


def _calling(key: str, raw: bytes) -> tuple[NodeId, NodeId]:
    return ("" if key == NOBODY else _node(key)), _node(_unpack(raw))


def _release(key: str, raw: bytes) -> tuple[NodeId, Slot]:
    node, _, slot = key.partition("/")
    return _node(node), _slot(slot)


def _grant(key: str, raw: bytes) -> tuple[tuple[str, bytes], Grant]:
    instance, _, operator = key.partition("/")
    is_granted, by, watchword, *_ = _unpack(raw)
    public = bytes.fromhex(operator)
    if not instance or len(public) != KEY_SIZE_BYTES or public.hex() != operator:
        raise ValueError("not an operator")
    if not isinstance(watchword, bytes) or len(watchword) != (
        VERIFICATION_SECRET_SIZE_BYTES if is_granted is True else 0
    ):
        raise ValueError("not a watchword")
    return (instance, public), Grant(is_granted is True, _node(by), watchword)


def _node(value: object) -> NodeId:
    if not is_node_id(value):
        raise ValueError("not a node id")
    return str(value)


def _slot(value: str) -> Slot:
    service, _, index = value.partition("/")
    if not service or not index or len(value) > 128:
        raise ValueError("not a slot")
    return value


def _count(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 2**63:
        raise ValueError("not a count")
    return value


def _one_of(known: range, value: object) -> int:
    if _count(value) not in known:
        raise ValueError("out of range")
    return _count(value)
