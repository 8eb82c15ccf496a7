"""Document compaction: when a deployment's members switch to a new document (epoch), and what they copy into it.

A document keeps its whole change history, so it grows. The first live member in a hashed order begins the next epoch by
writing the facts that still matter into an empty document. The other members learn of it, fetch that document and add
what it lacks. Both steps use the same function of the two documents, ``facts_to_copy``.

Members may switch in any order. Several may begin the same epoch at once, on different sides of a network partition,
and all end up with the same document. No agreement is needed, so a lone member compacts on its own.

These facts of other nodes are copied, and it is safe to drop the rest:

- Removals, failure records and operators, even revoked ones: always.
- Specs, with their registers: the latest of each instance, those that are not merged yet, and those that a slot still
  runs or may be rolled back to. The others become placeholders, so that generations keep their numbers. Those before
  the latest record of numbers are dropped.
- History records: those of the latest ``HISTORY_MAX`` generations.
- Records of scheduled runs: those with the last runs of a job that still has a schedule.
- Memberships, and all promises of nodes that have not left, including nodes that are down. So slots that are reserved
  for a down node stay reserved, and no slot looks unassigned just because its node has not switched yet.
- A node's withdrawn promises are dropped once the node has written its promises in an epoch. It raises its ``breaks``
  counter at the same time, which invalidates older copies, so they cannot come back.
- Promises of nodes that left or were removed are dropped. The former withdrew them first, and the latter bring their
  own when they return. The memberships of the latest ``GONE_MAX`` such nodes are kept, or a member with stale
  information would list them as members again.
- A node's subnets, container addresses and shared endpoints: as long as its promises.
- Claims of virtual addresses: until another service has the address.
- Records of who looks for replacements, and released reservations: while the promise that they refer to exists.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import (
    BREAKS,
    HISTORY,
    IMMUTABLE,
    MEMBERS,
    NUMBERS,
    REGISTERS,
    RUNS,
    SPECS,
    SUPERSEDED,
    VIRTUALS,
    Fact,
    Facts,
    Place,
    decode_number,
    merged,
)
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.fact_values import NOBODY, generation_in, is_finished, role_in, rollback_targets_in
from gary.core.deployments.documents.members import GONE, MemberRole
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.heads import heads
from gary.core.deployments.generations.history import HISTORY_MAX, records_of_targets, rollback_targets
from gary.core.deployments.jobs.scheduled_runs import lasting_records
from gary.model.identity import Generation, NodeId, Slot, rendezvous
from gary.spec import Spec

CHANGES_PER_EPOCH = 1000
CHANGES_PER_EPOCH_MIN = 250
CHANGES_PER_PROMISE = 10
"""A deployment with few containers is compacted sooner. That is cheap, and each change takes about 6 KB of memory."""
SIZE_BYTES_PER_EPOCH = 1 << 20
"""How much obsolete data a document may contain before compaction. It is sent as one message of limited size."""
ROLLBACK_SIZE_BYTES_MAX = 1 << 20
"""The most that earlier specs may add to that message."""
EPOCHS_AHEAD_MAX = 100_000
"""The most epochs that a member skips at once. This limits how far a malicious member can raise the number."""
GONE_MAX = 256
STEP_IN_MAX = 10


def changes_allowed(state: State, changes_max: int) -> int:
    """Return how many changes one epoch of a document with this ``state`` should have."""
    return min(changes_max, max(CHANGES_PER_EPOCH_MIN, CHANGES_PER_PROMISE * (len(state.promises) + len(state.guests))))


def changes_until(epoch: int, node: NodeId, members: Sequence[NodeId], changes_per_epoch: int) -> int:
    """Return the number of changes at which ``node`` compacts the document. Members are staggered without clocks.

    The first member in rendezvous order compacts at ``changes_per_epoch``, and each next one 10% later if no member has
    done it yet. Each member's first change in an epoch is not counted, so that one compaction does not trigger the
    next.
    """
    return len(members) + round(changes_per_epoch * _threshold_factor(epoch, node, members))


def _threshold_factor(epoch: int, node: NodeId, members: Sequence[NodeId]) -> float:
    """Return the factor for this node's compaction threshold: 1 for the first-ranked member, plus 0.1 per rank."""
    return 1.0 + min(rendezvous(str(epoch), members).index(node), STEP_IN_MAX) / 10


