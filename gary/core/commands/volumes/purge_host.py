"""One host's part in ``gary remove --volumes``. Every host gets these requests, so they have no names (rule 2)."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volume_names import splits_of, store_name
from gary.core.commands.volumes.purger import (
    ANSWER_WAIT_S,
    HostData,
    find_data,
    instances_here,
    is_outside,
    stored_names,
)
from gary.core.deployments.documents.membership_proofs import digest
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import all_copies
from gary.core.storage.tombstones import Purge
from gary.core.tasks import TaskFailed, wait_for
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, is_node_id
from gary.spec.host_data import source_of, written_data

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty
    from gary.protocol.replies.volumes import OwnDataReply

EXPECTED_S = 60.0
NOT_CREATED = "Gary has not created it for this application"
POLL_S = 0.1
PURGES_MAX = 4096
"""How many purges may wait for hosts that are down."""


async def report(here: CommandedNode, command: Command) -> OwnDataReply:
    """Reply with the application's data on this host. Only a node whose ``proof`` shows its name gets any names.

    ``soon``: its purge is about to begin.
    """
    id, asker = command["id"], command.asker or here.node
    if command["soon"] and id in here.deployments:
        here.tombstones.expected[id] = here.clock.now + EXPECTED_S
    found = await find_data(here, id)
    applications = {*(each.application for each in found.created), *(each.store.application for each in found.groups)}
    applications.update(each.store.application for each in found.stores)
    kept = found.kept | await _other_data(here, id, found, applications)
    if any(salted_hash(asker, name) != command["proof"] for name in applications):
        raise CommandError(ErrorCode.REFUSED, "the request does not show the name of the application")
    stores = (store_name(each.store.application, each.store.group) for each in found.stores)
    living = map(digest, here.deployments[id].state.instances) if id in here.deployments else ()
    return {
        "names": [*(each.name for each in found.created if each.name not in found.kept), *stores],
        "kept": kept,
        "replicated": stored_names(found.groups),
        "exported": stored_names(found.groups, is_exported=True),
        "instances": sorted(instances_here(here, id).difference(living)),
        "creator": salted_hash(id, " ".join(sorted(here.data_owners(id)[1]))),
        "is_deployed": held(here, id) is not None,
        "is_busy": id in here.deployments or here.is_purging(id),
    }


async def _other_data(here: CommandedNode, id: DeploymentId, found: HostData, applications: set[str]) -> dict[str, str]:
    """Return why the application's data stays that Gary has not created. Add the name that it reveals."""
    state = here.deployments[id].state.before_removal if id in here.deployments else State()
    homes = (home for home in (*all_copies(state), *here.retained_data.of(id)) if home.node in ("", here.node))
    sources = {source for home in homes for source in home.sources}
    running = (state.service(each.slot) for each in state.promises_of(here.node))
    sources.update(source_of(mount) for service in filter(None, running) for mount in written_data(service))
    if not sources:
        return {}
    own = {*(each.name for each in found.created), *stored_names(found.groups)}
    present = own.union(each.name for some in (await here.volumes.look()).found.values() for each in some)
    prefixes = {prefix for name in present for prefix, key in splits_of(name) if key in sources}
    if not applications:  # Each name takes a slow hash, and many applications may have a volume with the same key.
        candidates = filter(None, (state.name, *sorted(prefixes)))
        applications.update(islice((each for each in candidates if here.enrolment.id_of(each) == id), 1))
    prefix = f"{min(applications, default='')}_"
    names = {prefix + each if prefix + each in present else each for each in sources} - own
    kept = {name: NOT_CREATED if name in present else "it is a bind mount" for name in sorted(names)}
    kept = {name: reason for name, reason in kept.items() if name in present or is_outside(name)}
    # Without the application's name, this host cannot check the proof.
    return kept if applications or not kept else {"data outside the application's volumes": NOT_CREATED}


async def accept(here: CommandedNode, command: Command) -> Empty:
    """Store the purge, and reply once this host has finished it."""
    id, until = command["id"], here.clock.now + ANSWER_WAIT_S / 2
    instances, spared = frozenset(command["instances"]), frozenset(command["spared"])
    hosts = frozenset(filter(is_node_id, command["hosts"])) - {here.node}
    check_room(here, id)
    if instances_here(here, id) <= instances:
        here.tombstones.expected[id] = here.clock.now + EXPECTED_S
        if held(here, id) is not None:  # Only a member can tell it that the application is removed.
            raise TaskFailed("the application is still deployed here")
        hosts |= {here.node}
    await begin(here, id, Purge(instances, spared, hosts))
    while (purge := here.tombstones.purges.get(id)) and here.node in purge.hosts:
        if here.clock.now > until:
            raise TaskFailed("the data is still being deleted")
        await here.tasks.sleep(POLL_S)
    return {}


def check_room(here: CommandedNode, id: DeploymentId) -> None:
    if id not in here.tombstones.purges and len(here.tombstones.purges) >= PURGES_MAX:
        message = f"cannot remove more volumes: those of {PURGES_MAX} applications wait for hosts that are down"
        raise CommandError(ErrorCode.REFUSED, message, "bring those hosts back, or run 'gary expel NODE'")


async def begin(here: CommandedNode, id: DeploymentId, purge: Purge) -> None:
    written = wait_for(here.persist, [here.tombstones.add_purge(id, purge)])
    here.tombstones.expected.pop(id, None)
    here.advance_purges()
    await written
