"""Epochs: when a deployment's members go on in a new document, and what they take along.

A document keeps all changes that led to it, so it grows. Now and then its members go on in a new one. One member
begins the next epoch: it writes what still counts into an empty document. The others hear of it, get that document, and
add what it lacks. Both do so by the same pure function of the two documents, ``taken_along``.

Members may move in any order. Several may begin the same epoch at once, on several sides of a partition. In the end all
hold the same. Nobody is asked first, so a member that is left alone does it alone.

What is taken along of other nodes, and why it is safe to leave out the rest:

- Removals and verdicts: always.
- Specs: the latest of each instance, and those that somebody still keeps a slot at or may go back to. Of the others
  only that they were there, so that generations keep their numbers.
- Memberships, and all promises of nodes that have not left, also of those that are away: a service that holds its slots
  for an absent node goes on holding them, and no slot looks vacant while its keeper has not moved yet.
- Withdrawn promises of a node are left out once it has stated in an epoch what it keeps. It states that with a break,
  which makes older copies void, so nobody can bring one back to life.
- Promises of nodes that left or were forgotten: the first have withdrawn them before, the second bring their own when
  they return. Of these nodes a membership is kept, of the ``GONE_MAX`` latest: without it, somebody with old news would
  name them members again.
- The subnets of a node's private network, the addresses of its containers, and its guests: as long as its promises.
- Who calls for replacements, and released reservations: while there is a promise that they are about.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import replace

from gary.core.deployments.document import NOBODY, Document, Draft, generation_in, is_withdrawn, role_in, ways_back_in
from gary.core.deployments.facts import (
    BREAKS,
    IMMUTABLE,
    MEMBERS,
    SPECS,
    SUPERSEDED,
    Fact,
    Facts,
    Place,
    decode_number,
    merged,
)
from gary.core.deployments.state import GONE, Role
from gary.identity import Generation, NodeId, Slot, rendezvous

CHANGES_PER_EPOCH = 1000
SIZE_BYTES_PER_EPOCH = 1 << 20
"""How much may be in a document that is not needed any more. It travels in one piece, whose size is limited."""
EPOCHS_AHEAD_MAX = 100_000
"""How many epochs a member skips at most. So a liar can raise the number only so far at once."""
GONE_MAX = 256
STEP_IN_MAX = 10


def changes_until(epoch: int, node: NodeId, members: Sequence[NodeId], changes_per_epoch: int) -> int:
    """At how many changes ``node`` begins the epoch after ``epoch``: one member after the other, without clocks.

    The first by rendezvous does it at ``changes_per_epoch``, and each next one a tenth later, if nobody has. Each
    member's first word in an epoch is not counted, so that no epoch begins because the one before it did.
    """
    return len(members) + round(changes_per_epoch * _patience(epoch, node, members))


def _patience(epoch: int, node: NodeId, members: Sequence[NodeId]) -> float:
    """1 for the first by rendezvous, and a tenth more for each next one."""
    return 1.0 + min(rendezvous(str(epoch), members).index(node), STEP_IN_MAX) / 10


def is_overgrown(document: Document, members: Sequence[NodeId]) -> bool:
    """Whether ``document`` has so much in it that is not needed any more that its node begins the next epoch."""
    spare_bytes = document.replica.size_bytes - SIZE_BYTES_PER_EPOCH * _patience(document.epoch, document.node, members)
    if spare_bytes < 0:
        return False
    return spare_bytes >= sum(len(fact.value) for fact in _lasting(document.facts, document.epoch).values())


def is_reachable(epoch: int, present: int) -> bool:
    """Whether a member at ``present`` follows somebody to ``epoch``."""
    return present < epoch <= present + EPOCHS_AHEAD_MAX


def taken_along(before: Document, present: Document, slots: Container[Slot] = ()) -> Draft:
    """What the node of ``before`` has to write into ``present``, a document of a later epoch, to go on there.

    An empty ``present`` becomes the document of the epoch after. ``slots``: where containers are, so that the node does
    not forget of them what it has withdrawn.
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
        draft.state_again(facts, slots)
    role = _role(known, node)
    # A node that was forgotten meanwhile, or has left and does not know that any more, has old news of the others.
    has_old_news = role in GONE and not (role is _role(before.facts, node) is Role.LEFT)
    for place, fact in _lasting(facts, before.epoch).items():
        if known.get(place) == fact or _is_own(place, fact, node):
            continue
        if fact.value == SUPERSEDED and place in known:
            continue
        if place[0] in IMMUTABLE or not has_old_news:
            draft.carry(place, fact)
    return draft


def _lasting(facts: Facts, epoch: int) -> Facts:
    """``facts`` without what need not go on beyond ``epoch``."""
    roles = {place[1]: _role(facts, place[1]) for place in facts if place[0] == MEMBERS}
    gone = sorted((node for node, role in roles.items() if role in GONE), key=lambda node: facts[MEMBERS, node])
    dropped = frozenset(gone[:-GONE_MAX])
    promised: set[str] = set()

    def is_promised(place: Place, fact: Fact) -> bool:
        role = roles.get(_owner(place))
        return role is not Role.LEFT and (role is not Role.FORGOTTEN or fact.epoch >= epoch)

    latest: dict[str, Generation] = {}
    for place, fact in facts.items():
        generation = generation_in(place, fact)
        if generation is None or fact.value == SUPERSEDED:
            continue
        if place[0] == SPECS:
            latest[generation.instance] = max(
                generation, latest.get(generation.instance, generation), key=lambda one: one.order
            )
        elif is_promised(place, fact) and not is_withdrawn(place, fact):
            promised.update((place[1], _owner(place), str(generation)))
    needed = promised.union(map(str, latest.values()))
    needed.update(str(one) for place, fact in facts.items() for one in ways_back_in(place, fact))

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
            case "releases":
                return place[1] in promised
        return True

    return {
        place: fact if place[0] != SPECS or place[1] in needed else replace(fact, value=SUPERSEDED)
        for place, fact in facts.items()
        if lasts(place, fact)
    }


def _is_own(place: Place, fact: Fact, node: NodeId) -> bool:
    """Whether ``node`` states it itself. Then it is not carried: what the node does not state anew ends here."""
    match place[0]:
        case "addresses" | "breaks" | "promises" | "subnets":
            return _owner(place) == node
        case "members":
            return place[1] == node and role_in(place[1], fact.value) in (Role.MEMBER, Role.LEFT)
    return False


def _role(facts: Facts, node: NodeId) -> Role | None:
    stated = facts.get((MEMBERS, node))
    return None if stated is None else role_in(node, stated.value)


def _owner(place: Place) -> str:
    return place[1].partition("/")[0]
