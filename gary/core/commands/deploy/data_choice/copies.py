"""Judge which copies of one mount's data a deploy could mean. No IO.

The *recorded* copy is the one that Gary's records call the newest. Another copy competes with it only if something has
changed it since Gary last used it, and since the deploy that began to use the recorded one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from gary.core.commands.deploy.data_choice.reports import Claim, DataReport, Ordinary, Stored
from gary.core.deployments.generations.deploy_notices import CLOCK_TOLERANCE_S
from gary.core.io.project_requests import DataUsage
from gary.core.replication.failover.records import decode_record
from gary.model.identity import NodeId


class Standing(Enum):
    RECORDED = auto()
    UNRECORDED = auto()
    """It was written outside Gary, and may be the newest."""
    PASSED_OVER = auto()
    """It has not changed since a deploy began to use the recorded copy."""
    SUPERSEDED = auto()


@dataclass(frozen=True, slots=True)
class Copy:
    """Data on ``node``. ``usage`` is None if that host has not answered. ``claim`` is the record that names it.

    ``store``: the replicated group of a removed application that has it. ``is_apart``: it is not found under ``name``.
    """

    name: str
    node: NodeId
    usage: DataUsage | None
    standing: Standing = Standing.RECORDED
    claim: Claim | None = None
    store: Stored | None = None
    is_apart: bool = False

    @property
    def owner(self) -> str:
        return "" if self.claim is None else self.claim.owner

    @property
    def index(self) -> str:
        return "1" if self.claim is None else self.claim.index

    @property
    def is_deployed(self) -> bool:
        return self.claim is not None and self.claim.is_deployed

    @property
    def is_current(self) -> bool:
        return self.standing in (Standing.RECORDED, Standing.UNRECORDED)

    @property
    def place(self) -> tuple[NodeId, str, str]:
        return self.node, self.name, f"{self.owner}/{self.index}" if self.is_apart else ""


@dataclass(frozen=True, slots=True)
class Findings:
    """The hosts' answers about the data ``names``. ``own`` is the owner that stands for the application itself.

    ``gone``: the nodes that have left for good. ``unheard``: those that have data of the application, and no answer.
    ``wall_s``: the Unix time of the survey. ``failed``: the errors of live hosts that may have a removed one's data.
    """

    names: Sequence[str]
    own: str
    reports: Mapping[NodeId, DataReport]
    wall_s: float
    gone: Collection[NodeId] = ()
    unheard: Sequence[NodeId] = ()
    failed: Mapping[NodeId, str] = field(default_factory=dict)
    salt: str = ""


def copies_of(found: Findings, names: Sequence[str], can_run: Callable[[NodeId], bool]) -> list[Copy]:
    """Return the copies of a mount that may have any of ``names``, the recorded ones first."""
    items = {item for item, name in enumerate(found.names) if name in names}
    reports = sorted(found.reports.items())
    ordinary = {(n, found.names[each.item]): each for n, r in reports for each in r.ordinary if each.item in items}
    claims = [each for _, report in reports for each in report.claims if each.item in items]
    claims.sort(key=lambda each: (each.is_deployed, each.since, each.turn))
    recorded = _recorded(found, items, {(each.owner, each.index): each for each in claims}, ordinary)
    has_had_it = any(each.owner == found.own for each in claims)
    if any(copy.owner == found.own for copy in recorded):
        # On another host, another application may have its own data under the same name.
        recorded = [c for c in recorded if c.owner == found.own or (c.usage and not c.is_deployed and can_run(c.node))]
    elif not has_had_it:  # Deployed applications may share ordinary data.
        recorded = [c for c in recorded if not c.is_deployed or (c.is_apart and can_run(c.node))]
    if not recorded and not has_had_it and not names[0].startswith("/"):
        recorded = [Copy(names[0], node, None, claim=Claim(0, found.own, "1", node)) for node in found.unheard[:1]]
    copies: list[Copy] = []
    for copy in sorted(recorded, key=lambda each: (each.owner != found.own, -_since_s([each]))):
        others = [each for each in copies if each.owner != copy.owner]
        is_old = (
            copy.usage is not None
            and not copy.is_deployed
            and _is_unchanged(copy.usage, _since_s(others), found.wall_s)
        )
        # Replicas on one host share a volume. Each keeps its record, or another copy could pass for its only data.
        if all(each.owner == copy.owner and each.index != copy.index for each in copies if each.place == copy.place):
            copies.append(replace(copy, standing=Standing.PASSED_OVER) if is_old else copy)
    for (node, name), each in ordinary.items():
        if can_run(node) and all(copy.place != (node, name, "") for copy in copies):
            copies.append(Copy(name, node, each.usage, _standing(node, each, recorded, found.wall_s)))
    return copies


def _recorded(
    found: Findings,
    items: Collection[int],
    claims: Mapping[tuple[str, str], Claim],
    ordinary: Mapping[tuple[NodeId, str], Ordinary],
) -> list[Copy]:
    """Return the newest data of each owner and index, unless it was deleted or another application has moved it on."""
    copies = list(_in_stores(found, items, claims))
    stores = {(copy.owner, copy.index) for copy in copies}
    homes = {(copy.owner, copy.node) for copy in copies}  # Replicas that share their data have one store.
    for key, claim in claims.items():
        name, node = found.names[claim.item], claim.node
        if claim.is_replicated:
            copies.append(Copy(name, node, None, claim=claim, is_apart=True))
        elif (node, name) in ordinary and (claim.owner, node) not in homes:
            copies.append(Copy(name, node, ordinary[node, name].usage, claim=claim))
        elif node not in found.reports and node not in found.gone and key not in stores:
            copies.append(Copy(name, node, None, claim=claim))
    for node, report in sorted(found.reports.items()):
        for each in (each for each in report.anonymous if each.item in items):
            claim = Claim(each.item, found.own, "1", node)
            copies.append(Copy(found.names[each.item], node, each.usage, claim=claim, is_apart=True))

    def is_moved_on(copy: Copy) -> bool:
        present = None if copy.is_apart or copy.is_deployed else ordinary.get((copy.node, copy.name))
        later = [each.place for each in copies if present and each.owner == present.used_by != copy.owner]
        return bool(later) and copy.place not in later

    return [copy for copy in copies if not is_moved_on(copy)]


def _in_stores(found: Findings, items: Collection[int], claims: Mapping[tuple[str, str], Claim]) -> Iterator[Copy]:
    groups: dict[str, dict[NodeId, Stored]] = {}
    for node, report in sorted(found.reports.items()):
        for each in sorted((each for each in report.stored if each.item in items), key=lambda each: each.has_data):
            groups.setdefault(each.group, {})[node] = each
    for parts in groups.values():
        record = max((decode_record(part.record) for part in parts.values()), key=lambda each: each.rank)
        home = parts.get(record.home)
        part = home or max(parts.values(), key=lambda each: each.has_data)
        claim = claims.get((part.owner, part.index)) or Claim(part.item, part.owner, part.index, record.home)
        if record.home and not record.is_ended and part.has_data and not claim.is_deployed:
            usage = None if home is None else home.usage
            yield Copy(found.names[part.item], record.home, usage, claim=claim, store=part, is_apart=True)


def _standing(node: NodeId, copy: Ordinary, recorded: Sequence[Copy], wall_s: float) -> Standing:
    usage = copy.usage
    if recorded and _is_unchanged(usage, copy.used_until_s, wall_s):
        return Standing.SUPERSEDED
    for other in recorded:
        is_original = other.node == node and other.store is not None and other.store.is_importing
        is_shared = usage.is_shared and other.usage is not None and other.usage.is_shared
        # A copy keeps the modification times, so this is one from an interrupted export or a cancelled move.
        is_same = other.usage is not None and usage.is_complete and 0 < usage.written_s == other.usage.written_s
        # Without a record of its use, only the label shows that Gary has used a volume.
        is_labelled = not copy.used_by and usage.deployment == other.owner and node != other.node
        is_left = is_labelled and (other.usage is None or _is_unchanged(usage, other.usage.changed_s, wall_s))
        if is_original or is_shared or is_same or is_left:
            return Standing.SUPERSEDED
    return Standing.PASSED_OVER if _is_unchanged(usage, _since_s(recorded), wall_s) else Standing.UNRECORDED


def _is_unchanged(usage: DataUsage, since_s: float, wall_s: float) -> bool:
    """A time in the future is from a wrong clock, and would hide every change."""
    return usage.is_complete and 0 < since_s <= wall_s + CLOCK_TOLERANCE_S and usage.changed_s <= since_s


def _since_s(copies: Sequence[Copy]) -> float:
    """Return the Unix time of the last deploy that began to use one of ``copies``. See ``next_clock``."""
    return max(((copy.claim.since >> 16) / 1000 for copy in copies if copy.claim), default=0.0)
