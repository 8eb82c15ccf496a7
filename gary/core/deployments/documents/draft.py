"""Encode the facts that one node may write to a deployment's document. ``document`` lists them."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import astuple

from gary import spec as specs
from gary.core.deployments.backups import backup_records
from gary.core.deployments.backups.backup_records import BackupRecord, RestoreRecord
from gary.core.deployments.backups.lineage_records import Lineage, encode_lineage
from gary.core.deployments.containers.crash_records import CrashLoop, encode_crash_loop
from gary.core.deployments.containers.exit_records import TerminalStatus
from gary.core.deployments.documents.document_entries import (
    ADDRESSES,
    BACKUPS,
    BREAKABLE,
    BREAKS,
    CALLING,
    CARRIED,
    CLAIMS,
    CRASHES,
    DRILLS,
    ENDINGS,
    EPOCH,
    FINDINGS,
    FORMATS,
    GROUPS,
    GUESTS,
    HISTORY,
    HOLDS,
    HOSTNAMES,
    LINEAGES,
    LOOPBACKS,
    MEMBERS,
    MEMORY,
    META,
    NUMBERS,
    OPERATORS,
    PROMISES,
    RANGES,
    RECEIVES,
    REGISTERS,
    RELEASES,
    REMOVED,
    RESTORES,
    ROLLBACKS,
    RUNS,
    SEEDS,
    SENDS,
    SPECS,
    SUBNETS,
    TAKE_OVERS,
    TRIALS,
    VERDICTS,
    VIRTUALS,
    Fact,
    Facts,
    Place,
    encode_carried,
)
from gary.core.deployments.documents.fact_values import (
    DELETED_ENDPOINT,
    NOBODY,
    REASON_LENGTH_MAX,
    generation_in,
    is_finished,
    is_nowhere,
    pack,
    promise_details,
    role_in,
)
from gary.core.deployments.documents.members import Grant, MemberRole
from gary.core.deployments.documents.membership_proofs import digest
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.drills.drill_records import DrillRecord, encode_drill
from gary.core.deployments.generations.generation_numbers import encode_numbering
from gary.core.deployments.generations.history_records import HistoryRecord, encode_history
from gary.core.deployments.generations.register_records import Registers, encode_registers
from gary.core.deployments.jobs.run_records import RunRecord, encode_runs
from gary.core.deployments.networks.address_holds import AddressHold, encode_hold
from gary.core.deployments.networks.address_keys import slot_at
from gary.core.deployments.networks.addresses import (
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
)
from gary.core.deployments.networks.routing import encode_routing
from gary.core.deployments.scheduling.loopback_records import LoopbackHost, encode_loopback_host
from gary.core.deployments.scheduling.memory_records import MemoryRecord, encode_memory
from gary.core.deployments.updates.update_records import Rollback, UpdateStatus
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_findings import DataFinding, encode_findings
from gary.core.deployments.volumes.hostname_records import HostnameRecord
from gary.core.deployments.volumes.move_records import (
    DataMove,
    MoveReply,
    encode_move,
    encode_reply,
)
from gary.core.deployments.volumes.take_over_records import TakeOver, encode_take_over
from gary.core.replication.failover.records import GroupEntry, encode_entry
from gary.model import roles
from gary.model.identity import Generation, NodeId, Slot
from gary.model.reasons import encode_reason
from gary.spec import Spec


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
        self._state = state or State()
        self._instance = state.effective.instance if state and state.effective else ""
        self._writes: dict[Place, bytes] = {}

    def __bool__(self) -> bool:
        return bool(self._writes)

    @property
    def writes(self) -> Mapping[Place, bytes]:
        return self._writes

    def begin(self, epoch: int) -> None:
        """Record the epoch number as the first change of a newly compacted document."""
        self._writes[META, EPOCH] = pack(epoch)

    def raise_format(self, format: int) -> None:
        """Record the format of a new document."""
        self._writes[FORMATS, self._node] = pack(format)

    def invalidate_promises(self) -> None:
        """Invalidate all earlier promises of this node. Promises written in this change or later are valid."""
        self._writes[BREAKS, self._node] = pack(self._breaks + 1)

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
                if slot != slot_at(slot) and is_nowhere(place, fact):
                    continue  # The address key of an old version of the service.
            promise = (PROMISES, f"{owner}/{slot_at(slot)}")
            promised = facts.get(promise) if place[0] in (ADDRESSES, PROMISES) else None
            is_kept = promised is not None and (slot_at(slot) in slots or not is_finished(promise, promised))
            endpoint = facts.get((GUESTS, f"{owner}/{slot}")) if place[0] in (ADDRESSES, GUESTS) else None
            is_kept = is_kept or (endpoint is not None and endpoint.value != DELETED_ENDPOINT)
            is_member = place[0] == MEMBERS and role_in(place[1], fact.value) in (MemberRole.MEMBER, MemberRole.LEFT)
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

    def deploy(self, generation: Generation, spec: Spec) -> None:
        assert generation.author == self._node
        self._writes[SPECS, str(generation)] = specs.encode(spec)

    def record_history(self, record: HistoryRecord) -> None:
        assert record.generation.author == self._node
        self._writes[HISTORY, f"{self._node}/{record.generation}"] = pack(encode_history(record))

    def record_registers(self, generation: Generation, record: Registers) -> None:
        assert generation.author == self._node
        self._writes[REGISTERS, f"{self._node}/{generation}"] = pack(encode_registers(record))

    def fix_numbers(self, instance: str, numbers: Mapping[Generation, int]) -> None:
        self._writes[NUMBERS, f"{self._node}/{instance}"] = pack(encode_numbering(numbers))

    def remove(self, instance: str, received: Collection[str] | None = None) -> None:
        """Mark an instance of the deployment as removed.

        ``received``: ``State.received_by_remover``, if another node has removed it in a document that no longer exists.
        """
        if received is None:
            known = sorted((*self._state.specs, *self._state.superseded), key=lambda each: each.order)
            last = {each.author: str(each) for each in known if each.instance == instance}
            received = [digest(each) for each in (instance, *last.values())]
        self._writes[REMOVED, instance] = pack(sorted(received) if digest(instance) in received else [])

    def stay(self, inviter: NodeId) -> None:
        """Record that this node is a member of the deployment and stores its document."""
        self._writes[MEMBERS, self._node] = pack([MemberRole.MEMBER, inviter])

    def leave(self) -> None:
        self._writes[MEMBERS, self._node] = pack([MemberRole.LEFT, self._node])
        self.invalidate_promises()

    def invite(self, node: NodeId) -> None:
        self._writes[MEMBERS, node] = pack([MemberRole.INVITED, self._node])

    def invite_owner(self, node: NodeId) -> None:
        """Invite a node that has data from an earlier deploy, so that it reports the slots (see ``State.unheard``)."""
        self._writes[MEMBERS, node] = pack([MemberRole.INVITED, self._node, True])

    def forget(self, node: NodeId, *, is_unheard: bool = False) -> None:
        """Remove a member that has been down too long. ``is_unheard``: slots still wait for its data."""
        self._writes[MEMBERS, node] = pack([MemberRole.FORGOTTEN, self._node, is_unheard])

    def promise(self, promise: Promise) -> None:
        assert promise.node == self._node
        assert promise.claim.node == self._node
        self._writes[PROMISES, f"{promise.node}/{promise.slot}"] = pack(
            [
                promise.claim.lamport,
                str(promise.generation),
                promise.boot_epoch,
                promise.state,
                promise.once_healthy,
                promise.yielding,
                list(promise.instead_of),
                encode_reason(promise.reason.shortened(REASON_LENGTH_MAX)),
                promise_details(promise),
            ]
        )

    def claim(self, *claims: VolumeClaim) -> None:
        """Record where volumes are. That replaces only what this node has said about the same ones in the same way.

        So an order does not erase an old copy, nor a claim a loan. Each instance has its own keys, because a node that
        has missed a removal returns with the old document, whose entries would win the merge.
        """
        assert all(claim.node == self._node for claim in claims if claim.is_confirmed)
        subjects = [[c.name, c.index, c.slot, c.is_confirmed, c.is_adopted, c.lender] for c in claims]
        key = hashlib.blake2b(pack([self._instance, subjects]), digest_size=8).hexdigest()
        self._writes[CLAIMS, f"{self._node}/{key}"] = pack([*map(astuple, claims)])

    def record_hostname(self, record: HostnameRecord) -> None:
        assert record.node == self._node
        self._writes[HOSTNAMES, f"{record.node}/{record.slot}"] = pack([record.turn, record.name])

    def record_loopback_host(self, record: LoopbackHost) -> None:
        self._writes[LOOPBACKS, f"{self._node}/{record.slot}"] = pack(encode_loopback_host(record))

    def record_memory(self, record: MemoryRecord) -> None:
        self._writes[MEMORY, f"{self._node}/{record.slot}"] = pack(encode_memory(record))

    def record_findings(self, findings: Sequence[DataFinding]) -> None:
        self._writes[FINDINGS, self._node] = pack(encode_findings(findings))

    def take_over(self, record: TakeOver) -> None:
        assert record.node == self._node or not record.is_done
        self._writes[TAKE_OVERS, self._node] = pack(encode_take_over(record))

    def report_group(self, entry: GroupEntry) -> None:
        assert entry.record.home == self._node
        self._writes[GROUPS, f"{self._node}/{entry.group}"] = pack(encode_entry(entry))

    def record_backup(self, record: BackupRecord) -> None:
        assert record.node == self._node
        self._writes[BACKUPS, record.node] = pack(backup_records.encode_backup(record))

    def record_drill(self, record: DrillRecord) -> None:
        assert record.node == self._node
        self._writes[DRILLS, f"{record.node}/{record.source}"] = pack(encode_drill(record))

    def record_lineage(self, record: Lineage) -> None:
        assert record.node == self._node
        self._writes[LINEAGES, record.node] = pack(encode_lineage(record))

    def record_restore(self, record: RestoreRecord) -> None:
        assert record.node == self._node
        self._writes[RESTORES, record.node] = pack(backup_records.encode_restore(record))

    def send_data(self, move: DataMove) -> None:
        """Record the stage of a move of data from this node."""
        assert move.source == self._node
        self._writes[SENDS, f"{move.source}/{move.slots[0]}"] = pack(encode_move(move))

    def receive_data(self, move: DataMove, reply: MoveReply) -> None:
        """Record this node's reply to a move. A move from another source does not overwrite it."""
        assert move.target == reply.target == self._node
        self._writes[RECEIVES, f"{reply.target}/{move.source}/{move.slots[0]}"] = pack(encode_reply(reply))

    def end(self, status: TerminalStatus) -> None:
        """Record that a slot's container on this node has exited permanently, or clear that record."""
        assert status.node == self._node
        reason = encode_reason(status.reason.shortened(REASON_LENGTH_MAX))
        self._writes[ENDINGS, f"{status.node}/{status.slot}"] = pack([status.turn, status.fingerprint, reason])

    def record_runs(self, record: RunRecord) -> None:
        assert record.node == self._node
        self._writes[RUNS, f"{record.node}/{record.slot}"] = pack(encode_runs(record))

    def hold_address(self, hold: AddressHold) -> None:
        assert hold.node == self._node
        self._writes[HOLDS, f"{hold.node}/{hold.address}"] = pack(encode_hold(hold))

    def record_update_status(self, status: UpdateStatus) -> None:
        """Record the status of a slot's update on this node."""
        assert status.node == self._node
        generations = map(str, (status.generation, status.replaces, status.before))
        fields = [*generations, status.stage, status.reason[:REASON_LENGTH_MAX], status.has_crashed, status.is_server]
        fields.append(status.rollback_refusal[:REASON_LENGTH_MAX])
        self._writes[TRIALS, f"{status.node}/{status.slot}"] = pack(fields)

    def record_crash_loop(self, loop: CrashLoop) -> None:
        assert loop.node == self._node
        self._writes[CRASHES, f"{loop.node}/{loop.slot}"] = pack(encode_crash_loop(loop))

    def roll_back(self, rollback: Rollback) -> None:
        assert rollback.node == self._node
        fields = [str(rollback.origin), str(rollback.before), rollback.reason[:REASON_LENGTH_MAX]]
        self._writes[ROLLBACKS, f"{rollback.node}/{rollback.service}"] = pack(fields)

    def claim_range(self, claim: RangeClaim) -> None:
        assert claim.node == self._node
        place = (RANGES, f"{claim.node}/{claim.network}")
        self._writes[place] = pack([claim.turn, claim.since, str(claim.addresses)])

    def claim_subnets(self, network: str, claims: Sequence[SubnetClaim]) -> None:
        """Record all subnets that this node claims in ``network``. The first one contains its gateway."""
        assert all((claim.node, claim.network) == (self._node, network) for claim in claims)
        self._writes[SUBNETS, f"{self._node}/{network}"] = pack(
            [[claim.lamport, claim.subnet, self._breaks] for claim in claims]
        )

    def claim_virtual(self, claim: VirtualClaim) -> None:
        assert claim.node == self._node
        self._writes[VIRTUALS, f"{claim.node}/{claim.network}/{claim.service}"] = pack([claim.since, claim.offset])

    def give_address(self, given: SlotAddress) -> None:
        assert given.node == self._node
        self._writes[ADDRESSES, f"{given.node}/{given.network}/{given.slot}"] = pack([given.offset, self._breaks])

    def connect(self, endpoint: SharedEndpoint) -> None:
        """Record that a container on this node uses this shared network, or an application uses this secret."""
        assert endpoint.node == self._node
        routing = None if endpoint.routing is None else encode_routing(endpoint.routing)
        fields = [endpoint.service, list(endpoint.aliases), endpoint.is_healthy, endpoint.has_virtual, self._breaks]
        fields += [endpoint.application, endpoint.host_name, endpoint.boot_epoch]
        fields += [endpoint.is_proxy, routing, endpoint.is_preview, *[True] * endpoint.is_unnamed]
        self._writes[GUESTS, f"{endpoint.node}/{endpoint.slot}"] = pack(fields)

    def disconnect(self, slot: Slot) -> None:
        """Record that ``slot`` on this node no longer uses this shared network or external secret."""
        self._writes[GUESTS, f"{self._node}/{slot}"] = DELETED_ENDPOINT

    def add_seed(self, seed: bytes) -> None:
        self._writes[SEEDS, self._node] = pack(seed)

    def record_failure(self, generation: Generation, slot: Slot) -> None:
        """Record that ``slot`` has failed permanently on this node at ``generation``."""
        self._writes[VERDICTS, f"{generation}/{self._node}/{slot}"] = pack(True)

    def call(self, missing: NodeId) -> None:
        """Record that this node is looking for replacements for the slots of the unreachable node ``missing``."""
        self._writes[CALLING, missing or NOBODY] = pack(self._node)

    def release(self, node: NodeId, slot: Slot) -> None:
        self._writes[RELEASES, f"{node}/{slot}"] = pack(self._node)

    def cancel_release(self, slot: Slot) -> None:
        self._writes[RELEASES, f"{self._node}/{slot}"] = pack(False)

    def grant(
        self,
        instance: str,
        key: bytes,
        watchword: bytes,
        role: roles.Role = roles.Role.ADMIN,
        expires_s: int = 0,
        *,
        is_creator: bool = False,
        name: str = "",
    ) -> None:
        """Give the operator with public key ``key`` a role for the instance. It verifies members with ``watchword``."""
        self._write_grant(instance, key, Grant(True, self._node, watchword, role, expires_s, is_creator, name))

    def name_creator(self, instance: str, key: bytes) -> None:
        """Record that ``key`` has created the instance as a preview."""
        self._write_grant(instance, key, Grant(False, self._node, b"", roles.Role.DEPLOY, is_creator=True))

    def revoke(
        self, instance: str, key: bytes, role: roles.Role = roles.Role.ADMIN, *, is_creator: bool = False
    ) -> None:
        """``role`` is the one that the key had. What the key has written outlasts its access."""
        self._write_grant(instance, key, Grant(False, self._node, b"", role, is_creator=is_creator))

    def _write_grant(self, instance: str, key: bytes, grant: Grant) -> None:
        fields = [grant.is_granted, grant.by, grant.watchword, grant.role.value, grant.expires_s, grant.is_creator]
        self._writes[OPERATORS, f"{instance}/{key.hex()}"] = pack([*fields, *filter(None, [grant.name])])
