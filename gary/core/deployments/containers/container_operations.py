"""Create, start and stop the containers of one deployment, and track the operations in progress."""

from __future__ import annotations

from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.containers.container_names import container_name, kept_hostname
from gary.core.deployments.containers.launch_facts import LaunchFacts
from gary.core.deployments.containers.launch_gate import Clearance
from gary.core.deployments.containers.reconciler import Stop
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.attachments import NetworkAttachments, network_attachments
from gary.core.deployments.node_interface import MemberNode
from gary.model.identity import DeploymentId, Generation, Slot, index_of, service_of
from gary.runtime.base import Container, ContainerState, Health, Labels, StartRequest
from gary.spec import Service
from gary.spec.host_data import written_data

DEFAULT_GRACE_S = 10.0


class ContainerOperations:
    """Sends container operations to this node's engines, and remembers which slots have one in progress."""

    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self.busy: set[Slot] = set()
        """Slots with an operation in progress."""
        self.newcomers: set[Slot] = set()
        """The slots from another node, and further ones of a large service. ``ReplicaMemory`` removes settled ones."""
        self.without_data: set[Slot] = set()
        """Stateful slots whose first container was created on this node, but has not been started yet."""
        self._preparing: dict[Slot, bool] = {}
        """The slots whose container is being created, and whether it is the first one of a stateful slot."""
        self._stopped: dict[Slot, tuple[str, float]] = {}
        """The id and start time of the container that this node, or a shutdown, last stopped on each slot.

        Its logs must not overwrite the saved logs of a real failure.
        """

    def start(self, cleared: Clearance) -> None:
        """Start a slot's promised container, and mark the slot as busy."""
        facts = cleared.facts
        self.busy.add(facts.slot)
        self.without_data.discard(facts.slot)
        request = self.request(facts, facts.own.generation)
        cleared.launch(self.as_oom_victim(request) if facts.slot in self.newcomers else request)

    def create(self, cleared: Clearance, *, is_first: bool) -> None:
        """Create a slot's container without starting it. ``is_first``: its home node must be recorded before that."""
        facts = cleared.facts
        self.busy.add(facts.slot)
        self._preparing[facts.slot] = is_first
        cleared.launch(self.request(facts, facts.own.generation), only_creates=True)

    def stop(self, state: State, stop: Stop) -> None:
        """Stop a container, and mark its slot as busy."""
        container, slot = stop.container, stop.container.labels.slot
        self.busy.add(slot)
        self.mark_stopped(container)
        if container.state is ContainerState.RUNNING and container.health is Health.UNHEALTHY:
            message = "stopping the container, whose health check has failed"
            self._node.events.tell("container", message, deployment=state.name, slot=slot)
        grace_s = stop_grace_period_s(state, container) if stop.has_grace else 0.0
        self._node.engines.stop_container(self._id, slot, container, grace_s, keeps=stop.keeps)

    def created(self, slot: Slot, error: str) -> bool:
        """Record that a container creation has finished. Return whether ``create`` had requested it."""
        if slot not in self._preparing:
            return False
        if self._preparing.pop(slot) and not error:
            self.without_data.add(slot)
        return True

    def mark_stopped(self, container: Container) -> None:
        """Remember that ``container`` was stopped on purpose, so that its exit does not count as a failure."""
        self._stopped[container.labels.slot] = container.id, container.started_at_s

    def was_stopped(self, container: Container) -> bool:
        """Whether this node or a shutdown stopped ``container``, and the container has not been started since."""
        return (container.id, container.started_at_s) == self._stopped.get(container.labels.slot)

    def retain(self, slots: set[Slot]) -> None:
        """Forget the finished operations of all slots except ``slots``.

        A stop is remembered while its container exists. If the slot returns, it must not look like a stop by hand.
        """
        self.without_data &= slots
        if self._stopped.keys() - slots:
            kept = slots.union(container.labels.slot for container in self._node.engines.containers(self._id))
            self._stopped = {slot: run for slot, run in self._stopped.items() if slot in kept}

    def attachments(self, state: State, slot: Slot, service: Service) -> NetworkAttachments:
        """Return how the container of ``slot`` must be connected to networks on this host."""
        return network_attachments(self._id, self._node, state, slot, service)

    def as_oom_victim(self, request: StartRequest) -> StartRequest:
        """Let the kernel kill the container first. ``ReplicaMemory`` ends that, and runs only on a measured host."""
        is_measured = self._node.advertising.memory_sample is not None
        return replace(request, is_oom_victim=is_measured and "oom_score_adj" not in dict(request.service.settings))

    def request(self, facts: LaunchFacts, generation: Generation) -> StartRequest:
        """Build the engine's start request, with the container's name and labels. The launch adds its networks."""
        state, slot, service = facts.state, facts.slot, facts.service
        fingerprint = specs.fingerprint(service)
        labels = Labels(self._id, slot, str(generation), fingerprint, self._node.node)
        name = container_name(state.name, slot, self._node.node, fingerprint)
        host = self._node.cluster.display_name(self._node.node)
        named = specs.on_host(service, state.name, index_of(slot), self._node.node, host)
        replicated = self._node.replicator.mounts(self._id, state, slot)
        hostname, data = kept_hostname(state, slot, service), tuple(mount.target for mount in written_data(service))
        return StartRequest(
            name, state.name, labels, named, index_of(slot), replicated=replicated, hostname=hostname, data_targets=data
        )


def stop_grace_period_s(state: State, container: Container) -> float:
    """Return the ``stop_grace_period`` that the container was started with, or Compose's default if that is unknown."""
    for generation, spec in state.specs.items():
        if str(generation) == container.labels.generation:
            service = spec.service(service_of(container.labels.slot))
            if service is not None:
                return service.stop_grace_period_s
    return DEFAULT_GRACE_S
