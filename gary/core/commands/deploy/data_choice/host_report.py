"""A host's answer to the part ``data`` of a survey: what it has under the sought names, and Gary's records of that.

The asking node learns the name of another application only if that is removed, and only by knowing the name of its
data, or its service and its key in the file. A host that declines ``foreign-resources`` reports nothing about other
applications.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.deploy.data_choice.reports import (
    Anonymous,
    Claim,
    DataQuestion,
    DataReport,
    Ordinary,
    Similar,
    Sought,
    Stored,
)
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volume_names import splits_of
from gary.core.commands.volumes.mounts.path_search import index_by_suffix
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.volumes.data_mounts import written_in_any_spec
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.host.host_policy import Access
from gary.core.io.project_requests import DataUsage, InspectData, InspectedData
from gary.core.io.snapshot_requests import OpenStore, anonymous_volumes_of
from gary.core.replication.failover.records import LiveStage, SavedGroup, encode_record
from gary.core.volumes.path_search import HashedPath, Search, salted_hash, trail
from gary.model.identity import DeploymentId, index_of, service_of
from gary.protocol.reading import read
from gary.spec.host_data import is_within
from gary.volumes.base import DataKind, DataMount
from gary.volumes.replication.snapshots import Store

if TYPE_CHECKING:
    from gary.protocol.replies.common import Fields

MEASURING_S: Final = 5.0
BUSY_WAIT_S: Final = 5.0
POLL_S: Final = 0.2


async def answer(here: CommandedNode, command: Command) -> Fields:
    asked = read(DataQuestion, command["data"], "data", bounded=True)
    search = _Search(here, command["salt"], command["except"], asked.sought)
    until = here.clock.now + BUSY_WAIT_S
    while search.is_busy():
        if here.clock.now > until:
            return asdict(DataReport(is_busy=True))
        await here.tasks.sleep(POLL_S)
    report = await search.report(measures=asked.measures)
    return asdict(replace(report, similar=tuple(await search.similar(set(asked.similar)))))


class _Search:
    def __init__(self, here: CommandedNode, salt: str, own: str, sought: Sequence[Sought]) -> None:
        self._node = here
        self._salt = salt
        self._own = own
        self._sought = sought
        self._policy = here.advertising.room().policy
        self._names: dict[DeploymentId, str] | None = None

    def is_busy(self) -> bool:
        """Whether an export of the data is running."""
        return any(self._node.replicator.is_changing(saved.store.deployment) for saved, _, _ in self._groups())

    async def report(self, *, measures: bool) -> DataReport:
        groups, anonymous = list(self._groups()), await self._anonymous()
        volumes = {each.word for each in self._sought if not each.trail}
        volumes.update(self._hash(name) for names in anonymous.values() for name in names)
        trails = tuple(HashedPath(each.trail, 0) for each in self._sought if each.trail)
        paths = Search(self._salt, trails, self._policy)
        with ExitStack() as reserved:
            stores = await self._opened((saved for saved, _, _ in groups), reserved) if measures else {}
            found = await self._node.tasks.io(InspectData(paths, frozenset(volumes), stores, MEASURING_S * measures))
        filled = {item: [*filter(None, map(found.ordinary.get, names))] for item, names in anonymous.items()}
        return DataReport(
            tuple(self._ordinary(found)),
            tuple(self._claims()),
            tuple(self._stored(saved, item, name, found.stored.get(saved.store)) for saved, item, name in groups),
            tuple(Anonymous(item, _total(usages)) for item, usages in filled.items() if usages),
        )

    def _hash(self, word: str) -> str:
        return word and salted_hash(self._salt, word)

    def _may_tell(self, id: DeploymentId) -> bool:
        return self._hash(id) == self._own or not self._policy.forbids(Access.FOREIGN_RESOURCES)

    def _items(self, id: DeploymentId, name: str) -> list[int]:
        """Return the sought items that the deployment ``id`` calls ``name``."""
        word, alias = self._hash(name), self._hash(f"{id}/{name}")
        return [item for item, each in enumerate(self._sought) if word == each.word or alias in each.aliases]

    def _removed(self) -> list[DeploymentId]:
        here = self._node
        return [id for id in sorted({*here.retained_data.deployments, *here.tombstones}) if self._may_tell(id)]

    def _ordinary(self, found: InspectedData) -> Iterator[Ordinary]:
        for name, usage in sorted(found.ordinary.items()):
            until_s, user = self._node.data_uses.last(name)
            for item in self._items("", name) if name.startswith("/") or self._may_tell(usage.deployment) else ():
                yield Ordinary(item, replace(usage, deployment=self._hash(usage.deployment)), until_s, self._hash(user))

    def _claims(self) -> Iterator[Claim]:
        here = self._node
        for id in self._removed():
            for home in here.retained_data.of(id):
                claim = Claim(0, self._hash(id), index_of(home.slot), home.node or here.node, home.since, home.turn)
                yield from (replace(claim, item=item) for name in home.sources for item in self._items(id, name))
        for id in (id for id in sorted(here.deployments) if self._may_tell(id) and self._hash(id) != self._own):
            state = here.deployments[id].state.before_removal
            for slot, data in stored_data(state).items():
                claim = Claim(0, self._hash(id), index_of(slot), data.node, 0, 0, True, slot in replicated_slots(state))
                names = sorted(written_in_any_spec(state, (slot,)))
                yield from (replace(claim, item=item) for name in names for item in self._items("", name))

    def _groups(self) -> Iterator[tuple[SavedGroup, int, str]]:
        """Yield the groups of removed applications that have ever had a sought item, with that item and its name."""
        here = self._node
        # This node may only have left a deployment that still runs.
        for id in (id for id in self._removed() if id in here.tombstones or not here.cluster.responsible(id)):
            for saved in here.replicator.removed_groups(id).values():
                homes = (home for home in here.retained_data.of(id) if home.slot in (saved.store.name, *saved.slots))
                names = saved.owned or sorted({source for home in homes for source in home.sources})
                yield from ((saved, item, name) for name in names for item in self._items(id, name))

    async def _opened(self, groups: Iterable[SavedGroup], reserved: ExitStack) -> dict[Store, str]:
        """Return the paths of the stores, which stay mounted while they are ``reserved``."""
        paths = {}
        for store in sorted({saved.store for saved in groups if saved.has_store and saved.voter.is_home}):
            reserved.enter_context(self._node.replicator.images.reading(store.deployment))
            with self._node.replicator.changing(store.deployment):
                paths[store] = (await self._node.tasks.io(OpenStore(store))).path
        return paths

    def _stored(self, saved: SavedGroup, item: int, name: str, entries: Mapping[DataMount, DataUsage] | None) -> Stored:
        store, record, is_ready = saved.store, encode_record(saved.voter.record), saved.stage is LiveStage.READY
        usages = [
            usage
            for mount, usage in (entries or {}).items()
            if is_within(name, anonymous_volumes_of(mount.slot) if mount.kind is DataKind.ANONYMOUS else mount.name)
            or mount.name == f"{store.application}_{name}"
        ]
        has_data = saved.has_store and (entries is None or bool(usages) or not is_ready)
        owner, index, is_importing = (
            self._hash(store.deployment),
            index_of(store.name),
            saved.stage is LiveStage.IMPORTING,
        )
        application = "" if owner == self._own else store.application
        return Stored(item, owner, index, application, store.group, record, has_data, is_importing, _total(usages))

    async def _anonymous(self) -> dict[int, list[str]]:
        """Return the volumes of the removed application's slots on this host, unless one of them is sought."""
        here, found = self._node, dict[int, list[str]]()
        for id in self._removed():
            for slot in (home.slot for home in here.retained_data.of(id) if not home.node):
                if items := self._items(id, anonymous_volumes_of(slot)):
                    volumes = (each for some in (await here.volumes.look()).found.values() for each in some)
                    labelled = ((each.name, each.labels) for each in volumes if each.is_anonymous and each.labels)
                    names = [name for name, labels in labelled if (labels.deployment, labels.slot) == (id, slot)]
                    found |= {} if any(self._items("", name) for name in names) else {items[0]: names}
        return found

    async def similar(self, words: set[str]) -> list[Similar]:
        """``words``: the hashes of a service's name, followed by ``:KEY`` of a volume or by the end of a path."""
        here, found = self._node, list[Similar]()
        for id in (id for id in self._removed() if self._hash(id) != self._own and not here.cluster.responsible(id)):
            homes = [home for home in here.retained_data.of(id) if not home.node]
            sources = index_by_suffix(homes, self._salt)
            sources |= {self._hash(f"{service_of(home.slot)}:{key}"): key for home in homes for key in home.sources}
            if matching := sorted(words & sources.keys()):
                name = await self._name_of(id)
                found += [
                    Similar(word, name, source if source.startswith("/") else f"{name}_{source}")
                    for word in matching
                    if (source := sources[word]).startswith("/") or name
                ]
            found += self._nested({source for home in homes for source in home.sources}) if words else ()
        return found

    def _nested(self, sources: Iterable[str]) -> Iterator[Similar]:
        """Yield the paths that are inside or around a sought one."""
        for path in sorted(source for source in sources if source.startswith("/")):
            word, parents = self._hash(path), trail(self._salt, path)[:-1]
            yield from (Similar(s.word, "", path) for s in self._sought if s.word in parents or word in s.trail[:-1])

    async def _name_of(self, id: DeploymentId) -> str:
        """Return the name of a removed application, if one of its stores or volumes still tells it."""
        here = self._node
        if stores := [saved.store for saved in here.replicator.removed_groups(id).values() if saved.has_store]:
            return stores[0].application
        if self._names is None:
            volumes = [each for some in (await here.volumes.look()).found.values() for each in some]
            unused = (each for each in volumes if each.application and not each.in_use)
            self._names = {each.labels.deployment: each.application for each in unused if each.labels}
            live = {each.name for each in here.deployments.values() if each.id not in here.tombstones}
            others = {name for each in volumes for name, _ in splits_of(each.name)} - {*live, *self._names.values()}
            self._names |= {here.enrolment.id_of(name): name for name in others}  # This hash is slow.
        return self._names.get(id, "")


def _total(usages: Sequence[DataUsage]) -> DataUsage:
    return DataUsage(
        sum(each.size_bytes for each in usages),
        max((each.written_s for each in usages), default=0.0),
        max((each.changed_s for each in usages), default=0.0),
        bool(usages) and all(each.is_complete for each in usages),
    )
