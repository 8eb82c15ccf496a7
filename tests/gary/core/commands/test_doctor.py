"""Tests of ``gary doctor``: every severity of every check, the collection of facts, and the output."""

from __future__ import annotations

import json
import socket
import subprocess
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner, Result

from gary.cli.app import app
from gary.cli.demo.cluster import free_ports
from gary.core.commands.command import Command
from gary.core.commands.doctor.checks import CHECKS, examine
from gary.core.commands.doctor.facts import (
    ClockFacts,
    DialFacts,
    HealthFacts,
    HostFacts,
    NetworkFacts,
    PeerFacts,
    SocketFacts,
    TrustFacts,
)
from gary.core.commands.doctor.findings import Finding, Severity, finding_from, worst
from gary.core.commands.doctor.host import FREE_BYTES_LOW, FREE_BYTES_MIN, FREE_FILES_LOW, FREE_FILES_MIN, privacy
from gary.core.commands.doctor.requests import DIALS_MAX, Dials
from gary.core.host.engines import EngineFacts
from gary.core.io.io_requests import Dial, DiskFacts
from gary.daemon.host.host_diagnostics import dial, inspect_disk, resolved
from gary.model.errors import CommandError
from gary.model.host_faults import Condition
from gary.protocol import operations as ops
from gossip import Member, Status
from gossip.membership.member import Incarnation
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.core.task_host import TaskHost

OK, WARNING, PROBLEM = Severity
DISK = DiskFacts("/var/lib/gary", FREE_BYTES_LOW, FREE_FILES_LOW)
PEER = PeerFacts("node-b", "1.0", 1)
OTHER = PeerFacts("node-c", "1.0", 1)
DOCKER, PROCESS = EngineFacts("docker", True, True), EngineFacts("process", True, True)
HERE = HostFacts(version="1.0", protocol=1)


def _clocks(*ahead_s: float, error_s: float = 0.001) -> HostFacts:
    return HostFacts(clocks=tuple(ClockFacts(f"node-{n}", ahead, error_s) for n, ahead in enumerate(ahead_s)))


def _dials(*failures: tuple[str, ...]) -> HostFacts:
    dials = tuple(DialFacts(f"node-{n}", failed) for n, failed in enumerate(failures))
    return HostFacts(address="10.0.0.1:7946", dials=dials)


def _trust(**facts: Any) -> HostFacts:
    return HostFacts(trust=TrustFacts(**{"is_present": True, "vouches": True, **facts}))


REFUSED = ("10.0.0.1:7947: connection refused",)


