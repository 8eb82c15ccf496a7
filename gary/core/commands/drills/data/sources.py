"""Turn a backup, or this host's snapshots, into the restore of a drill's instance.

The instance's spec has the parts under its own names. Only the ``DrillSource`` knows where they come from. It is kept
in memory, so the instance stores nothing that leads to the original's repository or stores.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.backups import catalog
from gary.core.backups.coordination import fetch_content, saved_contents
from gary.core.backups.coverage import stopped_slots_with_data
from gary.core.backups.job import Job
from gary.core.backups.node_interface import POLL_S
from gary.core.backups.planning import plan_parts
from gary.core.commands.backup_choice import backup_settings, describe_backup, read_backup
from gary.core.commands.command import failing_as
from gary.core.commands.drills.data.past_generations import jobs_before, state_at
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replication.survey import STATUS_HINT, hosts_of, survey_held
from gary.core.deployments.backups import restores
from gary.core.deployments.backups.backup_history import backup_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.external_secret_values import with_secret_values
from gary.core.deployments.jobs.restored_jobs import completed_jobs, with_done_jobs
from gary.core.deployments.replication.replicated_groups import group_with
from gary.core.deployments.scheduling.assignment import current_assignments
from gary.core.deployments.volumes.data_mounts import data_mounts, omitted_mounts
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.deployments.volumes.mount_places import data_of
from gary.core.images.artifacts import needed_to_run
from gary.core.images.io_requests import Fetch, Find
from gary.core.io.backup_requests import Access, RestoreContent, RestoreData
from gary.core.io.data_requests import DataOwner, FindData
from gary.core.io.drill_requests import CopyFromSnapshots
from gary.core.isolation.isolated_spec import Isolated
from gary.core.isolation.renamed_data import renamed_mount, renamed_parts
from gary.core.replication.failover.protocol import Position
from gary.core.replication.failover.records import name_of, short_id
from gary.core.tasks import TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.spec import Backup, BackupPart, Restore, Spec
from gary.spec.external import changed_since
from gary.spec.stops import started
from gary.text.shell_commands import shell_command
from gary.transfer.base import Blob
from gary.volumes.base import DataMount, FoundData
from gary.volumes.replication.snapshots import HeldSnapshot

if TYPE_CHECKING:
    from gary.core.replication.group import Group


@contextmanager
def opened(here: CommandedNode, original: Deployment, instance: DeploymentId) -> Iterator[DrillSource]:
    """Yield the source for the drill with the deployment ID ``instance``. Its restore can run only during the block."""
    if instance in here.backups.drill_sources:
        raise CommandError(ErrorCode.CONFLICT, f"a drill of {original.name} is running", "wait until it has ended")
    source = here.backups.drill_sources[instance] = DrillSource(here, original, instance)
    try:
        with source.job.running():
            yield source
    finally:
        source.release_snapshots()
        del here.backups.drill_sources[instance]
        here.backups.look_soon(instance)


class DrillSource:
    """A drill's data. Call ``choose_copy`` or ``choose_backup``, then ``restoring``. They raise ``CommandError``.

    - ``spec``, ``hostnames`` and ``parts`` belong to the data, and use the original's names.
    - ``id``: that of the backup, or those of the snapshots. ``age_s``: for how long the data may have missed writes.
    - ``generation``: the number of ``spec``, if the data is that of a chosen snapshot.
    - ``left_out``: a sentence about each service's data that is lacking. ``notes``: about harmless omissions.
    """

    def __init__(self, here: CommandedNode, original: Deployment, instance: DeploymentId) -> None:
        state = original.state
        if state.spec is None:
            raise CommandError(ErrorCode.NOT_FOUND, f"{original.name} was removed")
        self.instance = instance
        self.job = Job(here)
        self.spec = _startable(state)
        self.generation: int | None = None
        self.hostnames = {slot: record.name for slot, record in state.hostnames.items()}
        self.parts: list[BackupPart] = []
        self.id, self.age_s = "", 0.0
        omitted = (each for each in omitted_mounts(state, slots_with_data(original)) if each.is_data)
        self.left_out = [f"{each.name} of {each.slot} is not copied, because {each.reason}" for each in omitted]
        self.notes: list[str] = []
        self.removal = "its instance was removed"
        self._node = here
        self._original = original
        self._backup: Backup | None = None
        self._content = ""
        self._completed_jobs: Collection[str] = completed_jobs(state)
        self._snapshots: dict[Slot, HeldSnapshot] = {}
        self._held: dict[Group, Position] = {}
        self._holds = ExitStack()
        self._isolated: Isolated | None = None
        self._origins: dict[BackupPart, BackupPart] = {}
        """For each part of the instance's restore, the one in ``parts``."""
        self._unfilled: set[BackupPart] = set()

    def progress(self) -> str:
        return self.job.progress()

    @property
    def failure(self) -> str:
        """Why the instance's files or one of its dumps could not be restored, or an empty string."""
        instance = self._node.deployments.get(self.instance)
        for record in () if instance is None else restores.records(instance.state):
            if record.failure:
                return f"cannot restore the data: {record.failure}"
            for slot, reason in record.failed:
                return f"cannot load the dump of {slot}: {reason}"
        return ""

    async def choose_backup(self, id: str) -> None:
        """Use the backup ``id``, or the one that ``gary restore`` would choose."""
        here, original = self._node, self._original
        self._backup, self.job.step = backup_settings(original), "reading the backup"
        with failing_as(ErrorCode.UNAVAILABLE, f"{here.settings.name} cannot read the backups of {original.name}: "):
            chosen, manifest = await read_backup(here, self.job.access(original, self._backup), id, original)
        spec = with_done_jobs(manifest.spec, manifest.completed_jobs, manifest.parts)
        self.spec, self.hostnames = replace(spec, new_directories=()), dict(manifest.hostnames)
        self.parts, self._content = list(manifest.parts), manifest.content
        self.id, self.age_s = chosen.name.id, describe_backup(here, chosen)["age_s"]
        self.notes = [f"the backup lacks {line}" for line in manifest.left_out]
        self._name_changed_secrets()

    async def choose_copy(self, wanted: str = "") -> None:
        """Use the snapshot with the ID ``wanted``, if any, and this host's newest snapshot of each other group."""
        here, original, ids = self._node, self._original, []
        self.job.step = "measuring the copy"
        state = await self._choose_snapshot(wanted) if wanted else original.state
        for group in here.replicator.groups(original.id).values():
            local = group.local
            is_chosen = any(slot in other.local.data_slots for other in self._held for slot in local.data_slots)
            if not is_chosen and local.spec and here.node in local.record.nodes and (newest := local.store.newest):
                self._hold(group, newest)
                if wanted:
                    self.notes.append(f"{local.saved.store.name} is in another group, and starts from its newest copy")
        for group, position in self._held.items():
            local = group.local
            self._snapshots |= dict.fromkeys(local.data_slots, HeldSnapshot(local.saved.store, name_of(position)))
            self.age_s = max(self.age_s, round(local.store.age_s(position), 1))
            ids.append(short_id(position))
        self.id = ", ".join(ids)
        failure = f"cannot read the copy of {original.name} on {here.settings.name}: "
        with failing_as(ErrorCode.UNAVAILABLE, failure, STATUS_HINT):
            if not ids:
                raise TaskFailed("it has no intact snapshot")
            for snapshot, id in zip(dict.fromkeys(self._snapshots.values()), ids, strict=True):
                slots = [slot for slot, held in self._snapshots.items() if held == snapshot]
                slots = [slot for slot in slots if state.service(slot)]
                data = await find_data(here, original, slots, snapshot, state)
                self.parts += [
                    replace(each.part, snapshot=id, size_bytes=each.data.size_bytes, files=each.data.files)
                    for each in plan_parts(state, slots, slots, data, snapshot, {})
                    if each.part.slots
                ]
        self.spec = with_done_jobs(self.spec, self._completed_jobs, self.parts)
        self._name_uncopied()
        self._name_changed_secrets()

    async def _choose_snapshot(self, id: str) -> State:
        """Hold the snapshot, take the spec of its time, and return the state with that spec."""
        here, original = self._node, self._original
        survey, hosts = hosts_of(original.name, await survey_held(here, original), id)
        group = here.replicator.groups(original.id).get(survey.id)
        if group is None or (snapshot := group.local.store.find(next(iter(hosts.values())).position)) is None:
            raise CommandError(ErrorCode.NOT_FOUND, f"{here.settings.name} no longer has snapshot {id}", "try again")
        self._hold(group, snapshot.position)
        state, is_exact = state_at(original.state, snapshot, survey.job_starts)
        assert state.effective is not None
        self.spec, self.generation = _startable(state), original.state.number(state.effective)
        self._completed_jobs = jobs_before(original.state, state.effective, snapshot, survey.job_starts)
        if not is_exact:
            self._completed_jobs = ()
            self.notes.append(f"the generation of that time is no longer kept, so the drill runs {self.generation}")
        return state

    def _hold(self, group: Group, position: Position) -> None:
        self._held[group] = position
        self._holds.enter_context(group.reading(position))

    def _name_changed_secrets(self) -> None:
        """The drill runs with the secrets of its data's time, so it cannot show that clients could log in today."""
        state = self._original.state
        present = with_secret_values(self.spec, self._node.secrets.values_for(state), None)
        changed = {*changed_since(self.spec, present), *(changed_since(self.spec, state.spec) if state.spec else ())}
        self.notes += [
            f"the present value of the secret {name}, which has changed since; the drill uses the old one, and a "
            "restore needs --use-secret"
            for name in sorted(changed)
        ]

    def _name_uncopied(self) -> None:
        state = self._original.state
        for slot in (slot for slot in slots_with_data(self._original) if slot not in self._snapshots):
            if state.data.has_data(slot):
                why = f"has no copy on {self._node.settings.name}" if group_with(state, slot) else "is not replicated"
                self.left_out.append(f"the data of {slot} {why}; {backup_advice(state)}")
            else:
                self.notes.append(f"{slot} starts with empty volumes, as it would after a failover")

    def mount_in_drill(self, mount: DataMount) -> DataMount | None:
        """Return the instance's counterpart of one of the original's mounts, if it has one."""
        assert self._isolated is not None
        return renamed_mount(self.spec, self._isolated, mount)

    async def restoring(self, isolated: Isolated) -> Spec:
        """Get the instance's images and uploaded files, and return its spec with the restore."""
        here, self._isolated = self._node, isolated
        renamed = renamed_parts(self.spec, isolated, self.parts)
        self._origins, self._unfilled = renamed.origins, set(renamed.origins)
        self.left_out += renamed.left_out
        self.notes += renamed.notes
        self.job.step = "getting images and uploaded files"
        with failing_as(ErrorCode.UNAVAILABLE, f"cannot drill {self._original.name} on {here.settings.name}: "):
            await self._get_contents(isolated.spec)
        id = here.random_hex(catalog.ID_SIZE_BYTES)
        restore = Restore(id, self.id.partition(",")[0], tuple(self._origins))
        return replace(isolated.spec, backup=None, restore=restore)

    async def _get_contents(self, spec: Spec) -> None:
        """The instance has no other members to fetch them from."""
        here, contents = self._node, saved_contents(spec)
        here.supply.stage(self.instance, contents)
        if self._backup is not None and contents:
            await here.tasks.io(RestoreContent(self.access(self.job), self._content, contents))
            return
        images = [image for each in spec.services for image in needed_to_run(each, here.advertising.abilities())]
        for content in (each for each in contents if isinstance(each, Blob) or each in images):
            if not (await here.tasks.io(Find(self.instance, content))).is_loaded:
                await fetch_content(here, self._original, content)
                await here.tasks.io(Fetch(self.instance, content))

    def release_snapshots(self) -> None:
        self._holds.close()
        self._held = {}

    # The ``PartSource`` interface

    def access(self, job: Job) -> Access:
        assert self._backup is not None
        return replace(job.access(self._original, self._backup), deployment=self.instance)

    def path_of(self, part: BackupPart) -> str:
        return catalog.path_of(self._origins[part])

    async def fill(self, job: Job, parts: Sequence[BackupPart]) -> None:
        if self._backup is not None:
            paths = {data_of(part).mount: (part.snapshot, self.path_of(part)) for part in parts}
            await job.tasks.io(RestoreData(self.access(job), paths))
            return
        job.step = "copying its data from a snapshot"
        mounts = {data_of(part).mount: data_of(self._origins[part]).mount for part in parts}
        sources = {own: (self._snapshots[mount.slot], mount) for own, mount in mounts.items()}
        copying = job.tasks.io(CopyFromSnapshots(job.id, sources))
        while not copying.is_done:
            # A store that is short of space deletes the snapshot, and gets the space only when the reader has ended.
            if not all(group.local.store.find(position) for group, position in self._held.items()):
                raise TaskFailed("the snapshot was deleted, because its store needs the space or was given up")
            await job.tasks.sleep(POLL_S)
        await copying
        self._unfilled.difference_update(parts)
        if not self._unfilled:
            self.release_snapshots()


