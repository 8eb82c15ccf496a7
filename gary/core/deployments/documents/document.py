"""Read and write a deployment's document: the replicated record of its specs, members and running replicas.

The document is a ``crdt.Replica`` with one register per fact. Each kind of fact has one kind of author (rule 1).
``Draft`` has no method that writes another node's fact, and ``document_write_rules`` rejects such a fact from the
network. The facts are decoded into a ``state.State``.

  meta/epoch                             how often the document was compacted; absent in the first epoch
  specs/<generation>                     the canonical spec; immutable; by the generation's author. Later epochs
                                         store an empty value for specs that are no longer needed.
  removed/<instance>                     removes the instance permanently; immutable; by any member. The value
                                         tells whether that member removed it or learned of the removal.
  members/<node>                         the role; first by the inviter, then only by the node itself
  promises/<node>/<slot>                 only by <node>
  verdicts/<generation>/<node>/<slot>    the slot failed permanently on <node>; grow-only; only by <node>
  calling/<dead node>                    the member that looks for replacements for that node; by any member
  releases/<node>/<slot>                 an operator released a slot reserved for a down node; by any member
  operators/<instance>/<key>             an operator that may manage the instance through non-member nodes; by
                                         any member, which records its own id
  breaks/<node>, carried/<node>/...      see ``facts``; only by <node>
  formats/<node>                         the format that <node> found all members can read; only by <node>
  homes/<node>/<slot>                    the slot's data is on <node>; only by <node>
  findings/<node>                        see ``data_findings``; only by <node>
  hostnames/<node>/<slot>                see ``hostname_records``; only by <node>
  moves/<node>/<slot>                    an operator moved the slot; only by <node>, which received the command
  redeployed/<node>/<instance>/<slot>    a copy of the home record, see ``Draft.settle``; only by <node>
  volumes/<node>/<hash>                  see ``volume_locations``; only by <node>
  sends/<node>/<slot>, receives/<node>/<source>/<slot>
                                         see ``move_records``; only by <node>
  groups/<node>/<group>                  see ``failover.records``; only by <node>
  backups/<node>, restores/<node>        see ``backup_records``; only by <node>
  drills/<node>/<source>                 see ``drill_records``; only by <node>
  lineages/<node>                        see ``lineage_records``; only by <node>
  history/<node>/<generation>            see ``history_records``; only by <node>
  numbers/<node>/<instance>              see ``generation_numbers``; only by <node>
  endings/<node>/<slot>                  the slot's container has exited permanently; only by <node>
  runs/<node>/<slot>                     see ``run_records``; only by <node>
  holds/<node>/<address>                 see ``address_holds``; only by <node>
  trials/<node>/<slot>                   the status of the slot's update; only by <node>
  rollbacks/<node>/<service>             the service was rolled back, and why; only by <node>, which decided it
  guests/<node>/<slot>                   a user of a shared network or an external secret; only by <node>
  seeds/<node>                           see ``secret_access``; only by <node>
  ranges/<node>/<network>, subnets/<node>/<network>, addresses/<node>/<network>/<slot>,
  virtuals/<node>/<network>/<service>    see ``addresses``; only by <node>

For forward compatibility, a reader preserves and passes on unknown fields, states, roles and kinds of facts.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any, TypeVar

import msgpack

from crdt import Replica
from gary import formats, roles
from gary import spec as specs
from gary.core.deployments.data import backup_records
from gary.core.deployments.data.backup_records import BackupRecord, RestoreRecord
from gary.core.deployments.data.data_findings import DataFinding, decode_findings, encode_findings
from gary.core.deployments.data.drill_records import DrillRecord, decode_drill, encode_drill
from gary.core.deployments.data.hostname_records import HostnameRecord
from gary.core.deployments.data.lineage_records import Lineage, decode_lineage, encode_lineage
from gary.core.deployments.data.move_records import (
    DataMove,
    MoveReply,
    decode_move,
    decode_reply,
    encode_move,
    encode_reply,
)
from gary.core.deployments.data.take_over_records import TakeOver, decode_take_over, encode_take_over
from gary.core.deployments.data.volume_locations import Location
from gary.core.deployments.documents.document_entries import (
    ADDRESSES,
    ADOPTIONS,
    BACKUPS,
    BREAKABLE,
    BREAKS,
    CALLING,
    CARRIED,
    DRILLS,
    ENDINGS,
    EPOCH,
    FINDINGS,
    FORMATS,
    GROUPS,
    GUESTS,
    HISTORY,
    HOLDS,
    HOMES,
    HOSTNAMES,
    LINEAGES,
    MEMBERS,
    META,
    MOVES,
    NUMBERS,
    OPERATORS,
    PROMISES,
    RANGES,
    RECEIVES,
    REDEPLOYED,
    RELEASES,
    REMOVED,
    RESTORES,
    ROLLBACKS,
    RUNS,
    SEEDS,
    SENDS,
    SPECS,
    SUBNETS,
    SUPERSEDED,
    TAKE_OVERS,
    TRIALS,
    VERDICTS,
    VIRTUALS,
    VOLUMES,
    Fact,
    Facts,
    Place,
    decode_number,
    encode_carried,
    epoch_of,
    read,
    register,
)
from gary.core.deployments.documents.state import (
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
from gary.core.deployments.generations.generation_numbers import decode_numbering, encode_numbering
from gary.core.deployments.generations.history_records import HistoryRecord, decode_history, encode_history
from gary.core.deployments.jobs.run_records import RunRecord, decode_runs, encode_runs
from gary.core.deployments.networks.address_holds import AddressHold, decode_hold, encode_hold
from gary.core.deployments.networks.address_keys import slot_at
from gary.core.deployments.networks.addresses import (
    MEMBER_SUBNETS,
    NO_ADDRESS,
    OFFSETS,
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    parse_range,
)
from gary.core.deployments.networks.routing import decode_routing, encode_routing, valid_ports
from gary.core.failover.records import GroupEntry, decode_entry, encode_entry
from gary.core.trust.credentials import KEY_SIZE_BYTES, VERIFICATION_SECRET_SIZE_BYTES
from gary.identity import Claim, Generation, NodeId, Slot, is_instance, is_node_id, slot_order
from gary.spec import Spec
from gary.spec.hostnames import is_hostname
from gary.spec.limits import HOST_NAME, NAME

NOBODY = "-"
REASON_LENGTH_MAX = 300
WRITES_PER_CHANGE = 512
CHANGE_SIZE_BYTES = 256 * 1024
DELETED_ENDPOINT = b""
"""The value that marks a container's entry in a shared network as deleted."""
_ANONYMOUS_DATA, _RESERVED, _STOPPED = "anonymous-data", "reserved", "stopped"
_EXPOSED = "exposed:"
"""The marks that may follow a promise's fixed fields, from format 2 on."""
_DEPTH_MAX = 256
"""The nesting limit of a value. All members must reject the same values, and Python's recursion limit varies."""
_UNREADABLE = (ValueError, TypeError, LookupError, RecursionError, specs.SpecError, msgpack.UnpackException)
"""The exceptions that decoding a malformed value can raise."""

