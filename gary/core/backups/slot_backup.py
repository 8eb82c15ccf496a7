"""Save the data of this node's slots for one backup, at the request of its coordinator.

The stop of the slots exists only in memory, and has a deadline. So they start again whatever fails: restic, the
coordinator, or this agent.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.backups.catalog import BackupName, SnapshotRole, path_of
from gary.core.backups.coverage import stopped_slots_with_data
from gary.core.backups.database_files import mount_targets
from gary.core.backups.dumps import confidential_values, small_dumps
from gary.core.backups.job import Job
from gary.core.backups.node_interface import STOP_POLL_S, BackupNode
from gary.core.backups.planning import PlannedPart, method_of, obstacle, plan_parts
from gary.core.backups.replicated_data import groups_with, hold_snapshot
from gary.core.deployments.backups.backup_history import backup_of
from gary.core.deployments.containers.kept_containers import STOPPED_FOR_BACKUP
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.volumes.data_mounts import data_mounts
from gary.core.io.backup_requests import Access, DatabaseFiles, LocateDatabase, Reading, Saved, SaveData, SaveDump
from gary.core.io.data_requests import DataOwner, FindData
from gary.core.replication.operations import SnapshotHold
from gary.core.tasks import TaskFailed
from gary.core.volumes.moves.node_interface import owner_of
from gary.model.identity import Slot, service_of
from gary.runtime.base import ContainerState
from gary.spec import Backup, BackupPart, DumpRecipe, PartKind
from gary.spec.codec import part_to_json
from gary.volumes.base import FoundData
from gary.volumes.replication.snapshots import HeldSnapshot

if TYPE_CHECKING:
    from gary.protocol.replies.backups import BackupSlotsReply

ONE_OFF_POLL_S = 1.0
ABANDONED_S = 30.0
"""The work ends when the coordinator has not asked about it for this long."""
RESUME_S_MAX = 30.0
"""How long after the end of the stop an agent that is told to exit still waits for the slots to start."""


class SlotBackup:
    """The share of the backup ``name`` that this node saves: the dumps, volumes and paths of ``slots``."""

    def __init__(self, here: BackupNode, deployment: Deployment, name: BackupName, slots: Sequence[Slot]) -> None:
        self.name = name
        self.slots = tuple(slots)
        self.job = Job(here)
        self._node = here
        self._deployment = deployment
        self._generation = deployment.state.effective
        self._asked_at = here.clock.now
        self._parts: list[BackupPart] = []
        self._small_dumps: dict[Slot, str] = {}
        self._replaced_bytes = Counter[Slot]()
        self._stopped: list[Slot] = []
        self._stopped_s = 0.0
        self._holds: list[SnapshotHold] = []
        self._resumed_at = -math.inf
        here.moves.look_soon(deployment.id)  # This keeps the volumes protected, until the slots run again.
        self.job.start(self._run(), lambda: here.moves.look_soon(deployment.id))
        self._watch(here.clock.now)

    def report(self) -> BackupSlotsReply:
        """Return the response to ``backup_slots``: the current ``step``, the ``failure``, or the saved ``parts``."""
        self._asked_at = self._node.clock.now
        if self.job.is_running:
            return {"step": self.job.progress()}
        if self.job.failure:
            return {"failure": self.job.failure}
        return {
            "parts": list(map(part_to_json, self._parts)),
            "stopped": self._stopped,
            "stopped_s": self._stopped_s,
            "small_dumps": list(self._small_dumps),
            "warnings": list(self._small_dumps.values()),
        }

    def check(self) -> None:
        """Abort if the document no longer allows this work."""
        if reason := self._obstacle():
            self.job.abort(reason)

    def is_resuming(self) -> bool:
        """Whether slots that were stopped for this backup are starting again."""
        own = self._deployment.state.promises_of(self._node.node)
        is_starting = any(p.slot in self._stopped and p.state is PromiseState.STARTING for p in own)
        return is_starting and self._node.clock.now < self._resumed_at + RESUME_S_MAX

    def _obstacle(self) -> str:
        state = self._deployment.state
        if state.effective != self._generation:
            return "the application was changed during the backup"
        local = self._local_slots()
        lost = [slot for slot in self.slots if slot not in local and _may_have_data(self._deployment, slot)]
        return f"{lost[0]} no longer runs there" if lost else obstacle(state)

    def _watch(self, now: float) -> None:
        if now >= self._asked_at + ABANDONED_S:
            self.job.abort("the node that coordinates the backup has stopped asking for it")
        elif self.job.is_running:
            self._node.clock.after(self._asked_at + ABANDONED_S - now, self._watch)

    async def _run(self) -> None:
        backup = backup_of(self._deployment.state)
        if backup is None or self._obstacle():
            raise TaskFailed(self._obstacle() or "the application has no backup settings")
        while reason := self._deployment.local_slots.one_offs.reason_to_wait(self.slots):
            self.job.step = f"waiting: {reason}"
            await self.job.tasks.sleep(ONE_OFF_POLL_S)
        self._check_engines()
        access = self.job.access(self._deployment, backup)
        try:
            await self._save_all(access, backup)
        finally:
            for hold in self._holds:
                hold.end()
            self._node.replicator.look_soon(self._deployment.id)

    async def _save_all(self, access: Access, backup: Backup) -> None:
        state, job = self._deployment.state, self.job
        job.step = "finding the data"
        planned = await self._plan()
        for slot in self.slots:
            if (method := method_of(state, slot)).has_dump:
                await self._dump(access, slot, method.recipe or method.dump)
        final = [item for item in planned if item.stopped]
        job.step = "reading the files while the services run"
        await self._save(access, [item for item in planned if not item.stopped])
        await self._read(access, final, SnapshotRole.FIRST_PASS, Reading.FIRST)
        if final:
            await self._save_stopped(access, backup, final)
        self._small_dumps = dict(small_dumps(state, self._parts, self._replaced_bytes))

    async def _plan(self) -> list[PlannedPart]:
        here, deployment, planned = self._node, self._deployment, []
        ordinary = self._local_slots()
        for group in groups_with(here, deployment, self.slots):
            snapshot = await hold_snapshot(self.job, group, self._holds)
            planned += await self._find(group.local.data_slots, snapshot)
            ordinary = [slot for slot in ordinary if slot not in group.local.data_slots]
        if any(_may_have_data(deployment, slot) for slot in self.slots if slot in ordinary):
            planned += await self._find(ordinary, None)
        return planned

    async def _find(self, local: Sequence[Slot], snapshot: HeldSnapshot | None) -> list[PlannedPart]:
        deployment, slots = self._deployment, [slot for slot in self.slots if slot in local]
        owner, mounts = owner_of(self._node, deployment, local), data_mounts(deployment.state, slots)
        request = FindData(owner, mounts, may_be_shared=True, snapshot=snapshot)
        data = await deployment.data_gate.read(owner_of(self._node, deployment, slots).services, request)
        recipes = {slot: method_of(deployment.state, slot).recipe for slot in slots}
        databases = {slot: await self._locate(slot, recipe, data) for slot, recipe in recipes.items() if recipe}
        return plan_parts(deployment.state, local, slots, data, snapshot, databases)

    async def _locate(self, slot: Slot, recipe: DumpRecipe, data: Sequence[FoundData]) -> DatabaseFiles:
        state, container = self._deployment.state, self._running_container(slot)
        targets = mount_targets(state.services[service_of(slot)], slot, (each.mount for each in data))
        request = LocateDatabase(self.job.id, container, recipe, targets, confidential_values(state, slot))
        try:
            return await self.job.tasks.io(request)
        except TaskFailed as error:
            raise TaskFailed(f"cannot dump {slot}: {error}") from error

    def _running_container(self, slot: Slot) -> str:
        containers = self._deployment.local_slots.containers().get(slot, ())
        running = next((container for container in containers if container.state is ContainerState.RUNNING), None)
        if running is None:
            raise TaskFailed(f"cannot dump {slot}: it is not running")
        return running.id

    async def _dump(self, access: Access, slot: Slot, command: tuple[str, ...] | DumpRecipe) -> None:
        container, self.job.step = self._running_container(slot), f"dumping {slot}"
        part, hidden = BackupPart(PartKind.DUMP, slot, (slot,)), confidential_values(self._deployment.state, slot)
        try:
            saved = await self.job.tasks.io(
                SaveDump(access, self.name.tags(SnapshotRole.PART), path_of(part), container, command, hidden)
            )
        except TaskFailed as error:
            raise TaskFailed(f"cannot dump {slot}: {error}") from error
        self._parts.append(replace(part, snapshot=saved.snapshot, size_bytes=saved.size_bytes))

    async def _read(
        self, access: Access, planned: Sequence[PlannedPart], role: SnapshotRole, reading: Reading | None = None
    ) -> list[Saved]:
        """Save all parts at once. By default, each is read as its plan says."""
        tasks, tags, owner = self.job.tasks, self.name.tags(role), self._owner()
        requests = (
            SaveData(access, tags, path_of(it.part), owner, it.data, reading or it.reading, it.snapshot, it.excluded)
            for it in planned
        )
        return list((await tasks.all_of(dict(enumerate(map(tasks.io, requests))))).values())

    def _owner(self) -> DataOwner:
        return owner_of(self._node, self._deployment, self._local_slots())

    def _local_slots(self) -> list[Slot]:
        state, node = self._deployment.state, self._node.node
        stopped = (slot for slot, host in stopped_slots_with_data(state).items() if host == node)
        return list(dict.fromkeys((*(promise.slot for promise in state.promises_of(node)), *stopped)))

    async def _save(self, access: Access, planned: Sequence[PlannedPart]) -> None:
        results = await self._read(access, planned, SnapshotRole.PART)
        for item, saved in zip(planned, results, strict=True):
            # restic counts the holes of sparse files, but a restore needs no space for them.
            size_bytes = min(saved.size_bytes, item.data.size_bytes)
            files = 0 if item.excluded and not size_bytes else item.part.files
            self._parts.append(replace(item.part, snapshot=saved.snapshot, size_bytes=size_bytes, files=files))
            for slot in item.part.slots if item.excluded else ():
                self._replaced_bytes[slot] += item.data.size_bytes - size_bytes

    async def _save_stopped(self, access: Access, backup: Backup, planned: Sequence[PlannedPart]) -> None:
        here, local_slots, job = self._node, self._deployment.local_slots, self.job
        slots = sorted({slot for item in planned for slot in item.stopped})
        self._stopped = [slot for slot in slots if not local_slots.have_stopped([slot])]
        named, began = ", ".join(self._stopped or slots), here.clock.now
        late = f"gave up after {named} had been stopped for {backup.max_downtime_s:g} s (max_downtime)"
        deadline = here.clock.after(backup.max_downtime_s, lambda now: job.abort(late))
        local_slots.stopped_for_now = dict.fromkeys(slots, STOPPED_FOR_BACKUP)
        here.evaluate(self._deployment.id)
        try:
            job.step = f"stopping {named}"
            while not local_slots.have_stopped(slots):
                await job.tasks.sleep(STOP_POLL_S)
            self._check_engines()
            job.step = f"reading the files again while {named} {'are' if ',' in named else 'is'} stopped"
            await self._save(access, planned)
        finally:
            self._stopped_s, self._resumed_at = here.clock.now - began, here.clock.now
            local_slots.stopped_for_now = {}
            here.clock.forget(deadline)
            here.evaluate(self._deployment.id)

    def _check_engines(self) -> None:
        engines, state = self._node.engines, self._deployment.state
        services = filter(None, map(state.service, self.slots))
        if any(engines.away_since(engines.runtime_for(service)) is not None for service in services):
            raise TaskFailed("the container engine is down")


def _may_have_data(deployment: Deployment, slot: Slot) -> bool:
    """Whether the slot writes to a volume or path. Without a container, its anonymous volumes are unknown."""
    state, containers = deployment.state, deployment.local_slots.containers().get(slot, ())
    service = state.service(slot)
    is_unknown = not containers and service is not None and bool(service.image)
    return is_unknown or bool(data_mounts(state, (slot,))) or any(item.anonymous_volumes for item in containers)
