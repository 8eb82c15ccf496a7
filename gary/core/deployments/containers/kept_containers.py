"""Keep a slot's container through ``gary restart``, ``gary stop`` and a backup, with its files, logs and volumes.

The promise names the run that the command ends (``Promise.old_run``), so a restarted agent knows it too. While that run
lasts, the supervisor sees an outdated container, which it drains and stops. Afterwards it sees one that is only
created. So the exit counts neither as a failure nor as a completion, and the next start reuses the container.

A stopped slot has a withdrawn promise, and the supervisor does not see its container at all. The container stays until
the slot starts, here if possible. It is removed once the slot runs elsewhere, is not wanted, or its data changes place.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.scheduled_runs import is_scheduled, open_run
from gary.core.deployments.networks.attachments import NetworkAttachments, network_attachments
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import is_believed_healthy, is_wanted, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.home_nodes import home_of
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.runtime.base import Container, ContainerState

STOPPED_FOR_BACKUP = "stopped for a backup"
_OUTDATED = "old run"
"""Takes the place of a container's fingerprint, and matches no service."""


def run_mark(container: Container) -> str:
    """Return the value of ``Promise.old_run`` for the container's latest run: the wiring of its sidecars."""
    return NetworkAttachments(owner=container).label


def keepers(state: State, slot: Slot) -> frozenset[NodeId]:
    """Return the nodes that have the container of ``slot`` since it was stopped."""
    withdrawn = (each for each in state.by_slot.get(slot, ()) if each.state is PromiseState.WITHDRAWN)
    return frozenset(each.node for each in withdrawn if each.old_run and not state.is_gone(each.node))


class KeptContainers:
    """The containers of one deployment that this node keeps. ``stopped``: the container id of each stopped slot."""

    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self.stopped: dict[Slot, str] = {}
        self._id = id
        self._node = here

    def is_in_use(self, state: State) -> bool:
        """Whether a service of the deployment has been stopped or restarted, also by a backup."""
        return bool(self.stopped or state.stopped_services or [each for each in state.promises if each.old_run])

    def observe(self, state: State, view: ClusterView, displaced: Collection[Slot]) -> None:
        """Decide which stopped slots keep their containers. ``displaced``: the slots whose data is changing place."""
        containers, self.stopped = self._node.engines.containers(self._id), {}
        for container in sorted(containers, key=lambda each: (each.state is ContainerState.RUNNING, each.started_at_s)):
            own = state.promise(self._node.node, container.labels.slot)
            is_withdrawn = own is not None and own.state is PromiseState.WITHDRAWN
            if own and is_withdrawn and own.slot not in displaced and self._may_keep(state, view, own):
                self.stopped[own.slot] = container.id

    def _may_keep(self, state: State, view: ClusterView, own: Promise) -> bool:
        slot = own.slot
        if not (service_of(slot) in state.stopped_services or (own.old_run and is_wanted(state, view, slot))):
            return False
        if self._node.advertising.is_leaving or own.generation.instance in state.removed:
            return False
        if home_of(state, slot) not in ("", own.node) or state.data.is_superseded(own):
            return False
        later = (each for each in state.by_slot[slot] if each.claim > own.claim)
        if any(each.old_run or each.state is not PromiseState.WITHDRAWN for each in later):
            return False
        return not any(is_believed_healthy(each, view) for each in live_promises(state, view, slot))

    def is_at_rest(self, container: Container) -> bool:
        """Whether ``container`` belongs to a stopped slot, and nothing is left to do about it."""
        return self.stopped.get(container.labels.slot) == container.id and container.state is not ContainerState.RUNNING

    def as_supervised(self, state: State, containers: Iterable[Container]) -> Iterator[Container]:
        """Yield the listed ``containers`` as the supervisor must see them."""
        for container in containers:
            own = state.promise(self._node.node, container.labels.slot)
            if self.is_at_rest(container):
                continue
            if own is None or not self._is_old_run(own, container) or own.state is PromiseState.WITHDRAWN:
                yield container
            elif container.state is ContainerState.RUNNING:
                yield replace(container, labels=replace(container.labels, fingerprint=_OUTDATED))
            elif is_scheduled(state, own) and open_run(state, own.node, own.slot) is None:
                yield container  # The next run gets a new one.
            else:
                created = ContainerState.CREATED
                yield replace(container, state=created, exit_code=None, reason="", is_stopped_by_hand=False)

    def outlasts_stop(self, container: Container) -> bool:
        """Whether a container that the supervisor stops must not be removed."""
        is_kept = self.stopped.get(container.labels.slot) == container.id
        return container.state is ContainerState.RUNNING and (is_kept or container.labels.fingerprint == _OUTDATED)

    def awaits_start(self, promise: Promise) -> bool:
        """Whether the promised slot has only a container whose old run is over."""
        present = [each for each in self._node.engines.containers(self._id) if each.labels.slot == promise.slot]
        over = (self._is_old_run(promise, each) and each.state is not ContainerState.RUNNING for each in present)
        return bool(present) and all(over)

    def _is_old_run(self, promise: Promise, container: Container) -> bool:
        return promise.old_run != "" and promise.old_run == run_mark(container)

    # Promises

    def withdrawal(self, state: State, stated: Promise, container: Container | None) -> Promise:
        """Return the promise to write for a slot that this node gives up. ``container`` is the promised one."""
        if service_of(stated.slot) not in state.stopped_services:
            return replace(stated, old_run="")
        return stated if container is None else replace(stated, old_run=run_mark(container))

    def with_owner(self, state: State, stated: Promise, container: Container) -> Promise:
        """Restart a sidecar that is in a namespace of an earlier run of its owner. Otherwise it would be replaced."""
        service = state.versions.promised(stated)
        if service is None or not container.network_owner:
            return stated
        attached = network_attachments(self._id, self._node, state, stated.slot, service)
        if attached.owner is None or attached.owner.id != container.network_owner or not attached.outdates(container):
            return stated
        if not attached.has_networks_of(container):
            return stated
        return replace(stated, old_run=run_mark(container), wiring=attached.label)

    def update_marks(self, state: State, draft: Draft) -> None:
        """Make this node's withdrawn promises name the containers that it keeps, and no others."""
        engines, node = self._node.engines, self._node.node
        marked = [each for each in state.promises if (each.old_run or each.slot in self.stopped) and each.node == node]
        for own in (each for each in marked if each.state is PromiseState.WITHDRAWN):
            kept = (each for each in engines.containers(self._id) if each.id == self.stopped.get(own.slot))
            mark, service = next(map(run_mark, kept), ""), state.versions.promised(own)
            is_unknown = service is not None and engines.away_since(engines.runtime_for(service)) is not None
            if mark != own.old_run and not is_unknown:
                draft.promise(replace(own, old_run=mark))
