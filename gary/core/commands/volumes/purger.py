"""Delete the data of an application after ``gary remove --volumes``, and have all other hosts do that.

A ``Purge`` names the instances of the application, never just its name. This is why it deletes no later deploy's data:

1. A host deletes only if the purge names every instance in which the host has taken part since its last purge. It
   knows those from its document and containers, and from a record that it stores with the deletion of a document.
2. From when it has stored the purge until it has finished, a host takes part in no instance of that name.

So a purge may arrive at any time, and more than once. A third rule keeps the old data out of a later deploy: nodes
exchange nothing about that name with a host that has yet to finish (``Node.awaits_purge``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import wait_for_first_listing
from gary.core.commands.replication.stores import delete_store
from gary.core.deployments.documents.membership_proofs import digest
from gary.core.io.purge_requests import CreatedData, DeleteCreatedData, ListCreatedData
from gary.core.io.snapshot_requests import ListStores, RemoveStore, anonymous_volumes_of
from gary.core.replication.failover.records import SavedGroup
from gary.core.storage.tombstones import Purge
from gary.core.tasks import Future, TaskFailed, wait_for
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId
from gary.protocol import operations as ops
from gary.runtime.base import volume_names
from gary.spec.host_data import APPLICATIONS_DIRECTORY, application_directory, is_within, source_of
from gossip.backoff import Backoff

if TYPE_CHECKING:
    from gary.volumes.replication.snapshots import ListedStore

RETRY = Backoff(0.25, 30.0)
ANSWER_WAIT_S = 10.0
REPORT_AFTER_S = 10.0
"""Earlier failures are normal: containers, staging areas and holds are still being removed."""


@dataclass(frozen=True, slots=True)
class HostData:
    """What an application has on this host. ``kept`` has the reason for each volume or directory that stays."""

    created: list[CreatedData]
    kept: dict[str, str]
    stores: list[ListedStore]
    groups: list[SavedGroup]


def is_own(name: str, application: str) -> bool:
    """Whether Gary has chosen this name of a volume or path. Others may know one that the Compose file has chosen."""
    is_named = name.startswith((f"{application}_", anonymous_volumes_of("")))
    return is_named or is_within(name, application_directory(application))


def stored_names(groups: Iterable[SavedGroup], *, is_exported: bool = False) -> list[str]:
    """Return the volumes and paths that are in the groups' stores, or else those that were put back in their place."""
    chosen = (group for group in groups if group.voter.record.is_ended == is_exported)
    return sorted({name for group in chosen for name in group.owned or group.sources or ()})


async def find_data(here: CommandedNode, id: DeploymentId) -> HostData:
    """Raises ``TaskFailed``."""
    listed = await here.tasks.io(ListCreatedData(id))
    created = [each for each in listed if not each.name.startswith("/") or here.enrolment.id_of(each.application) == id]
    stores = [each for each in await here.tasks.io(ListStores()) if each.store.deployment == id]
    running = (group.local.saved for group in here.replicator.groups(id).values())
    kept = {each.name: reason for each in created for reason in _reasons_to_keep(here, id, each)}
    return HostData(created, kept, stores, [*running, *here.replicator.removed_groups(id).values()])


def _reasons_to_keep(here: CommandedNode, id: DeploymentId, data: CreatedData) -> Iterator[str]:
    used = {
        name
        for other in here.deployments.values()
        for service in (other.state.before_removal.services.values() if other.id != id else ())
        for name in (*volume_names(other.name, service), *map(source_of, service.mounts))
    }
    retained = (here.retained_data.of(other) for other in here.retained_data.deployments if other != id)
    used.update(source for homes in retained for home in homes for source in home.sources)
    if data.user or any(is_within(name, data.name) for name in used):
        yield "another application or container uses it"
    if data.has_driver:
        yield "it has a driver or driver options"
    if not (data.is_anonymous or is_own(data.name, data.application)):
        yield "the Compose file gives it a name of its own"
    if any(data.name in home.sources for home in here.retained_data.of(id)) and not data.name.startswith("/"):
        yield "the Compose file names it"


def instances_here(here: CommandedNode, id: DeploymentId) -> set[str]:
    """Return the digests of the instances to which this host's data may belong."""
    running = {digest(each.labels.generation.partition(".")[0]) for each in here.engines.containers(id)}
    return running | here.data_owners(id)[0]


