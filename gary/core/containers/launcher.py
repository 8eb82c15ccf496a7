"""Create or start a container: check its data, prepare its mounts, and pass it to its engine.

Every container takes this way, once ``deployments.containers.launch_gate`` has cleared it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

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
from gary.core.images.io_requests import PrepareMounts
from gary.core.images.mounted_files import MountedFiles, has_files
from gary.core.images.node_interface import ContentNode
from gary.model.identity import is_one_off
from gary.runtime.base import Labels, StartRequest
from gary.spec import Mount, RuntimeName
from gary.spec.host_data import host_sources, is_within
from gary.spec.limits import CREATE_HOST_PATH
from gary.volumes.base import DataKind


class Launcher:
    """Launches the containers of all deployments on this node."""

    def __init__(self, here: ContentNode, files: MountedFiles) -> None:
        self._node = here
        self._files = files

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

        def ended(reason: str) -> None:
            self._files.prepared(labels)
            failed(reason)

        def prepared(mounts: tuple[Mount, ...]) -> None:
            self._files.prepared(labels)
            operate(replace(request, service=replace(service, mounts=mounts[len(outer) + len(around) :], files=())))

        sources = seedable(state, here.node, labels.slot, service).union((mount.source for mount in outer), given_up)
        to_prepare = replace(service, mounts=(*outer, *around, *service.mounts))
        if only_creates:  # The previous container may still be writing.
            to_prepare = replace(to_prepare, mounts=tuple(replace(mount, replaces=()) for mount in to_prepare.mounts))
        else:
            to_prepare = with_versions(state, here.node, to_prepare)
        edited = tuple(uploaded_path(state, source) for source in edited_sources(to_prepare))
        self._files.preparing(labels, to_prepare)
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

    def _is_promised(self, labels: Labels) -> bool:
        if labels.fingerprint not in self._files.promised(labels.deployment):
            return False
        own = self._node.deployments[labels.deployment].local_state.promises_of(self._node.node)
        return any(promise.slot == labels.slot for promise in own)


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
