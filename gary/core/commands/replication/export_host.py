"""One host's part in ``gary export-data``: report what a removed application has left here, and export it.

Every host gets the first request, so it has only the deployment's opaque ID, and its answer has no names (rule 2).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Protocol

from gary.core.commands.command import Command, failing_as
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replication.export_plan import LeftCopy, encode_copy
from gary.core.commands.volume_names import names_of
from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.deployments.volumes.retained_records import hostname_in
from gary.core.io.snapshot_requests import ListStores
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import Voter
from gary.core.replication.failover.records import LiveStage, SavedGroup, decode_record
from gary.core.replication.node_interface import ReplicatingNode
from gary.core.replication.removed_groups import RemovedGroup
from gary.core.tasks import TaskFailed, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, Slot, service_of, slot_order
from gary.runtime.base import Volume
from gary.volumes.base import DataKind

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty
    from gary.protocol.replies.replication import ExportLeftDataReply, RankedData, ReportLeftDataReply

POLL_S = 0.2


class ExportingNode(CommandedNode, ReplicatingNode, Protocol):
    pass


async def report(here: ExportingNode, command: Command) -> ReportLeftDataReply:
    """Reply with this host's copy of each group, and the hosts that it knows to have other data."""
    id, copies = command["id"], dict[str, object]()
    if held(here, id) is not None:
        return {"is_deployed": True}
    if id in here.deployments or here.replicator.is_changing(id):
        return {"is_busy": True, "is_removing": id in here.deployments}
    with _changing(here, id):
        for group in await _groups(here, id):
            voter = group.saved.voter
            try:
                await group.open()
            except TaskFailed as error:
                copy = LeftCopy(voter.record, error=error.message)
            else:
                has_data = group.has_live_data or group.newest is not None or group.saved.stage is LiveStage.IMPORTING
                copy = LeftCopy(voter.record, voter.is_home and has_data, group.has_live_data)
                if (newest := group.newest) is not None:
                    copy = replace(copy, newest=newest.position, taken_s=newest.taken_s)
            copies[group.saved.store.group] = encode_copy(copy)
    homes = here.retained_data.of(id)
    owners = {home.node or here.node: home.host for home in homes}
    if _anonymous(id, await _volumes(here)):  # Most slots with only anonymous volumes have no home record.
        owners[here.node] = here.settings.name
    return {
        "groups": copies,
        "owners": owners,
        "since": max((home.since for home in homes), default=0),
        "turn": max((home.turn for home in homes), default=0),
    }


async def export(here: ExportingNode, command: Command) -> ExportLeftDataReply:
    """Export the ``groups``, which map to their ``Export.force_count``. Reply with all data that this host has.

    ``claim``: a ``since`` and a ``turn`` that outrank those of all hosts, for the groups that this one takes over.
    """
    name, wanted, claim = command["application"], command["groups"], command["claim"]
    id, kept = here.enrolment.id_of(name), frozenset(command["kept"] or ())
    if len(claim) != 2 or not all(type(each) is int and 0 <= each < 2**62 for each in (*claim, *wanted.values())):
        raise CommandError(ErrorCode.BAD_REQUEST, "invalid export: expected a number for each group, and two for claim")
    command.responder.item({})
    while here.replicator.is_changing(id):
        await here.tasks.sleep(POLL_S)
    if id in here.deployments:
        raise CommandError(ErrorCode.CONFLICT, f"cannot export the data of {name}: it was deployed again")
    hint = "nothing is lost; fix that, and run the command again"
    prefix = f"cannot export the data of {name} on {here.settings.name}: "
    with _changing(here, id), failing_as(ErrorCode.CONFLICT, prefix, hint):
        homes = here.retained_data.of(id)
        groups = [group for group in await _groups(here, id) if group.saved.store.group in wanted]
        # Nested paths may have separate stores. The outer one goes first, or it would set the inner aside.
        groups.sort(key=lambda group: (_shortest_path(group, homes), slot_order(group.saved.store.name)))
        done, skipped, renamed = list[RemovedGroup](), [], []
        for group in groups:
            await group.open()
            if rival := next((each for each in done if _are_replicas(each, group, homes)), None):
                skipped.append([group.saved.store.name, rival.saved.store.name])
                continue
            if (force_count := wanted[group.saved.store.group]) > group.saved.voter.record.term.force:
                taken = group.taken_over(force_count)
                _claim(here, taken, *claim)
                await group.save(taken)
            if is_home := group.saved.voter.is_home:
                here.events.tell("replication", "exporting the data", deployment=name, slot=group.saved.store.name)
            renamed += await group.export(group.owned(homes), kept)
            if is_home and (writes := here.data_uses.note(id, group.owned(homes) - kept, here.clock.wall_s())):
                here.persist(writes)
            done.append(group)
        return {"data": await _data(here, id, name, done), "skipped": skipped, "renamed": renamed}


async def learn_ends(here: ExportingNode, command: Command) -> Empty:
    """Store the ``records`` with which other hosts have ended groups of a removed application."""
    for group, fields in command["records"].items():
        try:
            record = decode_record(fields)
        except ValueError as error:
            raise CommandError(ErrorCode.BAD_REQUEST, str(error)) from error
        if record.is_ended and (saved := here.replicator.removed_groups(command["id"]).get(group)):
            await wait_for(here.replicator.save_removed, stages.learn_end(saved, record))
    return {}