def _startable(state: State) -> Spec:
    assert state.spec is not None
    spec = replace(state.spec, restore=None, new_directories=())
    return started(spec, {*map(service_of, stopped_slots_with_data(state))})


def slots_with_data(deployment: Deployment) -> dict[Slot, NodeId]:
    """Return the slots that write to volumes or paths, each with the node that has them."""
    state, found = deployment.state, {}
    for slot, assignment in current_assignments(state, deployment.view()).items():
        if home := home_of(state, slot):
            found[slot] = home
        elif (holder := assignment.holder) and (holder.has_anonymous_data or data_mounts(state, (slot,))):
            found[slot] = holder.node
    return found | stopped_slots_with_data(state)


async def find_data(
    here: CommandedNode,
    deployment: Deployment,
    slots: Sequence[Slot],
    snapshot: HeldSnapshot | None = None,
    state: State | None = None,
) -> tuple[FoundData, ...]:
    state = state or deployment.state
    owner = DataOwner(deployment.id, deployment.name, here.node, services_of(state, slots))
    mounts = data_mounts(state, slots)
    return await here.tasks.io(FindData(owner, mounts, may_be_shared=True, snapshot=snapshot))


def backup_advice(state: State) -> str:
    command = shell_command("gary drill {} --backup", state.name)
    if backup_of(state) is None:
        return f"add x-gary.replicate; or add x-gary.backup, make a backup, and run: {command}"
    return f"to test its backup, run: {command}"
