"""Look for databases in the writable layers of this node's containers, so that their promises can name them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import astuple, dataclass, replace
from functools import partial
from typing import Final

from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.layer_data import databases_of, lasting, unsaved_redis
from gary.core.io.io_requests import FindDatabases
from gary.model.identity import DeploymentId, Slot, service_of
from gary.runtime.base import Container, ContainerState, Database
from gary.spec import RuntimeName, Service
from gary.spec.caches import is_cache
from gary.transfer.images.image_identity import source_of

INTERVAL_S: Final = (5.0, 300.0)
"""The bounds of the time between two looks. It grows with a container's age, because most databases begin with it."""


@dataclass(slots=True)
class _Look:
    """``found`` is None until a look has succeeded."""

    first_at: float
    due_at: float = 0.0
    found: tuple[Database, ...] | None = None
    has_failed: bool = False


class DatabaseWatch:
    """Watches one deployment's containers on this node. It sets no alarm, because routine evaluations suffice."""

    def __init__(self, id: DeploymentId, here: MemberNode, store: DocumentStore) -> None:
        self._store = store
        self._id = id
        self._node = here
        self._looks: dict[str, _Look] = {}
        self._was_draining = False

    def advance(self, state: State, now: float) -> None:
        """Begin the looks that are due. A drain makes all of them due, because it would remove the containers."""
        here, before = self._node, self._looks
        is_urgent, self._was_draining = here.advertising.is_draining > self._was_draining, here.advertising.is_draining
        self._looks, due = {}, dict[str, Slot]()
        for container in here.engines.containers(self._id):
            if look := before.get(container.id):
                self._looks[container.id] = look
            is_due = look is None or is_urgent or now >= look.due_at
            if is_due and self._watched(state, state.promise(here.node, container.labels.slot), container):
                look = self._looks.setdefault(container.id, _Look(now))
                look.due_at = now + min(max(INTERVAL_S[0], now - look.first_at), INTERVAL_S[1])
                due[container.id] = container.labels.slot
        if due:
            request = FindDatabases(RuntimeName.DOCKER, tuple(due))
            here.questions.ask(request, self._looked, partial(self._failed, state.name, due))

    def marked(self, state: State, stated: Promise, container: Container | None) -> Promise:
        """Return ``stated`` with the databases of its container. Until that is known, it keeps those that it has."""
        databases = databases_of(state, stated) if stated.databases and _keeps_container(state, stated) else ()
        if container is not None and (service := self._watched(state, stated, container)):
            look = self._looks.get(container.id)
            found = databases if look is None or look.found is None else look.found
            databases = lasting(service, found or _by_command(state.versions.promised(stated) or service, container))
        return replace(stated, databases=tuple(map(astuple, databases))) if databases or stated.databases else stated

    def _watched(self, state: State, own: Promise | None, container: Container) -> Service | None:
        """Return the service of a server's container that may have data. One that has never worked has none."""
        service = state.service(container.labels.slot)
        if container.state is not ContainerState.RUNNING or not (own and own.once_healthy and service and state.spec):
            return None
        is_server = not (service.schedule or is_job(state.spec, service))
        is_docker = self._node.engines.runtime_of(container.id) == RuntimeName.DOCKER
        return service if is_server and is_docker and not is_cache(service) else None

    def _looked(self, found: Mapping[str, tuple[Database, ...]]) -> None:
        has_news = False
        for id in found.keys() & self._looks.keys():
            look = self._looks[id]
            has_news |= found[id] != (look.found or ())
            look.found = found[id]
        if has_news or any(each.databases for each in self._store.state.promises_of(self._node.node)):
            self._node.evaluate(self._id)

    def _failed(self, application: str, slots: Mapping[str, Slot], error: str) -> None:
        for id, slot in slots.items():
            if (look := self._looks.get(id)) and not look.has_failed:
                look.has_failed = True
                message = f"cannot look for a database outside the container's mounts: {error}"
                self._node.events.tell("container", message, deployment=application, slot=slot)


def _keeps_container(state: State, stated: Promise) -> bool:
    """Whether ``stated`` names the same version of its service as the promise that it replaces."""
    before, name = state.promise(stated.node, stated.slot) or stated, service_of(stated.slot)
    return len({state.versions.fingerprints.get((each.generation, name)) for each in (before, stated)}) == 1


def _by_command(service: Service, container: Container) -> tuple[Database, ...]:
    """A volume whose path is unknown may have the data."""
    if container.has_helper_volume or (container.anonymous_volumes and not container.anonymous_targets):
        return ()
    targets = [*(mount.target for mount in service.mounts if not mount.read_only), *container.anonymous_targets]
    return unsaved_redis(service, source_of(service.image), targets, container.command)
