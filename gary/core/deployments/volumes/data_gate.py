"""Look at a deployment's data on the disk before anything uses it (rules 11 and 14).

The document says which host has the data. Only the disk says whether it is still there: users prune volumes and
unmount disks, and the engine then creates an empty directory. So each container passes this gate before it is created
or started, and so does each move, backup and import, which would spread the empty directory.

The gate also looks after every change of the containers, and with the deployment's periodic evaluation. That is how it
learns the directories, also of containers that were started without a record. Replicated data needs no records here,
because its group checks the store.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from dataclasses import replace
from typing import Final, TypeVar

from gary.core.deployments.backups.restores import missing_files
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode, MissingContent
from gary.core.deployments.replication.ignored_directories import IgnoredDirectories
from gary.core.deployments.volumes.anonymous_volumes import WATCH_S, WriteWatch
from gary.core.deployments.volumes.data_check import LostData
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.deployments.volumes.watched_data import (
    DataUsers,
    WatchedData,
    keeps_anonymous_data,
    needs,
    newer_anonymous_data,
    watched_data,
)
from gary.core.io.base import IoRequest
from gary.core.io.directory_requests import Contents, Directory, InspectDirectories
from gary.core.tasks import Future
from gary.core.volumes.known_directories import Change, KnownDirectory, compare, key_of, record_of
from gary.model.identity import Claim, DeploymentId, Slot
from gary.model.problem_codes import ProblemCode
from gary.runtime.base import ContainerState
from gary.spec import Service
from gary.text.shell_commands import shell_command
from gary.volumes.base import DataKind, DataMount

LOOK_AGAIN_S: Final = 50.0
"""A little less than the time between two periodic evaluations, so that the gate needs no timer of its own."""
RETRY_S: Final = 2.0
"""The time between two looks while a replica waits for its data."""
FIRST_WRITE_S: Final = 600.0
"""An empty directory counts as data for this long after its container starts, as it may be written at any moment."""

T = TypeVar("T")
Services = Mapping[Slot, Service]


class DataGate:
    """One deployment's gate on this node."""

    def __init__(self, id: DeploymentId, here: MemberNode, store: DocumentStore) -> None:
        self._id = id
        self._node = here
        self._store = store
        own = (each for each in store.state.data_findings if each.node == here.node)
        self._findings = {each for each in own if not (each.is_about_container or each.is_about_domain)}
        self._missing: dict[DataMount, Directory] = {}
        """What the last look has found in the place of data that is gone."""
        self._required: list[DataMount] = []
        """The paths that containers cannot start without, while they wait for a look."""
        self._ignored = IgnoredDirectories(here.node)
        self.writes = WriteWatch(id, here)
        self._unadopted: list[Slot] = []
        """The slots whose anonymous volumes ``writes`` must hear about."""
        self._unwritten_claims: set[tuple[Slot, Claim]] = set()
        """The promises of other nodes without whose volumes a slot runs here, because they were unwritten."""
        self._watched: tuple[State, WatchedData] | None = None
        self._circumstances: object = None
        """The slots, containers and stores at the last evaluation. The gate looks again when they change."""
        self._promised: list[Slot] = []
        self._looked_at = -math.inf
        self._is_looking = self._is_outdated = False
        self._waiting: list[Future[None]] = []
        self._used_since: dict[DataMount, float] = {}
        self._reported_claims = {
            (other.node, other.slot): other.claim
            for own in store.state.promises_of(here.node)
            for other in (newer_anonymous_data(store.state, own) if own.has_anonymous_data else ())
        }
        """The promises of other nodes whose anonymous volumes were reported, so that an accepted finding stays so."""

    @property
    def findings(self) -> Set[DataFinding]:
        return self._findings

    @property
    def has_anonymous_volumes(self) -> bool:
        return bool(self._unadopted or self._store.state.data.adopted)

    # Passing the gate

    def lack(self, slot: Slot, service: Service) -> MissingContent | None:
        """Return the data that the last look has not found for a container, if any."""
        lack = self._lack(slot, service)
        return lack and LostData(f"needs its data: {lack.reason}", lack.is_failing)

    def _lack(self, slot: Slot, service: Service) -> MissingContent | None:
        for mount, seen in self._missing.items():
            if needs(self._store.state, slot, service, mount):
                is_certain = not self._is_outdated and seen.contents not in (Contents.CHANGING, Contents.SILENT)
                return MissingContent(_describe_missing(mount, seen), is_failing=is_certain)
        return None

    def has_volumes(self, slot: Slot, service: Service) -> bool:
        """Whether a container needs volumes of the engine that have had data."""
        known = self._known_mounts({slot: service}).items()
        return any(each.has_data and mount.kind is not DataKind.PATH for mount, each in known)

    def check(
        self,
        services: Services,
        passed: Callable[[], None],
        refused: Callable[[str], None],
        paths: Collection[str] = (),
    ) -> None:
        """Look at the disk now, and call ``passed`` if the slots have all the data that this host had for them.

        ``paths`` count as data even without a record of files in them, because the host will not create them again.
        """
        required = [DataMount(DataKind.PATH, path, "") for path in paths]

        def looked(error: str | None) -> None:
            for mount in required:
                self._required.remove(mount)
            if error is not None:
                refused(error)
            elif lack := next(filter(None, map(self._lack, services, services.values())), None):
                refused(lack.reason)
            else:
                passed()

        if required or self._known_mounts(services):
            self._required += required
            self.look().then(looked, looked)
        else:
            passed()

    def read(self, services: Services, request: IoRequest[T]) -> Future[T]:
        """Perform an IO request that reads the slots' data, unless some of it is missing."""
        result = Future[T]()
        self.check(services, lambda: self._node.questions.ask(request, result.set, result.fail), result.fail)
        return result

    def starting(self, slot: Slot, service: Service) -> None:
        """Record that a container may write from now on, and whether it lacks its anonymous volumes."""
        here, state = self._node, self._store.state
        for mount, known in self._known_mounts({slot: service}).items():
            self._used_since[mount] = here.clock.now
            self._remember(mount, replace(known, has_data=not known.is_given_up))
        if own := state.promise(here.node, slot):
            self._report_left_behind(newer_anonymous_data(state, own), "were not moved to the replica's new host")

    # Changes that an operator has asked for

    def findings_about(self, services: Services) -> list[DataFinding]:
        """Return the findings about the data that these slots use, whichever slot each one names."""
        names = {mount.name for mount in self._known_mounts(services) if not mount.slot}
        return sorted(each for each in self._findings if each.slot in services or each.name in names)

    def has_other_files(self, name: str) -> bool:
        """Whether the missing data of this name has left files in its place, on which a service could start."""
        return any(mount.name == name and seen.contents is Contents.FILLED for mount, seen in self._missing.items())

    def accept(self, services: Services) -> None:
        """End the findings about these slots, which then start without the missing data."""
        self._findings.difference_update(self.findings_about(services))
        for mount, known in self._known_mounts(services).items():
            if mount in self._missing:
                self._remember(mount, replace(known, identity="", has_data=False))
        self._node.evaluate(self._id)

    def restored(self, services: Services) -> None:
        """Take whatever a restore has left for these slots as their data."""
        self.accept(services)
        for mount, known in self._known_mounts(services).items():
            self._remember(mount, replace(known, identity="", has_data=False, volume=""))

    def given_up_paths(self, slot: Slot, service: Service) -> list[str]:
        """Return the host paths that may be created again for a container."""
        known = self._known_mounts({slot: service}).items()
        return [mount.name for mount, each in known if mount.kind is DataKind.PATH and each.is_given_up]

    # Looking

    def advance(self, wake_up: WakeUp) -> None:
        """Look again if that is due, and tell the other members what was found."""
        if self._store.state.take_over:  # Compose's data counts, whatever an earlier deploy has had.
            self._node.directories.save(self._id, {})
            return
        self._forget_moved_data()
        here, state, mounts, slots = self._node, self._store.state, self._mounts(), self._anonymous_slots()
        self._unadopted = [own.slot for own in self.writes.promises(state)]
        if mounts or slots or self._unadopted:
            containers = sorted((each.id, each.state) for each in here.engines.containers(self._id))
            promised = [promise.slot for promise in state.promises_of(here.node)]
            circumstances = mounts, slots, self._unadopted, promised, containers, here.replicator.live_stores(self._id)
            if circumstances != self._circumstances:
                self._is_outdated |= not self._missing or promised != self._promised
                self._circumstances, self._promised = circumstances, promised
                self.look()
            elif not self._is_looking:
                self._look_again(wake_up)
        for slot in sorted(self._running().keys() & slots) if slots else ():
            if (own := state.promise(here.node, slot)) and own.has_anonymous_data:
                rivals = (each for each in newer_anonymous_data(state, own) if each.node in here.cluster.alive)
                self._report_left_behind(rivals, "have the writes from the time when the replica also ran there")
                self._report_late_writes(own)

    def _look_again(self, wake_up: WakeUp) -> None:
        state, known = self._store.state, self._node.directories.of(self._id)
        own = state.promises_of(self._node.node) if self._missing else ()
        is_awaited = any((service := state.service(each.slot)) and self.lack(each.slot, service) for each in own)
        is_urgent = self.writes.is_urgent(state)
        due_at = self._looked_at + (RETRY_S if is_awaited else WATCH_S if is_urgent else LOOK_AGAIN_S)
        has_work = known or self._unadopted or self._is_outdated or self._ignored.is_watching
        if self._node.clock.now >= due_at and has_work:
            self.look()
        elif is_awaited or is_urgent:
            wake_up.by(due_at)

    def look(self) -> Future[None]:
        """Look at all the deployment's data on this host. The result is never that of a look which began earlier."""
        self._waiting.append(done := Future[None]())
        self._look_for_waiting()
        return done

    def _look_for_waiting(self) -> None:
        if self._is_looking or not self._waiting:
            return
        here, waiting, request = self._node, self._waiting, self._request()
        self._is_looking, self._waiting, running = True, [], self._running()

        def ended(error: str) -> None:
            self._is_looking, self._looked_at = False, here.clock.now
            self._is_outdated &= bool(error or self._waiting)
            for each in waiting:
                if error:
                    each.fail(error)
                else:
                    each.set()
            self._look_for_waiting()
            if self._missing or self._unadopted:
                here.evaluate(self._id)

        def answered(found: Mapping[DataMount, Directory]) -> None:
            before = set(self._findings), dict(self._missing)
            if here.data_gate(self._id) is self and not self._store.state.is_removed:
                with here.directories.one_write(self._id):
                    self._learn(request, found, running | self._running())
                self.writes.learn(self._store.state, list(request.anonymous), found)
            if before != (self._findings, self._missing):
                here.evaluate(self._id)
            ended("")

        here.questions.ask(request, answered, ended)

    def _request(self) -> InspectDirectories:
        here, known = self._node, dict(self._known())
        anonymous = {
            slot: {mount.name: each.volume for mount, each in known.items() if mount.slot == slot}
            for slot in sorted({*self._anonymous_slots(), *self._unadopted})
        }
        awaited = {
            mount: each.identity for mount, each in known.items() if mount in self._missing.keys() - self._used_since
        }
        name, stores = self._store.state.name, here.replicator.live_stores(self._id)
        return InspectDirectories(self._id, name, here.node, self._mounts(), anonymous, awaited, stores)

    def _learn(self, request: InspectDirectories, found: Mapping[DataMount, Directory], running: Services) -> None:
        """Compare a look with the records. ``running``: the slots that may have written meanwhile."""
        state, now, known = self._store.state, self._node.clock.now, dict(self._known())
        mounts, slots = set(self._mounts()) & {*request.mounts}, request.anonymous.keys() & self._anonymous_slots()
        writers = DataUsers(state, running.items())
        for mount in sorted(each for each in {*known, *found} if each in mounts or each.slot in slots):
            if writers.first(mount):
                self._used_since.setdefault(mount, now)
            else:
                self._used_since.pop(mount, None)
            if mount in found and not found[mount].is_replicated:
                self._compare(mount, known.get(mount), found[mount])
            else:
                self._remember(mount, None)
        users = {mount: slot for mount in self._used_since if (slot := self._user_of(mount))}
        findings = self._ignored.updated(self._findings, state, found, users)
        self._findings = {each for each in findings if each.code != ProblemCode.DATA_MISSING} | {
            self._missing_finding(slot, mount, seen)
            for mount, seen in self._missing.items()
            if (slot := self._user_of(mount))
        }

    def _compare(self, mount: DataMount, known: KnownDirectory | None, seen: Directory) -> None:
        state, slot = self._store.state, self._user_of(mount)
        assert state.effective is not None
        is_unrecorded = known is None or not (known.has_data or known.is_given_up)
        if is_unrecorded and seen.contents is Contents.MISSING and mount in self._required:
            known = record_of(state.effective.instance, mount, seen, may_be_written=True)
            self._remember(mount, known)
        change = compare(known, seen, was_removed=known.instance not in state.instances) if known else Change.NONE
        if change is Change.MISSING or (known and known.has_data and seen.contents is Contents.SILENT):
            self._missing[mount] = seen
        elif known and change is Change.DELETED:
            message = f"{_name(mount)} starts empty, because it was deleted after the application was removed"
            self._node.events.tell("volumes", message, deployment=state.name, slot=slot)
            self._remember(mount, replace(known, identity="", has_data=False))
        elif seen.contents in (Contents.MISSING, Contents.SILENT):
            self._remember(mount, known if known and known.is_given_up else None)
        elif slot or change is Change.NONE:  # A replacement is reported once a slot needs the data.
            if change is Change.REPLACED:
                cause = f"{_name(mount)} is another directory than before, and may have other data"
                cause += "; a container keeps the former one until it restarts" * (mount in self._used_since)
                self._report(slot, ProblemCode.DATA_REPLACED, mount.name, cause)
            is_new = self._node.clock.now < self._used_since.get(mount, -math.inf) + FIRST_WRITE_S
            self._remember(mount, record_of(state.effective.instance, mount, seen, may_be_written=is_new))

    # What to look at

    def _data(self) -> WatchedData:
        state = self._store.state
        if self._watched is None or self._watched[0] is not state:
            self._watched = state, watched_data(state, self._node.node)
        return self._watched[1]

    def _mounts(self) -> tuple[DataMount, ...]:
        """Return the named volumes and paths to look at. A restore changes directories, so those are left out."""
        data = self._data()
        mounts = {*data.needed, *data.stored, *(mount for mount, _ in self._known() if mount in data.unclaimed)}
        return tuple(sorted(mount for mount in mounts if not self._is_being_restored(mount)))

    def _anonymous_slots(self) -> list[Slot]:
        here, state = self._node, self._store.state
        slots = {each.labels.slot for each in here.engines.containers(self._id) if each.anonymous_volumes}
        slots.update(each.slot for each in here.directories.of(self._id).values() if each.slot)
        kept = (slot for slot in slots if keeps_anonymous_data(state, here.node, slot))
        return sorted(slot for slot in kept if slot not in missing_files(state, here.node))

    def _is_being_restored(self, mount: DataMount) -> bool:
        state = self._store.state
        slots = missing_files(state, self._node.node)
        return any((service := state.service(slot)) and needs(state, slot, service, mount) for slot in slots)

    def _running(self) -> dict[Slot, Service]:
        """Return the slots whose containers run, or are being started."""
        here, state = self._node, self._store.state
        running = (each for each in here.engines.containers(self._id) if each.state is ContainerState.RUNNING)
        slots = (*(each.labels.slot for each in running), *here.engines.starting(self._id))
        return {slot: service for slot in slots if (service := state.service(slot))}

    def _user_of(self, mount: DataMount) -> Slot:
        state = self._store.state
        if mount.slot and (service := state.service(mount.slot)) and needs(state, mount.slot, service, mount):
            return mount.slot
        return self._data().needed.get(mount, "")

    # Records and findings

    def _known(self) -> Iterator[tuple[DataMount, KnownDirectory]]:
        if known := self._node.directories.of(self._id):
            data = self._data()
            anonymous = (DataMount(DataKind.ANONYMOUS, each.target, each.slot) for each in known.values() if each.slot)
            for mount in sorted((*data.stored, *data.elsewhere, *data.unclaimed, *anonymous)):
                if each := known.get(key_of(mount)):
                    yield mount, each

    def _known_mounts(self, services: Services) -> dict[DataMount, KnownDirectory]:
        users = DataUsers(self._store.state, services.items())
        return {mount: known for mount, known in self._known() if users.first(mount)}

    def _remember(self, mount: DataMount, known: KnownDirectory | None) -> None:
        key, records = key_of(mount), self._node.directories.of(self._id)
        if records.get(key) != known:
            others = dict(records)
            others.pop(key, None)
            self._node.directories.save(self._id, others | ({key: known} if known else {}))
        self._missing.pop(mount, None)

    def _forget_moved_data(self) -> None:
        """Forget what is only an old copy now, which the operator may delete and a move may replace."""
        node, state = self._node.node, self._store.state
        for mount, _ in self._known():
            is_left = bool(mount.slot) and not keeps_anonymous_data(state, node, mount.slot)
            if mount in self._data().elsewhere or (is_left and mount.slot in state.by_slot):
                self._remember(mount, None)
        names = {mount.name for mount in self._data().needed} if self._findings else ()
        anonymous = {(m.slot, m.name) for m, _ in self._known() if self._user_of(m)} if self._findings else ()
        self._findings = {
            each
            for each in self._findings
            if each.name in names
            or (each.slot, each.name) in anonymous
            or (not each.name and keeps_anonymous_data(state, node, each.slot))
        }

    def _missing_finding(self, slot: Slot, mount: DataMount, seen: Directory) -> DataFinding:
        accept = shell_command("gary accept {}/{}", self._store.state.name, slot)
        choice = f"mount it, and {slot} starts by itself; to use the other files instead, run: {accept}"
        cause, fix = _describe_missing(mount, seen), choice if seen.contents is Contents.FILLED else ""
        return DataFinding(self._node.node, slot, ProblemCode.DATA_MISSING, mount.name, cause, fix)

    def _report_left_behind(self, others: Iterable[Promise], what: str) -> None:
        for other in (each for each in others if self._reported_claims.get((each.node, each.slot)) != each.claim):
            self._reported_claims[other.node, other.slot] = other.claim
            cause = f"the anonymous volumes on {self._node.cluster.display_name(other.node)} {what}"
            self._report(other.slot, ProblemCode.DATA_LEFT_BEHIND, "", cause)

    def _report_late_writes(self, own: Promise) -> None:
        """A failover may have missed a first write, which the former host finds when it returns."""
        state = self._store.state
        for other in (each for each in state.by_slot[own.slot] if each.node != own.node):
            if other.is_unwritten:
                self._unwritten_claims.add((other.slot, other.claim))
            elif (other.slot, other.claim) in self._unwritten_claims and other.node != home_of(state, own.slot):
                self._report_left_behind([other], "got their first files just before the replica left that host")

    def _report(self, slot: Slot, code: ProblemCode, name: str, cause: str) -> None:
        if name:  # The data may have belonged to another slot at its last replacement.
            self._findings -= {each for each in self._findings if (each.code, each.cause) == (code, cause)}
        self._findings.add(DataFinding(self._node.node, slot, code, name, cause))
        self._node.events.tell("volumes", cause, deployment=self._store.state.name, slot=slot)
        self._node.evaluate(self._id)


def _name(mount: DataMount) -> str:
    return f"the volume {mount}" if mount.kind is DataKind.VOLUME else str(mount)


def _describe_missing(mount: DataMount, seen: Directory) -> str:
    where = "" if seen.path == mount.name else f"; it was at {seen.path}"
    match seen.contents:
        case Contents.SILENT:
            return f"the file system of {_name(mount)} does not answer"
        case Contents.CHANGING:
            return f"{_name(mount)} was missing, and is still being written"
        case Contents.FILLED:
            return f"the disk of {_name(mount)} is not mounted, and other files are in its place{where}"
        case Contents.EMPTY:
            return f"{_name(mount)} had data, and is now another, empty directory{where}"
    return f"{_name(mount)} had data, and is missing{where}"
