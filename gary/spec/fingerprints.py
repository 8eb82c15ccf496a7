"""Compute the fingerprint of a service: a hash of the settings that define its containers."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Final

from gary.model.image_pins import UNPINNED
from gary.spec.derived import derived
from gary.spec.files import Payload
from gary.spec.model import (
    Mount,
    Service,
)
from gary.spec.plain_form import canonical_bytes, plain_service, unpacked
from gary.spec.schema.application import read_service

NOT_IN_CONTAINER: Final = frozenset(
    {
        *("mode", "replicas", "constraints", "replicas_per_node_max", "update_parallelism", "partition", "restart"),
        *("share_data", "same_everywhere", "aliases", "links", "endpoint_mode", "ingress"),
        *("entries", "addresses", "service_labels", "depends_on", "backup", "replicate", "timezone"),
        *("update", "rollback", "rollback_parallelism", "is_job", "spread", "pull_policy", "healthcheck_defaults"),
        *("routing_labels", "include_data", "exclude_data", "timeout_s", "floating_addresses", "address_claim"),
        *("stopped", "restart_mark", "start_clock", "is_unless_stopped", "is_heal_explicit", "is_at_most_once"),
        *("colocate", "local_sites", "data_defaults", "hostnames", "is_done", "is_only_scheduled", "unnamed_in"),
        *("code", "group", "is_confined", "approved_volumes", "is_isolated"),
    }
)
"""Service fields that do not affect the container itself, such as placement, replica counts and update policy."""

_FINGERPRINT_CHARACTERS = 16


def edition(service: Service) -> str:
    """Return the string that represents the service's pinned image in its fingerprint."""
    return service.edition or (UNPINNED if service.pin is None else service.pin.identity)


@derived
def fingerprint(service: Service) -> str:
    """Return a short hash of all settings that define the service's containers. A new hash means they must be replaced.

    Keys from a newer Gary version (``unread``) are hashed under their own names. That version computes the same hash,
    so upgrading an agent does not replace its containers.
    """
    plain = plain_service(read_service(service.name, plain_service(_as_mounted(service)), "service"))
    plain = {key: value for key, value in plain.items() if key not in ("pin", "edition")}
    if edition(service) != UNPINNED:
        plain["edition"] = edition(service)
    if service.schedule:  # New times keep the container, but a server does not become the run of a job.
        plain["schedule"] = True
    plain.update(unpacked(service.unread))
    packed = canonical_bytes({"name": service.name, **{key: plain[key] for key in plain.keys() - NOT_IN_CONTAINER}})
    return hashlib.sha256(packed).hexdigest()[:_FINGERPRINT_CHARACTERS]


def _with_edit_as_list(mount: Mount) -> Mount:
    """An edit is hashed as one list. Other words or another order would replace the containers of edited paths."""
    marks = mount.in_place and f"in place {mount.in_place}", mount.original_at and f"original at {mount.original_at}"
    words = (*mount.replaces, *filter(None, (*marks, mount.modes)))
    return replace(mount, replaces=words, modes="", in_place="", original_at="") if words else mount


def _as_mounted(service: Service) -> Service:
    """Return ``service`` without the mount details that do not affect a container, for computing the fingerprint.

    These are the initial contents of writable mounts, whether data is inline or a blob, and the files' original paths.
    """

    def named(payload: Payload | None) -> Payload | None:
        return payload and replace(payload, data=None)

    mounts = (
        replace(item, beside="", source="/", payload=named(item.payload))
        if item.read_only and item.payload
        else replace(item, beside="", payload=None, imprint="", database_files=())
        for item in map(_with_edit_as_list, service.mounts)
    )
    files = (replace(item, origin="", payload=None if item.version else named(item.payload)) for item in service.files)
    return replace(service, mounts=tuple(mounts), files=tuple(files))