T = TypeVar("T")


class Draft:
    """A batch of writes that one node will commit to the document as a single change.

    It only offers the writes that this node is allowed to make.
    """

    def __init__(self, node: NodeId, breaks: int = 0, state: State | None = None) -> None:
        """Create an empty draft. ``breaks``: how often the node has invalidated its earlier promises.

        That number is appended to the node's subnets, addresses and shared endpoints. Without it an invalidated value
        could not be written again, because writing a register's current value changes nothing.
        """
        self._node = node
        self._breaks = breaks
        self._instance = state.effective.instance if state and state.effective else ""
        self._is_redeployed = bool(state and (state.removed or state.located))
        self._writes: dict[Place, bytes] = {}

    def __bool__(self) -> bool:
        return bool(self._writes)

    @property
    def writes(self) -> Mapping[Place, bytes]:
        return self._writes

    def begin(self, epoch: int) -> None:
        """Record the epoch number as the first change of a newly compacted document."""
        self._writes[META, EPOCH] = _pack(epoch)

    def raise_format(self, format: int) -> None:
        """Record that all members can read format version ``format``, so the document may use it from now on."""
        self._writes[FORMATS, self._node] = _pack(format)

    def invalidate_promises(self) -> None:
        """Invalidate all earlier promises of this node. Promises written in this change or later are valid."""
        self._writes[BREAKS, self._node] = _pack(self._breaks + 1)

    def rewrite_own_facts(self, facts: Facts, slots: Container[Slot] = ()) -> None:
        """Invalidate this node's earlier promises, and rewrite its membership, active promises and IP addresses.

        Withdrawn promises are rewritten only for ``slots`` and for stopped slots.
        """
        self.invalidate_promises()
        for place, fact in facts.items():
            owner, _, slot = place[1].partition("/")
            if owner != self._node or place in self._writes:
                continue
            if place[0] == ADDRESSES:
                slot = slot.partition("/")[2]
                if slot != slot_at(slot) and _is_nowhere(place, fact):
                    continue  # The address key of an old version of the service.
            promise = (PROMISES, f"{owner}/{slot_at(slot)}")
            promised = facts.get(promise) if place[0] in (ADDRESSES, PROMISES) else None
            is_kept = promised is not None and (slot_at(slot) in slots or not is_finished(promise, promised))
            endpoint = facts.get((GUESTS, f"{owner}/{slot}")) if place[0] in (ADDRESSES, GUESTS) else None
            is_kept = is_kept or (endpoint is not None and endpoint.value != DELETED_ENDPOINT)
            is_member = place[0] == MEMBERS and role_in(place[1], fact.value) in (Role.MEMBER, Role.LEFT)
            if is_kept or is_member or place[0] == SUBNETS:
                self._writes[place] = fact.value

    def restore_own_facts(self, before: Facts, merged: Facts, removed: Container[str]) -> None:
        """Write this node's promises and addresses again if a merge has replaced them by those of a removed instance.

        A name that is deployed again gets a new document. A member that missed the removal brings the old one back,
        whose entries win because they have more changes before them.
        """

        def is_of_removed(place: Place, facts: Facts) -> bool:
            generation = generation_in(place, facts[place]) if place in facts else None
            return generation is not None and generation.instance in removed

        own = [place for place in before if place[0] in BREAKABLE and place[1].partition("/")[0] == self._node]
        changed = [place for place in own if merged.get(place) != before[place] and not is_of_removed(place, before)]
        if any(is_of_removed(place, merged) for place in changed):
            self._writes.update({place: before[place].value for place in changed})

    def carry(self, place: Place, fact: Fact) -> None:
        """Copy a fact from an earlier epoch of the document into this one."""
        self._writes[CARRIED, f"{self._node}/{place[0]}/{place[1]}"] = encode_carried(fact)

    def deploy(self, generation: Generation, spec: Spec, format: int = formats.FIRST) -> None:
        """Add a new generation with ``spec``. The document's ``format`` is raised if the spec needs a newer one."""
        assert generation.author == self._node
        self._writes[SPECS, str(generation)] = specs.encode(spec)
        needed = specs.needed_format(spec)
        if needed > format:
            self.raise_format(needed)

    def record_history(self, record: HistoryRecord) -> None:
        assert record.generation.author == self._node
        self._writes[HISTORY, f"{self._node}/{record.generation}"] = _pack(encode_history(record))

    def fix_numbers(self, instance: str, numbers: Mapping[Generation, int]) -> None:
        self._writes[NUMBERS, f"{self._node}/{instance}"] = _pack(encode_numbering(numbers))

    def remove(self, instance: str, *, is_second_hand: bool = False) -> None:
        """Mark an instance of the deployment as removed.

        ``is_second_hand``: another node removed it, in a document that no longer exists.
        """
        self._writes[REMOVED, instance] = _pack(not is_second_hand)

    def stay(self, inviter: NodeId) -> None:
        """Record that this node is a member of the deployment and stores its document."""
        self._writes[MEMBERS, self._node] = _pack([Role.MEMBER, inviter])

    def leave(self) -> None:
        self._writes[MEMBERS, self._node] = _pack([Role.LEFT, self._node])
        self.invalidate_promises()

    def invite(self, node: NodeId) -> None:
        self._writes[MEMBERS, node] = _pack([Role.INVITED, self._node])

    def invite_owner(self, node: NodeId) -> None:
        """Invite a node that has data from an earlier deploy, so that it reports the slots (see ``State.unheard``)."""
        self._writes[MEMBERS, node] = _pack([Role.INVITED, node])

    def forget(self, node: NodeId, *, is_unheard: bool = False) -> None:
        """Remove a member that has been down too long. ``is_unheard``: slots still wait for its data."""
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
                *([_ANONYMOUS_DATA] if promise.has_anonymous_data else ()),
                *([_RESERVED] if promise.is_reserved else ()),
                *([_STOPPED] if promise.is_stopped else ()),
                *([_EXPOSED + ",".join(promise.exposed)] if promise.exposed else ()),
                *(_unpack(promise.further) if promise.further else ()),
            ]
        )

    def settle(self, home: Home) -> None:
        """Record that a slot's data is on this node.

        A node that missed a removal returns with the old document, whose entry may win the merge. So the record also
        gets a key that only this instance uses.
        """
        assert home.node == self._node
        value = _pack([home.turn, home.since, list(home.sources), home.host])
        self._writes[HOMES, f"{home.node}/{home.slot}"] = value
        if self._is_redeployed:
            self._writes[REDEPLOYED, f"{home.node}/{self._instance}/{home.slot}"] = value

    def record_hostname(self, record: HostnameRecord) -> None:
        assert record.node == self._node
        self._writes[HOSTNAMES, f"{record.node}/{record.slot}"] = _pack([record.turn, record.name])

    def record_findings(self, findings: Sequence[DataFinding]) -> None:
        self._writes[FINDINGS, self._node] = _pack(encode_findings(findings))

    def locate(self, claim: Location) -> None:
        key = hashlib.blake2b(_pack([self._instance, claim.name, claim.index]), digest_size=8).hexdigest()
        self._writes[VOLUMES, f"{self._node}/{key}"] = _pack(
            [claim.name, claim.index, claim.node, claim.since, claim.turn]
        )

    def move(self, move: Move) -> None:
        self._writes[MOVES, f"{self._node}/{move.slot}"] = _pack([move.turn, move.to])

    def take_over(self, record: TakeOver) -> None:
        assert record.node == self._node or not record.is_done
        self._writes[TAKE_OVERS, self._node] = _pack(encode_take_over(record))

    def adopt(self, slot: Slot, *, has_volumes: bool) -> None:
        self._writes[ADOPTIONS, f"{self._node}/{slot}"] = _pack([has_volumes])

    def report_group(self, entry: GroupEntry) -> None:
        assert entry.record.home == self._node
        self._writes[GROUPS, f"{self._node}/{entry.group}"] = _pack(encode_entry(entry))

    def record_backup(self, record: BackupRecord) -> None:
        assert record.node == self._node
        self._writes[BACKUPS, record.node] = _pack(backup_records.encode_backup(record))

    def record_drill(self, record: DrillRecord) -> None:
        assert record.node == self._node
        self._writes[DRILLS, f"{record.node}/{record.source}"] = _pack(encode_drill(record))

    def record_lineage(self, record: Lineage) -> None:
        assert record.node == self._node
        self._writes[LINEAGES, record.node] = _pack(encode_lineage(record))

    def record_restore(self, record: RestoreRecord) -> None:
        assert record.node == self._node
        self._writes[RESTORES, record.node] = _pack(backup_records.encode_restore(record))

    def send_data(self, move: DataMove) -> None:
        """Record the stage of a move of data from this node."""
        assert move.source == self._node
        self._writes[SENDS, f"{move.source}/{move.slots[0]}"] = _pack(encode_move(move))

    def receive_data(self, move: DataMove, reply: MoveReply) -> None:
        """Record this node's reply to a move. A move from another source does not overwrite it."""
        assert move.target == reply.target == self._node
        self._writes[RECEIVES, f"{reply.target}/{move.source}/{move.slots[0]}"] = _pack(encode_reply(reply))

    def end(self, status: TerminalStatus) -> None:
        """Record that a slot's container on this node has exited permanently, or clear that record."""
        assert status.node == self._node
        reason = status.reason[:REASON_LENGTH_MAX]
        self._writes[ENDINGS, f"{status.node}/{status.slot}"] = _pack([status.turn, status.fingerprint, reason])

    def record_runs(self, record: RunRecord) -> None:
        assert record.node == self._node
        self._writes[RUNS, f"{record.node}/{record.slot}"] = _pack(encode_runs(record))

    def hold_address(self, hold: AddressHold) -> None:
        assert hold.node == self._node
        self._writes[HOLDS, f"{hold.node}/{hold.address}"] = _pack(encode_hold(hold))

    def record_update_status(self, status: UpdateStatus) -> None:
        """Record the status of a slot's update on this node."""
        assert status.node == self._node
        generations = map(str, (status.generation, status.replaces, status.before))
        fields = [*generations, status.stage, status.reason[:REASON_LENGTH_MAX]]
        self._writes[TRIALS, f"{status.node}/{status.slot}"] = _pack(fields)

    def roll_back(self, rollback: Rollback) -> None:
        assert rollback.node == self._node
        fields = [str(rollback.origin), str(rollback.before), rollback.reason[:REASON_LENGTH_MAX]]
        self._writes[ROLLBACKS, f"{rollback.node}/{rollback.service}"] = _pack(fields)

    def claim_range(self, claim: RangeClaim) -> None:
        assert claim.node == self._node
        place = (RANGES, f"{claim.node}/{claim.network}")
        self._writes[place] = _pack([claim.turn, claim.since, str(claim.addresses)])

    def claim_subnets(self, network: str, claims: Sequence[SubnetClaim]) -> None:
        """Record all subnets that this node claims in ``network``. The first one contains its gateway."""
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

    def connect(self, endpoint: SharedEndpoint) -> None:
        """Record that a container on this node uses this shared network, or an application uses this secret."""
        assert endpoint.node == self._node
        fields = [endpoint.service, list(endpoint.aliases), endpoint.is_healthy, endpoint.has_virtual, self._breaks]
        if endpoint.application:
            fields += [endpoint.application, endpoint.host_name, endpoint.boot_epoch]
        if endpoint.routing is not None:
            fields += [endpoint.is_proxy, encode_routing(endpoint.routing)]
        self._writes[GUESTS, f"{endpoint.node}/{endpoint.slot}"] = _pack(fields)

    def disconnect(self, slot: Slot) -> None:
        """Record that ``slot`` on this node no longer uses this shared network or external secret."""
        self._writes[GUESTS, f"{self._node}/{slot}"] = DELETED_ENDPOINT

    def add_seed(self, seed: bytes) -> None:
        self._writes[SEEDS, self._node] = _pack(seed)

    def record_failure(self, generation: Generation, slot: Slot) -> None:
        """Record that ``slot`` has failed permanently on this node at ``generation``."""
        self._writes[VERDICTS, f"{generation}/{self._node}/{slot}"] = _pack(True)

    def call(self, missing: NodeId) -> None:
        """Record that this node is looking for replacements for the slots of the unreachable node ``missing``."""
        self._writes[CALLING, missing or NOBODY] = _pack(self._node)

    def release(self, node: NodeId, slot: Slot) -> None:
        self._writes[RELEASES, f"{node}/{slot}"] = _pack(self._node)

    def cancel_release(self, slot: Slot) -> None:
        self._writes[RELEASES, f"{self._node}/{slot}"] = _pack(False)

    def grant(
        self, instance: str, key: bytes, watchword: bytes, role: roles.Role = roles.Role.ADMIN, expires_s: int = 0
    ) -> None:
        """Give the operator with public key ``key`` a role for the instance. It verifies members with ``watchword``.

        A limited grant begins like a revocation, which is all that Gary 0.14 reads of it.
        """
        is_limited = Grant(True, self._node, watchword, role, expires_s).is_limited
        fields = (
            [False, self._node, b"", [watchword, role.value, expires_s]]
            if is_limited
            else [True, self._node, watchword]
        )
        self._writes[OPERATORS, f"{instance}/{key.hex()}"] = _pack(fields)

    def revoke(self, instance: str, key: bytes, role: roles.Role = roles.Role.ADMIN) -> None:
        """``role`` is the one that the key had. What the key has written outlasts its access."""
        former = [] if role is roles.Role.ADMIN else [role.value]
        self._writes[OPERATORS, f"{instance}/{key.hex()}"] = _pack([False, self._node, b"", *former])


