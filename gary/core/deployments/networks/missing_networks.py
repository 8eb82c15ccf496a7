"""Find this node's running containers that lack a private network, and connect or report them.

One that was disconnected from a network is connected again in place. One that was created without its networks has the
wrong DNS server, so only a new container can get them (``NetworkAttachments.outdates``).
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass
from functools import partial

from gary.core.deployments.containers.reconciler import by_slot, promised_container
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.networks.attachments import is_attached, network_attachments
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.layer_data import databases_of, describe
from gary.core.io.io_requests import ReconnectContainer
from gary.model.identity import DeploymentId, service_of
from gary.model.problem_codes import ProblemCode
from gary.runtime.base import Container, ContainerState
from gary.spec import RuntimeName, Service
from gary.text.shell_commands import shell_command

RETRY_S = 10.0


@dataclass(slots=True)
class _Attempt:
    """The last attempt to connect a container. It is still in progress if ``again_at`` is infinite."""

    again_at: float = -math.inf
    error: str = ""


def _why_kept(state: State, promise: Promise) -> tuple[str, str]:
    """Return the cause and the fix for a container that only its database keeps from being replaced."""
    if not (databases := databases_of(state, promise)):
        return "", ""
    recreate = shell_command("gary restart {}/{} --recreate", state.name, service_of(promise.slot))
    cause = f"{describe(promise.slot, databases[0])}, so its container is not replaced to get its new address"
    return cause, f"'{recreate}' says how to keep the data; to lose it, run: {recreate} --new-data"


class MissingNetworks:
    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self._attempts: dict[str, _Attempt] = {}

    def advance(self, state: State, published: Collection[DataFinding], wake_up: WakeUp) -> set[DataFinding]:
        here, findings = self._node, set[DataFinding]()
        if here.engines.away_since(RuntimeName.DOCKER) is not None:
            return {each for each in published if each.code == ProblemCode.NO_NETWORK}
        containers, before, self._attempts = by_slot(here.engines.containers(self._id)), self._attempts, {}
        engine = here.engines.main_engine()
        are_on = here.networks.are_on and not (engine and engine.ignores_networks)
        for promise in state.promises_of(here.node):
            service, container = state.versions.promised(promise), promised_container(state, containers, promise)
            if container is None or container.state is not ContainerState.RUNNING or not networks_of(service):
                continue
            assert service is not None
            if promise.databases and network_attachments(self._id, here, state, promise.slot, service).outdates(
                container
            ):
                cause, fix = _why_kept(state, promise)
            elif not (is_attached(container) and are_on):
                cause, fix = self._why_unattached(state, service, container, are_on=are_on)
            elif container.networks is not None and len(container.networks) < len(networks_of(service)):
                attempt = self._attempts[container.id] = before.get(container.id, _Attempt())
                self._reconnect(state, service, container, attempt, wake_up)
                cause = attempt.error and f"cannot connect {promise.slot} to its network again: {attempt.error}"
                fix = "fix that; the agent retries every few seconds"
            else:
                continue
            if cause:
                findings.add(DataFinding(here.node, promise.slot, ProblemCode.NO_NETWORK, "", cause, fix))
        return findings

    def _why_unattached(self, state: State, service: Service, container: Container, *, are_on: bool) -> tuple[str, str]:
        """Return the cause and the fix. They are empty if the container misses nothing, or no member has networks."""
        here, slot = self._node, container.labels.slot
        recreate = shell_command("gary restart {}/{} --recreate", state.name, service.name)
        recreate = f"run '{recreate}', which deletes the files outside the service's mounts"
        has_lost_them = is_attached(container) and not here.networks.are_on  # Its DNS server is gone too.
        is_missed = has_lost_them or service.name in state.network.connected_services
        if not is_missed or here.engines.runtime_of(container.id) != RuntimeName.DOCKER:
            return "", ""
        if are_on:
            cause = f"{slot} resolves no service names, because it was created before this host had private networks"
            return cause, recreate
        cause = f"{slot} resolves no service names, because this host has no private networks"
        if here.settings.network_obstacles:
            return cause, "there, run 'gary doctor' for the cause and its fix"
        if has_lost_them:
            return cause, f"set network_port there again; or, to run it without them, {recreate}"
        if len(here.networks.lacking(state.members)) < len(state.members):
            return cause, "there, use Docker and a network_port other than 0; or move it away with 'gary drain'"
        return "", ""

    def _reconnect(
        self, state: State, service: Service, container: Container, attempt: _Attempt, wake_up: WakeUp
    ) -> None:
        here = self._node
        if here.clock.now < attempt.again_at:
            wake_up.by(attempt.again_at)
            return
        wanted = network_attachments(self._id, here, state, container.labels.slot, service)
        if wanted.attachments and not wanted.outdates(container) and not here.engines.is_being_stopped(container):
            attempt.again_at, done = math.inf, partial(self._attempted, state.name, container, attempt)
            request = ReconnectContainer(container.id, wanted.attachments, service.mac_address)
            here.questions.ask(request, lambda _: done(""), done)

    def _attempted(self, application: str, container: Container, attempt: _Attempt, error: str) -> None:
        here = self._node
        # The first error is kept, because each new one would be a write to the document.
        attempt.again_at, attempt.error = here.clock.now + RETRY_S, error and (attempt.error or error)
        if not error:
            text = "connected the container to its private networks again"
            here.events.tell("network", text, deployment=application, slot=container.labels.slot)
        here.evaluate(self._id)
