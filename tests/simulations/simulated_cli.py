"""Run the ``gary`` command against a simulated agent. The command waits in the simulation's time."""

from __future__ import annotations

import contextlib
import importlib
import inspect
import io
import time
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

from gary.cli.app import app
from gary.cli.connection.agent_choice import AgentChoice
from gary.cli.connection.client import Client
from gary.core.access.trust.keys import KeyPair
from simulations.cluster import Cluster
from simulations.host import Host

_WAITING_MODULES = (
    *("backups.backup_steps", "deploy.deploy_steps", "deploy.deploy_wait"),
    *("replication.first_copies", "images.copies_wait"),
)
"""Their functions may have the real clock as a default argument."""


class _SimulatedClient(Client):
    def __init__(self, cluster: Cluster, host: Host, key: KeyPair | None = None) -> None:
        super().__init__(Path("agent.sock"), Path("key"))
        self._operator = cluster.operator(host, key, wait_s=130.0, key_socket=key is not None)


def run_gary(
    cluster: Cluster, host: Host, *arguments: str, errors: io.StringIO | None = None, key: KeyPair | None = None
) -> tuple[int, str]:
    """Return the command's exit code and standard output. Its standard error goes to ``errors``.

    With a ``key``, the command uses the key socket.
    """
    with (
        patch.object(AgentChoice, "open", return_value=_SimulatedClient(cluster, host, key)),
        _in_simulated_time(cluster),
        contextlib.redirect_stdout(output := io.StringIO()),
        contextlib.redirect_stderr(errors or io.StringIO()),
    ):
        return app(list(arguments), standalone_mode=False) or 0, output.getvalue()


@contextlib.contextmanager
def _in_simulated_time(cluster: Cluster) -> Iterator[None]:
    modules = [importlib.import_module(f"gary.cli.{name}") for name in _WAITING_MODULES]
    simulated = {time.sleep: cluster.run, time.monotonic: lambda: cluster.clock.now}

    def swap(default: object) -> object:
        return simulated.get(default, default) if inspect.isbuiltin(default) else default

    with contextlib.ExitStack() as patches:
        for function in {each for module in modules for each in vars(module).values() if inspect.isfunction(each)}:
            by_keyword = {name: swap(default) for name, default in (function.__kwdefaults__ or {}).items()}
            patches.enter_context(patch.object(function, "__kwdefaults__", by_keyword))
            patches.enter_context(patch.object(function, "__defaults__", tuple(map(swap, function.__defaults__ or ()))))
        for real, replacement in simulated.items():
            patches.enter_context(patch.object(time, real.__name__, replacement))
        yield