def has_too_much_obsolete_data(document: Document, members: Sequence[NodeId]) -> bool:
    """Whether the document contains so much obsolete data that this node should compact it."""
    spare_bytes = document.replica.size_bytes - SIZE_BYTES_PER_EPOCH * _threshold_factor(
        document.epoch, document.node, members
    )
    if spare_bytes < 0:
        return False
    return spare_bytes >= sum(
        len(fact.value) for fact in _lasting(document.facts, document, document.state.heads).values()
    )


def has_replaced_values(document: Document) -> bool:
    """Whether compaction would drop a value of a secret or config from the document."""
    values = {str(generation): _digests_of_values(spec) for generation, spec in document.state.specs.items()}
    if len(set(values.values())) < 2:
        return False
    lasting = _lasting(document.facts, document, document.state.heads)
    kept = [values.get(key, ()) for (kind, key), fact in lasting.items() if kind == SPECS and fact.value != SUPERSEDED]
    return bool(set[str]().union(*values.values()).difference(*kept))


def _digests_of_values(spec: Spec) -> frozenset[str]:
    files = [
        *(file for service in spec.services for file in service.files),
        *(backup.secret for backup in (spec.backup, spec.restore and spec.restore.source) if backup),
    ]
    return frozenset(payload.digest for payload in (spec.value, *(file.payload for file in files)) if payload)


def is_reachable(epoch: int, present: int) -> bool:
    """Whether a member at epoch ``present`` accepts a switch to ``epoch``: it must be later, but not too far ahead."""
    return present < epoch <= present + EPOCHS_AHEAD_MAX


def facts_to_copy(before: Document, present: Document, slots: Container[Slot] = ()) -> Draft:
    """Return the facts that this node must copy from its old document ``before`` into the compacted one, ``present``.

    An empty ``present`` becomes the next epoch. ``slots``: the slots that still have containers on this node. Their
    withdrawn promises are kept.
    """
    node, known = before.node, present.facts
    facts = merged(before.facts, known)
    last_break = facts.get((BREAKS, node))
    draft = Draft(node, 0 if last_break is None else decode_number(last_break.value) or 0)
    if not present.epoch:
        draft.begin(before.epoch + 1)
    break_there = known.get((BREAKS, node))
    has_entered = break_there is not None and break_there.epoch >= present.epoch
    if not has_entered:
        draft.rewrite_own_facts(facts, slots)
    role = _role(known, node)
    # A node that was removed meanwhile, or has lost the record that it left, has stale information about the others.
    is_stale = role in GONE and not (role is _role(before.facts, node) is MemberRole.LEFT)
    theirs, own = present.state, before.state
    unmerged = heads({*own.heads, *theirs.heads}, {**own.registers, **theirs.registers})
    for place, fact in _lasting(facts, before, unmerged).items():
        if known.get(place) == fact or _is_own(place, fact, node):
            continue
        if fact.value == SUPERSEDED and place in known:
            continue
        if place[0] in (*IMMUTABLE, REGISTERS, HISTORY) or not is_stale:
            draft.carry(place, fact)
    return draft


def _for_rollbacks(document: Document) -> Iterator[str]:
    """Yield the generations to keep for ``gary rollback``, as far as their specs fit ``ROLLBACK_SIZE_BYTES_MAX``."""
    free_bytes = ROLLBACK_SIZE_BYTES_MAX
    for generation in map(str, rollback_targets(document.state)):
        free_bytes -= len(document.facts[SPECS, generation].value)
        if free_bytes >= 0:
            yield generation


