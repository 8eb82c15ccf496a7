"""What replication stores and sends, and its encoding. Decoders raise ``ValueError``, and ignore extra fields."""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, StrEnum
from typing import NamedTuple

from gary.core.replication.failover.protocol import NO_TERM, Election, Position, Record, Term, Voter
from gary.model.identity import DeploymentId, NodeId, Slot, is_node_id
from gary.volumes.replication.snapshots import Store, StoredSnapshot

_NUMBER_MAX = 2**62
_LIST_LENGTH_MAX = 1024
PROBLEM_LENGTH_MAX = 500


SlotVersions = tuple[tuple[Slot, str], ...]
"""The version of each slot that has been healthy on some data. See ``gary.core.replication.home.versions``."""


class Takeover(NamedTuple):
    """A failover from ``former_home`` at the Unix time ``at_s``, which has lost at most ``lost_s`` seconds of writes.

    ``lost_if_down_s``: the same if the former home stopped when it went silent; None if that time is unknown.
    """

    former_home: NodeId
    at_s: int
    lost_s: int
    lost_if_down_s: int | None = None

    def describe_loss(self, former_home_name: str) -> str:
        """Return the words in which events and notifications state the loss."""
        if self.lost_if_down_s is None or self.lost_if_down_s >= self.lost_s:
            return f"up to {self.lost_s} s of writes to disk"
        return f"up to {self.lost_if_down_s} s of writes to disk ({self.lost_s} s if {former_home_name} kept running)"


@dataclass(frozen=True, slots=True)
class GroupEntry:
    """A home's entry in the deployment's document. It reports the result of the protocol to all members.

    ``slots`` begins with the group's name. ``turn``: that of the home records that were written with the entry.
    ``witness``: a node that the home invites so that it can become a voter. ``sources``: the volumes and paths in
    the store; None if they are unknown. ``has_no_others``: false if the store may still have a volume whose mount
    was removed. ``takeover``: the failover that has made this node the home.
    """

    group: str
    slots: tuple[Slot, ...]
    turn: int
    record: Record
    witness: NodeId = ""
    sources: tuple[str, ...] | None = None
    has_no_others: bool = False
    takeover: Takeover | None = None

    @property
    def nodes(self) -> frozenset[NodeId]:
        return frozenset() if self.record.is_ended else (self.record.nodes | {self.witness}) - {""}


class LiveStage(StrEnum):
    """The state of the live data in this node's store."""

    NONE = "none"
    IMPORTING = "importing"
    STARTING = "starting"
    """It must first be replaced by the snapshot ``start_from``."""
    READY = "ready"
    RELEASED = "released"
    """It is in a snapshot, and may be deleted."""


