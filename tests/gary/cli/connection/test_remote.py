"""Tests of ``--host`` and ``GARY_HOST`` that need no SSH server. The others are in ``test_ssh.py``."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from gary.cli.app import app
from gary.cli.connection.ssh.addresses import STANDARD_SOCKETS, parse_addresses
from gary.config import resolve
from gary.text.shell_commands import with_invocation
from tests.gary.agent_double import AgentDouble, PreparedCommands


@pytest.fixture(autouse=True)
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only directory in ``PATH``, so that no test can run the real ``ssh``."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("GARY_SOCKET", raising=False)
    return tmp_path


def gary(typed: str, **variables: str) -> Result:
    return CliRunner().invoke(app, typed.split(" "), env=variables, catch_exceptions=False)


@pytest.mark.parametrize(
    ("text", "arguments", "sockets"),
    [
        ("ssh://Alias", "-- Alias", STANDARD_SOCKETS),
        ("ssh://root@node-1:2222/", "-p 2222 -- root@node-1", STANDARD_SOCKETS),
        ("ssh://a@corp.example@[2001:db8::1]/srv/a.sock", "-- a@corp.example@2001:db8::1", ("/srv/a.sock",)),
    ],
)
def test_an_address_selects_the_user_host_port_and_socket(text: str, arguments: str, sockets: tuple[str]) -> None:
    (address,) = parse_addresses([text])
    assert (address.arguments, address.sockets) == (arguments.split(), sockets)


def test_hosts_keep_their_order_and_are_tried_once() -> None:
    assert [host.name for host in parse_addresses(["ssh://b, ssh://a", "ssh://c,ssh://b"])] == ["b", "a", "c"]


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("--host=node-1 ps", "use ssh://node-1"),
        ("--host= ps", "invalid host ''"),
        ("--host=tcp://node-1:2375 ps", "expected ssh://"),
        ("--host=ssh://-oProxyCommand=x ps", "invalid host"),
        ("--host=ssh://-l@a ps", "invalid host"),
        ("--host=ssh://a;b ps", "invalid host"),
        ("--host=ssh://a/b:c ps", "invalid host"),
        ("--host=ssh://a:65536 ps", "the port must be"),
        (f"--host=ssh://a/{'x' * 107} ps", "longer than 107 bytes"),
        ("--host=ssh://root:hunter2@a ps", "must not contain a password"),
        ("--host=ssh://a --socket=s ps", "--socket cannot be used with --host"),
        *((f"-H ssh://a {command} --help", "runs on this machine") for command in ("agent", "demo", "simulate")),
        *(
            (f"-H ssh://a -H ssh://b {command}", "choose one with --host")
            for command in ("leave", "leave --move-data", "drain", "undrain", "join a", "volumes --remove x")
        ),
    ],
)
def test_an_invalid_or_ambiguous_host_is_rejected_before_ssh_runs(typed: str, expected: str) -> None:
    result = gary(typed)
    assert (result.exit_code, expected in result.stderr, "hunter2" in result.output) == (2, True, False), result.stderr


def test_the_agent_refuses_to_start_on_another_system(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Darwin", "laptop", "24", "", "arm64")))
    result = gary("agent --help")
    assert (result.exit_code, "needs Linux" in result.stderr) == (2, True)


def test_without_ssh_the_error_says_what_to_install() -> None:
    result = gary("undrain node-2", GARY_HOST="ssh://a,ssh://b")
    assert (result.exit_code, "openssh-client" in result.stderr) == (3, True)


def test_the_socket_option_overrides_the_variable_and_two_variables_conflict(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    both = {"GARY_HOST": "ssh://a", "GARY_SOCKET": str(agent.socket_path)}
    assert "both GARY_HOST and GARY_SOCKET" in gary("status", **both).stderr
    assert (
        f"'gary --socket {agent.socket_path} deploy FILE'"
        in gary(f"--socket {agent.socket_path} status", **both).stderr
    )


def test_suggested_commands_repeat_the_host_option_but_not_the_variable() -> None:
    assert "gary --host ssh://a,ssh://b grant APP KEY" in gary("-H ssh://a -H ssh://b grant").stderr
    assert "gary grant APP KEY" in gary("grant", GARY_HOST="ssh://a").stderr


def test_a_suggested_setup_gets_a_context_but_no_host_option_which_it_would_refuse() -> None:
    suggested = [with_invocation("run: gary setup a", f"gary {option} b") for option in ("--host", "--context")]
    assert suggested == ["run: gary setup a", "run: gary --context b setup a"]


def test_the_agent_ignores_the_host_variable() -> None:
    flags = {"config": os.devnull}
    assert resolve(flags, {"GARY_HOST": "ssh://a"}) == resolve(flags, {})


@pytest.mark.parametrize("name", ["x" * 60, "a:b"])
def test_the_sockets_have_short_plain_paths_whatever_the_temporary_directory(
    programs: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    (programs / name).mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(programs / name))
    (programs / "ssh").write_text(f'#!/bin/sh\n[ "$1" = -G ] && exit\necho "$@" > {programs}/arguments; exit 255\n')
    (programs / "ssh").chmod(0o755)
    assert "ssh exited with code 255" in gary("-H ssh://a ps").stderr
    forwards = [word[2:].split(":") for word in (programs / "arguments").read_text().split() if word.startswith("-L")]
    assert tuple(remote for _, remote in forwards) == STANDARD_SOCKETS
    assert [local for local, _ in forwards if len(local) > 80 or Path(local).parent.exists()] == []


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("shop KEY --role root", "expected view, deploy or admin"),
        ("shop KEY --expires 0d", "must be more than 0"),
        ("shop KEY --expires soon", "invalid duration"),
        ("shop KEY --role view --revoke", "cannot be combined"),
        ("shop KEY --role view --with-shared", "needs no access to secrets"),
        ("--cluster KEY --expires 1d", "needs --role"),
        ("shop KEY --list", "at most an application"),
    ],
)
def test_invalid_terms_of_a_grant_are_refused_before_any_connection(options: str, reason: str) -> None:
    result = gary(f"grant {options}", GARY_HOST="ssh://a")
    assert (result.exit_code, reason in result.stderr) == (2, True)