def _lasting(facts: Facts, document: Document, unmerged: Sequence[Generation]) -> Facts:
    """Return the ``facts`` that must survive the compaction of ``document``. They include its own."""
    epoch = document.epoch
    roles = {place[1]: _role(facts, place[1]) for place in facts if place[0] == MEMBERS}
    gone = sorted((node for node, role in roles.items() if role in GONE), key=lambda node: facts[MEMBERS, node])
    dropped = frozenset(gone[:-GONE_MAX])
    promised: set[str] = set()

    def is_promised(place: Place, fact: Fact) -> bool:
        role = roles.get(_owner(place))
        return role is not MemberRole.LEFT and (role is not MemberRole.FORGOTTEN or fact.epoch >= epoch)

    latest: dict[str, Generation] = {}
    for place, fact in facts.items():
        generation = generation_in(place, fact)
        if generation is None or fact.value == SUPERSEDED:
            continue
        if place[0] == SPECS:
            latest[generation.instance] = max(
                generation, latest.get(generation.instance, generation), key=lambda other: other.order
            )
        elif is_promised(place, fact) and not is_finished(place, fact):
            promised.update((place[1], _owner(place), str(generation)))
    needed = promised.union(map(str, (*latest.values(), *unmerged)), _for_rollbacks(document))
    every = filter(None, (generation_in(place, fact) for place, fact in facts.items() if place[0] == SPECS))
    recent = set(map(str, sorted(every, key=lambda generation: generation.order)[-HISTORY_MAX:]))
    recent.update(map(str, records_of_targets(document.state)))
    needed.update(str(earlier) for place, fact in facts.items() for earlier in rollback_targets_in(place, fact))
    unused_runs = set(document.state.runs).difference(lasting_records(document.state))
    replaced = (each for each in document.state.numberings if each != document.state.numbering(each.start.instance))
    unused = [*((RUNS, f"{run.node}/{run.slot}") for run in unused_runs), *((NUMBERS, each.key) for each in replaced)]
    lost = document.state.network.allocation.lost_virtual_claims()
    unused += ((VIRTUALS, f"{claim.node}/{claim.network}/{claim.service}") for claim in lost)
    outdated = {place: document.facts[place] for place in unused if place in document.facts}

    def lasts(place: Place, fact: Fact) -> bool:
        match place[0]:
            case "addresses" | "guests" | "promises" | "subnets":
                return is_promised(place, fact)
            case "members":
                return place[1] not in dropped
            case "breaks":
                return place[1] in promised or (place[1] in roles and place[1] not in dropped)
            case "calling":
                return place[1] in promised or place[1] == NOBODY
            case "history":
                return place[1].partition("/")[2] in recent
            case "registers":
                return place[1].partition("/")[2] in needed
            case "numbers" | "runs" | "virtuals":
                return outdated.get(place) != fact
            case "specs":
                return place[1] in needed or _is_counted(generation_in(place, fact), document.state)
            case "releases":
                return place[1] in promised
        return True

    return {
        place: fact if place[0] != SPECS or place[1] in needed else replace(fact, value=SUPERSEDED)
        for place, fact in facts.items()
        if lasts(place, fact)
    }


def _is_counted(generation: Generation | None, state: State) -> bool:
    """Whether the numbers of later generations depend on ``generation``."""
    if generation is None or (fixed := state.numbering(generation.instance)) is None:
        return True
    return generation.order >= fixed.start.order


def _is_own(place: Place, fact: Fact, node: NodeId) -> bool:
    """Whether the fact belongs to ``node`` itself. Compaction drops such a fact unless the node writes it again."""
    match place[0]:
        case "addresses" | "breaks" | "promises" | "subnets":
            return _owner(place) == node
        case "members":
            return place[1] == node and role_in(place[1], fact.value) in (MemberRole.MEMBER, MemberRole.LEFT)
    return False


def _role(facts: Facts, node: NodeId) -> MemberRole | None:
    stated = facts.get((MEMBERS, node))
    return None if stated is None else role_in(node, stated.value)


def _owner(place: Place) -> str:
    return place[1].partition("/")[0]