class Document:
    """A deployment's replicated document. It is read as a ``State`` and written by committing a ``Draft``."""

    def __init__(self, replica: Replica, node: NodeId) -> None:
        self.replica = replica
        self.node = node
        self._heads: tuple[bytes, ...] | None = None
        self._state = State()
        self._facts: Facts = {}
        self._decoded: dict[tuple[str, str, bytes], Any] = {}

    def draft(self) -> Draft:
        breaks = self.facts.get((BREAKS, self.node))
        return Draft(self.node, 0 if breaks is None else decode_number(breaks.value) or 0, self.state)

    def commit(self, draft: Draft) -> bytes:
        """Apply ``draft`` to the document. Return the new change, or empty bytes if the draft changed nothing.

        Other members may have compacted the document and copied this node's facts. With its first change in the new
        epoch, this node writes those facts itself.
        """
        has_entered = not self.epoch or self.replica.get(BREAKS, self.node) is not None
        if draft and not has_entered and (BREAKS, self.node) not in draft.writes:
            draft.rewrite_own_facts(self.facts)
        return self._put(draft.writes)

    def commit_all(self, draft: Draft) -> list[bytes]:
        """Apply a draft of any size unmodified, split into several changes if needed. Return the changes in order."""
        pieces: list[dict[Place, bytes]] = [{}]
        free_bytes = CHANGE_SIZE_BYTES
        for place, value in sorted(draft.writes.items()):
            size = len(place[1].encode()) + len(value)
            if pieces[-1] and (size > free_bytes or len(pieces[-1]) >= WRITES_PER_CHANGE):
                pieces.append({})
                free_bytes = CHANGE_SIZE_BYTES
            pieces[-1][place] = value
            free_bytes -= size
        return [change for piece in pieces if (change := self._put(piece))]

    def _put(self, writes: Mapping[Place, bytes]) -> bytes:
        return self.replica.put({register(place): value for place, value in writes.items()})

    @property
    def epoch(self) -> int:
        return epoch_of(self.replica)

    @property
    def state(self) -> State:
        self._refresh()
        return self._state

    @property
    def facts(self) -> Facts:
        self._refresh()
        return self._facts

    def knew(self, later: Place, earlier: Place) -> bool:
        """Whether the node that wrote or copied the fact ``later`` had already received the fact ``earlier``."""
        pairs = [(new, old) for new in self._copies(later) for old in self._copies(earlier)]
        return any(self.replica.knew(new, old) for new, old in pairs)

    def is_second_hand(self, instance: str) -> bool:
        """Whether the removal of ``instance`` is second-hand, so it is unknown which deploys the remover had seen."""
        return self.facts[REMOVED, instance].value == _pack(False)

    def _copies(self, place: Place) -> list[Place]:
        """Return the keys that store the fact at ``place``: its own key, and those of copies made during compaction."""
        carried = [(CARRIED, key) for key in self.replica.stamped(CARRIED) if key.partition("/")[2] == "/".join(place)]
        return carried if self.replica.get(*place) is None else [place, *carried]

    def _void_promises(self, facts: Facts) -> Iterator[bytes]:
        """Yield the encoded promises that their nodes have invalidated. Writing the same value again has no effect."""
        for key, (_, raw) in self.replica.stamped(PROMISES).items():
            if (PROMISES, key) not in facts:
                yield raw

    def _refresh(self) -> None:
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
        # A node that returns with an old document may make a promise before it learns that it has left.
        left = {node for node, membership in members.items() if membership.role is Role.LEFT}
        promises = (promise for promise in registers(PROMISES, _promise) if promise.node not in left)
        known = dict(registers(SPECS, _spec))
        format = max(registers(FORMATS, _format), default=formats.FIRST)
        history = registers(HISTORY, lambda key, raw: decode_history(key, _unpack(raw)))
        state = State(
            specs={generation: spec for generation, spec in known.items() if spec is not None},
            superseded=frozenset(generation for generation, spec in known.items() if spec is None),
            numberings=tuple(registers(NUMBERS, lambda key, raw: decode_numbering(key, _unpack(raw)))),
            homes=_latest_homes([*registers(HOMES, _home), *registers(REDEPLOYED, _copy_of_home)]),
            hostname_records=tuple(registers(HOSTNAMES, _hostname)),
            data_findings=tuple(each for found in registers(FINDINGS, _findings) for each in found),
            located=tuple(registers(VOLUMES, _location)),
            moves=tuple(registers(MOVES, _move)),
            take_overs=tuple(registers(TAKE_OVERS, lambda key, raw: decode_take_over(_unpack(raw)))),
            adoptions=frozenset(registers(ADOPTIONS, _adoption)),
            sends=tuple(registers(SENDS, lambda key, raw: decode_move(key.partition("/")[0], _unpack(raw)))),
            receives=tuple(registers(RECEIVES, lambda key, raw: decode_reply(key.partition("/")[0], _unpack(raw)))),
            groups=tuple(registers(GROUPS, lambda key, raw: decode_entry(key.partition("/")[0], _unpack(raw)))),
            history={record.generation: record for record in history},
            backups=tuple(registers(BACKUPS, lambda key, raw: backup_records.decode_backup(key, _unpack(raw)))),
            restores=tuple(registers(RESTORES, lambda key, raw: backup_records.decode_restore(key, _unpack(raw)))),
            drills=tuple(registers(DRILLS, lambda key, raw: decode_drill(key, _unpack(raw)))),
            lineage=max(registers(LINEAGES, lambda key, raw: decode_lineage(key, _unpack(raw))), default=None),
            endings=tuple(registers(ENDINGS, _terminal_status)),
            runs=tuple(registers(RUNS, lambda key, raw: decode_runs(key, _unpack(raw)))),
            holds=tuple(registers(HOLDS, lambda key, raw: decode_hold(key, _unpack(raw)))),
            trials=tuple(registers(TRIALS, _update_status)),
            rollbacks=tuple(registers(ROLLBACKS, _rollback)),
            ranges=tuple(registers(RANGES, _range)),
            subnets=tuple(claim for claims in registers(SUBNETS, _subnets) for claim in claims),
            virtuals=tuple(registers(VIRTUALS, _virtual)),
            addresses=tuple(registers(ADDRESSES, _address)),
            guests=tuple(endpoint for found in registers(GUESTS, _shared_endpoints) for endpoint in found),
            removed=frozenset(registers(REMOVED, _removed)),
            members=members,
            promises=tuple(sorted(promises, key=lambda p: (slot_order(p.slot), p.node))),
            verdicts=frozenset(registers(VERDICTS, _failure_record)),
            calling=dict(registers(CALLING, _calling)),
            releases=frozenset((node, slot) for node, slot, is_valid in registers(RELEASES, _release) if is_valid),
            grants=dict(registers(OPERATORS, _grant)),
            malformed=malformed,
            format=format,
            void_lamport=max((lamport_in(raw) for raw in self._void_promises(facts)), default=0),
        )
        self._decoded = seen
        return state, facts


