"""Compose files for the applications that the tests deploy. They are written as JSON, which is valid YAML."""

from __future__ import annotations

from typing import Any

from tests.engines.engines import IMAGE

SLEEP = ("sleep", "1000000")
UNWATCHED = {"monitor": "0s"}
"""An ``update_config`` that saves the 5 s for which each update would watch its first replica."""


def application(
    replicas: int,
    *,
    name: str = "shop",
    image: str = IMAGE,
    command: tuple[str, ...] = SLEEP,
    environment: dict[str, str] | None = None,
    labels: dict[str, str] | None = None,
    volumes: tuple[str, ...] = (),
    constraints: tuple[str, ...] = (),
    per_node_max: int = 0,
    parallelism: int = 0,
) -> dict[str, Any]:
    """Return an application with one service, ``web``, that uses the host's network and stops immediately."""
    placement: dict[str, Any] = {"constraints": list(constraints)} if constraints else {}
    if per_node_max:
        placement["max_replicas_per_node"] = per_node_max
    deploy: dict[str, Any] = {"replicas": replicas, "update_config": dict(UNWATCHED)}
    if placement:
        deploy["placement"] = placement
    if parallelism:
        deploy["update_config"]["parallelism"] = parallelism
    service: dict[str, Any] = {
        "image": image,
        "command": list(command),
        "network_mode": "host",
        "stop_signal": "SIGKILL",  # a shell with PID 1 ignores SIGTERM, and no graceful shutdown is needed
        "deploy": deploy,
    }
    if environment:
        service["environment"] = environment
    if labels:
        service["labels"] = labels
    file: dict[str, Any] = {"name": name, "services": {"web": service}}
    if volumes:
        service["volumes"] = list(volumes)
        file["volumes"] = {volume.partition(":")[0]: {} for volume in volumes}
    return file


def slots(count: int, service: str = "web") -> list[str]:
    """Return the slot names of a service with ``count`` replicas."""
    return [f"{service}/{index}" for index in range(1, count + 1)]
