"""The sequences of ``tests/release_sequences.py`` on real engines. ``GARY_TEST_SEEDS=3,14`` runs other seeds."""

from __future__ import annotations

import os
import socket
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from gary.core.notifications.notices import PAUSE_S
from tests.engines.clients import ANSWER_TIMEOUT_S, Failure, asking
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.outside import in_namespace
from tests.engines.watch import Watch, watching
from tests.inboxes import Inbox, webhook
from tests.release_sequences import Case, Fault, Kind, Release, Start, Trial, generate

pytestmark = [pytest.mark.engine, pytest.mark.soak, pytest.mark.timeout(1200)]

SEEDS = range(20)
AT_ONCE = 7
COMMAND_TIMEOUT_S = 330.0


def program(service: str, version: int, fault: Fault | None) -> dict[str, Any]:
    script = f"nc -ll -p 80 -e echo {version} & " if service == "web" else ""
    if service == "migrate":
        script = f"sleep {fault.after_s}; exit 1" if fault else "true"
    elif fault is None:
        script += "sleep 1000000"
    else:
        script += f"sleep {fault.after_s}; " + ("exit 1" if fault.kind is Kind.CRASH else "kill $$!; sleep 1000000")
    keys = {"image": IMAGE, "command": ["sh", "-c", script], "stop_signal": "SIGKILL"}
    return keys | {"labels": {"version": str(version)}}


class RealWorld:
    """Times are those of the wall clock, which all hosts share."""

    slack_s = 3.0
    pause_s = PAUSE_S
    sleep = staticmethod(time.sleep)
    now = staticmethod(time.time)

    def __init__(self, case: Case, hosts: Cluster, nodes: list[Host], watch: Watch, inbox: Inbox) -> None:
        self._case, self._hosts, self._nodes, self._watch, self._inbox = case, hosts, nodes, watch, inbox
        self._host = nodes[case.seed % len(nodes)]
        self._responses: list[tuple[float, int]] = []
        self._id = ""

    def deploy(self, release: Release) -> tuple[int, str]:
        result = self.gary("deploy", str(self._hosts.write(self._case.file(release, program))))
        self._id = self._id or self.ask("status")["id"]
        return result

    def roll_back(self) -> tuple[int, str]:
        return self.gary("rollback", self._case.name)

    def gary(self, *command: str) -> tuple[int, str]:
        done = self._host.agent.run(*command, timeout_s=COMMAND_TIMEOUT_S)
        return done.exit_code, done.output + done.talk

    def ask(self, operation: str) -> Any:
        return self._host.agent.ask(f"/v1/deployments/{self._case.name}" + "/history" * (operation == "history"))

    def starts(self) -> list[Start]:
        own = (each for each in self._watch.history() if each.runs and each.replica == f"{self._id}/{each.slot}")
        return [Start(each.at_ns / 1e9, each.slot, each.id) for each in own]

    def running(self) -> Counter[tuple[str, int]]:
        containers = (each for host in self._nodes for each in host.running(self._id))
        return Counter((each.slot.partition("/")[0], int(each.labels["version"])) for each in containers)

    def responses(self) -> list[tuple[float, int]]:
        return list(self._responses)

    def messages(self) -> list[tuple[str, str]]:
        return [(each.title, each.body) for each in self._inbox.letters]

    def request(self) -> None:
        """Connect as an impatient client does, which soon tries again if a replica that has just crashed is silent."""
        time.sleep(0.1)
        with socket.create_connection((self._host.ip, self._case.port), 0.5) as connection:
            connection.settimeout(ANSWER_TIMEOUT_S)
            if not (response := connection.recv(16)):
                raise Failure("no response")
        self._responses.append((self.now(), int(response)))


def test_a_bad_release_never_counts_as_a_success(hosts: Cluster) -> None:
    nodes, outside = hosts.start_agents(3), hosts.hosts[3]
    chosen = os.environ.get("GARY_TEST_SEEDS")
    cases = [generate(seed) for seed in (map(int, chosen.split(",")) if chosen else SEEDS)]
    cases.sort(
        key=lambda case: -sum(case.monitor_s + (each.fault.after_s if each.fault else 0) for each in case.releases)
    )

    def run(case: Case) -> tuple[str, Counter[str]]:
        world = RealWorld(case, hosts, nodes, watch, inbox)
        with asking(outside.machine, case.name, world.request):
            report = (trial := Trial(case, world)).run()
        world.gary("remove", case.name)
        replay = f"replay with: GARY_TEST_SEEDS={case.seed} python -m pytest {os.path.relpath(__file__)}"
        print(report or f"seed {case.seed} has passed", flush=True)
        return report and f"{report}\n{replay}", trial.tally

    with webhook(outside.ip, partial(in_namespace, outside.machine.network)) as inbox, watching(nodes) as watch:
        nodes[0].agent.gary("notify", "add", f"http://{outside.ip}:{inbox.port}/releases")
        with ThreadPoolExecutor(AT_ONCE) as pool:
            reports, tallies = zip(*pool.map(run, cases), strict=True)
    print(dict(sorted(sum(tallies, Counter()).items())))
    if any(reports):
        pytest.fail("\n\n".join(filter(None, reports)), pytrace=False)