def lamport_in(raw: bytes) -> int:
    """Return the claim number (Lamport clock) of an encoded promise, or 0 if it is malformed."""
    try:
        return _count(_unpack(raw)[0])
    except _UNREADABLE:
        return 0


def role_in(node: NodeId, raw: bytes) -> Role | None:
    """Return the role in an encoded membership entry, or None if it is malformed."""
    try:
        return _membership(node, raw)[1].role
    except _UNREADABLE:
        return None


def granter_of(key: str, raw: bytes) -> NodeId | None:
    """Return the node that granted or revoked an operator's access, or None if the entry is malformed."""
    try:
        return _grant(key, raw)[1].by
    except _UNREADABLE:
        return None


def generation_in(place: Place, fact: Fact) -> Generation | None:
    """Return the generation of a spec entry or a promise entry, or None for any other entry."""
    try:
        match place[0]:
            case "specs":
                return Generation.parse(place[1])
            case "promises":
                return _promise(place[1], fact.value).generation
    except _UNREADABLE:
        pass
    return None


def rollback_targets_in(place: Place, fact: Fact) -> tuple[Generation, ...]:
    """Return the older generations whose specs an unfinished update or a rollback entry needs; empty for others."""
    try:
        if place[0] == TRIALS and (status := _update_status(place[1], fact.value)).stage is not Stage.OVER:
            return status.replaces, status.before
        return (_rollback(place[1], fact.value).before,) if place[0] == ROLLBACKS else ()
    except _UNREADABLE:
        return ()


