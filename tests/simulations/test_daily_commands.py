"""What the daily commands print in a terminal of 80 columns. To record it again, run this module with ``python -m``."""

from __future__ import annotations

import contextlib
import io
import os
import re
import shlex
import tempfile
from hashlib import sha256
from pathlib import Path
from unittest.mock import patch

import pytest

from gary.cli.app import app
from gary.runtime.memory import Behaviour
from gary.spec import Origin, Pin, Variant
from simulations.cluster import Cluster
from tests.gary.agent_double import AgentDouble
from tests.simulations.replication.test_replication_commands import Console

RECORDED = Path(__file__).with_name("daily_commands.txt")
COLUMNS, LINES = 80, 24
FILE = """\
name: shop
x-gary:
  backup: {repository: "s3:storage.test/backups", secret: backup}
secrets:
  backup: {content: "RESTIC_PASSWORD=one\\nAWS_ACCESS_KEY_ID=key\\nAWS_SECRET_ACCESS_KEY=secret"}
services:
  web:
    image: web:1
    ports: ["8080:80"]
    deploy: {replicas: 2}
  db:
    image: db:1
    volumes: ["data:/data"]
    x-gary: {replicate: true, partition: failover}
volumes: {data: }
"""
INTERNAL_WORDS = re.compile(r"\b(slot|member|witness|runner|voter|holder|generation|promise|unkept|home)s?\b", re.I)


class Terminal(io.StringIO):
    encoding = "utf-8"

    def isatty(self):
        return True


class Session(Console):
    def __init__(self):
        self.cluster = Cluster(3, 1, has_private_networks=True)
        self.cluster.form()
        for image in ("web:1", "web:2", "db:1"):
            digest = f"sha256:{sha256(image.encode()).hexdigest()}"
            self.cluster.registry.push(image, Pin(Origin.PUBLIC, (Variant("linux/amd64", digest, 1000),), digest))
        self.at, self.screens = self.cluster.hosts[0], []

    async def call(self, op, args):
        self.cluster.run(1.0 if op == "status" else 0.0)
        return await super().call(op, args)

    def type(self, line):
        with contextlib.redirect_stdout(screen := Terminal()), contextlib.redirect_stderr(screen):
            app(shlex.split(line)[1:], standalone_mode=False)
        lines = (each.rstrip() for each in screen.getvalue().splitlines() if not each.endswith("…"))
        self.screens.append(
            "\n".join([f"$ {line}", *(re.sub(r"after [\d.]+ s$", "after 2.0 s", each) for each in lines)])
        )


def screens(directory):
    """Deploy and update an application, back it up, lose the host of its database, and let a service fail."""
    session, file = Session(), directory / "compose.yaml"
    cluster = session.cluster
    settings = {"TERM": "dumb", "NO_COLOR": "1", "COLUMNS": str(COLUMNS), "LINES": str(LINES), "PATH": ""}
    settings |= {"GARY_SOCKET": "agent.sock", "GARY_OPERATOR_KEY": str(directory / "key"), "HOME": str(directory)}
    with contextlib.chdir(directory), patch.dict(os.environ, settings), AgentDouble(directory / "agent.sock", session):
        file.write_text(FILE)
        session.type("gary deploy compose.yaml")
        file.write_text(FILE.replace("web:1", "web:2"))
        session.type("gary deploy compose.yaml")
        cluster.run(30.0)
        for line in (
            "gary status",
            "gary backup shop",
            "gary drill shop --backup",
            "gary status",
            "gary ps",
            "gary doctor",
        ):
            session.type(line)
        home = cluster.answer(session.at, "status", {"app": "shop"})["replication"][0]["home"]
        cluster.kill(next(host for host in cluster.hosts if host.name == home))
        session.at = cluster.live()[0]
        for seconds in (6.0, 54.0):
            cluster.run(seconds)
            session.type("gary status")
        session.type("gary ps")
        for host in cluster.live():
            host.engine.behave("web:2", Behaviour(ends_after_s=0.5))
        session.type("gary restart shop/web --detach")
        cluster.run(10.0)
        session.type("gary status")
    return session.screens


@pytest.fixture(scope="module")
def shown(tmp_path_factory):
    return screens(tmp_path_factory.mktemp("daily"))


@pytest.mark.long
def test_the_output_is_as_recorded_and_fits_the_screen_without_internal_words(shown):
    assert "\n\n".join(shown) + "\n" == RECORDED.read_text()
    assert [line for screen in shown for line in screen.splitlines() if len(line) > COLUMNS] == []
    before_the_loss = shown[:-5]
    assert [each for each in before_the_loss if each.count("\n") >= LINES or INTERNAL_WORDS.search(each)] == []


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        RECORDED.write_text("\n\n".join(screens(Path(scratch))) + "\n")
