"""Run ``gary setup --reboot`` against simulated hosts. Only ssh and the functions of ``host.sh`` are replaced."""

from __future__ import annotations

import contextlib
import io
import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

from gary.cli.app import app
from gary.cli.connection.ssh.addresses import SshAddress
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.setup import health, session
from gary.cli.setup.reboots import rebooting
from gary.cli.setup.root_shell import RootShell
from gary.model.errors import CommandError, ErrorCode
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.simulated_cli import run_gary

_EMPTY_FACTS = ("systemd", "docker", "other_install", "state", "settings", "addresses", "listening", "groups")


class RebootedHosts:
    """``log`` has a line for each reboot and each run of the user's command. ``on_command`` may fail that command."""

    def __init__(self, cluster: Cluster, boot_s: float = 20.0) -> None:
        self.cluster = cluster
        self.boot_s = boot_s
        self.log: list[str] = []
        self.records: dict[str, str] = {}
        self.locks: dict[str, RootShell] = {}
        self.on_command: Callable[[Host], bool] = lambda host: True
        self.on_boot: Callable[[Host], None] = lambda host: None

    def reboot(self, *options: str) -> tuple[int, str]:
        """Return the exit code and all output."""
        clock = SimpleNamespace(sleep=self.cluster.run, monotonic=lambda: self.cluster.clock.now)
        with (
            patch.object(session, "RootShell", partial(_Shell, self)),
            patch.object(session, "ThreadPoolExecutor", lambda _: ThreadPoolExecutor(1)),
            patch.object(rebooting, "__version__", "simulated"),
            patch.object(health, "time", clock),
            patch.object(rebooting, "time", clock),
            contextlib.redirect_stdout(output := io.StringIO()),
            contextlib.redirect_stderr(io.StringIO() if "--json" in options else output),
        ):
            return app(["setup", "--reboot", *options], standalone_mode=False) or 0, output.getvalue()

    def reboot_all(self, *options: str) -> tuple[int, str]:
        return self.reboot(*(host.name for host in self.cluster.hosts), *options)


class _Shell(RootShell):
    def __init__(self, hosts: RebootedHosts, address: SshAddress, timeout_s: int) -> None:
        self.address, self.user, self.ssh_ip = address, "root", ""
        self._hosts, self._cluster = hosts, hosts.cluster
        (self._host,) = (host for host in hosts.cluster.hosts if host.name == address.name)
        self.log_in_again()

    def close(self) -> None:
        if self._hosts.locks.get(self._host.name) is self:
            del self._hosts.locks[self._host.name]

    def lock(self, path: str) -> bool:
        return self._hosts.locks.setdefault(self._host.name, self) is self

    def log_in_again(self) -> None:
        if self._host.agent is None:
            raise AgentUnreachable(f"cannot connect to {self._host.name}", "")
        self._boot = self._host.boots

    def run(self, function: str, *arguments: object) -> str:
        if self._host.agent is None or self._boot != self._host.boots:
            raise AgentUnreachable(f"lost the connection to {self._host.name}", "")
        return getattr(self, f"_{function}")(*arguments) or ""

    def _run_gary(self, secret: str, *arguments: str) -> str:
        if arguments[0] == "doctor":  # It examines the machine of the CLI.
            return json.dumps({"findings": []})
        return run_gary(self._cluster, self._host, *arguments, "--json")[1]

    def _inspect(self, user: str) -> str:
        facts = {"name": self._host.name, "system": "debian 12", "package": "installed", "socket_group": ""}
        facts |= dict.fromkeys(_EMPTY_FACTS, "") | {
            name: self._run_gary("", name) for name in ("version", "nodes", "ps")
        }
        return "".join(f"{name}\0{value}\0" for name, value in facts.items())

    def _read_the_reboot_record(self) -> str:
        return self._hosts.records.get(self._host.name, "")

    def _write_the_reboot_record(self, text: str) -> None:
        self._hosts.records[self._host.name] = text

    def _read_the_boot_id(self) -> str:
        return f"boot {self._host.boots}"

    def _run_the_command(self, command: str) -> None:
        self._hosts.log.append(f"{command} {self._host.name}")
        if not self._hosts.on_command(self._host):
            raise CommandError(ErrorCode.UNAVAILABLE, f"cannot run the command on {self._host.name}")

    def _reboot_the_host(self) -> None:
        cluster, host = self._cluster, self._host
        self._hosts.log.append(f"reboot {host.name}")
        cluster.shut_down(host)
        assert cluster.run_until(lambda: self._boot != host.boots, 120.0)

        def boot() -> None:
            cluster.start(host)
            self._hosts.on_boot(host)

        cluster.clock.after(self._hosts.boot_s, boot)

    def _start_the_agent(self, timeout_s: int) -> None:
        self._cluster.run(1.0)
