"""Read the facts (key-value entries) of a deployment's document, including those copied from earlier epochs.

About every 1,000 changes the members compact the document: they continue in a new, empty one, called the next epoch,
which drops the history. A node copies the facts of other nodes as ``carried`` facts. It writes them
under its own keys, each with the epoch and counter at which the author wrote it. So no node ever writes under another
node's keys (rule 1), and the latest of several copies wins. A fact that its author writes in the current epoch is later
than all copies.

  carried/<carrier>/<map>/<key>    [epoch, counter, value]; written only by the carrier
  breaks/<node>                    a counter that only <node> raises. This invalidates the node's earlier
                                   promises, subnets and addresses.

A node raises its counter when it leaves, and when it enters an epoch, where it writes its current promises again. That
makes it safe to drop a withdrawn promise: if an old, active copy of it arrives late, the copy is invalid.

The set of top-level maps can never change, or documents would not merge. Newer kinds of facts are stored in ``meta``,
and every reader passes them on, even if it does not know the kind:

  meta/<kind>/<node>/...           a fact of a newer kind; written only by <node>
  meta/formats/<node>              the format that this document may use; the highest value wins
  meta/early/<node>                the slots that the migration has found with data but no home record, and their claims
  meta/claims/<node>/<key>         the claims of <node> about where volumes are
  meta/findings/<node>             what <node> has found wrong with the data on its host
  meta/hostnames/<node>/<slot>     the hostname that the slot keeps with its data
  meta/loopbacks/<node>/<slot>     the host whose programs may use the slot's loopback ports
  meta/memory/<node>/<slot>        the memory that the slot was measured to use
  meta/sends/<node>/<slot>         <node> moves the slot's group and its data to another node
  meta/receives/<node>/<source>/<slot>
                                   the reply of <node>, which is the target of that move
  meta/takeovers/<node>            a take-over from Docker Compose that <node> has planned or finished
  meta/endings/<node>/<slot>       the slot's container on <node> has exited permanently
  meta/runs/<node>/<slot>          the last runs of a scheduled job on <node>
  meta/holds/<node>/<address>      whether <node> holds a floating address
  meta/crashes/<node>/<slot>       the slot's last crash loop on <node>
  meta/trials/<node>/<slot>        the status of the slot's update on <node>
  meta/rollbacks/<node>/<service>  <node> decided to roll back the service
  meta/history/<node>/<generation> who made a generation of <node>, and what it changed
  meta/registers/<node>/<generation>
                                   which command has last written each part of that generation's spec
  meta/backups/<node>              the result of the last backup that <node> coordinated
  meta/groups/<node>/<group>       the last record of a replicated group whose home was <node>
  meta/restores/<node>             what <node> has done for the current restore
  meta/drills/<node>/<source>      the result of the last drill that <node> ran from a copy, or from a backup
  meta/lineages/<node>             the cluster whose backup an operator has last chosen through <node>
  meta/guests/<node>/<slot>        in a shared network: an application's container on <node>
  meta/seeds/<node>                in an external secret: random bytes, from which its tokens are derived
  meta/ranges/<node>/<network>     the address range of a private network of the deployment
  meta/subnets/<node>/<network>    the subnets of that range that <node> uses
  meta/addresses/<node>/<network>/<slot>
                                   the address of the slot's container on <node>
  meta/virtuals/<node>/<network>/<service>
                                   the virtual IP address of the service
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from operator import itemgetter
from typing import TypeGuard

import msgpack

from crdt import Replica
from gary.core.storage.stored_records import unpack_or_none

BREAKS, CALLING, CARRIED, MEMBERS, META, OPERATORS, PROMISES, RELEASES, REMOVED, SPECS, VERDICTS = MAPS = (
    "breaks",
    "calling",
    "carried",
    "members",
    "meta",
    "operators",
    "promises",
    "releases",
    "removed",
    "specs",
    "verdicts",
)
# Replicas write maps in name order, so a node's ``breaks`` entry precedes its promises in the same change.
assert list(MAPS) == sorted(MAPS)
IMMUTABLE = (REMOVED, SPECS, VERDICTS)
ADDRESSES = "addresses"
BACKUPS = "backups"
CLAIMS = "claims"
CRASHES = "crashes"
DRILLS = "drills"
EARLY = "early"
ENDINGS = "endings"
FINDINGS = "findings"
FORMATS = "formats"
GROUPS = "groups"
GUESTS = "guests"
HISTORY = "history"
HOLDS = "holds"
HOSTNAMES = "hostnames"
LOOPBACKS = "loopbacks"
MEMORY = "memory"
NUMBERS = "numbers"
LINEAGES = "lineages"
RANGES = "ranges"
RECEIVES = "receives"
REGISTERS = "registers"
RESTORES = "restores"
ROLLBACKS = "rollbacks"
RUNS = "runs"
SEEDS = "seeds"
SENDS = "sends"
SUBNETS = "subnets"
TAKE_OVERS = "takeovers"
TRIALS = "trials"
VIRTUALS = "virtuals"
BREAKABLE = (ADDRESSES, GUESTS, PROMISES, SUBNETS)
"""The kinds of facts that become invalid when their node raises its ``breaks`` counter."""
EPOCH = "epoch"
SUPERSEDED = b""
"""The placeholder value for an old spec that was discarded during compaction."""
COUNT_MAX = 2**62

Place = tuple[str, str]
"""The location of a fact in the document: its map or kind, and its key."""


@dataclass(frozen=True, slots=True, order=True)
class Fact:
    """A value in the document, with the epoch and counter at which it was written. A later fact compares greater."""

    epoch: int
    counter: int
    value: bytes


Facts = Mapping[Place, Fact]


def register(place: Place) -> Place:
    """Return the map and key under which the fact at ``place`` is stored. Newer kinds are stored in ``meta``."""
    return place if place[0] in MAPS else (META, "/".join(place))


def epoch_of(replica: Replica) -> int:
    """Return the document's epoch, which counts its compactions. A new document has epoch 0."""
    raw = replica.get(META, EPOCH)
    return 0 if raw is None else decode_number(raw) or 0


