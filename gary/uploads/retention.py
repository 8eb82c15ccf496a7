"""Decide which prepared mounts a host keeps when it cleans up. No IO: the daemon and the simulator share it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from gary.model.identity import DeploymentId
from gary.runtime.base import Labels


def retained_fingerprints(
    deployment: DeploymentId, needed: Mapping[DeploymentId, Collection[str] | None], containers: Iterable[Labels]
) -> frozenset[str] | None:
    """Return the fingerprints of the deployment's containers whose files must stay, or None to keep all files.

    ``needed`` is the core's request. ``containers`` are all that the engines list now. Their files stay too, because
    the core does not know the containers of a node ID that this host has lost.
    """
    requested = needed.get(deployment, ())
    if requested is None:
        return None
    return frozenset({*requested, *(labels.fingerprint for labels in containers if labels.deployment == deployment)})