def _is_nowhere(place: Place, fact: Fact) -> bool:
    try:
        return _address(place[1], fact.value).offset == NO_ADDRESS
    except _UNREADABLE:
        return False


def is_finished(place: Place, fact: Fact) -> bool:
    """Whether the entry is a promise that its node has withdrawn, and that marks no stopped slot."""
    try:
        promise = _promise(place[1], fact.value)
    except _UNREADABLE:
        return False
    return promise.state is PromiseState.WITHDRAWN and not promise.is_stopped


def _pack(value: object) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed


def _unpack(raw: bytes) -> Any:
    value = msgpack.unpackb(raw, strict_map_key=True)
    if len(raw) > _DEPTH_MAX and _depth(value) > _DEPTH_MAX:  # Each level takes a byte at least.
        raise ValueError(f"invalid document entry: nested deeper than {_DEPTH_MAX} levels")
    return value


def _depth(value: object) -> int:
    """Return the nesting depth of the lists and maps in ``value``."""
    depth, level = 0, [value]
    while containers := [item for item in level if isinstance(item, list | dict)]:
        depth += 1
        level = [inner for item in containers for inner in (item.values() if isinstance(item, dict) else item)]
    return depth


def _spec(key: str, raw: bytes) -> tuple[Generation, Spec | None]:
    return Generation.parse(key), None if raw == SUPERSEDED else specs.decode(raw)


