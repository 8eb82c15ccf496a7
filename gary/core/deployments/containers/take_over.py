"""Replace the containers that Docker Compose runs on this host. It is loaded only for a take-over.

1. The slots get the anonymous volumes of Compose's containers.
2. The supervisor creates their containers, with images, files and networks, and starts none.
3. Compose's containers stop, each before those that it depends on.
4. If the file has fixed subnets, Compose's networks are removed, and the containers that need them are created.
5. The programs that had finished under Compose are recorded as finished.
6. The record is marked as done, and the services start.

So whatever can fail early does so while Compose still serves. Each step looks at the engine again, and an agent that
restarts begins with the first one.

A volume's labels cannot change. So a slot adopts an anonymous volume of Compose through an empty volume
``gary.adopted.NAME``, which has the labels. The data stays where Compose's stopped container expects it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from gary.core.deployments.containers.exit_records import TerminalStatus
from gary.core.deployments.containers.reconciler import Containers, promised_container
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import is_wanted, reason_to_withdraw
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.core.deployments.volumes.take_over_records import TakeOver
from gary.core.host.host_policy import Access
from gary.core.io.base import IoRequest
from gary.core.io.project_requests import AdoptVolumes, RemoveNetworks, StopOthers, SurveyEngine
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.runtime.base import VolumeLabels
from gary.runtime.other_containers import EngineSurvey, OtherContainer
from gary.spec import Service, Spec
from gary.spec.stops import needed_by

RETRY_S: Final = 5.0
_ANONYMOUS_NAME_LENGTH: Final = 64


def stop_order(containers: Sequence[OtherContainer], services: Mapping[str, Service]) -> list[list[OtherContainer]]:
    """Return the containers in the steps in which they stop. Those of one step stop at once."""
    steps, left = [], list(containers)
    while left:
        needed, new = set[str](), {container.service for container in left}
        while new:  # A dependency counts also if the service between the two has already stopped.
            users = [services[name] for name in new if name in services]
            new = {name for each in users for name in needed_by(each)} - needed
            needed |= new
        steps.append([container for container in left if container.service not in needed] or left)
        left = [container for container in left if container not in steps[-1]]
    return steps


def anonymous_volumes(container: OtherContainer) -> dict[str, str]:
    """Return the container's anonymous volumes by mount path. The engine names them with 64 hexadecimal digits."""
    return {
        mount.target: mount.volume
        for mount in container.mounts
        if len(mount.volume) == _ANONYMOUS_NAME_LENGTH and not mount.volume.strip("0123456789abcdef")
    }


def fixed_subnets(spec: Spec | None) -> dict[str, str]:
    """Return the subnets that the file has chosen, each with its network. Compose's networks have the same ones."""
    own = (each for each in (spec.networks if spec else ()) if not each.external_name)
    return {subnet: each.name for each in own for subnet in (each.subnet, each.ipv6_subnet) if subnet}


def unclaimed_slots(state: State, view: ClusterView, record: TakeOver) -> list[Slot]:
    """Return the slots that the take-over's node has not promised, except those that it would withdraw from again."""
    promises = {slot: state.promise(record.node, slot) for slot in record.slots if is_wanted(state, view, slot)}
    return [
        slot
        for slot, own in promises.items()
        if own is None or (own.state is PromiseState.WITHDRAWN and not reason_to_withdraw(state, view, own))
    ]