@dataclass(frozen=True, slots=True)
class SavedGroup:
    """This node's durable state for one group. ``is_fenced``: its containers may run only under a lease.

    ``job_terms``: the ``run_id`` of each job's container on this node, with the term in which it began.
    ``sources``: the volumes and paths in its live data, if they are known. They outlive the document.
    ``restarting_at_s``: the Unix time of the note ``was_down``, unless the agent was known to stay down.
    ``owned``: see ``ExportData``. It grows with each spec that this node sees, and is None if it is unknown.
    ``job_starts``: the name and the Unix time of the last jobs that have started on this node.
    """

    store: Store
    voter: Voter
    slots: tuple[Slot, ...] = ()
    stage: LiveStage = LiveStage.NONE
    start_from: Position | None = None
    is_fenced: bool = False
    has_store: bool = False
    job_terms: tuple[tuple[str, Term], ...] = ()
    sources: tuple[str, ...] | None = None
    restarting_at_s: float | None = None
    owned: tuple[str, ...] | None = ()
    versions: SlotVersions = ()
    job_starts: tuple[tuple[str, float], ...] = ()


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot in this node's store. ``taken_s``: Unix time, which never orders snapshots.

    ``kept_on``: the node that keeps it until an operator removes it, for the ``reason``.
    ``sources``: the named volumes and paths in it, if they are known.
    ``monotonic_s``: the home's monotonic clock at ``taken_s``, if it is known.
    ``versions`` is None if they are unknown.
    """

    position: Position
    ancestors: tuple[Position, ...] = ()
    taken_s: float = 0.0
    kept_on: NodeId = ""
    reason: str = ""
    size_bytes: int = 0
    written_bytes: int = 0
    sources: tuple[str, ...] | None = None
    monotonic_s: float | None = None
    versions: SlotVersions | None = None

    @property
    def name(self) -> str:
        return name_of(self.position)


class Kind(StrEnum):
    """The purpose of a ``Report``. The first four are requests, and the others are answers."""

    QUERY = "query"
    RENEW = "renew"
    ELECT = "elect"
    FLUSH = "flush"
    FLUSHED = "flushed"
    STALLED = "stalled"
    LOST = "lost"
    GRANT = "grant"
    REPLY = "reply"


class Intent(IntEnum):
    """What a home is going to do about a fault of its host."""

    STAYS = 0
    MAY_RESIGN = 1
    """The holders should check their own hosts."""
    HAS_RESIGNED = 2
    """It no longer serves, and has sent what it can. With ``heal``, a holder takes over as if the home were down."""


class ScrubReport(NamedTuple):
    """The home has ``asked`` the target of a move for a scrub. That returns the number once its copy has ``passed``.

    A new home also sends ``is_damaged`` until it has verified its data.
    """

    asked: int = 0
    passed: int = 0
    is_damaged: bool = False


NO_SCRUB = ScrubReport()


@dataclass(frozen=True, slots=True)
class Report:
    """The only message of the protocol: the sender's state.

    ``number`` identifies a request. ``newest``: its newest snapshot. ``problem``: why it cannot keep copies.
    ``obstacle``: why it could not run the services now. ``since``: the term in which the job of a flush began.
    ``is_leaving``: it waits to be replaced as a voter.
    ``has_failed_to_start``: it has recently given up the services because they did not start on its host.
    ``current_s``: the last Unix time at which the live data was the same as ``newest``, or 0 if it does not know.
    ``is_going_down``: its agent is about to exit and stay down. ``is_restarting``: it exits, and should return.
    """

    kind: Kind
    number: int
    term: Term
    record: Record
    newest: Position | None = None
    problem: str = ""
    obstacle: str = ""
    election: Election | None = None
    since: Term = NO_TERM
    scrub: ScrubReport = NO_SCRUB
    is_leaving: bool = False
    intent: Intent = Intent.STAYS
    has_failed_to_start: bool = False
    current_s: float = 0.0
    is_going_down: bool = False
    is_restarting: bool = False


# Snapshots


def name_of(position: Position) -> str:
    term = position.term
    return f"{term.force:x}-{term.forced_by}-{term.number:x}-{term.candidate}.{position.sequence:x}"


def short_id(position: Position) -> str:
    """Return the ID by which operators name a snapshot."""
    return hashlib.blake2b(name_of(position).encode(), digest_size=4).hexdigest()


def note_of(snapshot: Snapshot) -> str:
    rest = snapshot.kept_on, snapshot.reason, snapshot.sources, snapshot.monotonic_s, snapshot.versions
    return json.dumps([snapshot.position, snapshot.ancestors, snapshot.taken_s, *rest])


def read_snapshot(stored: StoredSnapshot) -> Snapshot:
    try:
        fields = json.loads(stored.note)
    except RecursionError as error:
        raise ValueError("invalid note in a snapshot: it is nested too deeply") from error
    match fields:
        case [position, ancestors, float(taken_s), str(kept_on), str(reason), *more] if math.isfinite(taken_s):
            sources, monotonic_s, versions, *_ = *more, None, None, None  # A note is read-only, and may lack them.
            known = _sources(sources), _time(monotonic_s), None if versions is None else _versions(versions)
            contents = stored.size_bytes, stored.written_bytes, *known
            snapshot = Snapshot(decode_position(position), _positions(ancestors), taken_s, kept_on, reason, *contents)
            if snapshot.name == stored.name:
                return snapshot
    raise ValueError("invalid note in a snapshot")


# Records


def encode_record(record: Record) -> list[object]:
    nodes = [[sorted(each) for each in record.voters], sorted(record.holders), record.successor]
    return [record.term, record.version, record.minimum, *nodes, record.ancestors, record.is_ended]


def decode_record(fields: object) -> Record:
    match fields:
        case [term, version, minimum, [*voters], holders, successor, ancestors, bool(is_ended), *_] if len(voters) <= 2:
            return Record(
                _term(term),
                _number(version),
                tuple(map(_nodes, voters)),
                _number(minimum),
                _nodes(holders),
                _positions(ancestors),
                _optional_node(successor),
                is_ended,
            )
    raise ValueError("invalid record of a replicated group")


def encode_entry(entry: GroupEntry) -> list[object]:
    later = entry.sources, entry.has_no_others, entry.takeover
    return [entry.group, entry.slots, entry.turn, encode_record(entry.record), entry.witness, *later]


def decode_entry(author: str, fields: object) -> GroupEntry:
    match fields:
        case [str(group), slots, turn, record, witness, sources, bool(has_no_others), takeover, *_]:
            rest = _sources(sources), has_no_others, _takeover(takeover)
            entry = GroupEntry(
                group, _slots(slots), _number(turn), decode_record(record), _optional_node(witness), *rest
            )
            if entry.slots and entry.record.home == author:
                return entry
    raise ValueError("invalid entry of a replicated group")


def encode_saved(saved: SavedGroup) -> list[object]:
    voter, store = saved.voter, saved.store
    later = saved.job_terms, saved.sources, saved.restarting_at_s, saved.owned, saved.versions, saved.job_starts
    return [
        [store.application, store.name, saved.slots],
        [voter.node, voter.term, voter.attempt, voter.grantee, encode_record(voter.record), voter.live, voter.was_down],
        [saved.stage, saved.start_from, saved.is_fenced, saved.has_store, *later],
    ]


def decode_saved(deployment: DeploymentId, group: str, fields: object) -> SavedGroup:
    match fields:
        case [
            [str(application), str(name), slots, *_],
            [str(node), term, attempt, grantee, record, live, bool(was_down), *_],
            [str(stage), start, bool(is_fenced), bool(has_store), terms, sources, at_s, owned, versions, starts, *_],
            *_,
        ]:
            promised = _term(term), _term(attempt), _optional_node(grantee)
            voter = Voter(node, *promised, decode_record(record), None if live is None else _term(live), was_down)
            store, job_terms = Store(deployment, application, group, name), tuple(map(_job_term, _list(terms)))
            rest = _optional_position(start), is_fenced, has_store, job_terms, _sources(sources), _time(at_s)
            last = _sources(owned), _versions(versions), tuple(map(_job_start, _list(starts)))
            return SavedGroup(store, voter, _slots(slots), LiveStage(stage), *rest, *last)
    raise ValueError("invalid state of a replicated group")


def encode_report(report: Report) -> list[object]:
    own, record = report.election, encode_record(report.record)
    election = own and [own.term, own.copy, sorted(own.votes), own.awaits_home, own.accepts_loss]
    texts = report.problem[:PROBLEM_LENGTH_MAX], report.obstacle[:PROBLEM_LENGTH_MAX]
    return [
        report.kind,
        report.number,
        report.term,
        record,
        report.newest,
        *texts,
        election,
        report.since,
        report.scrub,
        report.is_leaving,
        report.intent.value,
        report.has_failed_to_start,
        report.current_s,
        report.is_going_down,
        report.is_restarting,
    ]


def decode_report(fields: object) -> Report:
    match fields:
        case [str(kind), number, term, record, newest, str(problem), str(obstacle), election, since, scrub, *flags]:
            is_leaving, intent, has_failed_to_start, current_s, is_going_down, is_restarting, *_ = flags
            known = decode_record(record)
            texts = problem[:PROBLEM_LENGTH_MAX], obstacle[:PROBLEM_LENGTH_MAX]
            copy, candidacy = _optional_position(newest), _election(election, known)
            intent = next((each for each in Intent if each == intent), Intent.STAYS)
            rest = *texts, candidacy, _term(since), _scrub(scrub), is_leaving is True, intent
            last = has_failed_to_start is True, _time(current_s) or 0.0, is_going_down is True, is_restarting is True
            return Report(Kind(kind), _number(number), _term(term), known, copy, *rest, *last)
    raise ValueError("invalid report about a replicated group")


def repeat_report(report: Report, encoded: Sequence[object], fields: Sequence[object]) -> Report | None:
    """Decode ``fields`` quickly if they differ from the ``encoded`` ``report`` only in its number and ``current_s``."""
    if fields[:1] != encoded[:1] or fields[2:13] != encoded[2:13] or fields[14:] != encoded[14:]:
        return None
    return replace(report, number=_number(fields[1]), current_s=_time(fields[13]) or 0.0)


def decode_position(fields: object) -> Position:
    match fields:
        case [term, sequence]:
            return Position(_term(term), _number(sequence))
    raise ValueError("invalid position of a snapshot")


def _election(fields: object, record: Record) -> Election | None:
    match fields:
        case None:
            return None
        case [term, copy, votes, bool(awaits_home), bool(accepts_loss), *_]:
            return Election(_term(term), record, decode_position(copy), _nodes(votes), awaits_home, accepts_loss)
    raise ValueError("invalid election")


def _versions(fields: object) -> SlotVersions:
    return tuple(map(_version, _list(fields)))


def _version(fields: object) -> tuple[Slot, str]:
    match fields:
        case [str(slot), str(version), *_]:
            return slot, version
    raise ValueError("invalid version of a slot")


def _sources(fields: object) -> tuple[str, ...] | None:
    return tuple(map(str, fields)) if isinstance(fields, list | tuple) else None


def _time(value: object) -> float | None:
    return value if isinstance(value, float) and math.isfinite(value) else None


def _takeover(fields: object) -> Takeover | None:
    match fields:
        case [former_home, at_s, lost_s, lost_if_down_s, *_]:
            if_down_s = None if lost_if_down_s is None else _number(lost_if_down_s)
            return Takeover(_optional_node(former_home), _number(at_s), _number(lost_s), if_down_s)
    return None


def _job_term(fields: object) -> tuple[str, Term]:
    match fields:
        case [str(run), term]:
            return run, _term(term)
    raise ValueError("invalid term of a job")


def _job_start(fields: object) -> tuple[str, float]:
    match fields:
        case [str(name), float(at_s), *_] if math.isfinite(at_s):
            return name, at_s
    raise ValueError("invalid start of a job")


def _scrub(fields: object) -> ScrubReport:
    match fields:
        case [asked, passed, bool(is_damaged), *_]:
            return ScrubReport(_number(asked), _number(passed), is_damaged)
    raise ValueError("invalid report about a scrub")


def _term(fields: object) -> Term:
    match fields:
        case [force, forced_by, number, candidate]:
            return Term(_number(force), _optional_node(forced_by), _number(number), _optional_node(candidate))
    raise ValueError("invalid term")


def _optional_position(fields: object) -> Position | None:
    return None if fields is None else decode_position(fields)


def _positions(fields: object) -> tuple[Position, ...]:
    return tuple(map(decode_position, _list(fields)))


def _nodes(fields: object) -> frozenset[NodeId]:
    nodes = frozenset(map(_optional_node, _list(fields)))
    if "" in nodes:
        raise ValueError("invalid node ID: it is empty")
    return nodes


def _optional_node(value: object) -> NodeId:
    if isinstance(value, str) and (not value or is_node_id(value)):
        return value
    raise ValueError("invalid node ID")


def _slots(fields: object) -> tuple[Slot, ...]:
    if isinstance(fields, list | tuple) and all(isinstance(slot, str) for slot in fields):
        return tuple(fields)
    raise ValueError("invalid slots: expected a list of strings")


def _list(fields: object) -> list[object]:
    if isinstance(fields, list | tuple) and len(fields) <= _LIST_LENGTH_MAX:
        return list(fields)
    raise ValueError(f"invalid list: expected at most {_LIST_LENGTH_MAX} items")


def _number(value: object) -> int:
    if type(value) is int and 0 <= value <= _NUMBER_MAX:
        return value
    raise ValueError("invalid number: expected a non-negative integer")
