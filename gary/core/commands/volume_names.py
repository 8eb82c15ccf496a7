"""Match the names of Docker volumes with the mount sources of a deployment."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.data_places import data_on
from gary.model.identity import NodeId


def names_of(sources: Iterable[str], application: str) -> Mapping[str, str]:
    """Map each possible Docker volume name (``SOURCE`` and ``APPLICATION_SOURCE``) to its mount source."""
    return {name: source for source in sources for name in (source, f"{application}_{source}")}


def splits_of(volume: str) -> list[tuple[str, str]]:
    """Return each pair of an application and a key from which Compose would make the name ``volume``."""
    return [(volume[:at], volume[at + 1 :]) for at, character in enumerate(volume) if at and character == "_"]


def store_name(application: str, id: str) -> str:
    return f"{application}@{id[:8]}"


def sizes_of(deployment: Deployment, node: NodeId, sizes: Mapping[str, int]) -> dict[str, int]:
    """Return the size in bytes of each volume that holds the deployment's data on ``node``, keyed by mount source."""
    state = deployment.state
    written = {source for home in data_on(state, node).values() for source in home.sources}
    return {source: sizes[name] for name, source in names_of(sorted(written), state.name).items() if name in sizes}
