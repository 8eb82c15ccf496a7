"""Manage and garbage-collect the images and files of all deployments on this node.

Deployments use it through the ``ContentProvider`` interface.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from gary.core.deployments.node_interface import MissingContent
from gary.core.images.artifacts import is_all_known
from gary.core.images.deployment_content import DeploymentContent
from gary.core.images.io_requests import Keep
from gary.core.images.mounted_files import MountedFiles
from gary.core.images.node_interface import ContentNode
from gary.core.images.pull_and_fetch_retries import FRESH_S
from gary.core.images.staging import Staging
from gary.core.images.tickets import Tickets
from gary.model.identity import DeploymentId
from gary.spec import Service
from gary.transfer.base import Content, Image

FIRST_SWEEP_S = 60.0
SWEEP_S = 3600.0
"""How often garbage collection runs even without changes, to remove earlier leftovers."""
LOST_DOCUMENT_WAIT_S = 600.0
"""How long the content of a deployment with an unreadable document is kept, in case the document is recovered."""

Needed = dict[DeploymentId, tuple[Content, ...] | None]


class ContentManager:
    def __init__(self, here: ContentNode) -> None:
        self.tickets = Tickets(here)
        self._node = here
        self._contents: dict[DeploymentId, DeploymentContent] = {}
        self._touched: dict[DeploymentId, None] = {}
        self._staged = Staging(here, self._staging_changed)
        self.files = MountedFiles(here)
        self._kept: Needed = {}
        self._sweep_at_s = math.inf
        self._lost: list[DeploymentId] = []

    def start(self, lost: Iterable[DeploymentId], *, has_run_before: bool) -> None:
        """Schedule the first garbage collection. ``lost``: the deployments whose stored state was unreadable."""
        self._sweep_at_s = self._node.clock.now + (FIRST_SWEEP_S if has_run_before else SWEEP_S)
        self._lost = list(lost)
        if self._lost:
            self._node.clock.after(LOST_DOCUMENT_WAIT_S, self._release_lost)

    def _release_lost(self, now: float) -> None:
        self._lost = []
        self._collect_garbage()

    def leave(self) -> None:
        """Release all images and files, because this node is leaving its cluster."""
        for deployment, _ in list(self._staged):
            self._staged.forget(deployment)
        self._lost = []
        self._collect_garbage(is_sweep=True)
        self.files.consider((), is_sweep=False)

    def content_of(self, deployment: DeploymentId) -> DeploymentContent:
        """Return the up-to-date images and files of a deployment that this node is a member of."""
        if deployment not in self._contents:
            self._contents[deployment] = DeploymentContent(self._node, self._node.deployments[deployment])
        self._contents[deployment].read()
        return self._contents[deployment]

    def stage(self, deployment: DeploymentId, contents: Iterable[Content]) -> None:
        """Protect ``contents`` from garbage collection while a deploy that will refer to them is in progress."""
        self._staged.add(deployment, contents)
        self._collect_garbage()

    def _staging_changed(self, deployment: DeploymentId) -> None:
        self._node.evaluate(deployment)
        self.look_soon(deployment)

    def leave_images(self, deployment: DeploymentId) -> None:
        """Have the engine keep the images of a removed deployment, which its data on this host is useless without."""
        if images := self.content_of(deployment).local_images():
            self._collect_garbage(left=tuple((deployment, image) for image in images))

    def drop(self, deployment: DeploymentId) -> None:
        """Release the images and files of a deployment that this node no longer takes part in."""
        if deployment in self._contents:
            self._contents.pop(deployment).close()
        if not self._staged.is_under_way(deployment):
            self._staged.forget(deployment)
        self._lost = [id for id in self._lost if id != deployment]
        self.look_soon(deployment)

    # The ``ContentProvider`` interface

    def lack(self, deployment: DeploymentId, service: Service) -> MissingContent | None:
        lacks = filter(None, (item.lack() for item in self.content_of(deployment).needed_for(service)))
        return max(lacks, key=lambda lack: lack.is_failing, default=None)

    def check(self, deployment: DeploymentId, service: Service) -> bool:
        items = self.content_of(deployment).needed_for(service)
        if not all(item.is_ready for item in items):
            return False
        if items and all(self._node.clock.now > item.seen_at_s + FRESH_S for item in items):
            for item in items:
                item.look()
            return False
        return True

    def hand_over(self, deployment: DeploymentId) -> bool:
        is_deploying = not self._node.advertising.is_leaving and self._staged.is_under_way(deployment)
        return not is_deploying and self.content_of(deployment).hand_over()

    def stay(self, deployment: DeploymentId) -> None:
        self.content_of(deployment).stay()

    def look_soon(self, deployment: DeploymentId) -> None:
        self._touched[deployment] = None

    # At the end of each input

    def consider(self) -> None:
        is_sweep = self._node.clock.now >= self._sweep_at_s
        if not self._touched and not is_sweep:
            return
        self.tickets.check(self._touched)
        stocks = [self.content_of(id) for id in self._touched if id in self._node.deployments]
        self.files.consider(self._touched, is_sweep=is_sweep)
        self._staged.forget_deployed()
        has_changed = any(self._needed_by(id) != self._kept.get(id, ()) for id in self._touched)
        self._touched.clear()
        if is_sweep or has_changed:
            self._collect_garbage(is_sweep=is_sweep)
        for content in stocks:
            content.consider()

    def _collect_garbage(self, *, is_sweep: bool = False, left: tuple[tuple[DeploymentId, Image], ...] = ()) -> None:
        here, now = self._node, self._node.clock.now
        self._staged.forget_deployed()
        needed = self._needed()
        if is_sweep or left or needed != self._kept:
            self._kept, self._sweep_at_s = needed, now + SWEEP_S
            earlier = {id: content.earlier for id, content in self._contents.items() if content.earlier}
            here.questions.ask(
                Keep(needed, left, earlier),
                lambda _: None,
                lambda reason: here.events.tell("image", f"cannot remove unused images and files yet: {reason}"),
            )

    def _needed(self) -> Needed:
        here, staged = self._node, (id for id, _ in self._staged)
        ids = dict.fromkeys((*self._lost, *here.engines.deployments(), *here.deployments, *staged))
        return {id: contents for id in ids if (contents := self._needed_by(id)) != ()}

    def _needed_by(self, id: DeploymentId) -> tuple[Content, ...] | None:
        """Return the images and files to keep for a deployment. None means keep all, because its needs are unknown.

        That includes containers whose deployment has no document here: missing information never causes deletion (rule
        5).
        """
        deployment = self._node.deployments.get(id)
        known: tuple[Content, ...] | None
        if deployment is None:
            known = None if id in self._lost or self._node.engines.has_seen(id) else ()
        else:
            known = self.content_of(id).contents if is_all_known(deployment.state) else None
        return None if known is None else (*known, *(content for of, content in self._staged if of == id))
