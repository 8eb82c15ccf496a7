"""Handles ``gary stats``."""

from __future__ import annotations

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.signed_commands import ClusterOperation, DeploymentOperation


class StatsCommands:
    def __init__(self, here: CommandedNode) -> None:
        self.for_socket: dict[str, ClusterOperation] = {}
        self.for_any_node: dict[str, ClusterOperation] = {}
        self.for_members: dict[str, DeploymentOperation] = {}
        self.on_deployments: dict[str, DeploymentOperation] = {}
