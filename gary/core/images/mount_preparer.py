"""Prepare a container's mounted files before it is created or started, and delete them once they are unused."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial

from gary.core.clock import DelayedCall
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.initial_contents import (
    edited_around,
    edited_sources,
    enclosing_mounts,
    required_paths,
    seedable,
    uploaded_path,
    with_versions,
)
from gary.core.deployments.volumes.missing_mount_directories import creatable, excluded_directories
from gary.core.images.io_requests import CountUnpacked, GuardFiles, KeepFiles, PrepareMounts
from gary.core.images.node_interface import ContentNode
from gary.model.identity import DeploymentId, Slot, is_one_off, service_of
from gary.runtime.base import Labels, StartRequest
from gary.spec import Mount, RuntimeName, Service
from gary.spec.files import shown_path
from gary.spec.host_data import has_initial_contents, host_sources, is_within
from gary.spec.limits import CREATE_HOST_PATH
from gary.volumes.base import DataKind

RETRY_S = 30.0
PROGRESS_STEP_PERCENT = 10
"""Progress is rounded to this step, because each change prints a line in ``gary deploy``."""

_Needed = dict[DeploymentId, frozenset[str]]


def has_files(service: Service) -> bool:
    """Whether a container of ``service`` has mounted files that must be created or checked before it starts."""
    return bool(service.files) or any(mount.payload or has_initial_contents(service, mount) for mount in service.mounts)


class MountPreparer:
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

    def launch(self, runtime: str, request: StartRequest, *, only_creates: bool) -> None:
        """Check a container's data, prepare its mounts, then create or start it. Its deployment gets the result.

        A creation is checked too, because the engine then creates missing volumes, and fills them from the image.
        """
        here, labels = self._node, request.labels
        deployment, slot = here.deployments[labels.deployment], labels.slot
        state = deployment.local_state

        def ended(reason: str) -> None:
            if here.deployments.get(labels.deployment) is not deployment:
                return
            if only_creates:
                deployment.created(slot, reason, here.clock.now)
            else:
                deployment.operated(slot, None, reason, here.clock.now)

        def if_wanted(step: Callable[[StartRequest], None], current: StartRequest) -> None:
            is_unchanged = labels.deployment in here.deployments and deployment.local_state is state
            if is_unchanged or self._is_promised(labels):
                step(current)
            else:
                ended("")  # The container is no longer wanted, which must not count as a failure of its successor.

        def operate(prepared: StartRequest) -> None:
            if not only_creates:
                deployment.data_gate.starting(slot, request.service)
            here.engines.launch(runtime, prepared, only_creates=only_creates)

        def prepare(checked: StartRequest) -> None:
            self._prepare(runtime, checked, partial(if_wanted, operate), ended, only_creates=only_creates)

        def refused(reason: str) -> None:
            """A replica waits for its data, which must not use up its restarts."""
            waits = not only_creates and not is_one_off(slot) and deployment.data_gate.lack(slot, request.service)
            ended("" if waits else reason)

        required = required_paths(state, here.node, slot, request.service) if request.replicated is None else ()
        deployment.data_gate.check({slot: request.service}, partial(if_wanted, prepare, request), refused, required)

    def _prepare(
        self,
        runtime: str,
        request: StartRequest,
        operate: Callable[[StartRequest], None],
        failed: Callable[[str], None],
        *,
        only_creates: bool,
    ) -> None:
        here, labels = self._node, request.labels
        deployment = here.deployments[labels.deployment]
        given_up = deployment.data_gate.given_up_paths(labels.slot, request.service)
        absolute = ((path, "/") for path in given_up if path in host_sources(request.service))
        request, new = _with_live_directories(request, (*self._creatable(deployment.local_state, request), *absolute))
        service, state = request.service, deployment.local_state
        outer = enclosing_mounts(state, here.node, labels.slot, service)
        around = () if only_creates else edited_around(state, here.node, service)
        # That runtime rejects mounts with its own error.
        if not (has_files(service) or new or outer or around) or runtime == RuntimeName.PROCESS:
            operate(request)
            return

        def clear_progress() -> None:
            self._under_way.pop((labels.deployment, labels.slot), None)
            self._unpacked.pop(labels.deployment, None)

        def ended(reason: str) -> None:
            clear_progress()
            failed(reason)

        def prepared(mounts: tuple[Mount, ...]) -> None:
            clear_progress()
            operate(replace(request, service=replace(service, mounts=mounts[len(outer) + len(around) :], files=())))

        self._is_in_use, self._kept = True, None
        self._launched.setdefault(labels.deployment, set()).add(labels.fingerprint)
        sources = seedable(state, here.node, labels.slot, service).union((mount.source for mount in outer), given_up)
        to_prepare = replace(service, mounts=(*outer, *around, *service.mounts))
        if only_creates:  # The previous container may still be writing.
            to_prepare = replace(to_prepare, mounts=tuple(replace(mount, replaces=()) for mount in to_prepare.mounts))
        else:
            to_prepare = with_versions(state, here.node, to_prepare)
        edited = tuple(uploaded_path(state, source) for source in edited_sources(to_prepare))
        self._under_way[labels.deployment, labels.slot] = to_prepare
        self._guarded.setdefault(labels.deployment, set()).add(labels.fingerprint)
        replicated = None if request.replicated is None else replace(request, service=to_prepare)
        question = PrepareMounts(
            labels.deployment, labels.fingerprint, runtime, to_prepare, sources, new, replicated, request.application
        )
        here.questions.ask(replace(question, edited=edited), prepared, ended)

    def _creatable(self, state: State, request: StartRequest) -> tuple[tuple[str, str], ...]:
        """Return the missing bind mount directories that may be created for a new container.

        There are none for an existing container, which already had its directories even if it was never healthy.
        """
        here, labels, service = self._node, request.labels, request.service
        empty = dict.fromkeys(sorted(excluded_directories(service)), "/")
        new = tuple((empty | dict(creatable(state, here.node, labels.slot, service))).items())
        present = here.engines.containers(labels.deployment) if new else ()
        return () if any(container.labels.fingerprint == labels.fingerprint for container in present) else new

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
        self._guarded[id] = {*promised, *(known & self._promised(id))}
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
        return frozenset((*self._promised(id), *self._launched.get(id, ()), *present))

    def _is_promised(self, labels: Labels) -> bool:
        if labels.fingerprint not in self._promised(labels.deployment):
            return False
        own = self._node.deployments[labels.deployment].local_state.promises_of(self._node.node)
        return any(promise.slot == labels.slot for promise in own)

    def _promised(self, id: DeploymentId) -> set[str]:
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


def _with_live_directories(
    request: StartRequest, new: tuple[tuple[str, str], ...]
) -> tuple[StartRequest, tuple[tuple[str, str], ...]]:
    """Mark the ``new`` directories that are replicated, for creation in the live data. Also return the others."""
    replicated = () if request.replicated is None else request.replicated.mounts
    live = {path for path, _ in new if any(m.kind is DataKind.PATH and is_within(path, m.name) for m in replicated)}
    if not live:
        return request, new
    mounts = (replace(m, flags=(*m.flags, CREATE_HOST_PATH)) if m.source in live else m for m in request.service.mounts)
    marked = replace(request, service=replace(request.service, mounts=tuple(mounts)))
    return marked, tuple((path, base) for path, base in new if path not in live)


def _percent(done: int, total: int) -> int:
    return 100 * done // max(1, total) // PROGRESS_STEP_PERCENT * PROGRESS_STEP_PERCENT
