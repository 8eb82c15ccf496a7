"""The control: the same application under Docker Compose, on the one host that is the home of Gary's database.

It has one replica of each service. It runs during the events that one host survives, and gets the same requests.
"""

from __future__ import annotations

import json
import os

from tests.chaos import application
from tests.engines.agents import CLI_TIMEOUT_S
from tests.engines.hosts import Host
from tests.engines.namespaces import CommandError, run

COMPOSE_VARIABLE = "GARY_TEST_COMPOSE"


class Control:
    """Runs on ``host``, or nowhere."""

    def __init__(self) -> None:
        self.host: Host | None = None

    def move(self, host: Host | None) -> None:
        """Remove the control with its data, and start it on ``host``, if any. Raises ``CommandError``."""
        if self.host is not None:
            _compose(self.host, "down", "--volumes", "--timeout=0")
        self.host = host
        if host is not None:
            _restore_tags(host)
            try:
                _compose(host, "up", "--detach", "--pull=never")
            except CommandError:  # After a firewall reload, Docker publishes no port until it is restarted.
                host.engine.restart()
                _compose(host, "up", "--detach", "--pull=never")


def _restore_tags(host: Host) -> None:
    """A prune removes the images' tags, and Gary's containers have the images under other names."""
    for slot, tag in (("db/1", application.DATABASE_IMAGE), ("uploads/1", application.IMAGE)):
        for container in host.engine.containers(f"gary.slot={slot}"):
            host.docker("tag", host.engine.ask("GET", f"/containers/{container.id}/json")["Image"], tag)


def _compose(host: Host, *arguments: str) -> None:
    command = host.machine.entering(
        [os.environ[COMPOSE_VARIABLE], "--file=-", *arguments], host.agent.docker_environment
    )
    run(command, stdin=json.dumps(application.control_file()), timeout_s=CLI_TIMEOUT_S)
