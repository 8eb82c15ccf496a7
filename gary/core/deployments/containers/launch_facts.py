"""Gather what the rules of ``obstacles`` know about a container. Facts describe one moment, so nothing keeps them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Protocol

from gary.core.deployments.containers.dependency_outages import DependencyOutages
from gary.core.deployments.containers.reconciler import Containers
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.attachments import (
    NetworkAttachments,
    lack_of_address,
    network_attachments,
    reason_to_decline,
)
from gary.core.deployments.networks.renumbering import Renumbering
from gary.core.deployments.node_interface import MemberNode, MissingContent
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.slot_needs import files_of
from gary.core.deployments.volumes.data_check import missing_data
from gary.model.identity import DeploymentId, Slot
from gary.model.reasons import Reason
from gary.runtime.base import ContainerState
from gary.spec import Service
from gary.spec.host_needs import Need, address_needs, host_needs


class SlotQueries(Protocol):
    """What the facts need of ``LocalSlots``."""

    dependencies: DependencyOutages

    @property
    def take_over_error(self) -> str: ...

    def containers(self) -> Containers: ...

    def reasons_to_pause(self, state: State) -> Mapping[Slot, str]: ...


class FactSource:
    """Has the facts of one deployment. ``ran_on_hold``: the slots that were running while this node was on hold."""

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        sync: DocumentSync,
        renumbering: Renumbering,
        view: Callable[[], ClusterView],
        slots: SlotQueries,
    ) -> None:
        self.id = id
        self.here = here
        self.sync = sync
        self.renumbering = renumbering
        self.view = view
        self.slots = slots
        self.ran_on_hold: set[Slot] = set()

    def observe(self, containers: Containers) -> None:
        """Note the slots that run although this node may be outdated. They may start again."""
        if self.here.is_on_hold:
            present = (container for each in containers.values() for container in each)
            self.ran_on_hold.update(c.labels.slot for c in present if c.state is ContainerState.RUNNING)

    def about(self, state: State, slot: Slot, service: Service, view: ClusterView | None = None) -> LaunchFacts:
        """Return the facts about a container of ``service`` on ``slot``. Pass ``view`` if it is at hand."""
        facts = LaunchFacts(self, state, slot, service)
        if view is not None:
            facts.view = view
        return facts


class LaunchFacts:
    """The facts about one container, each read when a rule first needs it. A text is empty if nothing is wrong.

    ``service``: the version that the container runs, which may be newer than the promised one.
    """

    def __init__(self, source: FactSource, state: State, slot: Slot, service: Service) -> None:
        self._source = source
        self.id = source.id
        self.here = source.here
        self.state = state
        self.slot = slot
        self.service = service

    @cached_property
    def view(self) -> ClusterView:
        return self._source.view()

    @cached_property
    def own(self) -> Promise:
        """This node's promise for the slot. A one-off container has none."""
        own = self.state.promise(self.here.node, self.slot)
        assert own is not None
        return own

    @cached_property
    def attached(self) -> NetworkAttachments:
        return network_attachments(self.id, self.here, self.state, self.slot, self.service)

    @cached_property
    def runtime(self) -> str | None:
        return self.here.engines.runtime_for(self.service)

    @cached_property
    def is_engine_down(self) -> bool:
        return self.here.engines.away_since(self.runtime) is not None

    @cached_property
    def is_on_hold(self) -> bool:
        return self.here.is_on_hold

    @cached_property
    def ran_on_hold(self) -> bool:
        return self.slot in self._source.ran_on_hold

    @cached_property
    def is_expelled(self) -> bool:
        return self.here.is_expelled

    @cached_property
    def is_synced_with_all(self) -> bool:
        return self._source.sync.is_synced_with_all

    @cached_property
    def is_paused(self) -> bool:
        return self.slot in self._source.slots.reasons_to_pause(self.state)

    @cached_property
    def objection(self) -> Reason:
        """Why this host cannot run or connect the container."""
        return reason_to_decline(self.id, self.here, self.state, self.service, is_bound=True)

    @cached_property
    def missing_address(self) -> str:
        """Why this host cannot publish the container's ports."""
        lack = self.here.inventory.lack(self.here.node, sorted(address_needs(self.service)))
        return lack.refusal if lack else ""

    @cached_property
    def has_unchecked_address(self) -> bool:
        return self.here.inventory.is_unasked(self.here.node, address_needs(self.service))

    @cached_property
    def added_files(self) -> list[Need]:
        """The files that this version needs, and the promised one does not."""
        promised = self.state.versions.promised(self.own)
        return [need for need in files_of(self.state, self.slot) if promised and need not in host_needs(promised)]

    @cached_property
    def missing_files(self) -> str:
        lack = self.here.inventory.lack(self.here.node, self.added_files)
        return lack.refusal if lack else ""

    @cached_property
    def has_unchecked_files(self) -> bool:
        inventory = self.here.inventory
        empty = [need for need in self.added_files if inventory.answer(self.here.node, need) is False]
        is_unasked = inventory.is_unasked(self.here.node, self.added_files)
        return is_unasked or (bool(empty) and any(inventory.is_unasked(node, empty) for node in self.view.alive))

    @cached_property
    def range_conflict(self) -> str:
        return self._source.renumbering.obstacle(self.state, self.service)

    @cached_property
    def lack_of_address(self) -> Reason:
        return lack_of_address(self.id, self.here, self.state, self.slot, self.service)

    @cached_property
    def take_over_error(self) -> str:
        return self._source.slots.take_over_error

    @cached_property
    def returning_dependency(self) -> str:
        return self._source.slots.dependencies.awaited(self.state, self.view, self.own)

    @cached_property
    def missing_content(self) -> MissingContent | None:
        return self.here.supply.lack(self.id, self.service)

    @cached_property
    def missing_data(self) -> MissingContent | None:
        return missing_data(self.here, self.id, self.state, self.slot, self.service)

    def containers(self) -> Containers:
        return self._source.slots.containers()