@pytest.mark.parametrize(
    ("facts", "check", "verdict", "says"),
    [
        (HostFacts(socket=SocketFacts(True, "it answers at /s")), "agent", OK, "/s"),
        (HostFacts(socket=SocketFacts(False, "there is no socket", "start it")), "agent", PROBLEM, "start it"),
        (HostFacts(settings=()), "settings", OK, "settings are valid"),
        (HostFacts(settings=("gary.toml: port: there is no such setting",)), "settings", PROBLEM, "gary.toml: port"),
        (HostFacts(disk=DISK), "disk", OK, "1.0 GiB and 10000 inodes free"),
        (HostFacts(disk=replace(DISK, free_bytes=FREE_BYTES_LOW - 1)), "disk", WARNING, "free up disk space"),
        (HostFacts(disk=replace(DISK, free_bytes=FREE_BYTES_MIN - 1)), "disk", PROBLEM, "free up disk space"),
        (HostFacts(disk=replace(DISK, free_files=FREE_FILES_LOW - 1)), "disk", WARNING, "9999 inodes"),
        (HostFacts(disk=replace(DISK, free_files=FREE_FILES_MIN - 1)), "disk", PROBLEM, "999 inodes"),
        (HostFacts(disk=replace(DISK, free_files=None)), "disk", OK, "1.0 GiB free"),
        (HostFacts(disk=replace(DISK, failure="Permission denied")), "disk", PROBLEM, "Permission denied"),
        (HostFacts(write_failure="no space left"), "disk", PROBLEM, "cannot write to disk: no space left"),
        (HostFacts(disk=DISK), "privacy", OK, "only the agent's user can access"),
        (HostFacts(disk=replace(DISK, exposed=("/var/lib/gary/lock (0644)",))), "privacy", PROBLEM, "lock (0644)"),
        (HostFacts(engines=(DOCKER, PROCESS)), "engine docker", OK, "the engine is responding"),
        (
            HostFacts(engines=(EngineFacts("docker", False, False, "no such file"), PROCESS)),
            "engine docker",
            WARNING,
            "no such file",
        ),
        (HostFacts(engines=(EngineFacts("docker", False, True), PROCESS)), "engine docker", PROBLEM, "are moved"),
        (HostFacts(engines=(EngineFacts("docker", False, False, "refused"),)), "engine docker", PROBLEM, "refused"),
        (HostFacts(clocks=()), "clock", OK, "no peer"),
        (_clocks(0.02, -0.03, 0.01), "clock", OK, "within 0.1 s of node-0, node-1, node-2"),
        (_clocks(1.2, 1.3, 1.4), "clock", WARNING, "1.3 s behind"),
        (_clocks(-70.0, -75.0), "clock", PROBLEM, "70.0 s ahead of"),
        (_clocks(1.2, 1.3, 1.4, error_s=0.4), "clock", OK, "within"),
        (_clocks(0.0, 0.0, 500.0), "clock", WARNING, "but not with node-2 (+500.0 s)"),
        (replace(HERE, peers=()), "versions", OK, "this node runs Gary 1.0"),
        (replace(HERE, peers=(PEER, OTHER)), "versions", OK, "all live nodes run Gary 1.0"),
        (replace(HERE, peers=(PEER, replace(OTHER, version="2.0"))), "versions", WARNING, "node-c runs 2.0"),
        (replace(HERE, peers=(replace(PEER, protocol=2), OTHER)), "versions", PROBLEM, "node-b (protocol 2)"),
        (replace(HERE, unsupported_frames=3), "versions", PROBLEM, "3 messages"),
        (replace(HERE, unsupported_frames=3), "versions", PROBLEM, "then restart this agent"),
        (replace(HERE, peers=(replace(PEER, version="0.19", away_s=9.0),)), "versions", OK, "this node runs Gary 1.0"),
        (replace(HERE, peers=(replace(PEER, is_refused=True),)), "versions", PROBLEM, "another data format"),
        (
            replace(HERE, peers=(replace(PEER, version="2.0", away_s=9.0, is_refused=True),)),
            "versions",
            WARNING,
            "node-b runs Gary 2.0",
        ),
        (HostFacts(health=HealthFacts(0, 0)), "health", OK, "in time"),
        (HostFacts(health=HealthFacts(2, 3)), "health", OK, "stalled 3 times"),
        (HostFacts(health=HealthFacts(7, 3)), "health", WARNING, "stalled 3 times"),
        (_trust(), "certificate", OK, "from the current root CA"),
        (_trust(is_present=False), "certificate", WARNING, "issued by an old root CA"),
        (_trust(is_refused=True), "certificate", PROBLEM, "gary invite"),
        (_trust(), "roots", OK, "this node holds the CA key"),
        (_trust(vouches=False), "roots", OK, "does not hold the CA key"),
        (_trust(vouches=False, lacks_secret=True), "roots", WARNING, "gary invite"),
        (_trust(others_until_s=(7200.0,)), "roots", OK, "trusted for another 2 hours"),
        (replace(_trust(others_until_s=(60.0,)), peers=(replace(PEER, away_s=9.0),)), "roots", WARNING, "node-b"),
        (_trust(), "expulsions", OK, "no node has been expelled"),
        (_trust(expelled=("node-x",)), "expulsions", OK, "permanently expelled: node-x"),
        (_trust(is_expelled=True), "expulsions", PROBLEM, "gary leave"),
        (_dials(), "address", OK, "no peer"),
        (_dials((), ()), "address", OK, "10.0.0.1:7946 is reachable from node-0, node-1"),
        (_dials((), REFUSED), "address", WARNING, "node-1 (10.0.0.1:7947: connection refused)"),
        (_dials(REFUSED, REFUSED), "address", PROBLEM, "--advertise"),
        (HostFacts(peers=()), "members", OK, "single-node cluster"),
        (HostFacts(peers=(PEER,)), "members", OK, "the other node is alive"),
        (HostFacts(peers=(PEER, OTHER)), "members", OK, "all 2 other nodes are alive"),
        (HostFacts(peers=(PEER, replace(OTHER, away_s=7200.0))), "members", WARNING, "node-c (for 2 hours)"),
        (HostFacts(peers=(replace(PEER, away_s=5.0),)), "members", PROBLEM, "node-b (for 5 s)"),
        (HostFacts(network=NetworkFacts()), "network", OK, "set up correctly"),
        (HostFacts(network=NetworkFacts(("nft is not installed",))), "network", WARNING, "nft is not installed"),
        (HostFacts(network=NetworkFacts(failure="no tunnel")), "network", PROBLEM, "no tunnel"),
    ],
    ids=lambda value: value if isinstance(value, str) else value.value if isinstance(value, Severity) else "",
)
def test_each_check_reports_the_expected_severity_and_text(
    facts: HostFacts, check: str, verdict: Severity, says: str
) -> None:
    [found] = [finding for finding in examine(facts) if finding.check == check]
    assert found.verdict is verdict
    assert says in f"{found.what} {found.why} {found.remedy}"


