"""Keep the default hostname of a slot with data, because programs such as MongoDB and RabbitMQ store it there. No IO.

Each new container of the slot gets the hostname that the document records. The record comes from one of these:

- The slot's container. What it has is always right, so an upgrade restarts nothing.
- A take-over, a restore, or the records of a removed deployment (``retained_data``).
- The node that claims a slot without a record. If the slot has run, the node derives the name of its last
  container. A new slot gets a name without a node in it, such as ``shop-db-1``.
"""

from __future__ import annotations

from collections.abc import Container as SetOf
from collections.abc import Mapping

from gary import spec as specs
from gary.core.deployments.containers.container_names import compose_name, container_name
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import all_copies, stored_data
from gary.core.deployments.volumes.home_nodes import works_with_data
from gary.core.deployments.volumes.hostname_records import ASSUMED, HostnameRecord
from gary.model.identity import NodeId, Slot
from gary.network.base import default_host_name
from gary.runtime.base import Container
from gary.spec.hostnames import has_default_hostname, is_hostname


def assume_hostname(state: State, node: NodeId, slot: Slot, draft: Draft) -> None:
    """Record a hostname for a slot that ``node`` claims, if it has data and no record."""
    service = state.service(slot)
    if service is None or not has_default_hostname(service) or slot in state.hostnames:
        return
    homes = {home.node for home in all_copies(state) if home.slot == slot}
    ran = [promise for promise in state.by_slot.get(slot, ()) if promise.once_healthy or promise.node in homes]
    home = stored_data(state).get(slot) if state.data.has_data(slot) else None
    last = max(ran, key=lambda promise: (home is not None and promise.node == home.node, promise.claim), default=None)
    if not works_with_data(state, slot, service, {slot} if last is not None and last.has_anonymous_data else ()):
        return
    if last is not None:
        name = container_name(state.name, slot, last.node, specs.fingerprint(state.versions.promised(last) or service))
    elif home is not None:
        name = container_name(state.name, slot, home.node, specs.fingerprint(service))
    elif state.data.has_data(slot):
        name = compose_name(state.name, slot)
    else:
        return  # Without a home record, nothing tells whether the slot has left data on this host.
    draft.record_hostname(HostnameRecord(node, slot, ASSUMED, default_host_name(name)))


def follow_hostname(state: State, promise: Promise, container: Container, anonymous: SetOf[Slot], draft: Draft) -> None:
    """Record the hostname of the promised ``container``, unless the document has it or the slot runs elsewhere.

    ``anonymous``: the slots with anonymous volumes on this host.
    """
    slot, service = promise.slot, state.versions.promised(promise)
    if service is None or container.hostname == state.hostname_of(slot):
        return
    is_winner = state.active_promises[slot][0] is promise and not state.data.is_superseded(promise)
    is_kept = slot in state.hostnames or works_with_data(state, slot, service, anonymous)
    if is_winner and is_kept and has_default_hostname(service) and is_hostname(container.hostname):
        set_hostnames(state, promise.node, {slot: container.hostname}, draft)


def set_hostnames(state: State, node: NodeId, hostnames: Mapping[Slot, str], draft: Draft) -> None:
    """Record ``hostnames`` in place of the present ones."""
    for slot, name in sorted(hostnames.items()):
        present = state.hostnames.get(slot)
        draft.record_hostname(HostnameRecord(node, slot, 1 + (ASSUMED if present is None else present.turn), name))
