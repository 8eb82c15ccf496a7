"""Restore the data of this node's slots. ``gary.core.deployments.backups.restores`` decides what is missing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from gary.core.backups.closed_slots import ClosedSlots
from gary.core.backups.dumps import REPEAT_DELAYS_S, confidential_values, load_command, obstacle_to_repeat
from gary.core.backups.job import Job
from gary.core.backups.node_interface import STOP_POLL_S, BackupNode
from gary.core.backups.part_sources import PartSource
from gary.core.backups.planning import method_of, replaceable_data
from gary.core.backups.replicated_data import are_settled, groups_with, import_restored, make_lasting
from gary.core.deployments.backups import restores
from gary.core.deployments.backups.backup_records import REASON_LENGTH_MAX, KeptState, RestoreRecord
from gary.core.deployments.containers.reconciler import promised_container
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.volumes.data_places import data_on
from gary.core.deployments.volumes.mount_places import data_of
from gary.core.io.backup_requests import LoadDump
from gary.core.io.data_requests import DataOwner, PrepareCopy, SwitchToCopy
from gary.core.storage.write_queue import After
from gary.core.tasks import Cancelled, TaskFailed, wait_for
from gary.core.volumes.moves.node_interface import owner_of
from gary.model.identity import Slot
from gary.runtime.base import ContainerState, Health
from gary.spec import BackupPart, PartKind
from gossip.backoff import Backoff

RETRY = Backoff(10.0, 600.0)
QUICK_S = 3.0
"""An attempt that fails this soon, and before it has replaced any data, is cheap. It does not add to the backoff."""
_INTERRUPTED = "the agent stopped during the load"


class Restorer:
    """This node's part in the restore with the ID ``restore``. It runs one ``job`` at a time.

    A failure to restore files is retried. A failed load has left part of the dump in the service, so the slot's empty
    volumes are placed again before the next one.
    """

    def __init__(self, here: BackupNode, deployment: Deployment, restore: str, closed: ClosedSlots) -> None:
        self.restore = restore
        self.job: Job | None = None
        self._node = here
        self._deployment = deployment
        self._slots: tuple[Slot, ...] = ()
        self._retry_at = 0.0
        self._retry_s = RETRY.first_s
        self._has_switched = False
        self._last_error = ""
        self._closed = closed

    def progress(self) -> dict[Slot, str]:
        return {} if self.job is None else dict.fromkeys(self._slots, self.job.progress())

    def advance(self, source: PartSource) -> None:
        """Record the slots that are done, and begin the next load or download."""
        here, state = self._node, self._deployment.state
        promised = {promise.slot for promise in state.promises_of(here.node)}
        if self.job is not None and not promised.issuperset(self._slots):
            self.job.abort("the replica no longer runs on this node")
        self._record_done()
        if self.job is not None:
            return
        record = self._record()
        if record.loading:
            self._record_failed_load(record.loading, _INTERRUPTED)
            state, record = self._deployment.state, self._record()
        missing, clashing = restores.missing_files(state, here.node), restores.clashing_slots(state, here.node)
        for slot, parts in restores.unfinished(state).items():
            dump, is_new = restores.dump_in(parts), slot not in (*dict(record.failed), *record.loaded)
            is_due = is_new and slot not in missing and self._closed.is_closed(slot)
            if dump is not None and is_due and (container := self._healthy_container(slot)):
                self._start((slot,), partial(self._load, source, dump, container))
                return
        due = {slot: parts for slot, parts in missing.items() if slot in promised - clashing}
        if due and here.clock.now >= self._retry_at:
            # Groups may use the same ordinary volume on the way to their live data, so each has a job of its own.
            # So do repeated attempts, whose data must not be listed as the data from before the restore.
            kinds = {slot: (restores.store_of(state, slot), slot in record.half_restored) for slot in due}
            first = next(iter(kinds.values()))
            due = {slot: parts for slot, parts in due.items() if kinds[slot] == first}
            parts = {index: part for parts in due.values() for index, part in parts.items()}
            self._start(tuple(due), partial(self._place, source, parts), record.copy)

    def _start(self, slots: Sequence[Slot], steps: Callable[[Job], Awaitable[None]], copy: str = "") -> None:
        here, id = self._node, self._deployment.id

        def ended() -> None:
            self.job = None
            here.moves.look_soon(id)  # This removes the staging area of a failed attempt.
            here.evaluate(id)

        self.job, self._slots = Job(here, copy), tuple(slots)
        here.moves.look_soon(id)
        self.job.start(steps(self.job), ended)

    def _healthy_container(self, slot: Slot) -> str:
        deployment = self._deployment
        promise = deployment.state.promise(self._node.node, slot)
        if (
            promise is None
            or promise.state is PromiseState.WITHDRAWN
            or slot in deployment.local_slots.paused(deployment.state)
        ):
            return ""
        container = promised_container(deployment.state, deployment.local_slots.containers(), promise)
        is_ready = container is not None and container.state is ContainerState.RUNNING
        # Only a service with a recipe may lack a health check. Its load waits for the server.
        passing = (Health.HEALTHY, Health.NONE) if method_of(deployment.state, slot).recipe else (Health.HEALTHY,)
        return container.id if container is not None and is_ready and container.health in passing else ""

    def _record_done(self) -> None:
        """Record the slots without a dump that now have this node as their home, or have been healthy here.

        A slot with a dump is done once that is loaded, and clients can reach it.
        """
        state, node = self._deployment.state, self._node.node
        pending, missing = restores.unfinished(state), restores.missing_files(state, node)
        done = [
            promise.slot
            for promise in state.promises_of(node)
            if promise.slot in pending and promise.slot not in missing and not restores.dump_in(pending[promise.slot])
            if promise.once_healthy or (state.data.has_data(promise.slot) and promise.slot in data_on(state, node))
        ]
        done += [slot for slot in pending if slot in self._record().loaded and self._closed.is_open(slot)]
        if done and not self._deployment.local_slots.stopped_for_now:
            self._write(replace(self._record(), done=(*self._record().done, *done)))

    async def _place(self, source: PartSource, parts: Mapping[int, BackupPart], job: Job) -> None:
        here, local_slots = self._node, self._deployment.local_slots
        began_at, self._has_switched = here.clock.now, False
        try:
            await self._replace_data(job, source, parts)
        except (TaskFailed, Cancelled) as error:
            self._retry_at = here.clock.now + self._retry_s
            if self._has_switched or here.clock.now > began_at + QUICK_S:
                self._retry_s = RETRY.after(self._retry_s)
            here.clock.after(self._retry_at - here.clock.now, lambda now: here.evaluate(self._deployment.id))
            if self._is_current and not self._record().failure:  # Each new reason would be a write to the document.
                self._write(replace(self._record(), failure=str(error)[:REASON_LENGTH_MAX]))
            if (message := f"cannot restore the data of {', '.join(self._slots)}: {error}") != self._last_error:
                self._last_error = message
                self._tell(message)
            return
        record, dumps = self._record(), {part.name for part in parts.values() if part.kind is PartKind.DUMP}
        unused = tuple(sorted({*record.unused}.difference(self._slots) | dumps))
        record = replace(record, placed=(*record.placed, *parts), failure="", copy="", staged=(), unused=unused)
        # If the slots started before the record is on disk, a crash would replace what they wrote.
        local_slots.stopped_for_now = {**self._closed.waiting, **dict.fromkeys(self._slots, restores.RESTORING)}
        try:
            await wait_for(self._write, record)
        finally:
            local_slots.stopped_for_now = self._closed.waiting
        self._tell(f"restored the files of {', '.join(self._slots)}")

    async def _replace_data(self, job: Job, source: PartSource, parts: Mapping[int, BackupPart]) -> None:
        here, deployment = self._node, self._deployment
        files = {index: part for index, part in parts.items() if part.kind is not PartKind.DUMP}
        job.step = restores.RESTORING
        while not (self._have_stopped() and are_settled(here, deployment, self._slots)):
            await job.tasks.sleep(STOP_POLL_S)
        await self._closed.wait_until_closed(self._slots)
        owner = owner_of(here, deployment, sorted({*self._slots, *(part.slots[0] for part in files.values())}))
        if files:
            self._note_set_aside(await self._switch(job, source, owner, files))
        deployment.data_gate.restored(owner.services)
        for group in groups_with(here, deployment, self._slots) if files else ():
            job.step = "moving its data into replicated storage"
            await import_restored(job, group, owner, tuple(data_of(part).mount for part in files.values()), self._keep)
            self._write(replace(self._record(), unused=tuple(sorted({*self._record().unused, *self._slots}))))
            await make_lasting(job, group)

    def _have_stopped(self) -> bool:
        """An agent that has just started sees no containers until their engine has answered."""
        engines, services = self._node.engines, filter(None, map(self._deployment.state.service, self._slots))
        is_known = all(engines.away_since(engines.runtime_for(service)) is None for service in services)
        return is_known and self._deployment.local_slots.have_stopped(self._slots)

    async def _switch(
        self, job: Job, source: PartSource, owner: DataOwner, parts: Mapping[int, BackupPart]
    ) -> tuple[str, ...]:
        """Put ``parts`` in place as ordinary volumes and paths, and return the new names of what was there before.

        All attempts use one staging area. So they tell their own data from the user's, and know where that has gone.
        """
        if self._record().staged == tuple(parts):
            # It fails if an import has consumed the files. Any other cause recurs below, and is reported there.
            with suppress(TaskFailed):
                self._has_switched = True
                return await job.tasks.io(SwitchToCopy(job.id))
        former = replaceable_data(self._deployment.state, self._node.node, list(parts.values()))
        if self._record().staged:
            await wait_for(self._write, replace(self._record(), staged=()))
        await job.tasks.io(PrepareCopy(job.id, owner, tuple(map(data_of, parts.values())), former))
        job.step = "restoring its data from a backup"
        await source.fill(job, list(parts.values()))
        await wait_for(self._write, replace(self._record(), copy=job.id, staged=tuple(parts)))
        self._has_switched = True
        return await job.tasks.io(SwitchToCopy(job.id))

    def _note_set_aside(self, names: Sequence[str]) -> None:
        record = self._record()
        if not (new := [name for name in names if name not in (*record.set_aside, *record.partial)]):
            return
        if self._slots[0] in record.half_restored:
            label, record = "data of an unfinished restore", replace(record, partial=(*record.partial, *new))
        else:
            label, record = "previous data", replace(record, set_aside=(*record.set_aside, *new))
        self._write(record)
        self._tell(f"the {label} of {', '.join(self._slots)} is kept as {', '.join(new)}")

    async def _keep(self, kept: KeptState) -> None:
        await wait_for(self._write, replace(self._record(), kept=(*self._record().kept, kept)))

    async def _load(self, source: PartSource, dump: BackupPart, container: str, job: Job) -> None:
        slot = dump.name
        if repeats := self._record().repeated.count(slot):
            job.step = "waiting to load its dump again, after a failed attempt"
            await job.tasks.sleep(REPEAT_DELAYS_S[:repeats][-1])
            if self._healthy_container(slot) != container:
                return
        job.step = restores.LOADING
        try:
            await wait_for(self._write, replace(self._record(), loading=slot))
            if not (command := load_command(self._deployment.state, slot)):
                raise TaskFailed("the service has no load command")
            access, hidden = source.access(job), confidential_values(self._deployment.state, slot)
            await job.tasks.io(LoadDump(access, dump.snapshot, source.path_of(dump), container, command, slot, hidden))
            for group in groups_with(self._node, self._deployment, (slot,)):
                group.home.note_replaced()
                await make_lasting(job, group)
        except (TaskFailed, Cancelled) as error:
            if self._is_current:
                self._record_failed_load(slot, str(error))
            return
        self._write(replace(self._record(), loading="", loaded=(*self._record().loaded, slot)))
        self._tell(f"loaded the dump of {slot}")

    def _record_failed_load(self, slot: Slot, reason: str) -> None:
        """Record the slot's parts as missing, so that its restore begins again, or else give up."""
        state, record = self._deployment.state, replace(self._record(), loading="")
        parts, attempts = restores.unfinished(state).get(slot, {}), record.repeated.count(slot) + 1
        is_last = attempts > len(REPEAT_DELAYS_S)
        if (
            obstacle := f"it has failed {attempts} times"
            if is_last
            else obstacle_to_repeat(state, slot, parts.values(), has_addresses=self._closed.has_addresses(slot))
        ):
            reason += f" (not repeated: {obstacle})"
            self._write(replace(record, failed=(*record.failed, (slot, reason))))
        else:
            reason += "; trying again with empty volumes"
            placed = tuple(index for index in record.placed if index not in parts)
            self._write(replace(record, placed=placed, repeated=(*record.repeated, slot)))
        self._tell(f"cannot load the dump of {slot}: {reason}")

    @property
    def _is_current(self) -> bool:
        restore = restores.restore_of(self._deployment.state)
        is_held = self._node.deployments.get(self._deployment.id) is self._deployment
        return is_held and restore is not None and restore.id == self.restore

    def _record(self) -> RestoreRecord:
        if not self._is_current:
            raise TaskFailed("the restore was replaced or removed")
        return restores.record_of(self._deployment.state, self._node.node)

    def _write(self, record: RestoreRecord, after: After | None = None) -> None:
        draft = self._deployment.document.draft()
        draft.record_restore(record)
        self._deployment.write(draft, self._node.clock.now, after)
        self._node.evaluate(self._deployment.id)

    def _tell(self, message: str) -> None:
        self._node.events.tell("restore", message, deployment=self._deployment.name)
