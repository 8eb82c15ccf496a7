"""Checks two real agents for leaked secrets, open file modes and lost logs as they join, deploy and rotate the CA.

The scenario runs once. Each test examines the data that was collected during the run.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import re
import stat
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from gary.cli.connection.client import UnixConnection
from gary.core.access.trust import tokens
from gary.core.access.trust.state import RootSecret
from gary.protocol import operations as ops
from tests.gary import secrets
from tests.gary.real_agents import RealAgent
from tests.routes import ROUTES

pytestmark = pytest.mark.long

APPLICATION = """
name: shop
services:
  web:
    x-gary: {runtime: process}
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {replicas: 2}
    healthcheck: {test: "echo fine", interval: 100ms, start_interval: 100ms}
  job:
    x-gary: {runtime: process}
    command: "true"
    restart: "no"
  writer:
    x-gary: {runtime: process}
    command: sh -c 'seq -f %0100g 60000; exec sleep 1000'
    stop_grace_period: 0s
"""
TRUST = ("certificate", "roots", "expulsions")
LINES = 60_000


@dataclass
class Observations:
    """The data from the scenario. ``places`` has everything that users other than the agents' might read."""

    places: dict[str, bytes] = field(default_factory=dict)
    secrets: dict[str, bytes] = field(default_factory=dict)
    modes: dict[str, int] = field(default_factory=dict)
    listening: dict[str, set[str]] = field(default_factory=dict)
    expected: dict[str, set[str]] = field(default_factory=dict)
    logged: list[str] = field(default_factory=list)
    logged_elsewhere: list[str] = field(default_factory=list)
    examined: dict[str, dict[str, str]] = field(default_factory=dict)


@pytest.fixture(scope="module")
def observed() -> Iterator[Observations]:
    with tempfile.TemporaryDirectory(prefix="g-") as directory:
        yield _run_scenario(Path(directory))


def _modes(directory: Path) -> dict[str, int]:
    """Return the mode of every path under a running agent's directory. Files may disappear during the walk."""
    found: dict[str, int] = {}
    for place, directories, files in os.walk(directory):
        for path in [Path(place), *(Path(place, name) for name in (*directories, *files))]:
            with contextlib.suppress(FileNotFoundError):
                found[str(path)] = path.lstat().st_mode
    return found


def _saw_check_file(observed: Observations, agents) -> bool:
    """Record the modes again. Each health check recreates its output file, so a single walk may miss it."""
    for agent in agents:
        observed.modes |= _modes(agent.state_dir)
    return any(Path(path).name == "check" for path in observed.modes)


def _run_scenario(directory: Path) -> Observations:
    observed = Observations()
    one, two = RealAgent(directory / "one", umask=0), RealAgent(directory / "two", umask=0)
    with one, two, secrets.watched(one.pid, two.pid) as processes:
        observed.secrets |= _secrets_of(one, "at first") | _secrets_of(two, "at first")
        token = json.loads(_run(observed, one, "invite", "--json"))["token"]
        observed.secrets |= {"the token": token.encode(), "the key seed in the token": tokens.read(token).guest_number}
        _run(observed, two, "join", "--token-file", "-", "--json", given=token)
        _run(observed, one, "deploy", "-", "--detach", "--json", given=APPLICATION)
        one.until(lambda: _has_written_all_files(one, two), "the containers did not run")
        observed.secrets |= _secrets_of(one, "as members") | _secrets_of(two, "as members")
        runner, other = (one, two) if _runs_service(one, "writer") else (two, one)
        observed.logged = runner.gary("logs", "shop/writer").stdout.splitlines()
        observed.logged_elsewhere = other.gary("logs", "shop/writer", "--tail", "30000").stdout.splitlines()
        _run(observed, one, "rotate", "--json")
        for agent in (one, two):
            observed.examined[agent.directory.name] = _findings(_run(observed, agent, "doctor", "--json"))
            observed.places |= _api_responses(agent)
            observed.modes |= _modes(agent.state_dir)
            observed.listening[agent.directory.name] = agent.listening()
            observed.expected[agent.directory.name] = {f"127.0.0.1:{agent.port + lane}" for lane in (0, 1)}
        one.until(lambda: _saw_check_file(observed, (one, two)), "no health check has written its output")
        _run(observed, two, "remove", "shop", "--json")
        one.until(lambda: not one.client.call(ops.PS)["deployments"], "the application was not removed")
    del observed.places["gary invite --json on one"]  # This command is meant to print the token.
    observed.places |= processes
    for agent in (one, two):
        observed.places |= secrets.files_under(agent.directory, but=agent.state_dir)
        observed.secrets |= _secrets_of(agent, "at last")
    key_file = one.directory / "home" / ".config" / "gary" / "operator.key"
    observed.secrets["the operator's key"] = bytes.fromhex(observed.places.pop(str(key_file)).split()[-1].decode())
    observed.modes[str(key_file)] = key_file.stat().st_mode
    return observed


