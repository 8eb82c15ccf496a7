"""Read and write a deployment's document: the replicated record of its specs, members and running replicas.

The document is a ``crdt.Replica`` with one register per fact. Each kind of fact has one kind of author (rule 1).
``Draft`` has no method that writes another node's fact, and ``document_write_rules`` rejects such a fact from the
network. The facts are decoded into a ``state.State``.

  meta/epoch                             how often the document was compacted; absent in the first epoch
  specs/<generation>                     the canonical spec; immutable; by the generation's author. Later epochs
                                         store an empty value for specs that are no longer needed.
  removed/<instance>                     removes the instance permanently; immutable; by any member. The value
                                         is its part of ``State.received_by_remover``.
  members/<node>                         the role; first by the inviter, then only by the node itself
  promises/<node>/<slot>                 only by <node>
  verdicts/<generation>/<node>/<slot>    the slot failed permanently on <node>; grow-only; only by <node>
  calling/<dead node>                    the member that looks for replacements for that node; by any member
  releases/<node>/<slot>                 an operator released a slot reserved for a down node; by any member
  operators/<instance>/<key>             an operator that may manage the instance through non-member nodes; by
                                         any member, which records its own id
  breaks/<node>, carried/<node>/...      see ``document_entries``; only by <node>
  formats/<node>                         the document's format; only by <node>, which has created it
  early/<node>                           slots whose data has no home record; only by a migration
  claims/<node>/<key>                    where volumes are, see ``claims``; only by <node>
  takeovers/<node>                       see ``take_over_records``; only by <node>
  findings/<node>                        see ``data_findings``; only by <node>
  hostnames/<node>/<slot>                see ``hostname_records``; only by <node>
  sends/<node>/<slot>, receives/<node>/<source>/<slot>
                                         see ``move_records``; only by <node>
  groups/<node>/<group>                  see ``failover.records``; only by <node>
  backups/<node>, restores/<node>        see ``backup_records``; only by <node>
  drills/<node>/<source>                 see ``drill_records``; only by <node>
  loopbacks/<node>/<slot>                see ``loopback_records``; only by <node>
  memory/<node>/<slot>                   see ``memory_records``; only by <node>
  lineages/<node>                        see ``lineage_records``; only by <node>
  history/<node>/<generation>            see ``history_records``; only by <node>
  registers/<node>/<generation>          see ``register_records``; only by <node>
  numbers/<node>/<instance>              see ``generation_numbers``; only by <node>
  endings/<node>/<slot>                  the slot's container has exited permanently; only by <node>
  crashes/<node>/<slot>                  see ``crash_records``; only by <node>
  runs/<node>/<slot>                     see ``run_records``; only by <node>
  holds/<node>/<address>                 see ``address_holds``; only by <node>
  trials/<node>/<slot>                   the status of the slot's update; only by <node>
  rollbacks/<node>/<service>             the service was rolled back, and why; only by <node>, which decided it
  guests/<node>/<slot>                   a user of a shared network or an external secret; only by <node>
  seeds/<node>                           see ``secret_access``; only by <node>
  ranges/<node>/<network>, subnets/<node>/<network>, addresses/<node>/<network>/<slot>,
  virtuals/<node>/<network>/<service>    see ``addresses``; only by <node>

For forward compatibility, a reader preserves and passes on unknown fields, states, roles and kinds of facts.

The Automerge actor is the node ID plus 8 random bytes, which are new for each process.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping

from crdt import Replica
from gary.core.deployments.backups import backup_records
from gary.core.deployments.backups.lineage_records import decode_lineage
from gary.core.deployments.containers.crash_records import decode_crash_loop
from gary.core.deployments.documents.decoded_facts import DecodedFacts
from gary.core.deployments.documents.document_entries import (
    ADDRESSES,
    BACKUPS,
    BREAKS,
    CALLING,
    CLAIMS,
    CRASHES,
    DRILLS,
    EARLY,
    ENDINGS,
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
    SENDS,
    SPECS,
    SUBNETS,
    TAKE_OVERS,
    TRIALS,
    VERDICTS,
    VIRTUALS,
    FactReader,
    Facts,
    Place,
    decode_number,
    epoch_of,
    register,
)
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.fact_values import (
    lamport_in,
    read_address,
    read_calling,
    read_claims,
    read_early_data,
    read_failure_record,
    read_findings,
    read_format,
    read_grant,
    read_hostname,
    read_membership,
    read_promise,
    read_range,
    read_release,
    read_removed,
    read_rollback,
    read_shared_endpoints,
    read_spec,
    read_subnets,
    read_terminal_status,
    read_update_status,
    read_virtual,
    unpack,
)
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.state import State
from gary.core.deployments.drills.drill_records import decode_drill
from gary.core.deployments.generations.generation_numbers import decode_numbering
from gary.core.deployments.generations.history_records import decode_history
from gary.core.deployments.generations.register_records import decode_registers
from gary.core.deployments.jobs.run_records import decode_runs
from gary.core.deployments.networks.address_holds import decode_hold
from gary.core.deployments.scheduling.loopback_records import decode_loopback_host
from gary.core.deployments.scheduling.memory_records import decode_memory
from gary.core.deployments.volumes.move_records import (
    decode_move,
    decode_reply,
)
from gary.core.deployments.volumes.take_over_records import decode_take_over
from gary.core.replication.failover.records import decode_entry
from gary.model import formats
from gary.model.identity import Generation, NodeId, Slot, slot_order

WRITES_PER_CHANGE = 512
CHANGE_SIZE_BYTES = 256 * 1024


class Document:
    """A deployment's replicated document. It is read as a ``State`` and written by committing a ``Draft``."""

    def __init__(self, replica: Replica, node: NodeId) -> None:
        self.replica = replica
        self.node = node
        self._heads: tuple[bytes, ...] | None = None
        self._state = State()
        self._facts: Facts = {}
        self._reader = FactReader(replica)
        self._decoded = DecodedFacts()
        self._followed: Generation | None = None

    def follow(self, generation: Generation | None) -> None:
        """Set ``State.followed``, in a document that replaces another. After a start, this node's promises tell it."""
        self._followed, self._heads = generation, None

    def draft(self) -> Draft:
        breaks = self.facts.get((BREAKS, self.node))
        return Draft(self.node, 0 if breaks is None else decode_number(breaks.value) or 0, self.state)

    def commit(self, draft: Draft, slots_here: Callable[[], Container[Slot]] = tuple) -> bytes:
        """Apply ``draft`` to the document. Return the new change, or empty bytes if the draft changed nothing.

        Other members may have compacted the document and copied this node's facts. With its first change in the new
        epoch, this node writes those facts itself. ``slots_here()``: the slots whose withdrawn promises still matter.
        """
        has_entered = not self.epoch or self.replica.get(BREAKS, self.node) is not None
        if draft and not has_entered and (BREAKS, self.node) not in draft.writes:
            draft.rewrite_own_facts(self.facts, slots_here())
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

    def _void_promises(self, facts: Facts) -> Iterator[bytes]:
        """Yield the encoded promises that their nodes have invalidated. Writing the same value again has no effect."""
        for key, (_, raw) in self.replica.stamped(PROMISES).items():
            if (PROMISES, key) not in facts:
                yield raw

    def _refresh(self) -> None:
        heads = self.replica.heads()
        if heads != self._heads:
            self._state, self._facts = self._read()
            self._heads, self._followed = heads, self._state.effective or self._followed

    def _read(self) -> tuple[State, Facts]:
        facts, malformed = self._reader.read()
        if self._reader.changed is None:
            self._decoded = DecodedFacts()
        self._decoded.update(facts, facts if self._reader.changed is None else self._reader.changed)
        registers = self._decoded.of_kind
        members = dict(registers(MEMBERS, read_membership))
        # A node that returns with an old document may make a promise before it learns that it has left.
        left = {node for node, membership in members.items() if membership.role is MemberRole.LEFT}
        promises = [promise for promise in registers(PROMISES, read_promise) if promise.node not in left]
        own = (promise.generation for promise in promises if promise.node == self.node)
        known = dict(registers(SPECS, read_spec))
        format = max(registers(FORMATS, read_format), default=formats.FIRST)
        history = registers(HISTORY, lambda key, raw: decode_history(key, unpack(raw)))
        removed = dict(registers(REMOVED, read_removed))
        early = registers(EARLY, read_early_data)
        state = State(
            specs={generation: spec for generation, spec in known.items() if spec is not None},
            superseded=frozenset(generation for generation, spec in known.items() if spec is None),
            numberings=registers(NUMBERS, lambda key, raw: decode_numbering(key, unpack(raw))),
            volume_claims=tuple(claim for claims in registers(CLAIMS, read_claims) for claim in claims),
            hostname_records=registers(HOSTNAMES, read_hostname),
            data_findings=tuple(each for found in registers(FINDINGS, read_findings) for each in found),
            take_overs=registers(TAKE_OVERS, lambda key, raw: decode_take_over(unpack(raw))),
            sends=registers(SENDS, lambda key, raw: decode_move(key.partition("/")[0], unpack(raw))),
            receives=registers(RECEIVES, lambda key, raw: decode_reply(key.partition("/")[0], unpack(raw))),
            groups=registers(GROUPS, lambda key, raw: decode_entry(key.partition("/")[0], unpack(raw))),
            history={record.generation: record for record in history},
            registers=dict(registers(REGISTERS, lambda key, raw: decode_registers(key, unpack(raw)))),
            followed=self._followed or max(own, key=lambda each: each.order, default=None),
            backups=registers(BACKUPS, lambda key, raw: backup_records.decode_backup(key, unpack(raw))),
            restores=registers(RESTORES, lambda key, raw: backup_records.decode_restore(key, unpack(raw))),
            drills=registers(DRILLS, lambda key, raw: decode_drill(key, unpack(raw))),
            lineage=max(registers(LINEAGES, lambda key, raw: decode_lineage(key, unpack(raw))), default=None),
            loopback_records=registers(LOOPBACKS, lambda key, raw: decode_loopback_host(key, unpack(raw))),
            memory_records=registers(MEMORY, lambda key, raw: decode_memory(key, unpack(raw))),
            endings=registers(ENDINGS, read_terminal_status),
            runs=registers(RUNS, lambda key, raw: decode_runs(key, unpack(raw))),
            holds=registers(HOLDS, lambda key, raw: decode_hold(key, unpack(raw))),
            crash_records=registers(CRASHES, lambda key, raw: decode_crash_loop(key, unpack(raw))),
            trials=registers(TRIALS, read_update_status),
            rollbacks=registers(ROLLBACKS, read_rollback),
            ranges=registers(RANGES, read_range),
            subnets=tuple(claim for claims in registers(SUBNETS, read_subnets) for claim in claims),
            virtuals=registers(VIRTUALS, read_virtual),
            addresses=registers(ADDRESSES, read_address),
            guests=tuple(endpoint for found in registers(GUESTS, read_shared_endpoints) for endpoint in found),
            removed=frozenset(removed),
            received_by_remover=frozenset(
                each for instance in {each.instance for each in known} & removed.keys() for each in removed[instance]
            ),
            members=members,
            promises=tuple(sorted(promises, key=lambda p: (slot_order(p.slot), p.node))),
            verdicts=frozenset(registers(VERDICTS, read_failure_record)),
            calling=dict(registers(CALLING, read_calling)),
            releases=frozenset((node, slot) for node, slot, is_valid in registers(RELEASES, read_release) if is_valid),
            grants=dict(registers(OPERATORS, read_grant)),
            malformed=malformed + len(self._decoded.unreadable),
            format=format,
            early_claims=frozenset(claim for claims, _ in early for claim in claims),
            early_slots=frozenset(slot for _, slots in early for slot in slots),
            void_lamport=max((lamport_in(raw) for raw in self._void_promises(facts)), default=0),
            last_parts=self._state.last_parts,
        )
        return state, facts
