"""Track the images and files that a deploy in progress has sent to this node, before any spec refers to them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from gary.core.images.artifacts import contents_of, key_of
from gary.core.images.io_requests import Find, Presence
from gary.core.images.node_interface import ContentNode
from gary.model.identity import DeploymentId
from gary.transfer.base import Content, Image

STAGED_S = 3600.0
"""How long staged content is kept after its last byte arrived. A repeated deploy resumes from there."""
QUIET_S = 30.0
"""A deploy that sends nothing for this long counts as interrupted."""
STAGED_MAX = 1024

_Key = tuple[DeploymentId, Content]


@dataclass(slots=True)
class _Upload:
    grown_at_s: float
    stored_bytes: int = 0
    is_growing: bool = True


class Staging:
    """The images and files of deploys in progress on this node.

    ``changed`` is called with a deployment whose upload has stalled, or whose staged content has expired.
    """

    def __init__(self, here: ContentNode, changed: Callable[[DeploymentId], None]) -> None:
        self._node = here
        self._changed = changed
        self._uploads: dict[_Key, _Upload] = {}

    def __iter__(self) -> Iterator[_Key]:
        return iter(self._uploads)

    def add(self, deployment: DeploymentId, contents: Iterable[Content]) -> None:
        for content in contents:
            upload = self._uploads[deployment, content] = _Upload(self._node.clock.now)
            self._watch((deployment, content), upload)
        self._uploads = dict(list(self._uploads.items())[-STAGED_MAX:])

    def is_under_way(self, deployment: DeploymentId) -> bool:
        return any(id == deployment and upload.is_growing for (id, _), upload in self._uploads.items())

    def forget(self, deployment: DeploymentId) -> None:
        self._uploads = {key: upload for key, upload in self._uploads.items() if key[0] != deployment}

    def forget_deployed(self) -> None:
        self._uploads = {key: upload for key, upload in self._uploads.items() if not self._is_deployed(*key)}

    def _watch(self, key: _Key, upload: _Upload) -> None:
        here = self._node

        def look(now: float) -> None:
            if self._uploads.get(key) is upload:
                here.questions.ask(Find(*key), saw, lambda reason: saw(Presence()))

        def saw(presence: Presence) -> None:
            upload.is_growing = presence.stored_bytes > upload.stored_bytes
            if upload.is_growing:
                upload.grown_at_s, upload.stored_bytes = here.clock.now, presence.stored_bytes
            if here.clock.now < upload.grown_at_s + STAGED_S:
                here.clock.after(QUIET_S, look)
            elif self._uploads.get(key) is upload:
                del self._uploads[key]
            self._changed(key[0])

        here.clock.after(QUIET_S, look)

    def _is_deployed(self, deployment: DeploymentId, content: Content) -> bool:
        """Whether the deployment's current spec refers to ``content``. An image may match by manifest digest alone.

        That is all that was known of an image before it was pulled.
        """
        held = self._node.deployments.get(deployment)
        named = () if held is None or held.state.spec is None else contents_of(held.state.spec)
        manifests = {
            (image.pin.digest, image.platform) for image in named if isinstance(image, Image) and image.pin.digest
        }
        is_pulled = isinstance(content, Image) and (content.pin.digest, content.platform) in manifests
        return is_pulled or key_of(content) in map(key_of, named)