def _run(observed: Observations, agent: RealAgent, *arguments: str, given: str | None = None) -> str:
    done = agent.gary(*arguments, given=given)
    assert done.returncode in (0, 1), done.stderr
    observed.places[f"gary {' '.join(arguments)} on {agent.directory.name}"] = (done.stdout + done.stderr).encode()
    return done.stdout


def _has_written_all_files(*agents: RealAgent) -> bool:
    found = {path.name for agent in agents for path in agent.state_dir.glob("process/*/*")}
    written = [path.stat().st_size for agent in agents for path in agent.state_dir.glob("process/*/stdout")]
    return {"check", "exit", "health"} <= found and max(written, default=0) == LINES * 101


def _findings(output: str) -> dict[str, str]:
    """Return the severity and the text of each finding of ``gary doctor --json``, by check."""
    return {row["check"]: f"{row['verdict']}: {row['what']}" for row in json.loads(output)["findings"]}


def _runs_service(agent: RealAgent, service: str) -> bool:
    """Whether ``agent`` runs the service's only slot."""
    slots = agent.client.call(ops.STATUS, app="shop")["slots"]
    return any(slot["slot"] == f"{service}/1" and slot["node_name"] == agent.directory.name for slot in slots)


def _api_responses(agent: RealAgent) -> dict[str, bytes]:
    """Return the response of every GET route on the agent's socket."""
    found = {}
    for target in [*(route.path for route in ROUTES if route.method == "GET"), "/metrics"]:
        connection = UnixConnection(agent.client.socket_path, 10.0)
        queries = {"logs": "?tail=100", "snapshots": "?slot=web", "config": "?generation=1"}
        query = queries.get(kind := target.rpartition("/")[2], "")
        connection.request("GET", target.replace("{app}", "shop").replace("{node}", agent.directory.name) + query)
        with connection.getresponse() as response:
            assert response.status == {"network": 409, "secret": 409, "snapshots": 404}.get(kind, 200), target
            found[f"GET {target} on {agent.directory.name}"] = response.read()
    return found


def _secrets_of(agent: RealAgent, when: str) -> dict[str, bytes]:
    whose, node = f"of {agent.directory.name} {when}", secrets.records(agent.state_dir, "node")
    found = {f"the seed {whose}": node["seed"], f"the cluster's secret {whose}": node["secret"]}
    for key, value in secrets.records(agent.state_dir, "trust").items():
        if key == "tls":
            found |= secrets.of_pem(f"the TLS key {whose}", secrets.unpacked(value)[0])
        elif key.startswith("secret/"):
            root = RootSecret.decode(value)
            found |= {f"the seed of root {key} {whose}": root.seed}
            found |= secrets.of_pem(f"the TLS key of root {key} {whose}", root.tls_key)
    return found