@contextmanager
def _changing(here: ExportingNode, id: DeploymentId) -> Iterator[None]:
    """Reserve the stores. An export protects its new volumes from a prune, which must end with it."""
    with here.replicator.changing(id):
        here.moves.look_soon(id)
        try:
            yield
        finally:
            here.moves.look_soon(id)


async def _groups(here: ExportingNode, id: DeploymentId) -> list[RemovedGroup]:
    """Return the groups of which this node has a record, or only a store, because the agent's state was lost."""
    stores = (each.store for each in await here.tasks.io(ListStores()) if not each.is_set_aside)
    saved = {s.group: SavedGroup(s, Voter(here.node), has_store=True) for s in stores if s.deployment == id}
    for group, known in here.replicator.removed_groups(id).items():
        saved[group] = replace(known, has_store=group in saved)
    return [RemovedGroup(here, here.replicator, each) for each in saved.values()]


def _shortest_path(group: RemovedGroup, homes: Sequence[HomeRecord]) -> int:
    return min((len(name) for name in group.owned(homes) if name.startswith("/")), default=0)


def _are_replicas(one: RemovedGroup, other: RemovedGroup, homes: Sequence[HomeRecord]) -> bool:
    """Whether two groups are replicas of a service, with different data for the same ordinary volumes or paths."""
    slot, other_slot = one.saved.store.name, other.saved.store.name
    is_replica = slot != other_slot and service_of(slot) == service_of(other_slot)
    return is_replica and not one.owned(homes).isdisjoint(other.owned(homes))


def _claim(here: ExportingNode, group: SavedGroup, since: int, turn: int) -> None:
    """Record that the group's data is on this host now, so that a later deploy starts here."""
    store, sources = group.store, group.sources or ()
    homes = here.retained_data.of(store.deployment)
    taken = [home for home in homes if home.slot in group.slots or not set(sources).isdisjoint(home.sources)]
    claims = (
        replace(home, node="", since=since, turn=turn, host=here.settings.name)
        for home in taken or [HomeRecord("", store.name, turn, since, sources, "")]
    )
    here.persist(here.retained_data.remember(store.deployment, [*(h for h in homes if h not in taken), *claims]))
    here.advertising.publish_soon()


async def _data(
    here: ExportingNode, id: DeploymentId, application: str, groups: Sequence[RemovedGroup]
) -> list[RankedData]:
    """Describe the application's volumes and paths on this host. ``rank`` orders the hosts that list the same data."""
    homes = [home for home in here.retained_data.of(id) if not home.node]
    ranks = {home.slot: [home.since, home.turn] for home in homes}
    rows: dict[str, RankedData] = {}
    for group in groups:
        for each in await group.exported():
            mount, name = each.mount, each.volume or each.mount.name
            target = mount.name if mount.kind is DataKind.ANONYMOUS else ""
            row = _row(mount.kind, name, mount.slot, target, ranks.get(group.saved.store.name, [0, 0]))
            rows[name] = {**row, "was_replicated": True, "relative_path": each.beside, "earlier": list(each.earlier)}
    stored = {source for group in groups if group.newest for source in group.newest.sources or ()} if rows else set()
    volumes = await _volumes(here)
    for home in homes:
        for row in _ordinary(replace(home, sources=tuple(set(home.sources) - stored)), application, volumes):
            rows.setdefault(row["name"], row)
    for slot, volume in _anonymous(id, volumes):
        rows.setdefault(
            volume.name, _row(DataKind.ANONYMOUS, volume.name, slot, volume.target, ranks.get(slot, [0, 0]))
        )
    hostnames = {home.slot: hostname_in(home, application) for home in homes}
    return [{**row, "hostname": hostnames.get(row["slot"], "")} for row in rows.values()]


async def _volumes(here: ExportingNode) -> list[Volume]:
    return [volume for some in (await here.volumes.look()).found.values() for volume in some]


def _anonymous(id: DeploymentId, volumes: Sequence[Volume]) -> list[tuple[Slot, Volume]]:
    return [(v.labels.slot, v) for v in volumes if v.is_anonymous and v.labels and v.labels.deployment == id]


def _ordinary(home: HomeRecord, application: str, volumes: Sequence[Volume]) -> Iterator[RankedData]:
    present, rank = {volume.name for volume in volumes}, [home.since, home.turn]
    slot = home.slot if home.slot[:1].isalnum() else ""  # The others are records of data that no service mounts.
    for source in sorted(home.sources):
        if source.startswith("/"):
            yield _row(DataKind.PATH, source, slot, "", rank)
        else:
            name = max(present.intersection(names_of([source], application)), key=len, default=None)
            yield _row(DataKind.VOLUME, name or f"{application}_{source}", slot, "", rank)


def _row(kind: DataKind, name: str, slot: str, target: str, rank: list[int]) -> RankedData:
    return {
        "kind": str(kind),
        "name": name,
        "slot": slot,
        "target": target,
        "rank": rank,
        "was_replicated": False,
        "relative_path": "",
        "earlier": [],
        "hostname": "",
    }