class TakeOverSteps:
    """The steps of one take-over on its host. ``evaluate`` is called after each of them.

    ``error``: why the last one has failed. ``has_volumes``: the slots' containers may be created.
    """

    def __init__(
        self, id: DeploymentId, here: MemberNode, store: DocumentStore, evaluate: Callable[[float], None]
    ) -> None:
        self.error = ""
        self.has_volumes = False
        self.is_busy = False
        self._id = id
        self._node = here
        self._store = store
        self._evaluate = evaluate
        self._is_compose_gone = False
        self._stopped: set[str] = set()
        self._retry_at_s = 0.0

    def advance(self, record: TakeOver, containers: Containers, draft: Draft, now: float, wake_up: WakeUp) -> None:
        """Begin the next step if it is due, or add the end of the take-over to ``draft``."""
        state = self._store.state
        if self.is_busy:
            return
        if now < self._retry_at_s:
            wake_up.by(self._retry_at_s)
        elif self._node.advertising.room().policy.forbids(Access.FOREIGN_RESOURCES):
            self.error = f"the node declines {Access.FOREIGN_RESOURCES}"
        elif not self.has_volumes:
            self._list_routes()
            self._ask(SurveyEngine(), lambda survey: self._adopt(record, survey))
        elif not all(self._is_prepared(state, record.node, slot, containers) for slot in record.slots):
            return
        elif not self._is_compose_gone:
            self._ask(SurveyEngine(), self._stop_next)
        elif not self._record_finished(state, record, draft):
            draft.take_over(replace(record, is_done=True))

    def _record_finished(self, state: State, record: TakeOver, draft: Draft) -> bool:
        """Return whether a record was missing. The supervisor must have read it before the take-over ends."""
        promises = filter(None, (state.promise(record.node, slot) for slot in record.finished if state.wants(slot)))
        active = (each for each in promises if each.state is not PromiseState.WITHDRAWN)
        missing = [each.slot for each in active if state.exits.status_of(each) is None]
        for slot in missing:
            turn = last.turn + 1 if (last := state.exits.last.get(slot)) else 0
            draft.end(TerminalStatus(record.node, slot, turn, wanted_fingerprint(state, slot)))
        return bool(missing)

    def _is_prepared(self, state: State, node: NodeId, slot: Slot, containers: Containers) -> bool:
        """Whether the slot has its container, or cannot have it yet."""
        promise, service = state.promise(node, slot), state.service(slot)
        if service is None or not state.wants(slot):
            return True
        if promise is None or not state.versions.is_current(promise) or slot not in self._store.durable_promises:
            return False
        has_fixed_subnet = any(name in networks_of(service) for name in fixed_subnets(state.spec).values())
        needs_subnet = has_fixed_subnet and not self._is_compose_gone
        is_waiting = bool(service.namespace_owner) or needs_subnet
        return is_waiting or promised_container(state, containers, promise) is not None

    def _adopt(self, record: TakeOver, survey: EngineSurvey) -> None:
        state = self._store.state
        own = {each.name: each for each in survey.containers if each.is_of(state.name, state.services)}
        volumes = {
            VolumeLabels(self._id, slot, record.node): anonymous_volumes(own[name])
            for slot, name in record.containers
            if name in own
        }

        def adopted(_: object) -> None:
            self.has_volumes = True

        self._ask(AdoptVolumes(state.name, volumes), adopted)

    def _stop_next(self, survey: EngineSurvey) -> None:
        state = self._store.state  # A removed deployment has no services, so it stops no more containers.
        left = [each for each in survey.containers if each.is_of(state.name, state.services) and each.may_run]
        if not left:
            self._ask(RemoveNetworks(state.name, tuple(fixed_subnets(state.spec))), self._on_compose_gone)
            return
        if returned := sorted(self._stopped.intersection(each.name for each in left)):
            self._stopped.clear()
            self._fail(f"another program, such as a systemd unit, has started {', '.join(returned)} again; disable it")
            return
        step = stop_order(left, state.services)[0]
        names = ", ".join(container.name for container in step)
        self._node.events.tell("take-over", f"stopping Compose's {names}", deployment=state.name)
        request = StopOthers({each.id: state.services[each.service] for each in step})
        self._ask(request, lambda _: self._stopped.update(each.name for each in step))

    def _on_compose_gone(self, _: object) -> None:
        self._is_compose_gone = True
        self._list_routes()

    def _list_routes(self) -> None:
        """Compose may have created or lost a network since the last listing."""
        if self._node.networks.are_on:
            self._node.networks.list_routes()

    def _ask(self, request: IoRequest[Any], then: Callable[[Any], None]) -> None:
        def answered(result: object) -> None:
            self.is_busy = False
            then(result)
            self._evaluate(self._node.clock.now)

        def failed(reason: str) -> None:
            self.is_busy = False
            self._fail(reason)
            self._evaluate(self._node.clock.now)

        self.is_busy = True
        self._node.questions.ask(request, answered, failed)

    def _fail(self, reason: str) -> None:
        if reason != self.error:
            self._node.events.tell("take-over", reason, deployment=self._store.state.name)
        self.error, self._retry_at_s = reason, self._node.clock.now + RETRY_S