def test_no_secret_leaks_outside_the_state_directories(observed: Observations) -> None:
    expected = {"the token", "the key seed in the token", "the operator's key", "the seed of one at first"}
    assert expected <= observed.secrets.keys()
    tls_keys = {
        secret for name, secret in observed.secrets.items() if re.fullmatch(r"the TLS key of one \w+ \w+", name)
    }
    roots = {secret for name, secret in observed.secrets.items() if name.startswith("the seed of root")}
    assert (len(tls_keys), len(roots)) == (2, 3), "each agent starts with its own root, and then they share a new one"
    assert {"GET /metrics on one", "GET /v1/events on two"} <= observed.places.keys()
    assert any(place.startswith("cmdline of") for place in observed.places)
    assert any(b"gary.daemon.access.certificates" in content for content in observed.places.values()), (
        "child processes must be watched too"
    )
    secrets.assert_unseen(observed.secrets, observed.places)


def test_the_state_directory_is_private_under_any_umask(observed: Observations) -> None:
    names = {Path(path).name for path in observed.modes}
    assert {
        "operator.key",
        "lock",
        "gary.sqlite",
        "gary.sqlite-wal",
        "exit",
        "check",
        "health",
        "record.json",
        "stdout",
    } <= names
    expected = {stat.S_IFDIR: 0o700, stat.S_IFREG: 0o600, stat.S_IFSOCK: 0o660}
    wrong = {
        path: oct(mode) for path, mode in observed.modes.items() if stat.S_IMODE(mode) != expected[stat.S_IFMT(mode)]
    }
    assert not wrong


def test_no_container_output_is_lost(observed: Observations) -> None:
    assert [int(line.rpartition("|")[2]) for line in observed.logged] == list(range(1, LINES + 1))


def test_a_long_log_read_through_another_node_arrives_up_to_its_last_line(observed: Observations) -> None:
    """The node that runs the container must keep responding to its peers meanwhile, or they would declare it dead."""
    assert int(observed.logged_elsewhere[-1].rpartition("|")[2]) == LINES


def test_doctor_finds_no_problems_on_two_agents(observed: Observations) -> None:
    one, two = observed.examined["one"], observed.examined["two"]
    own = ["agent", "conditions", "engine process", "disk", "privacy", "host access", "clock", "versions"]
    names = [*own, *TRUST, "address", "members", "capacity", "health"]
    assert (list(one), list(two)) == (names, names)
    reliable = set(names) - {"disk", "health"}  # Disk usage and load depend on the test machine.
    assert {one[check].partition(":")[0] for check in reliable} == {"ok"}
    assert one["address"] == f"ok: {min(observed.expected['one'])} is reachable from two"
    assert one["clock"].startswith("ok: the clock is within ")  # The bound includes the round trip.
    assert two["members"] == "ok: the other node is alive"


def test_an_agent_listens_for_gossip_and_for_nothing_else(observed: Observations) -> None:
    assert observed.listening == observed.expected


@pytest.mark.parametrize("secret", [bytes(range(100, 132)), b"\x00\\\"'\n\xff\xfe" * 5, b"plain text of a token"])
def test_a_secret_is_found_in_any_form_and_place(secret: bytes) -> None:
    for around in (b"", b"x", b"xy"):
        for form, pattern in secrets.forms(secret).items():
            with pytest.raises(AssertionError, match="in the log"):
                secrets.assert_unseen({"the secret": secret}, {"the log": around + pattern + b"z", "elsewhere": b""})
            assert pattern, form
    secrets.assert_unseen({"the secret": secret}, {"the log": secret[:-1] + secret.hex()[:-2].encode()})


@pytest.mark.parametrize("before", [b"", b"x", b"xy", b"xyz"])
def test_a_secret_inside_longer_base64_data_is_detected(before: bytes) -> None:
    secret = bytes(range(180, 212))
    for encode in (base64.b64encode, base64.urlsafe_b64encode):
        with pytest.raises(AssertionError, match="base64"):
            secrets.assert_unseen({"the secret": secret}, {"the log": encode(before + secret + b"more")})
