"""What a container mounts is laid down before it is created or started, and removed when none needs it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from gary.core.content.io_requests import CountUnpacked, GuardFiles, KeepFiles, PrepareMounts
from gary.core.content.node import ContentNode
from gary.core.deployments.initial_contents import enclosing, seedable, with_versions
from gary.core.deployments.new_directories import creatable
from gary.core.deployments.state import State
from gary.identity import DeploymentId, Slot, service_of
from gary.runtime.base import StartRequest
from gary.spec import Mount, RuntimeName, Service
from gary.spec.data import is_seeded
from gary.spec.files import written

RETRY_S = 30.0
PROGRESS_STEP_PERCENT = 10
"""Each step is a line in the output of ``gary deploy``."""

_Needed = dict[DeploymentId, frozenset[str]]


def has_files(service: Service) -> bool:
    """Whether anything is laid down, or looked for, before a container of it starts."""
    return bool(service.files) or any(one.payload or is_seeded(service, one) for one in service.mounts)


class MountPreparer:
    def __init__(self, here: ContentNode) -> None:
        self._node = here
        self._is_in_use = False
        self._kept: _Needed | None = None
        self._trouble = ""
        self._launched: dict[DeploymentId, set[str]] = {}
        """The fingerprints that an engine may be starting, whatever has become of their promises."""
        self._guarded: dict[DeploymentId, set[str]] = {}
        """The fingerprints whose files the driver has been told about since this agent started."""
        self._under_way: dict[tuple[DeploymentId, Slot], Service] = {}
        self._unpacked: dict[DeploymentId, Mapping[str, int]] = {}

    def progress(self, id: DeploymentId) -> dict[Slot, str]:
        """How far the slots are whose files are being unpacked. It asks the driver, for the next call."""
        services = {slot: service for (of, slot), service in self._under_way.items() if of == id}

        def counted(unpacked: Mapping[str, int]) -> None:
            if any(of == id for of, _ in self._under_way):
                self._unpacked[id] = unpacked

        if services:
            self._node.questions.ask(CountUnpacked(id), counted)
        unpacked = self._unpacked.get(id, {})
        return {
            slot: f"unpacking {written(mount.beside)}: {_percent(unpacked[payload.digest], payload.size_bytes)} %"
            for slot, service in services.items()
            for mount in service.mounts
            if (payload := mount.payload) and payload.digest in unpacked
        }

    def launch(self, runtime: str, request: StartRequest, *, only_creates: bool) -> None:
        """See ``ContentProvider``."""
        here, labels, service = self._node, request.labels, request.service
        operate = here.engines.create_container if only_creates else here.engines.start_container
        deployment = here.deployments[labels.deployment]
        new = self._creatable(deployment.state, request)
        if not (has_files(service) or new) or runtime == RuntimeName.PROCESS:  # That one refuses them, and says why.
            operate(runtime, request)
            return
        outer = enclosing(deployment.state, here.node, labels.slot, service)

        def over() -> None:
            self._under_way.pop((labels.deployment, labels.slot), None)
            self._unpacked.pop(labels.deployment, None)

        def ended(reason: str) -> None:
            over()
            if here.deployments.get(labels.deployment) is not deployment:
                return
            if only_creates:
                deployment.created(labels.slot, reason, here.clock.now)
            else:
                deployment.operated(labels.slot, None, reason, here.clock.now)

        def laid(mounts: tuple[Mount, ...]) -> None:
            over()
            is_kept = any(promise.slot == labels.slot for promise in deployment.state.promises_of(here.node))
            if is_kept and labels.fingerprint in self._promised(labels.deployment):
                operate(runtime, replace(request, service=replace(service, mounts=mounts[len(outer) :], files=())))
            else:
                ended("")  # It is not wanted any more, which is no failure of what comes next.

        self._is_in_use, self._kept = True, None
        self._launched.setdefault(labels.deployment, set()).add(labels.fingerprint)
        sources = seedable(deployment.state, here.node, labels.slot, service).union(one.source for one in outer)
        if only_creates:  # The container before it may still write.
            asked = replace(service, mounts=tuple(replace(mount, replaces=()) for mount in service.mounts))
        else:
            asked = with_versions(deployment.state, service)
        asked = replace(asked, mounts=(*outer, *asked.mounts))
        self._under_way[labels.deployment, labels.slot] = asked
        self._guarded.setdefault(labels.deployment, set()).add(labels.fingerprint)
        here.questions.ask(
            PrepareMounts(labels.deployment, labels.fingerprint, runtime, asked, sources, new), laid, ended
        )

    def _creatable(self, state: State, request: StartRequest) -> tuple[tuple[str, str], ...]:
        """Nothing for a container that exists: it has had its directories, even if it was never healthy."""
        here, labels = self._node, request.labels
        new = creatable(state, here.node, labels.slot, request.service)
        present = here.engines.containers(labels.deployment) if new else ()
        return () if any(one.labels.fingerprint == labels.fingerprint for one in present) else new

    def consider(self, touched: Collection[DeploymentId], *, is_sweep: bool) -> None:
        """Have removed what is not needed. While an engine is away, nobody knows what that is."""
        here = self._node
        specs = (spec for id in touched if id in here.deployments for spec in here.deployments[id].state.specs.values())
        self._is_in_use = self._is_in_use or any(has_files(service) for spec in specs for service in spec.services)
        for id in touched if self._is_in_use else ():
            self._guard(id)
        if not (self._is_in_use or is_sweep) or here.engines.away():
            return
        needed = self._needed()
        if is_sweep or needed != self._kept:
            self._kept = needed
            here.questions.ask(KeepFiles(needed), lambda _: None, self._failed)

    def _guard(self, id: DeploymentId) -> None:
        """Tell the driver of the files that containers had before this agent started."""
        here, known = self._node, self._guarded.pop(id, set())
        if (deployment := here.deployments.get(id)) is None:
            return
        state = deployment.state
        promised = {
            state.fingerprints[promise.generation, service.name]: service
            for promise in state.promises_of(here.node)
            if (service := state.promised(promise)) is not None and has_files(service)
        }
        self._guarded[id] = {*promised, *(known & self._promised(id))}
        for fingerprint in sorted(promised.keys() - known):
            here.questions.ask(
                GuardFiles(id, fingerprint, promised[fingerprint]),
                lambda _: None,
                lambda reason: here.events.tell("volumes", reason, deployment=state.name),
            )

    def _failed(self, reason: str) -> None:
        def again(now: float) -> None:
            self._trouble, self._kept = "", None
            self.consider((), is_sweep=False)

        if not self._trouble:
            self._trouble = reason
            self._node.events.tell("volumes", f"files that are not needed any more stay for now: {reason}")
            self._node.clock.after(RETRY_S, again)

    def _needed(self) -> _Needed:
        held = self._node.deployments
        self._launched = {id: one for id, one in self._launched.items() if id in held and held[id].keeper.is_busy}
        needed = {id: self._promised(id).union(self._launched.get(id, ())) for id in held}
        for container in self._node.engines.containers():
            needed.setdefault(container.labels.deployment, set()).add(container.labels.fingerprint)
        return {id: frozenset(fingerprints) for id, fingerprints in needed.items() if fingerprints}

    def _promised(self, id: DeploymentId) -> set[str]:
        """The fingerprints of what this node keeps, and of what is to replace that."""
        deployment = self._node.deployments.get(id)
        if deployment is None or (state := deployment.state).is_removed:
            return set()
        return {
            fingerprint
            for promise in state.promises_of(self._node.node)
            for generation in (promise.generation, state.effective or promise.generation)
            if (fingerprint := state.fingerprints.get((generation, service_of(promise.slot))))
        }


def _percent(done: int, total: int) -> int:
    return 100 * done // max(1, total) // PROGRESS_STEP_PERCENT * PROGRESS_STEP_PERCENT
