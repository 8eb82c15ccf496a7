"""Simulate the requests for replicated data (``gary.core.io.snapshot_requests``)."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from gary.core.io.snapshot_requests import (
    CheckStore,
    CloseStore,
    DeleteSnapshots,
    DiscardLiveData,
    ExportData,
    ExportedData,
    FindExported,
    ImportData,
    ListStores,
    OfferSnapshot,
    OpenStore,
    PullSnapshot,
    ReleaseStores,
    RemoveStore,
    ReserveSpace,
    ScrubSnapshot,
    SnapshotRequest,
    StartFromSnapshot,
    TakeSnapshot,
    WatchStore,
    anonymous_volumes_of,
)
from gary.runtime.base import ContainerState
from gary.spec.host_data import is_within
from gary.transfer.base import Interruption, Ticket
from gary.volumes.base import DataKind, DataMount
from gary.volumes.replication.snapshots import (
    LIVE,
    Integrity,
    ListedStore,
    PulledSnapshot,
    ScrubCursor,
    ScrubStep,
    Store,
    StoreContents,
    StoredSnapshot,
    WriteCheck,
)
from simulations.clock import Clock
from simulations.content.data_copies import NO_BTRFS, PORT, SIZE_BYTES, Steps, users_of
from simulations.content.host_data import Run, SimulatedStore, Tree, key_of
from simulations.content.images import ContentFailed
from simulations.host import Host
from simulations.network import SILENT, Network

CHANGE_S: Final = 0.05
"""The time before a change of a store takes effect, and again before it is answered. The agent may die in between."""
STEP_S: Final = 0.25
POLL_S: Final = 1.0
FULL_PULL_S: Final = 3.0
INCREMENTAL_PULL_S: Final = 0.5
SILENCE_S: Final = 5.0
"""How long a pull waits for a source that does not answer."""
CHANGED_BYTES: Final = 10**5
"""The difference between any two successive snapshots."""
NO_SPACE: Final = "no space left on device"
IO_ERROR: Final = "Input/output error"
UNREADABLE: Final = "the file data/table is unreadable"
SCRUB_STEPS: Final = 2


@dataclass(eq=False)
class Blocks:
    """The disk blocks of one store. ``bad``: the snapshots, and ``LIVE``, that have a bad one, whether known or not."""

    bad: set[str] = field(default_factory=set)
    integrity: Integrity = field(default_factory=Integrity)
    read_errors: int = 0
    reserved_bytes: int = 0

    def derive(self, name: str, source: str) -> None:
        (self.bad.add if source in self.bad else self.bad.discard)(name)
        self.integrity = self.integrity.derived(name, source)


class SnapshotStores:
    """The handlers of all hosts. ``failing`` and ``hanging``: the hosts whose disks do that to writes to stores.

    A running container writes all the time, unless ``is_quiet`` is set.
    """

    def __init__(self, clock: Clock, network: Network, counters: defaultdict[str, int]) -> None:
        self._clock = clock
        self._network = network
        self._counters = counters
        self.blocks: defaultdict[SimulatedStore, Blocks] = defaultdict(Blocks)
        self.damaged_images: defaultdict[Host, list[Store]] = defaultdict(list)
        self.failing: set[Host] = set()
        self.hanging: set[Host] = set()
        self.is_quiet = False
        self.changed_bytes = CHANGED_BYTES
        self.full_pull_s, self.incremental_pull_s = FULL_PULL_S, INCREMENTAL_PULL_S
        self._interrupted: dict[SimulatedStore, tuple[object, int]] = {}
        """What each store's last pull was for, if it was interrupted, and how many steps it had taken."""
        self._aborted: set[tuple[Host, int, str]] = set()
        """The images, by host, boot and deployment, that stay unwritable until they are unmounted."""
        self._issuers: dict[str, Host] = {}
        self._being_sent: Counter[tuple[Host, Store, str]] = Counter()
        self._watching: list[Callable[[Host, SnapshotRequest], None]] = []
        changes: dict[type, Callable[[Host, SimulatedStore, Any], None]] = {
            ReserveSpace: lambda host, store, request: _check_space(host),
            ImportData: self._import,
            ExportData: self._export,
            TakeSnapshot: self._take,
            StartFromSnapshot: self._start_from,
            DiscardLiveData: self._discard,
            DeleteSnapshots: self._delete,
        }
        self.handlers: dict[type, Callable[[Host, Any], Steps[object]]] = {
            ListStores: self._list,
            FindExported: self._find_exported,
            OpenStore: self._open,
            CheckStore: self._check,
            WatchStore: self._watch_changes,
            CloseStore: self._close,
            ReleaseStores: self._release,
            RemoveStore: self._remove,
            OfferSnapshot: self._offer,
            PullSnapshot: self._pull,
            ScrubSnapshot: self._scrub,
            **{kind: partial(self._change, apply) for kind, apply in changes.items()},
        }

    def watch(self, see: Callable[[Host, SnapshotRequest], None]) -> None:
        """Call ``see(host, request)`` each time a request has changed a store."""
        self._watching.append(see)

    def damage(self, host: Host) -> None:
        """Silently change a block that all data in each of the host's stores shares."""
        for store in host.data.stores.values():
            self.blocks[store].bad.update(store.snapshots, [LIVE] if store.live else [])

    def _listing(self, host: Host, store: Store) -> StoreContents:
        found, error = host.data.stores[store], NO_SPACE if _is_full(host) else ""
        snapshots, blocks = tuple(found.snapshots[name][0] for name in sorted(found.snapshots)), self.blocks[found]
        path, is_live = f"/stores/{store.group}", found.live is not None
        is_short = bool(error) or host.data.is_short_of_space
        listing = StoreContents(path, is_live, snapshots, error, is_short, "", blocks.read_errors, blocks.integrity)
        aside = (each.group for each in self.damaged_images[host] if each.deployment == store.deployment)
        return replace(listing, damaged_images=tuple(aside), is_full=bool(error))

    def _scrub(self, host: Host, request: ScrubSnapshot) -> Steps[ScrubStep]:
        yield CHANGE_S
        store, name, cursor = _opened(host, request.store), request.name, None
        blocks, read_bytes = self.blocks[store], _snapshot(store, name)[0].size_bytes // SCRUB_STEPS
        if request.cursor.inode + 1 < SCRUB_STEPS:
            cursor = ScrubCursor(request.cursor.inode + 1)
        elif name in blocks.bad:
            names = {LIVE, *store.snapshots} if request.is_newest else {name}
            blocks.integrity, blocks.read_errors = blocks.integrity.failed(names, UNREADABLE), blocks.read_errors + 1
        else:
            blocks.integrity = blocks.integrity.passed(name, request.now_s, is_newest=request.is_newest)
        return ScrubStep(self._listing(host, request.store), cursor, read_bytes, cursor is None and name in blocks.bad)

    def _list(self, host: Host, request: ListStores) -> Steps[tuple[ListedStore, ...]]:
        yield CHANGE_S
        listings = ((store, self._listing(host, store)) for store in sorted(host.data.stores))
        return (
            *(ListedStore(store, it.path, 0, True, it.has_live_data, it.snapshots) for store, it in listings),
            *(ListedStore(store, "", 0, False, False, (), is_set_aside=True) for store in self.damaged_images[host]),
        )

    def _find_exported(self, host: Host, request: FindExported) -> Steps[tuple[ExportedData, ...]]:
        yield CHANGE_S
        (_, tree), found = _snapshot(_opened(host, request.store), request.name), []
        for key in sorted(tree.contents.keys() & host.data.contents.keys()):
            if key.startswith(f"{request.store.deployment}:"):
                _, slot, target = key.split(":", 2)
                found.append(ExportedData(DataMount(DataKind.ANONYMOUS, target, slot), key))
            else:
                kind, volume = (DataKind.PATH, "") if key.startswith("/") else (DataKind.VOLUME, key)
                found.append(ExportedData(DataMount(kind, key, request.store.name), volume))
        return tuple(found)

    def _open(self, host: Host, request: OpenStore) -> Steps[StoreContents]:
        yield CHANGE_S
        if host.lacks_btrfs:
            raise ContentFailed(NO_BTRFS)
        if request.store not in host.data.stores:
            _check_space(host)
        host.data.stores.setdefault(request.store, SimulatedStore()).opened_in = host.life
        self.blocks[host.data.stores[request.store]].reserved_bytes = request.size_bytes
        return self._listing(host, request.store)

    def _can_write(self, host: Host, store: Store) -> Steps[bool]:
        while host in self.hanging:
            yield STEP_S
        if host in self.failing:
            self._aborted.add((host, host.boots, store.deployment))
        return (host, host.boots, store.deployment) not in self._aborted

    def _check(self, host: Host, request: CheckStore) -> Steps[WriteCheck]:
        yield CHANGE_S
        can_write = yield from self._can_write(host, request.store)
        return WriteCheck() if can_write else WriteCheck(IO_ERROR, host not in self.failing)

    def _watch_changes(self, host: Host, request: WatchStore) -> Steps[bool]:
        until = self._clock.now + request.duration_s
        yield CHANGE_S
        while True:
            store = _opened(host, request.store)
            live, (_, tree) = _live(store), _snapshot(store, request.name)
            if not self.is_quiet and (self._runs(host, request.store) or live != tree):
                return True
            if self._clock.now >= until:
                return False
            yield POLL_S

    def _close(self, host: Host, request: CloseStore) -> Steps[None]:
        yield CHANGE_S
        self._check_unused(host, request.store)
        self._aborted.discard((host, host.boots, request.store.deployment))

    def _release(self, host: Host, request: ReleaseStores) -> Steps[None]:
        for store in (each for each in host.data.stores if each.deployment == request.deployment):
            self._check_unused(host, store)
            host.data.stores[store].opened_in = 0
        yield CHANGE_S

    def _change(
        self, apply: Callable[[Host, SimulatedStore, Any], None], host: Host, request: SnapshotRequest
    ) -> Steps[StoreContents]:
        uses_engine = isinstance(request, ImportData | ExportData)
        yield CHANGE_S + host.timing.write() + (host.timing.engine_late_s if uses_engine else 0.0)
        if not (yield from self._can_write(host, request.store)):
            raise ContentFailed(IO_ERROR)
        apply(host, _opened(host, request.store), request)
        self._changed(host, request)
        listing = self._listing(host, request.store)
        yield CHANGE_S
        return listing

    def _changed(self, host: Host, request: SnapshotRequest) -> None:
        for see in self._watching:
            see(host, request)

    def _import(self, host: Host, store: SimulatedStore, request: ImportData) -> None:
        _check_space(host)
        self._check_unused(host, request.store)
        data, id = host.data, request.owner.deployment
        roots = [key_of(id, mount) for mount in request.mounts]
        anonymous = tuple(f"{id}:{slot}:" for slot in request.owner.services)
        keys = [k for k in data.contents if k.startswith(anonymous) or any(is_within(k, root) for root in roots)]
        if users_of(host, keys, self._clock.now):
            raise ContentFailed("a container still uses the data")
        if store.live is None:
            self.blocks[store].derive(LIVE, "")
        store.live = live = store.live or Tree()
        for key in keys:
            live.contents[key] = data.contents.pop(key)
            data.set_aside.append(live.contents[key])
        live.imprints.update({root: host.files.own.pop(root) for root in roots if root in host.files.own})

    def _export(self, host: Host, store: SimulatedStore, request: ExportData) -> None:
        _check_space(host)
        self._check_unused(host, request.store)
        data, live = host.data, _live(store)
        own = (f"{request.store.deployment}:", f"{request.owner.application}_")
        names = {k: anonymous_volumes_of(k.split(":")[1]) if k.startswith(own[0]) else k for k in live.contents}
        placed = {key: runs for key, runs in live.contents.items() if names[key] not in request.kept}
        if users_of(host, placed, self._clock.now):
            raise ContentFailed("a container uses the destination")
        for key in live.contents:
            is_owned = any(is_within(names[key], owned) for owned in request.owned)
            if not is_owned and (key in data.contents or not key.startswith(own)):
                raise ContentFailed(f"cannot export {key}")
        data.set_aside += [data.contents[key] for key in placed if key in data.contents]
        data.set_aside += [runs for key, runs in live.contents.items() if key not in placed]
        data.contents.update(placed)
        data.owners.update(dict.fromkeys(placed, request.store.deployment))
        host.files.own.update({path: each for path, each in live.imprints.items() if path not in request.kept})
        data.replaced.update(placed.keys())

    def _take(self, host: Host, store: SimulatedStore, request: TakeSnapshot) -> None:
        if request.name in store.snapshots:
            return
        if not request.may_use_reserve:
            _check_space(host)
        live, writing, now = _live(store), self._runs(host, request.store), self._clock.now
        contents = {
            key: tuple(run._replace(until_s=now) if run in writing else run for run in runs)
            for key, runs in live.contents.items()
        }
        written_bytes = self.changed_bytes + max(
            (each.written_bytes for each, _ in store.snapshots.values()), default=0
        )
        snapshot = StoredSnapshot(request.name, request.note, SIZE_BYTES, written_bytes)
        store.snapshots[request.name] = snapshot, Tree(contents, dict(live.imprints))
        self.blocks[store].derive(request.name, LIVE)
        self._counters["snapshots_taken"] += 1

    def _start_from(self, host: Host, store: SimulatedStore, request: StartFromSnapshot) -> None:
        _check_space(host)
        self._check_unused(host, request.store)
        _, tree = _snapshot(store, request.name)
        store.live = Tree(dict(tree.contents), dict(tree.imprints))
        self.blocks[store].derive(LIVE, request.name)

    def _discard(self, host: Host, store: SimulatedStore, request: DiscardLiveData) -> None:
        self._check_unused(host, request.store)
        store.live = None

    def _delete(self, host: Host, store: SimulatedStore, request: DeleteSnapshots) -> None:
        for name in request.names:
            if not self._being_sent[host, request.store, name]:
                store.snapshots.pop(name, None)
                self.blocks[store].derive(name, "")

    def _remove(self, host: Host, request: RemoveStore) -> Steps[None]:
        yield CHANGE_S
        store = host.data.stores.get(request.store)
        if store is not None and (store.live is not None or store.snapshots):
            raise ContentFailed("the store is not empty")
        host.data.stores.pop(request.store, None)
        self.damaged_images[host] = [each for each in self.damaged_images[host] if each != request.store]

    def _offer(self, host: Host, request: OfferSnapshot) -> Steps[Ticket]:
        yield CHANGE_S
        for name in filter(None, (request.name, request.parent)):
            _snapshot(_opened(host, request.store), name)
        secret = f"snapshot ticket {len(self._issuers)}"
        self._issuers[secret], host.data.snapshot_offers[secret] = host, (request, host.life)
        return Ticket(PORT, host.name, secret)

    def _pull(self, host: Host, request: PullSnapshot) -> Steps[PulledSnapshot | Interruption]:
        yield CHANGE_S
        store, source = _opened(host, request.store), self._issuers[request.source.ticket.secret]
        if request.name in store.snapshots and request.name not in self.blocks[store].integrity.damaged:
            return PulledSnapshot(self._listing(host, request.store), 0)
        if request.parent:
            _snapshot(store, request.parent)
        sent = [(source, request.store, name) for name in (request.name, request.parent)]
        steps = round((self.incremental_pull_s if request.parent else self.full_pull_s) / STEP_S)
        subject = host.life, source, request.name, request.parent
        interrupted, step = self._interrupted.pop(store, (None, 0))
        step = step if interrupted == subject else 0
        self._being_sent.update(sent)
        try:
            while not (reason := (yield from self._check_transfer(host, source, request))) and step < steps:
                yield STEP_S
                step += 1
            if reason:
                self._interrupted[store] = subject, step
                return Interruption(reason, step * self.changed_bytes)
        finally:
            self._being_sent.subtract(sent)
        read = self.blocks[source.data.stores[request.store]]
        if request.name in read.bad and request.parent not in read.bad:
            read.read_errors += 1
            raise ContentFailed("cannot send the snapshot: Input/output error")
        self.blocks[store].derive(request.name, request.parent)
        store.snapshots[request.name] = _snapshot(source.data.stores[request.store], request.name)
        self._counters["snapshots_pulled"] += 1
        self._changed(host, request)
        listing = self._listing(host, request.store)
        yield CHANGE_S
        return PulledSnapshot(listing, self.changed_bytes if request.parent else SIZE_BYTES)

    def _check_transfer(self, host: Host, source: Host, request: PullSnapshot) -> Steps[str]:
        """Return why the connection is lost, or an empty string. Raise for other faults."""
        if reason := self._network.connect_error(host.address, source.address):
            yield SILENCE_S if reason == SILENT else 0.0
            return f"the transfer connection was lost ({reason})"
        if not (yield from self._can_write(host, request.store)) or source in self.failing | self.hanging:
            raise ContentFailed(IO_ERROR)
        if source.fails_transfers:
            self._counters["pulls_blocked"] += 1
            return "the transfer connection was refused"
        offer, life = source.data.snapshot_offers.get(request.source.ticket.secret, (None, 0))
        if life != source.life:
            return "the peer closed the transfer connection"
        if offer is None or (offer.name, offer.parent) != (request.name, request.parent):
            raise ContentFailed("the transfer ticket is unknown or has expired")
        for name in filter(None, (request.name, request.parent)):
            _snapshot(_opened(source, request.store), name)
        _check_space(host)
        return ""

    def _check_unused(self, host: Host, store: Store) -> None:
        if self._runs(host, store):
            raise ContentFailed("a container still uses the data")

    def _runs(self, host: Host, store: Store) -> set[Run]:
        """Return the runs of the containers that use the store's live data now."""
        running = (c.id for c in host.engine.present(self._clock.now) if c.state is ContainerState.RUNNING)
        mounts = ((id, host.data.requests[id].replicated) for id in running if id in host.data.runs)
        return {host.data.runs[id] for id, replicated in mounts if replicated and replicated.store == store}


def _opened(host: Host, store: Store) -> SimulatedStore:
    found = host.data.stores.get(store)
    if found is None or found.opened_in != host.life:
        raise ContentFailed("the store is not open")
    return found


def _live(store: SimulatedStore) -> Tree:
    if store.live is None:
        raise ContentFailed("the store has no live data")
    return store.live


def _snapshot(store: SimulatedStore, name: str) -> tuple[StoredSnapshot, Tree]:
    if name not in store.snapshots:
        raise ContentFailed(f"the store has no snapshot {name}")
    return store.snapshots[name]


def _is_full(host: Host) -> bool:
    return host.storage.failing is not None


def _check_space(host: Host) -> None:
    if _is_full(host):
        raise ContentFailed(NO_SPACE)
