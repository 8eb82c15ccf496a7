"""The list of subcommands. A command's module is imported only when it is used, so that every command starts fast."""

from __future__ import annotations

import importlib
from collections.abc import Iterator, Mapping
from typing import Any

import typer
from typer.main import get_group

_NAMES = (
    *("agent", "nodes", "join", "drain", "undrain", "leave", "volumes", "version", "invite", "expel", "rotate"),
    *("upgrade", "deploy", "ps", "status", "promises", "endpoints", "scale", "restart", "stop", "start", "history"),
    *("rollback", "rebalance", "move", "promote", "snapshots", "backup", "backups", "restore", "release", "remove"),
    *("logs", "stats", "exec", "run", "cp", "port-forward", "key", "grant", "events", "doctor", "dashboard"),
    *("what-if", "completion", "complete", "demo", "simulate", "network", "secret"),
)
_SHARED = {"undrain": "drain", "start": "stop", "backups": "backup", "restore": "backup", "complete": "completion"}

MODULES = {name: f"gary.cli.commands.{_SHARED.get(name, name).replace('-', '_')}" for name in _NAMES} | {
    "demo": "gary.cli.demo"
}
"""The module whose ``add_to`` registers each command, in the order of the help."""


class CommandTable(Mapping[str, Any]):
    """The commands by name. They are typed ``Any``, because Typer does not export their type."""

    def __init__(self) -> None:
        self._loaded: dict[str, Any] = {}

    def __getitem__(self, name: str) -> Any:
        if name not in self._loaded:
            app = typer.Typer(add_completion=False, rich_markup_mode=None)
            importlib.import_module(MODULES[name]).add_to(app)
            self._loaded |= get_group(app).commands
        return self._loaded[name]

    def __iter__(self) -> Iterator[str]:
        return iter(MODULES)

    def __len__(self) -> int:
        return len(MODULES)