def test_unknown_facts_produce_no_findings() -> None:
    assert examine(HostFacts()) == []


def test_a_failing_write_does_not_hide_how_full_the_disk_is() -> None:
    found = [finding for finding in examine(HostFacts(disk=DISK, write_failure="broken")) if finding.check == "disk"]
    assert [finding.verdict for finding in found] == [PROBLEM, OK]


_TEXT = st.text(max_size=8)
_SECONDS = st.floats(-1e9, 1e9)
_FACTS = st.builds(
    HostFacts,
    socket=st.none() | st.builds(SocketFacts, st.booleans(), st.just("it"), st.just("do so")),
    settings=st.none() | st.tuples() | st.tuples(_TEXT),
    disk=st.none()
    | st.builds(
        DiskFacts,
        _TEXT,
        st.integers(0, 2**60),
        st.none() | st.integers(0, 2**60),
        st.lists(_TEXT, max_size=9).map(tuple),
        _TEXT,
    ),
    write_failure=st.none() | _TEXT,
    engines=st.lists(st.builds(EngineFacts, _TEXT, st.booleans(), st.booleans(), _TEXT), max_size=3).map(tuple),
    version=_TEXT,
    protocol=st.integers(0, 3),
    unsupported_frames=st.none() | st.integers(0, 3),
    peers=st.none()
    | st.lists(st.builds(PeerFacts, _TEXT, _TEXT, st.integers(0, 3), st.none() | _SECONDS), max_size=9).map(tuple),
    clocks=st.none() | st.lists(st.builds(ClockFacts, _TEXT, _SECONDS, st.floats(0, 10)), max_size=9).map(tuple),
    health=st.none() | st.builds(HealthFacts, st.integers(0, 7), st.integers(0, 9)),
    address=_TEXT,
    dials=st.none()
    | st.lists(st.builds(DialFacts, _TEXT, st.lists(_TEXT, max_size=2).map(tuple)), max_size=4).map(tuple),
)


@given(_FACTS)
def test_every_warning_and_problem_has_a_remedy(facts: HostFacts) -> None:
    findings = examine(facts)
    for finding in findings:
        assert (finding.verdict is OK) == (not finding.remedy)
        assert finding_from(finding.to_json()) == finding
    assert worst(finding.verdict for finding in findings) in Severity
    assert findings == [finding for check in CHECKS for finding in check(facts)]


