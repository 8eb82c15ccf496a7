"""The list of subcommands. A command's module is imported only when it is used, so that every command starts fast.

These modules import what is slow to load inside the command. They do not use ``from __future__ import annotations``:
Typer would compile each annotation several times.
"""

from __future__ import annotations

import importlib
from collections.abc import Iterator, Mapping
from typing import Any

import typer
from typer.main import get_group

from gary.cli.subcommands import Group, Subcommand

GROUPS = {
    "Everyday commands": {
        "deploy": "Deploy or update an application from a Compose file.",
        "ps": "List the deployed applications.",
        "status": "Show an application's replicas and their problems.",
        "logs": "Show the logs of containers on all nodes.",
        "exec": "Run a command in a running container.",
        "restart": "Restart containers, one replica at a time.",
        "scale": "Set the number of replicas of services.",
        "stop": "Stop services, and keep their volumes and replica counts.",
        "start": "Start stopped services.",
        "rollback": "Deploy an earlier generation again.",
        "remove": "Stop and remove an application on all nodes.",
    },
    "Work with applications": {
        "run": "Run a command once in a new container of a service.",
        "cp": "Copy files to or from a running container.",
        "port-forward": "Forward local ports to a running container.",
        "endpoints": "List published ports, floating addresses and DNS names.",
        "history": "List the generations of an application.",
        "https": "Serve the services that have a domain over HTTPS.",
        "network": "Manage networks that applications share.",
        "secret": "Manage secrets and configs that applications share.",
    },
    "Monitor and troubleshoot": {
        "stats": "Show the CPU and memory usage of replicas and hosts.",
        "events": "Show cluster and application events.",
        "notify": "Get a message when the cluster needs attention.",
        "dashboard": "Show the cluster in a browser.",
        "doctor": "Check this host for problems and suggest fixes.",
        "what-if": "Predict what happens if a host dies now.",
        "promises": "Show which node runs each replica, as each node sees it.",
    },
    "Back up and move data": {
        "backup": "Back up an application now.",
        "backups": "List the backups of an application.",
        "restore": "Bring an application back from a backup.",
        "drill": "Test that an application comes back from its saved data.",
        "volumes": "List or remove the volumes on this host.",
        "snapshots": "List or remove the snapshots of a replicated service.",
        "move": "Move a service to another host, with its data.",
        "promote": "Start a replicated service from its newest copy.",
        "accept": "Accept that a replica's data has changed or is gone.",
        "release": "Start a replica on another host, WITHOUT its data.",
        "export-data": "Put a removed application's data back for Docker Compose.",
    },
    "Manage nodes": {
        "setup": "Install or upgrade Gary on hosts over ssh, or reboot them.",
        "context": "Choose the cluster that commands use.",
        "nodes": "List the nodes of the cluster.",
        "agent": "Run this host's agent in the foreground.",
        "invite": "Create a token that lets other nodes join.",
        "join": "Join this node to a cluster, with a token.",
        "drain": "Move a node's replicas away, and give it no new ones.",
        "undrain": "Let a drained node take replicas again.",
        "rebalance": "Spread stateless replicas over the nodes again.",
        "leave": "Move this node's containers away, then leave the cluster.",
        "upgrade": "Show or finish the cluster's upgrade to a new Gary version.",
        "uninstall": "Remove Gary from hosts over ssh, and keep their data.",
    },
    "Control access": {
        "key": "Print your public operator key.",
        "grant": "Give another user access to an application or the cluster.",
        "expel": "Remove a node from the cluster permanently.",
        "rotate": "Replace the root key of the cluster's certificate authority.",
        "ca": "Back up or restore the key of the certificate authority.",
    },
    "Other commands": {
        "demo": "Run a five-node cluster on this machine and show a failover.",
        "simulate": "Simulate a cluster and its failures in virtual time.",
        "completion": "Print the tab completion script for a shell.",
        "version": "Show the versions of the CLI and of the agent.",
    },
}
"""The sections of ``gary --help``, with a sentence about each command that fits a terminal of 80 columns."""
LISTED = [name for group in GROUPS.values() for name in group]
_FOLDERS = {
    "access": "ca expel grant invite key rotate secret",
    "backups": "backup",
    "connection": "context",
    "containers": "cp exec logs port_forward run",
    "deploy": "deploy history remove restart rollback scale stop",
    "doctor": "doctor",
    "drills": "drill",
    "networks": "endpoints https network",
    "nodes": "agent drain join leave nodes rebalance upgrade version",
    "notifications": "notify",
    "replication": "export_data promote snapshots",
    "status": "events promises ps stats status what_if",
    "volumes": "accept move release volumes",
}
"""The modules in each folder that are named after their command."""
_PLACES = {
    **{name.replace("_", "-"): f"{folder}.{name}" for folder, names in _FOLDERS.items() for name in names.split()},
    **dict.fromkeys(("backups", "restore"), "backups.backup"),
    **dict.fromkeys(("complete", "completion"), "completion"),
    **dict.fromkeys(("setup", "uninstall"), "setup.command"),
    "dashboard": "dashboard.command",
    "demo": "demo",
    "simulate": "simulate",
    "start": "deploy.stop",
    "undrain": "nodes.drain",
}

MODULES = {name: f"gary.cli.{_PLACES[name]}" for name in (*LISTED, "complete")}
"""The module that declares each command, in the order of the help."""


def declared_in(module: str) -> dict[str, Subcommand | Group]:
    """Import ``module``, and return its commands by name."""
    found = vars(importlib.import_module(module)).values()
    return {each.name: each for each in found if isinstance(each, Subcommand | Group)}


class CommandTable(Mapping[str, Any]):
    """The commands by name. They are typed ``Any``, because Typer does not export their type."""

    def __init__(self) -> None:
        self._loaded: dict[str, Any] = {}

    def __getitem__(self, name: str) -> Any:
        if name not in self._loaded:
            app = typer.Typer(add_completion=False, rich_markup_mode=None)
            declared_in(MODULES[name])[name].add_to(app)
            self._loaded |= get_group(app).commands
        return self._loaded[name]

    def __iter__(self) -> Iterator[str]:
        return iter(MODULES)

    def __len__(self) -> int:
        return len(MODULES)
