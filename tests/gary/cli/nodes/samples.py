"""Complete sample rows of the replies about nodes."""

from __future__ import annotations

from typing import Any


def a_node(name: str, **more: object) -> dict[str, Any]:
    lists = ("missed_by", "problems", "host_ports", "emulates", "engine_runtimes", "declines", "bind_dirs")
    return (
        {"node": "a" * 32, "name": name, "address": "10.0.0.1:7946", "status": "alive", "conditions": None}
        | {"self": False, "accepting": True, "drained": False, "only_votes": False, "private_networks": True}
        | {"containers": 3, "containers_max": 100, "cpus": 2.0, "memory_bytes": 8 << 30, "runtimes": ["docker"]}
        | {"version": "0.19.0"}
        | {"cpus_reserved": 0.0, "memory_reserved_bytes": 0, "measured_memory": None, "deployments": 0}
        | {"platform": "linux/amd64", "gpus": False, "labels": {}, "engine_labels": {}}
        | {key: [] for key in (*lists, "allowed_resources")}
        | more
    )


def an_event(message: str, **more: object) -> dict[str, Any]:
    origin = {"at": 1.0, "node": "a" * 32, "node_name": "node-a"}
    return origin | {"kind": "started", "deployment": "", "slot": "", "message": message} | more
