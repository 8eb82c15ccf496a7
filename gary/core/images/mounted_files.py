"""Keep the files that containers mount, such as secrets and uploads, and delete them once they are unused."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from gary.core.clock import DelayedCall
from gary.core.images.io_requests import CountUnpacked, GuardFiles, KeepFiles
from gary.core.images.node_interface import ContentNode
from gary.model.identity import DeploymentId, Slot, service_of
from gary.runtime.base import Labels
from gary.spec import Service
from gary.spec.files import shown_path
from gary.spec.host_data import has_initial_contents

RETRY_S = 30.0
PROGRESS_STEP_PERCENT = 10
"""Progress is rounded to this step, because each change prints a line in ``gary deploy``."""

_Needed = dict[DeploymentId, frozenset[str]]


def has_files(service: Service) -> bool:
    """Whether a container of ``service`` has mounted files that must be created or checked before it starts."""
    return bool(service.files) or any(mount.payload or has_initial_contents(service, mount) for mount in service.mounts)


class MountedFiles:
    """Tells the driver whose files are needed on this node, by the fingerprints of their containers."""

    def __init__(self, here: ContentNode) -> None:
        self._node = here
        self._is_in_use = False
        self._kept: _Needed | None = None
        self._retry = DelayedCall(here.clock, RETRY_S, self._clean_up_again)
        self._launched: dict[DeploymentId, set[str]] = {}
        """The fingerprints of containers that an engine may be starting, even if their promises were withdrawn."""
        self._guarded: dict[DeploymentId, set[str]] = {}
        """The fingerprints whose files have been reported to the driver since this agent started."""
        self._under_way: dict[tuple[DeploymentId, Slot], Service] = {}
        self._unpacked: dict[DeploymentId, Mapping[str, int]] = {}

    def preparing(self, labels: Labels, service: Service) -> None:
        """Keep the files that the driver is about to prepare for the container with ``labels``."""
        self._is_in_use, self._kept = True, None
        self._launched.setdefault(labels.deployment, set()).add(labels.fingerprint)
        self._guarded.setdefault(labels.deployment, set()).add(labels.fingerprint)
        self._under_way[labels.deployment, labels.slot] = service

    def prepared(self, labels: Labels) -> None:
        """End the progress of a preparation, whether it has succeeded or failed."""
        self._under_way.pop((labels.deployment, labels.slot), None)
        self._unpacked.pop(labels.deployment, None)

    def progress(self, id: DeploymentId) -> dict[Slot, str]:
        """Return a progress line for each replica whose files are being unpacked, and request new numbers for next
        time.
        """
        services = {slot: service for (of, slot), service in self._under_way.items() if of == id}

        def counted(unpacked: Mapping[str, int]) -> None:
            if any(of == id for of, _ in self._under_way):
                self._unpacked[id] = unpacked

        if services:
            self._node.questions.ask(CountUnpacked(id), counted)
        unpacked = self._unpacked.get(id, {})
        return {
            slot: f"unpacking {shown_path(mount.beside)}: {_percent(unpacked[payload.digest], payload.size_bytes)} %"
            for slot, service in services.items()
            for mount in service.mounts
            if (payload := mount.payload) and payload.digest in unpacked
        }

    def consider(self, touched: Collection[DeploymentId], *, is_sweep: bool) -> None:
        """Delete mounted files that no container needs. Skipped while an engine is down, as its needs are unknown."""
        here = self._node
        specs = (
            spec for id in touched if id in here.deployments for spec in here.deployments[id].local_state.specs.values()
        )
        self._is_in_use = self._is_in_use or any(has_files(service) for spec in specs for service in spec.services)
        for id in touched if self._is_in_use else ():
            self._guard(id)
        if not (self._is_in_use or is_sweep) or here.engines.away():
            return
        kept = self._kept
        if is_sweep or kept is None or any(self._needed_by(id) != kept.get(id, frozenset()) for id in touched):
            needed = self._kept = self._needed()
            here.questions.ask(KeepFiles(needed), lambda _: None, self._failed)

    def _guard(self, id: DeploymentId) -> None:
        """Have the driver maintain the permissions of files that were mounted before this agent started."""
        here, known = self._node, self._guarded.pop(id, set())
        if (deployment := here.deployments.get(id)) is None:
            return
        state = deployment.local_state
        promised = {
            state.versions.fingerprints[promise.generation, service.name]: service
            for promise in state.promises_of(here.node)
            if (service := state.versions.promised(promise)) is not None and has_files(service)
        }
        self._guarded[id] = {*promised, *(known & self.promised(id))}
        for fingerprint in sorted(promised.keys() - known):
            here.questions.ask(
                GuardFiles(id, fingerprint, promised[fingerprint]),
                lambda _: None,
                lambda reason: here.events.tell("volumes", reason, deployment=state.name),
            )

    def _failed(self, reason: str) -> None:
        if not self._retry.is_scheduled:
            self._node.events.tell("volumes", f"cannot remove unused mount files yet: {reason}")
            self._retry.schedule()

    def _clean_up_again(self) -> None:
        self._kept = None
        self.consider((), is_sweep=False)

    def _needed(self) -> _Needed:
        ids = dict.fromkeys((*self._node.deployments, *self._node.engines.deployments(), *self._launched))
        return {id: fingerprints for id in ids if (fingerprints := self._needed_by(id))}

    def _needed_by(self, id: DeploymentId) -> frozenset[str]:
        """Return the fingerprints of a deployment's containers that exist, are promised or are being started."""
        deployment = self._node.deployments.get(id)
        if deployment is None or not deployment.local_slots.is_busy:
            self._launched.pop(id, None)
        present = (container.labels.fingerprint for container in self._node.engines.containers(id))
        return frozenset((*self.promised(id), *self._launched.get(id, ()), *present))

    def promised(self, id: DeploymentId) -> set[str]:
        """Return the configuration fingerprints of this node's replicas of a deployment, and of their replacements."""
        deployment = self._node.deployments.get(id)
        if deployment is None or (state := deployment.local_state).is_removed:
            return set()
        return {
            fingerprint
            for promise in state.promises_of(self._node.node)
            for generation in (promise.generation, state.effective or promise.generation)
            if (fingerprint := state.versions.fingerprints.get((generation, service_of(promise.slot))))
        }


def _percent(done: int, total: int) -> int:
    return 100 * done // max(1, total) // PROGRESS_STEP_PERCENT * PROGRESS_STEP_PERCENT
