"""The part of ``gary volumes`` that lists and removes this host's stores of replicated data."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.core.commands.command import failing_as
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volume_names import store_name
from gary.core.io.snapshot_requests import DeleteSnapshots, DiscardLiveData, ListStores, OpenStore, RemoveStore
from gary.core.replication.failover import stages
from gary.core.tasks import TaskFailed, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.text.shell_commands import shell_command
from gary.volumes.replication.snapshots import ListedStore, Store

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import StoreList, StoreRow

_NAME = re.compile(r".+@[0-9a-f]{8}")
"""Matches the name of a store. No volume has ``@`` in its name."""


def is_store_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


async def list_stores(here: CommandedNode) -> StoreList:
    """Return the fields that describe the stores in the response to ``gary volumes``."""
    try:
        return {"stores": [_row(here, each) for each in await here.tasks.io(ListStores())]}
    except TaskFailed as error:
        return {"stores": [], "stores_failure": error.message}


async def remove_store(here: CommandedNode, name: str) -> None:
    prefix = f"cannot remove {name}: "
    with failing_as(ErrorCode.CONFLICT, prefix):
        found = await here.tasks.io(ListStores())
        store = next((each.store for each in found if _name(each.store) == name), None)
        if store is None:
            message = f"{prefix}this host has no such replicated data"
            raise CommandError(ErrorCode.NOT_FOUND, message, "'gary volumes' lists what it has")
        if any(each.store == store and each.is_set_aside for each in found):
            await here.tasks.io(RemoveStore(store))
            return
        if _is_needed(here, store):
            remove = shell_command("gary remove {}", store.application)
            hint = f"if the data is no longer needed, remove the application first: '{remove}'"
            raise CommandError(ErrorCode.CONFLICT, f"{prefix}it has the data of {store.application}/{store.name}", hint)
        await here.tasks.shield(delete_store(here, store))


async def delete_store(here: CommandedNode, store: Store) -> None:
    """Delete the store of a deployment that this node no longer has."""
    tasks, replicator = here.tasks, here.replicator
    with replicator.changing(store.deployment):
        if (saved := replicator.removed_groups(store.deployment).get(store.group)) is not None:
            written = wait_for(replicator.save_removed, stages.delete_store(saved))
            if saved.voter.live is not None:
                _forget_home(here, store, saved.slots)
            await written
        await tasks.io(OpenStore(store))
        contents = await tasks.io(DiscardLiveData(store))
        await tasks.io(DeleteSnapshots(store, tuple(snapshot.name for snapshot in contents.snapshots)))
        await tasks.io(RemoveStore(store))


def _forget_home(here: CommandedNode, store: Store, slots: Sequence[str]) -> None:
    """Stop advertising the data of ``slots``, so that the next deploy is not tied to this host."""
    for home in here.retained_data.of(store.deployment):
        for source in home.sources if not home.node and home.slot in slots else ():
            here.volume_is_gone(store.deployment, store.application, source)


def _is_needed(here: CommandedNode, store: Store) -> bool:
    return store.deployment in here.deployments or bool(here.engines.containers(store.deployment))


def _is_newest(here: CommandedNode, listed: ListedStore) -> bool:
    """Whether the store may have writes that no other host has, even while it is not mounted."""
    saved = here.replicator.removed_groups(listed.store.deployment).get(listed.store.group)
    is_last_home = saved is not None and saved.voter.record.home == here.node and not saved.voter.record.is_ended
    return listed.has_live_data or is_last_home


def _name(store: Store) -> str:
    return store_name(store.application, store.group)


def _row(here: CommandedNode, listed: ListedStore) -> StoreRow:
    store = listed.store
    group = here.replicator.groups(store.deployment).get(store.group)
    newest = max(listed.snapshots, key=lambda snapshot: snapshot.written_bytes, default=None)
    return {
        "name": _name(store),
        "deployment": store.application,
        "slot": store.name,
        "path": listed.path,
        "is_needed": _is_needed(here, store) and not listed.is_set_aside,
        "needed_by": [] if group is None or listed.is_set_aside else list(group.local.data_slots),
        "is_newest": _is_newest(here, listed),
        "is_set_aside": listed.is_set_aside,
        "has_live_data": listed.has_live_data if listed.is_mounted else None,
        "snapshots": len(listed.snapshots) if listed.is_mounted else None,
        "size_bytes": None if newest is None else newest.size_bytes,
        "image_bytes": listed.image_bytes or None,
    }
