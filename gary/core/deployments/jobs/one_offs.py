"""Create, start and remove the one-off containers of ``gary run`` on this node.

A one-off container belongs to the command that asked for it. The document records only its IP addresses, so no other
node ever runs it again. This node sees it as one more service with one promise, in a state that is never written. Its
networks, images and files therefore come from the same code as those of replicas.

The container is started once, when the client has attached to it and asks for that. So no output is lost, and a
repeated request runs nothing twice. It is removed with its anonymous volumes when the command ends, and after a restart
of the agent.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from itertools import count

from gary.core.deployments.containers.container_operations import DEFAULT_GRACE_S, ContainerOperations
from gary.core.deployments.containers.launch_facts import FactSource, LaunchFacts
from gary.core.deployments.containers.launch_gate import Clearance, clear
from gary.core.deployments.containers.obstacles import Purpose
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.attachments import NetworkAttachments, network_attachments, reason_to_decline
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode, MissingContent
from gary.core.deployments.volumes.data_check import missing_data
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.io.io_requests import RemoveVolume
from gary.model.identity import (
    ONE_OFF_INDEX,
    ONE_OFF_SUFFIX,
    Claim,
    DeploymentId,
    Slot,
    index_of,
    is_one_off,
    service_of,
)
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState, StartRequest
from gary.spec import EndpointMode, Network, Service

POLL_S = 0.5
RETRY_S = 5.0
_BASE_NAME_LENGTH_MAX = 56


class OneOffStage(StrEnum):
    """The stages of a one-off container. It only advances, and any stage may be followed by ``ENDED``."""

    PREPARING = "preparing"
    CREATING = "creating"
    CREATED = "created"
    REQUESTED = "requested"
    STARTING = "starting"
    RUNNING = "running"
    EXITED = "exited"
    ENDED = "ended"


@dataclass(frozen=True, slots=True)
class OneOffPlan:
    """What to run. ``networks``: the settings of those networks that the deployed spec may lack.

    ``data_slots``: the slots on this node whose data it mounts. ``network_owner``: the slot whose namespaces it joins.
    """

    service: Service
    networks: tuple[Network, ...] = ()
    data_slots: tuple[Slot, ...] = ()
    network_owner: Slot = ""


@dataclass(eq=False, slots=True)
class OneOff:
    """One one-off container. ``reason``: what it waits for, or why it has ended. ``changed`` is called on progress."""

    plan: OneOffPlan
    changed: Callable[[OneOff], None]
    stage: OneOffStage = OneOffStage.PREPARING
    reason: str = ""
    container: Container | None = None
    addresses: frozenset[str] = frozenset()

    @property
    def slot(self) -> Slot:
        return f"{self.plan.service.name}/{ONE_OFF_INDEX}"

    def set(self, stage: OneOffStage, reason: str = "") -> None:
        if self.stage is not OneOffStage.ENDED and (stage, reason) != (self.stage, self.reason):
            self.stage, self.reason = stage, reason
            self.changed(self)


class _OneOffFacts(LaunchFacts):
    """A one-off container has its addresses in ``local_state``, and uses the data of other slots."""

    def __init__(self, source: FactSource, state: State, local_state: State, run: OneOff) -> None:
        super().__init__(source, state, run.slot, run.plan.service)
        self._local_state = local_state
        self._run = run

    @cached_property
    def attached(self) -> NetworkAttachments:
        service, owner = self.service, self._run.plan.network_owner
        if service.network_of:  # A sidecar joins the replica with its own index.
            return network_attachments(self.id, self.here, self.state, f"{service.name}/{index_of(owner)}", service)
        return network_attachments(self.id, self.here, self._local_state, self.slot, service, owner)

    @cached_property
    def objection(self) -> Reason:
        return reason_to_decline(self.id, self.here, self._local_state, self.service, is_bound=True)

    @cached_property
    def missing_data(self) -> MissingContent | None:
        plan = self._run.plan
        addresses = None if self.service.network_of else self._run.addresses
        lacks = (missing_data(self.here, self.id, self.state, s, self.service, addresses) for s in plan.data_slots)
        return next(filter(None, lacks), None)


class OneOffs:
    """The one-off containers of one deployment on this node. ``runs`` keeps each until its container is gone."""

    def __init__(self, id: DeploymentId, here: MemberNode, facts: FactSource) -> None:
        self.runs: dict[Slot, OneOff] = {}
        self._id = id
        self._node = here
        self._facts = facts
        self._operations = ContainerOperations(id, here)
        self._volumes: dict[Slot, tuple[str, tuple[str, ...]]] = {}
        """The runtime and the anonymous volumes of each container, until they are removed."""
        self._removing: set[Slot] = set()
        self._retry_at = 0.0
        self._local: tuple[State, State] | None = None

    @property
    def is_busy(self) -> bool:
        return bool(self.runs or self._operations.busy or self._volumes)

    def begin(self, state: State, plan: OneOffPlan, changed: Callable[[OneOff], None], first: int = 1) -> OneOff:
        """Add a one-off container. Its name has the lowest free number from ``first``, so that addresses are reused."""
        in_use = (*self.runs, *self._volumes, *self._removing, *(c.labels.slot for c in self._containers()))
        taken = {*state.services, *map(service_of, in_use)}
        base = plan.service.name[: _BASE_NAME_LENGTH_MAX + 1 - len(str(first))]
        names = (f"{base}{ONE_OFF_SUFFIX}{number}" for number in count(first))
        service = replace(plan.service, name=next(name for name in names if name not in taken))
        if not self._node.networks.are_on:  # There is no service address to avoid, and ``dnsrr`` would need a network.
            service = replace(service, endpoint_mode=EndpointMode.VIP)
        run = OneOff(replace(plan, service=service), changed)
        self.runs[run.slot], self._local = run, None
        return run

    def local_state(self, state: State) -> State:
        """Return ``state`` with a service and a promise for each one-off container."""
        if not self.runs:
            return state
        if self._local is None or self._local[0] is not state:
            self._local = state, self._with_runs(state)
        return self._local[1]

    def _with_runs(self, state: State) -> State:
        spec, generation = state.before_removal.spec, state.before_removal.effective
        if spec is None or generation is None:
            return state
        node, plans = self._node.node, [run.plan for run in self.runs.values()]
        networks = {item.name: item for items in (*(plan.networks for plan in plans), spec.networks) for item in items}
        services = (*spec.services, *(plan.service for plan in plans))
        promises = (
            Promise(node, slot, Claim(sys.maxsize, node), generation, self._node.boot_epoch, PromiseState.STARTING)
            for slot in self.runs
        )
        specs = {**state.specs, generation: replace(spec, services=services, networks=tuple(networks.values()))}
        return replace(state, specs=specs, promises=(*state.promises, *promises))

    def user_of(self, slots: Collection[Slot]) -> str:
        """Return the name of a one-off container that may write the data of ``slots``; empty if there is none.

        After a restart of the agent, it is unknown which data a container uses.
        """
        known = (slot for slot, run in self.runs.items() if any(used in slots for used in run.plan.data_slots))
        left = (c.labels.slot for c in self._containers() if c.labels.slot not in self.runs)
        return service_of(next(known, "") or next(left, ""))

    def reason_to_wait(self, slots: Collection[Slot]) -> str:
        """Return why the data of ``slots`` cannot be moved, saved or replaced now; empty if it can."""
        name = self.user_of(slots)
        return name and f"the container {name} of 'gary run' is using the data"

    def addresses(self, slots: Collection[Slot]) -> frozenset[str]:
        """Return the IP addresses of the one-off containers that use the data of ``slots``."""
        users = (run for run in self.runs.values() if any(used in slots for used in run.plan.data_slots))
        return frozenset(address for run in users for address in run.addresses)

    def _containers(self) -> list[Container]:
        return [container for container in self._node.engines.containers(self._id) if is_one_off(container.labels.slot)]

    # Steps

    def advance(self, state: State, now: float, wake_up: WakeUp) -> None:
        """Take the next step of each one-off container, and remove those that no command owns."""
        containers = self._containers()
        if not containers and not self.is_busy:
            return
        by_slot = {container.labels.slot: container for container in containers}
        for run in self.runs.values():
            if reason := self._reason_to_end(state, run):
                run.set(OneOffStage.ENDED, reason)
            elif run.stage in (OneOffStage.PREPARING, OneOffStage.REQUESTED):
                self._launch(state, run)
                wake_up.by(now + POLL_S)
            elif run.stage is OneOffStage.RUNNING:
                self._observe(run, by_slot.get(run.slot))
        self._clean_up(state.name, containers, now, wake_up)

    def _reason_to_end(self, state: State, run: OneOff) -> str:
        here, slots = self._node, run.plan.data_slots
        if state.is_removed:
            return "the application was removed"
        if run.plan.service.is_isolated and not state.original:
            return "a deploy has ended the isolation of the duplicate"
        if here.is_expelled or state.is_gone(here.node):
            return "its node is no longer a member of the application"
        stopped = here.replicator.reasons_to_stop(self._id)
        for slot in slots:
            if slot in stopped:
                return f"it uses the data of {slot} ({stopped[slot]})"
            if (home := stored_data(state).get(slot)) is None or home.node != here.node:
                return f"the data of {slot} is no longer on its node"
        return ""

    def _launch(self, state: State, run: OneOff) -> None:
        """Create the container, or start the created one. An obstacle that calls for another node ends the run."""
        facts = _OneOffFacts(self._facts, state, self.local_state(state), run)
        run.addresses |= {attachment.address for attachment in facts.attached.attachments}
        answer = clear(facts, Purpose.ONE_OFF)
        if isinstance(answer, Clearance):
            is_new = run.stage is OneOffStage.PREPARING
            self._operations.busy.add(run.slot)
            run.set(OneOffStage.CREATING if is_new else OneOffStage.STARTING)
            answer.launch(self._request(facts, run), only_creates=is_new)
        elif answer.is_shown:
            run.set(OneOffStage.ENDED if answer.is_failing or answer.may_move else run.stage, answer.reason.text)

    def _request(self, facts: LaunchFacts, run: OneOff) -> StartRequest:
        assert facts.state.effective is not None
        request = self._operations.request(facts, facts.state.effective)
        mounts = (self._node.replicator.mounts(self._id, facts.state, slot) for slot in run.plan.data_slots)
        return replace(request, replicated=next(filter(None, mounts), None))

    def _observe(self, run: OneOff, container: Container | None) -> None:
        uncopied = None if container is None else self._node.replicator.follow_job(container)
        if uncopied is not None and not uncopied.is_stalled:
            run.set(OneOffStage.ENDED if uncopied.is_in_doubt else run.stage, uncopied.reason)
        elif container is not None and container.state is ContainerState.EXITED:
            run.container = container
            run.set(OneOffStage.EXITED, uncopied.reason if uncopied else "")
        elif container is None and not self._node.engines.away():
            run.set(OneOffStage.ENDED, "another program removed the container")

    def operated(self, slot: Slot, error: str, now: float) -> None:
        """Record the result of creating, starting or stopping the container of ``slot``."""
        self._operations.busy.discard(slot)
        run, container = self.runs.get(slot), next((c for c in self._containers() if c.labels.slot == slot), None)
        if run is None or run.stage is OneOffStage.ENDED:
            self._retry_at = now + RETRY_S if error else self._retry_at
        elif error or container is None:
            run.set(OneOffStage.ENDED, error or "another program removed the container")
        else:
            run.container = container
            run.set(OneOffStage.CREATED if run.stage is OneOffStage.CREATING else OneOffStage.RUNNING)

    # Removal

    def _clean_up(self, name: str, containers: Sequence[Container], now: float, wake_up: WakeUp) -> None:
        engines, busy = self._node.engines, self._operations.busy
        for container in containers:
            slot, run = container.labels.slot, self.runs.get(container.labels.slot)
            if container.anonymous_volumes and (runtime := engines.runtime_of(container.id)):
                self._volumes[slot] = runtime, container.anonymous_volumes
            if slot in busy or (run is not None and run.stage is not OneOffStage.ENDED):
                continue
            if now < self._retry_at:
                wake_up.by(self._retry_at)
                continue
            if run is None and container.state is ContainerState.RUNNING:
                message = "removing the one-off container, because the agent was restarted"
                self._node.events.tell("run", message, deployment=name, slot=slot)
            busy.add(slot)
            grace_s = DEFAULT_GRACE_S if run is None else run.plan.service.stop_grace_period_s
            engines.stop_container(self._id, slot, container, grace_s)
        present = {*busy, *(container.labels.slot for container in containers)}
        for slot in sorted({*self.runs, *self._volumes} - present):
            run = self.runs.get(slot)
            if (run is None or run.stage is OneOffStage.ENDED) and not self._may_be_unseen(run):
                self._forget(slot)

    def _may_be_unseen(self, run: OneOff | None) -> bool:
        engines = self._node.engines
        if run is None:
            return bool(engines.away())
        return run.container is not None and engines.away_since(engines.runtime_for(run.plan.service)) is not None

    def _forget(self, slot: Slot) -> None:
        self.runs.pop(slot, None)
        self._local = None
        if slot in self._volumes:
            self._removing.add(slot)
            runtime, names = self._volumes.pop(slot)
            self._remove_volumes(slot, runtime, names)

    def _remove_volumes(self, slot: Slot, runtime: str, names: Iterable[str]) -> None:
        def failed(reason: str) -> None:
            self._node.events.tell("volumes", f"cannot remove a volume of a one-off container: {reason}")
            self._remove_volumes(slot, runtime, rest)

        rest = iter(names)
        if (name := next(rest, None)) is None:
            self._removing.discard(slot)
        else:
            request = RemoveVolume(runtime, name)
            self._node.questions.ask(request, lambda _: self._remove_volumes(slot, runtime, rest), failed)