def test_a_finding_from_another_version_is_shown_as_far_as_it_is_understood() -> None:
    received = {"check": "moon", "verdict": "eclipsed", "what": "it is dark", "why": "", "remedy": "", "more": 1}
    assert finding_from(received) == Finding("moon", WARNING, "it is dark")


# Collecting facts about the host


def test_an_open_state_directory_is_reported_and_the_advice_closes_it_without_changing_files(tmp_path: Path) -> None:
    state_dir = tmp_path / "the state"
    (state_dir / "process").mkdir(parents=True)
    for path, mode in ((state_dir, 0o755), (state_dir / "process", 0o750)):
        path.chmod(mode)
    for name, mode in (("lock", 0o600), ("gary.sqlite", 0o640), ("process/exit", 0o604)):
        (state_dir / name).touch()
        (state_dir / name).chmod(mode)
    with closing(socket.socket(socket.AF_UNIX)) as listener:
        listener.bind(str(state_dir / "agent.sock"))
        (state_dir / "agent.sock").chmod(0o660)
        (state_dir / "link").symlink_to("/")
        disk = inspect_disk(state_dir)
    assert disk.exposed == (f"{state_dir} (0755)", f"{state_dir}/gary.sqlite (0640)", f"{state_dir}/process (0750)")
    assert disk.free_bytes > 0

    [finding] = privacy(HostFacts(disk=disk))
    subprocess.run(finding.remedy.partition(" (")[0], shell=True, check=True)
    assert [finding.verdict for finding in privacy(HostFacts(disk=inspect_disk(state_dir)))] == [OK]
    assert (state_dir / "process/exit").stat().st_mode & 0o777 == 0o604, "a container may have mounted it"


def test_a_missing_state_directory_is_reported(tmp_path: Path) -> None:
    assert inspect_disk(tmp_path / "none").failure == "No such file or directory"


async def test_both_ports_are_dialled_and_each_failure_is_reported() -> None:
    [port] = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        assert await dial(f"127.0.0.1:{port}", ports=2) == [f"127.0.0.1:{port + 1}: connection refused"]
        with socket.create_server(("127.0.0.1", port + 1)):
            assert await dial(f"127.0.0.1:{port}", ports=2) == []
    assert len(await dial(f"127.0.0.1:{port}", ports=2)) == 2


@pytest.mark.parametrize("address", ["nonsense", "::1:80", "127.0.0.1:0", "127.0.0.1:65535", "\0:1", f"{'x' * 250}:1"])
async def test_dialling_an_invalid_address_returns_a_reason(address: str) -> None:
    assert await dial(address, ports=2)


async def test_an_advertised_host_name_is_resolved_to_an_address() -> None:
    assert await resolved("localhost:51820") in ("127.0.0.1:51820", "[::1]:51820")
    assert await resolved("[::1]:51820") == "[::1]:51820"
    for address in ("nonsense", "\0:1", f"{'x' * 250}:1"):
        assert await resolved(address) == address


# Requests to peers


class _Host(TaskHost):
    """A node that knows ``members``."""

    def __init__(self, members):
        super().__init__()
        self.swim, self._dials = SimpleNamespace(member=members.get), Dials()

    def dial_back(self, asker):
        arguments = {"address": "192.0.2.1:22", "peer": "192.0.2.1:22"}
        return self.tasks.start(self._dials.dial_back(self, Command(ops.DIAL_BACK, arguments, None, asker)))


def _member(node: str, status: Status) -> Member:
    return Member(node, f"10.0.0.{ord(node)}:7946", Incarnation(1, 0), status)


def test_a_peer_dials_the_address_from_membership_and_never_one_from_the_request() -> None:
    host = _Host({"a": _member("a", Status.ALIVE)})
    reply = host.dial_back("a")
    [dial] = host.asked
    assert dial.question == Dial("10.0.0.97:7946")
    host.questions.answered(dial.number, ["it failed"])
    assert reply.result() == {"failures": ["it failed"]}