def decode_number(raw: bytes) -> int | None:
    """Decode a positive integer, such as an epoch or a format version. Return None if the bytes are invalid."""
    number = unpack_or_none(raw)
    return number if _is_count(number) and number > 0 else None


def encode_carried(fact: Fact) -> bytes:
    packed: bytes = msgpack.packb([fact.epoch, fact.counter, fact.value])
    return packed


def decode_carried(key: str, raw: bytes) -> tuple[Place, Fact] | None:
    """Decode a fact that a node copied from an earlier epoch of the document. Return None if it is malformed."""
    _, _, place = key.partition("/")
    name, _, about = place.partition("/")
    match unpack_or_none(raw):
        case [epoch, counter, bytes(value), *_] if (
            _is_count(epoch) and _is_count(counter) and _is_stated(name) and about
        ):
            return (name, about), Fact(epoch, counter, value)
    return None


def _is_stated(name: str) -> bool:
    """Whether ``name`` is a valid kind of fact, including kinds that this Gary version does not know."""
    return name not in ("", META, CARRIED)


class FactReader:
    """Reads a document again and again, and decodes only the registers that were written meanwhile."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.changed: set[Place] | None = None
        """The locations that the last ``read`` may have changed, or None if it has read the whole document."""
        self._start_over()

    def _start_over(self) -> None:
        self._epoch = epoch_of(self._replica)
        self._seen: dict[str, dict[str, tuple[int, bytes]]] = {name: {} for name in MAPS}
        self._latest: dict[Place, Fact] = {}
        """The latest fact at each location, even if it is void."""
        self._valid: dict[Place, Fact] = {}
        self._malformed: set[Place] = set()

    def read(self) -> tuple[dict[Place, Fact], int]:
        """Return the valid facts, sorted by location, and the number of malformed entries. Do not modify them."""
        is_copy_replaced = not self._seen[CARRIED].items() <= self._replica.stamped(CARRIED).items()
        if is_copy_replaced or self._epoch != epoch_of(self._replica):
            self._start_over()
        changed = {place for name, key in self._written() if (place := self._take(name, key))}
        facts, self.changed = dict(self._valid), changed if self._valid else None
        if nodes := {key.partition("/")[0] for name, key in changed if name == BREAKS}:
            changed.update(place for place in self._latest if place[1].partition("/")[0] in nodes)
        for place in sorted(changed, key=lambda place: place[0] != BREAKS):  # These decide about the others.
            facts[place] = self._latest[place]
            self._malformed.discard(place)
            if place[0] == BREAKS and decode_number(facts[place].value) is None:
                self._malformed.add(place)
            if place in self._malformed or _is_void(facts, place):
                del facts[place]
        is_sorted = list(facts) == list(self._valid)
        self._valid = facts if is_sorted else dict(sorted(facts.items(), key=itemgetter(0)))
        return self._valid, len(self._malformed)

    def _written(self) -> Iterator[Place]:
        for name, seen in self._seen.items():
            if (present := self._replica.stamped(name)) != seen:
                yield from ((name, key) for key, stamp in present.items() if seen.get(key) != stamp)
                seen.update(present)

    def _take(self, name: str, key: str) -> Place | None:
        """Note the fact in a register, and return its location."""
        counter, value = self._replica.stamped(name)[key]
        if name != CARRIED:
            if place := _place_of(name, key):
                self._latest[place] = Fact(self._epoch, counter, value)
            return place
        carried = decode_carried(key, value)
        if carried is None or carried[1].epoch >= self._epoch:
            self._malformed.add((name, key))
            return None
        place, fact = carried
        self._latest[place] = max(fact, self._latest.get(place, fact))
        return place


def _place_of(name: str, key: str) -> Place | None:
    """Return the location of the fact in a register, if it has one. This is the inverse of ``register``."""
    if name != META:
        return name, key
    kind, _, about = key.partition("/")
    return (kind, about) if about and kind not in MAPS else None


def merged(before: Facts, present: Facts) -> dict[Place, Fact]:
    """Merge the facts of two epochs of a document, keeping the latest value of each. ``present`` is the later epoch."""
    facts = dict(before)
    for place, fact in present.items():
        is_settled = place[0] in IMMUTABLE and fact.value != SUPERSEDED
        facts[place] = fact if is_settled else max(fact, facts.get(place, fact))
    return valid(facts)


def valid(facts: Facts) -> dict[Place, Fact]:
    """Return ``facts`` sorted by location, without those that their authors have invalidated."""
    return {place: facts[place] for place in sorted(facts) if not _is_void(facts, place)}


def _is_void(facts: Facts, place: Place) -> bool:
    if place[0] not in BREAKABLE:
        return False
    since = facts.get((BREAKS, place[1].partition("/")[0]))
    fact = facts[place]
    return since is not None and (fact.epoch, fact.counter) < (since.epoch, since.counter)


def _is_count(value: object) -> TypeGuard[int]:
    return isinstance(value, int) and not isinstance(value, bool) and 0 <= value < COUNT_MAX