def _removed(key: str, raw: bytes) -> str:
    if not is_instance(key):
        raise ValueError("invalid removal record: the id of the removed deployment is malformed")
    return key


def _format(key: str, raw: bytes) -> int:
    format = decode_number(raw)
    if format is None:
        raise ValueError("invalid document format version: expected a positive integer")
    return format


def _membership(key: str, raw: bytes) -> tuple[NodeId, DocumentMember]:
    role, inviter, *_ = _unpack(raw)
    if not isinstance(role, str):
        raise TypeError("invalid member role: expected a string")
    # A node with a role that this Gary version does not know counts as a member.
    return _node(key), DocumentMember(Role(role) if role in set(Role) else Role.MEMBER, _node(inviter))


def _promise(key: str, raw: bytes) -> Promise:
    node, _, slot = key.partition("/")
    lamport, generation, epoch, state, once_healthy, yielding, instead_of, reason, *later = _unpack(raw)
    exposed = next((field for field in later if isinstance(field, str) and field.startswith(_EXPOSED)), _EXPOSED)
    further = [field for field in later if field not in (_ANONYMOUS_DATA, _RESERVED, _STOPPED, exposed)]
    if not isinstance(generation, str) or not isinstance(state, str):
        raise TypeError("invalid promise: the generation and the state must be strings")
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
        reason=str(reason if is_familiar or reason else f"unknown state {state}, reported by a newer Gary version")[
            :REASON_LENGTH_MAX
        ],
        further=_pack(further) if further else b"",
        has_anonymous_data=_ANONYMOUS_DATA in later,
        is_reserved=_RESERVED in later,
        is_stopped=_STOPPED in later,
        exposed=valid_ports(exposed.removeprefix(_EXPOSED).split(",")),
    )


