"""Finds the services with data that would get another image only because their tag has moved. No IO.

The new image may be unable to open that data, and the Compose file does not show the change.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.images.tags import ResolvedImage
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.retained_records import image_key
from gary.model.identity import service_of
from gary.spec import MountType, Origin, Pin, Service, sources
from gary.spec.caches import is_cache
from gary.spec.host_data import is_system_path
from gary.spec.pinning import is_same_image

if TYPE_CHECKING:
    from gary.protocol.replies.images import MovedTag


def moved_tag(state: State, service: Service, resolved: ResolvedImage, earlier: Pin | None) -> MovedTag | None:
    """Return the entry of ``moved_tags`` for ``service``, if it needs one.

    ``earlier``: the image that wrote the data, if the service was removed or renamed since.
    """
    before, pin = replace(service, pin=earlier) if earlier else state.services.get(service.name), resolved.pin
    if before is None or pin is None or image_key(before) != image_key(service):
        return None
    if earlier is None and not _has_data(state, before):
        return None
    if not (resolved.has_moved if before.pin is None else not is_same_image(before.pin, pin)):
        return None
    if pin.origin is Origin.LOCAL and (before.pin is None or before.pin.origin is Origin.LOCAL):
        return None  # The user has built it, although the file has no ``build``.
    return {
        "service": service.name,
        "image": service.image,
        "from": "" if before.pin is None else before.pin.identity,
        "from_digest": "" if before.pin is None else before.pin.digest,
        "to": pin.identity,
        "pull_policy_keeps": resolved.pull_policy_keeps,
    }


def _has_data(state: State, service: Service) -> bool:
    """Whether the service writes to a volume or a path. That includes shared storage, which gives it no home.

    Anonymous volumes count, unless they are a cache or were seen unwritten. A stopped slot may have some.
    """
    written = (mount for mount in service.mounts if not mount.read_only and mount.target not in service.exclude_data)
    promises = (each for each in state.promises if each.has_anonymous_data or each.is_stopped)
    anonymous = (*state.data.adopted, *(promise.slot for promise in promises if not promise.is_unwritten))
    return (
        bool(sources(service))
        or any(mount.type in (MountType.VOLUME, MountType.BIND) and not is_system_path(mount) for mount in written)
        or (service.name in map(service_of, anonymous) and not is_cache(service))
    )
