"""The two sides of the comparison: one case under Docker Compose on one host, and under Gary on three."""

from __future__ import annotations

import contextlib
import json
import socket
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from tests.engines.agents import AgentError
from tests.engines.differential.cases import Action, Step
from tests.engines.differential.projects import Project, PublishedPort
from tests.engines.differential.stand_in import Ledger, Record
from tests.engines.engines import RunningContainer
from tests.engines.hosts import Host
from tests.engines.namespaces import run
from tests.engines.outside import in_namespace
from tests.engines.requirement import newest_compose

COMMAND_TIMEOUT_S = 120
LOOPBACK = "127.0.0.1"
REFUSALS = (2, 5)
"""The exit codes with which Gary says that it has changed nothing."""


class Refused(Exception):
    """Gary has refused a command. The text is its message."""


class Failed(Exception):
    """A step has failed, or has left a difference that the table does not list."""


class Side:
    """What both sides have. The project is in ``directory`` on ``workplace``, and ``outsider`` runs no containers."""

    def __init__(
        self, hosts: Sequence[Host], workplace: Host, outsider: Host, directory: Path, ledger: Ledger, address: str
    ) -> None:
        self.ledger = ledger
        self._hosts, self._workplace, self._outsider = hosts, workplace, outsider
        self._directory = directory
        self._variables = f"LEDGER={ledger.directory}\nHOST_DIRECTORY={directory}\nADDRESS={address}\n"
        self._address = address
        self._written: dict[str, str] = {}
        self._counted: Counter[str] = Counter()
        self._loopback_hosts: dict[PublishedPort, Sequence[Host]] = {}

    def write(self, project: Project) -> None:
        """Bring the project's files up to date. Like many editors, it changes a file in place."""
        texts = project.texts() | {f"{application}/.env": self._variables for application in project.applications}
        for name, text in texts.items() - self._written.items():
            path = self._workplace.machine.outside(self._directory / name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        self._written = texts

    def record(self, project: Project) -> Record:
        """Return what the stand-ins and their clients see, and the starts since ``mark``. Raises ``NoReply``."""
        record = self.ledger.record(project.targets())
        record |= {(name, "starts"): (str(count),) for name, count in (self.ledger.starts() - self._counted).items()}
        for port in project.published_ports():
            addresses = [self._address] if port.address == "${ADDRESS}" else [host.ip for host in self._hosts]
            outside = (_fetch(self._outsider, address, port.number) for address in addresses)
            record[port.service, f"port {port.number}"] = _distinct(outside)
            if port.address == LOOPBACK:
                local = (_fetch(host, LOOPBACK, port.number) for host in self._loopback_hosts.get(port, self._hosts))
                record[port.service, f"loopback port {port.number}"] = _distinct(local)
        return record

    def mark(self, project: Project, text: str) -> None:
        """Begin the next step: count starts from here, and let the stand-ins write ``text``.

        A program outside the containers may use a loopback port, so that is from now on expected on the same host.
        """
        self._counted = self.ledger.starts()
        self.ledger.write(text)
        for port in project.published_ports():
            if port.address == LOOPBACK and (hosts := [h for h in self._hosts if _fetch(h, LOOPBACK, port.number)]):
                self._loopback_hosts[port] = hosts

    def _file(self, application: str) -> str:
        return str(self._directory / application / "compose.yaml")


class Compose(Side):
    def take(self, step: Step) -> None:
        """Run the command of a step. Raises ``CommandError``."""
        arguments = {
            Action.DEPLOY: ["up", "--detach", "--remove-orphans"],
            Action.SCALE: ["scale", f"{step.service}={step.replicas}"],
            **{action: [action, *step.service.split()] for action in (Action.RESTART, Action.STOP, Action.START)},
        }
        self.write(step.project)
        if step.action in arguments:
            command = [newest_compose(), "--file", self._file(step.application), *arguments[step.action]]
            host = self._workplace
            run(host.machine.entering(command, host.agent.docker_environment), timeout_s=COMMAND_TIMEOUT_S)

    def is_settled(self, project: Project) -> bool:
        """Whether each container has either exited or begun to serve."""
        active = [each for each in self._containers(project) if each.state in ("running", "restarting")]
        services = Counter(each.labels.get("com.docker.compose.service") for each in active)
        return services == Counter(fifo.stem for fifo in self.ledger.running())

    def _containers(self, project: Project) -> list[RunningContainer]:
        labels = (f"com.docker.compose.project={application}" for application in project.applications)
        return [each for label in labels for each in self._workplace.engine.containers(label, running=False)]


class Gary(Side):
    def take(self, step: Step, *flags: str) -> None:
        """Run the command of a step. Raises ``Refused`` and ``Failed``."""
        target = "/".join(filter(None, (step.application, step.service)))
        timeout = ["--timeout", str(COMMAND_TIMEOUT_S)]
        arguments = {
            Action.DEPLOY: [self._file(step.application), *timeout],
            Action.SCALE: [step.application, f"{step.service}={step.replicas}", *timeout],
            Action.MOVE: [f"{target}/1", "--yes"],
            **{action: [target, *timeout] for action in (Action.RESTART, Action.STOP, Action.START)},
        }
        self.write(step.project)
        if step.action not in arguments:
            return
        if step.action is Action.MOVE:  # The user asks for another host.
            self._loopback_hosts.clear()
        agent = ["--socket", str(self._hosts[0].agent.directory / "agent.sock")]
        command = [*agent, step.action, *arguments[step.action], *flags, "--json"]
        done = self._workplace.agent.run(*command, timeout_s=2 * COMMAND_TIMEOUT_S)
        if done.exit_code in REFUSALS:
            raise Refused(json.loads(done.output.splitlines()[-1])["error"]["message"])
        if done.exit_code:
            raise Failed(f"gary {step.action} exited with {done.exit_code}:\n{done.talk}")

    def statuses(self, applications: Iterable[str]) -> dict[str, Any]:
        """Return the status of those ``applications`` that the first host has."""
        found = {}
        for application in applications:
            with contextlib.suppress(AgentError):
                found[application] = self._hosts[0].agent.ask(f"/v1/deployments/{application}")
        return found


def _distinct(answers: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(answers) - {""}))


def _fetch(client: Host, address: str, port: int) -> str:
    """Return the stand-in's answer to a program on ``client``, or an empty string."""
    with in_namespace(client.machine.network, socket.socket) as connection, connection.makefile() as response:
        connection.settimeout(3)
        try:
            connection.connect((address, port))
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return response.read().rpartition("\n\n")[2].strip()
        except OSError:
            return ""