def _home(key: str, raw: bytes) -> Home:
    node, _, slot = key.partition("/")
    turn, since, sources, host, *_ = _unpack(raw)
    return Home(_node(node), _slot(slot), _count(turn), _count(since), tuple(map(str, sources)), str(host))


def _copy_of_home(key: str, raw: bytes) -> Home:
    node, _, slot = key.split("/", 2)
    return _home(f"{node}/{slot}", raw)


def _latest_homes(homes: Sequence[Home]) -> tuple[Home, ...]:
    ordered = sorted(homes, key=lambda home: (home.node, home.slot, home.turn, home.since, len(home.sources)))
    return tuple({(home.node, home.slot): home for home in ordered}.values())


def _hostname(key: str, raw: bytes) -> HostnameRecord:
    node, _, slot = key.partition("/")
    turn, name, *_ = _unpack(raw)
    if not is_hostname(name):
        raise ValueError("invalid hostname record: expected a hostname")
    return HostnameRecord(_node(node), _slot(slot), _count(turn), name)


def _findings(key: str, raw: bytes) -> tuple[DataFinding, ...]:
    return decode_findings(_node(key), _unpack(raw))


def _adoption(key: str, raw: bytes) -> tuple[Slot, bool]:
    has_volumes, *_ = _unpack(raw)
    return _slot(key.partition("/")[2]), has_volumes is True


def _location(key: str, raw: bytes) -> Location:
    name, index, node, since, turn, *_ = _unpack(raw)
    return Location(str(name), str(index), _node(node) if node else "", _count(since), _count(turn))


def _terminal_status(key: str, raw: bytes) -> TerminalStatus:
    node, _, slot = key.partition("/")
    turn, fingerprint, reason, *_ = _unpack(raw)
    return TerminalStatus(_node(node), _slot(slot), _count(turn), str(fingerprint), str(reason))


