"""Let the agent describe the user's images if both use the same engine.

Identifying an image in the containerd store takes a run of ``ctr`` or a whole export. The agent caches the result.
"""

from __future__ import annotations

from collections.abc import Sequence

from gary.cli.connection.client import Client
from gary.cli.images.early_connection import local_engine_url
from gary.core.client.local_artifacts import inspected_in
from gary.docker_client import socket_identity
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.spec import Pin, SpecError


def images_from_agent(agent: Client, app: str, names: Sequence[str]) -> dict[str, Pin] | None:
    """Return those of the images that the user's engine has, or None if the engine itself must be asked.

    An agent that will not receive the spec of ``app`` must not learn the names of its images either (rule 2).
    """
    if not names or not agent.is_local or not (engine := socket_identity(local_engine_url())):
        return None
    try:
        if agent.call(ops.VERSION).get("engine_socket") != engine or agent.call(ops.HOLDERS, app=app)["holders"]:
            return None
        images = agent.call(ops.INSPECT_IMAGES, names=names)["images"]
        return {name: pin for name in names if (pin := inspected_in(images[name]))}
    except (CommandError, SpecError):  # For example, the key socket refuses this operation.
        return None