class Purger:
    """Works on the stored purges, with one task for each live host that has yet to finish one."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._pauses: dict[NodeId, Future[float]] = {}
        """The hosts that have a task, each with its latest pause."""
        self._reported: dict[DeploymentId, str] = {}
        self._finished: dict[DeploymentId, set[NodeId]] = {}
        """The other hosts that have carried out each unfinished purge at this node's request."""

    def advance(self) -> None:
        here = self._node
        for node in sorted({node for purge in here.tombstones.purges.values() for node in purge.hosts}):
            if node in here.cluster.left or node in here.cluster.expelled:
                for id in self._due(node):
                    here.persist([here.tombstones.end_purge(id, node)])
            elif node in self._pauses:
                self._pauses[node].set()
            elif node in here.cluster.alive:
                self._pauses[node] = Future()
                here.tasks.start(self._serve(node))

    def _due(self, node: NodeId) -> list[DeploymentId]:
        return sorted(id for id, purge in self._node.tombstones.purges.items() if node in purge.hosts)

    async def _serve(self, node: NodeId) -> None:
        here, pause_s, began_at = self._node, 0.0, self._node.clock.now
        while node in here.cluster.alive and (due := self._due(node)):
            for id in (id for id in due if id in here.tombstones.purges):
                purge = here.tombstones.purges[id]
                try:
                    await (self._delete(id, purge) if node == here.node else self._ask(node, id, purge))
                except CommandError as error:
                    if node != here.node:
                        here.notify_removed(node, id)  # It may still have the document.
                    elif here.clock.now > began_at + REPORT_AFTER_S and self._reported.get(id) != error.message:
                        self._reported[id] = error.message
                        here.events.tell(
                            "volumes", f"cannot delete the data of deployment {id[:8]} yet: {error.message}"
                        )
                else:
                    self._reported.pop(id, None)
                    if (current := here.tombstones.purges.get(id)) and current.instances == purge.instances:
                        here.persist([here.tombstones.end_purge(id, node)])
                        here.evaluate(id)
                        self._finished.setdefault(id, set()).update({node} - {here.node})
            if self._due(node):
                pause = self._pauses[node] = here.tasks.sleep(pause_s := RETRY.after(pause_s))
                await pause
        del self._pauses[node]
        self._finished = {id: hosts for id, hosts in self._finished.items() if id in here.tombstones.purges}
        self._announce_loss(node)

    def _announce_loss(self, node: NodeId) -> None:
        """Repeat the purges that ``node`` has not finished on the hosts that were asked before it was known to be down.

        Otherwise they would let it into a later deploy, with its old document and data.
        """
        here = self._node
        if uninformed := {id: hosts for id in self._due(node) if (hosts := self._finished.pop(id, None))}:
            here.persist([here.tombstones.add_purge(id, Purge(hosts=frozenset(uninformed[id]))) for id in uninformed])
            self.advance()

    async def _ask(self, node: NodeId, id: DeploymentId, purge: Purge) -> None:
        """The host also learns which hosts are down, so that any node can tell those when they return."""
        here = self._node
        down = sorted(each for each in purge.hosts if each not in here.cluster.alive)
        arguments = {"id": id, "instances": sorted(purge.instances), "spared": sorted(purge.spared), "hosts": down}
        await here.tasks.call(node, ops.PURGE_HOST, arguments, ANSWER_WAIT_S)

    async def _delete(self, id: DeploymentId, purge: Purge) -> None:
        here = self._node
        await wait_for(here.persist, [])  # The purge must be on disk, or a restart could leave half of the data.
        await wait_for_first_listing(here)
        if not instances_here(here, id) <= purge.instances:
            return
        if id in here.deployments:
            raise TaskFailed("the application is still being removed")
        here.forget_purged_data(id, lambda name: is_outside(name) or salted_hash(id, name) in purge.spared)
        if here.engines.containers(id) or here.engines.away() or here.replicator.is_changing(id):
            raise TaskFailed("its containers may still be running, or a command is using its data")
        found = await find_data(here, id)
        spared = {
            group.store.group
            for group in found.groups
            for name in (stored_names([group]) if group.voter.is_home else ())
            if not is_own(name, group.store.application) or salted_hash(id, name) in purge.spared
        }
        for each in (each for each in found.stores if each.store.group not in spared):
            await (here.tasks.io(RemoveStore(each.store)) if each.is_set_aside else delete_store(here, each.store))
        here.replicator.forget_removed(id, spared)
        deleted = (each for each in found.created if each.name not in found.kept)
        if names := tuple(each.name for each in deleted if salted_hash(id, each.name) not in purge.spared):
            await here.tasks.io(DeleteCreatedData(id, names))
        here.persist([here.tombstones.note_uses(id, (), here.data_owners(id)[1])])
        if names or found.stores:
            here.events.tell("volumes", f"deleted the data of the removed deployment {id[:8]}")


def is_outside(source: str) -> bool:
    return source.startswith("/") and not is_within(source, APPLICATIONS_DIRECTORY)