def _update_status(key: str, raw: bytes) -> UpdateStatus:
    node, _, slot = key.partition("/")
    generation, replaces, before, stage, reason, *_ = _unpack(raw)
    generation, replaces, before = (Generation.parse(str(text)) for text in (generation, replaces, before))
    return UpdateStatus(
        _node(node), _slot(slot), generation, replaces, before, Stage(stage), str(reason)[:REASON_LENGTH_MAX]
    )


def _rollback(key: str, raw: bytes) -> Rollback:
    node, _, service = key.partition("/")
    origin, before, reason, *_ = _unpack(raw)
    origin, before = (Generation.parse(str(text)) for text in (origin, before))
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


def _shared_endpoints(key: str, raw: bytes) -> tuple[SharedEndpoint, ...]:
    """Decode a container's entry in a shared network. Return an empty tuple if the entry was deleted."""
    node, _, slot = key.partition("/")
    if raw == DELETED_ENDPOINT:
        return ()
    service, aliases, is_healthy, has_virtual, *further = _unpack(raw)
    names = (_network_name(service), tuple(_network_name(alias) for alias in aliases))
    application, host_name, epoch, is_proxy, routing = [*further[1:], *[""] * 5][:5]  # After the ``breaks`` counter.
    later = (_name_or_empty(application, NAME), _name_or_empty(host_name, HOST_NAME).lower())
    boot_epoch = epoch if isinstance(epoch, int) else 0
    flags, for_proxies = (is_healthy is True, has_virtual is True), (is_proxy is True, decode_routing(routing))
    return (SharedEndpoint(_node(node), _slot(slot), *names, *flags, *later, boot_epoch, *for_proxies),)


def _name_or_empty(value: object, pattern: re.Pattern[str]) -> str:
    """Return ``value`` if it is a valid name, or else an empty string.

    Older nodes ignore this field. If an invalid value made the entry unreadable, members would disagree about the
    entry.
    """
    return value if isinstance(value, str) and pattern.fullmatch(value) else ""


def _network_name(value: object) -> str:
    if not isinstance(value, str) or not HOST_NAME.fullmatch(value):
        raise ValueError("invalid service name or alias: expected a hostname")
    return value


def _in_network(key: str) -> tuple[NodeId, str, str]:
    """Split a document key into the node id, the network name and the remainder."""
    node, network, about = [*key.split("/", 2), ""][:3]
    if not NAME.fullmatch(network):
        raise ValueError("invalid network name")
    return _node(node), network, about


def _failure_record(key: str, raw: bytes) -> tuple[Generation, NodeId, Slot]:
    generation, node, slot = key.split("/", 2)
    return Generation.parse(generation), _node(node), _slot(slot)


def _calling(key: str, raw: bytes) -> tuple[NodeId, NodeId]:
    return ("" if key == NOBODY else _node(key)), _node(_unpack(raw))


def _release(key: str, raw: bytes) -> tuple[NodeId, Slot, bool]:
    node, _, slot = key.partition("/")
    return _node(node), _slot(slot), raw != _pack(False)


def _grant(key: str, raw: bytes) -> tuple[tuple[str, bytes], Grant]:
    instance, _, operator = key.partition("/")
    is_granted, by, watchword, *more = _unpack(raw)
    role, expires_s = roles.Role.ADMIN, 0
    match more:
        case [[limited_watchword, int(number), int(expires_s)], *_] if is_granted is False and number in [*roles.Role]:
            is_granted, watchword, role = True, limited_watchword, roles.Role(number)
        case [int(number), *_] if is_granted is False and number in [*roles.Role]:
            role = roles.Role(number)
    public = bytes.fromhex(operator)
    if not instance or len(public) != KEY_SIZE_BYTES or public.hex() != operator:
        raise ValueError("invalid operator entry: expected an instance id and a public key in hex")
    if not isinstance(watchword, bytes) or len(watchword) != (
        VERIFICATION_SECRET_SIZE_BYTES if is_granted is True else 0
    ):
        raise ValueError("invalid operator verification secret: wrong type or length")
    return (instance, public), Grant(is_granted is True, _node(by), watchword, role, expires_s)


def _node(value: object) -> NodeId:
    if not is_node_id(value):
        raise ValueError("invalid node id")
    return str(value)


def _slot(value: str) -> Slot:
    service, _, index = value.partition("/")
    if not service or not index or len(value) > 128:
        raise ValueError("invalid slot: expected SERVICE/INDEX of at most 128 characters")
    return value


def _count(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 2**63:
        raise ValueError("invalid counter: expected a non-negative 64-bit integer")
    return value


def _one_of(known: range, value: object) -> int:
    if _count(value) not in known:
        raise ValueError(f"invalid subnet or address offset: expected {known.start} to {known.stop - 1}")
    return _count(value)