@pytest.mark.parametrize("asker", ["", "stranger", "suspect", "dead", "left"])
def test_a_dial_back_is_refused_unless_a_live_member_requests_it(asker: str) -> None:
    host = _Host({status.value: replace(_member("b", status), node=status.value) for status in Status})
    with pytest.raises(CommandError, match="not a live cluster member"):
        host.dial_back(asker).result()
    assert host.asked == []


def test_concurrent_dial_backs_are_limited() -> None:
    host = _Host({"a": _member("a", Status.ALIVE)})
    for _ in range(DIALS_MAX):
        host.dial_back("a")
    with pytest.raises(CommandError, match="too many tests are in progress"):
        host.dial_back("a").result()
    host.questions.answered(host.asked[0].number, [])
    host.dial_back("a")
    assert len(host.asked) == DIALS_MAX + 1


# Output


def _gary(socket_path: Path, *words: str, **variables: str) -> Result:
    return CliRunner().invoke(app, ["--socket", str(socket_path), "doctor", *words], env=variables)


@pytest.mark.parametrize(
    ("verdict", "sign", "code"), [(OK, "✓ ok", 0), (WARNING, "! warning", 0), (PROBLEM, "✗ problem", 1)]
)
def test_findings_are_printed_with_their_remedy_and_only_a_problem_fails_the_command(
    tmp_path: Path, verdict: Severity, sign: str, code: int
) -> None:
    finding = Finding("moon", verdict, "it is dark", "nobody sees", "light it")
    response = {"findings": [finding.to_json()], "elsewhere": [], "host_access": None}
    with AgentDouble(tmp_path / "s", PreparedCommands({"doctor": response})) as agent:
        shown, verbose, as_json = (_gary(agent.socket_path, *flags) for flags in ([], ["--verbose"], ["--json"]))
    assert (shown.exit_code, as_json.exit_code) == (code, code)
    assert f"{sign}: moon: it is dark" in verbose.stdout.splitlines()
    listed = [f"{sign}: moon: it is dark", "  nobody sees", "  light it"]
    listed.append("✓ 1 other check passed; --verbose lists them")
    assert shown.stdout.splitlines() == (["✓ 2 checks passed; --verbose lists them"] if verdict is OK else listed)
    answer = json.loads(as_json.stdout)
    assert (answer["verdict"], answer["findings"][1]) == (verdict.value, finding.to_json())


def test_without_an_agent_the_local_checks_still_run(tmp_path: Path) -> None:
    state_dir = tmp_path / "state"
    state_dir.mkdir(mode=0o755)
    settings = {"GARY_STATE_DIR": str(state_dir), "GARY_DOCKER_HOST": f"unix://{tmp_path}/docker.sock"}
    result = _gary(state_dir / "agent.sock", "--json", **settings)
    findings = {finding["check"]: finding for finding in json.loads(result.stdout)["findings"]}
    assert result.exit_code == 1
    assert list(findings) == ["agent", "settings", "engine docker", "engine process", "disk", "privacy"]
    assert f"socket {state_dir / 'agent.sock'} does not exist" in findings["agent"]["what"]
    assert "gary agent" in findings["agent"]["remedy"]
    assert "docker.sock: no such file" in findings["engine docker"]["what"]
    assert str(state_dir) in findings["privacy"]["what"]


def test_without_an_agent_invalid_settings_skip_the_remaining_checks(tmp_path: Path) -> None:
    result = _gary(tmp_path / "s", "--json", GARY_BIND="nowhere")
    findings = json.loads(result.stdout)["findings"]
    assert [finding["check"] for finding in findings] == ["agent", "settings"]
    assert "GARY_BIND" in findings[1]["what"]


def test_no_check_says_ok_about_a_condition_that_fails() -> None:
    facts = HostFacts(disk=DISK, engines=(PROCESS,), failed_conditions=frozenset({Condition.ENGINE}))
    assert [finding.check for finding in examine(facts)] == ["disk", "privacy"]
