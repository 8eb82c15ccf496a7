"""Contexts, and which agent a command uses."""

import json
import shutil

import pytest
from typer.testing import CliRunner

from gary.cli.app import app
from gary.cli.connection import agent_choice

SSH = shutil.which("ssh")


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """A machine without an agent, whose ``ssh`` only records its arguments."""
    (tmp_path / "ssh").write_text(f'#!/bin/sh\n[ "$1" = -G ] && exit\necho "$@" >> {tmp_path}/ssh.log; exit 255\n')
    (tmp_path / "ssh").chmod(0o755)
    for name in ("PATH", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    for name in ("GARY_SOCKET", "GARY_STATE_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(agent_choice, "default_socket", lambda _: tmp_path / "agent.sock")
    monkeypatch.setattr(agent_choice, "ENABLED_SERVICE", tmp_path / "gary.service")
    gary("context create first root@a b:2222")
    gary("context create second fd00::1")
    return tmp_path


def gary(typed, **variables):
    return CliRunner().invoke(app, typed.split(), env=variables, catch_exceptions=False)


def current():
    return [row["name"] for row in json.loads(gary("context ls --json").stdout)["contexts"] if row["current"]]


@pytest.mark.parametrize(
    ("options", "variables", "local", "used"),
    [
        ("", {}, "", "ssh://b:2222"),
        ("", {}, "agent.sock", "agent.sock"),
        ("", {}, "gary.service", "agent.sock"),
        ("", {"GARY_STATE_DIR": "/nonexistent"}, "", "agent.sock"),
        ("", {"GARY_CONTEXT": "second"}, "agent.sock", "ssh://[fd00::1]"),
        ("", {"GARY_CONTEXT": "second", "GARY_HOST": "ssh://c"}, "", "ssh://c"),
        ("--context second", {"GARY_HOST": "ssh://c"}, "agent.sock", "ssh://[fd00::1]"),
        ("--host ssh://c", {"GARY_CONTEXT": "second"}, "", "ssh://c"),
        ("--socket /nonexistent", {}, "", "/nonexistent"),
    ],
)
def test_flags_variables_and_a_local_agent_come_before_the_current_context(home, options, variables, local, used):
    (home / (local or "nothing")).touch()
    result = gary(f"{options} nodes", **variables)
    (error,) = (line for line in result.stderr.splitlines() if line.startswith("gary: "))
    assert (result.exit_code, used in error) == (3, True), error


def test_removing_the_current_context_never_selects_another_cluster():
    assert current() == ["first"]
    gary("context rm first")
    gary("context create third c")
    assert current() == []
    gary("context use third")
    assert current() == ["third"]


def test_a_context_that_a_local_agent_overrides_gets_a_warning(home):
    assert gary("context use second").stderr == ""
    (home / "agent.sock").touch()
    assert "gary --context second ps" in gary("context use second").stderr


def test_suggested_commands_repeat_the_context_option():
    assert "gary --context second grant APP KEY" in gary("--context second grant").stderr


@pytest.mark.parametrize(
    ("typed", "exit_code", "reason"),
    [
        ("--context third ps", 4, "no context 'third'"),
        ("--context first --host ssh://a ps", 2, "cannot be used with"),
        ("context create first c", 5, "already exists"),
        ("context create a/b c", 2, "invalid context name"),
        ("context create third -- -oProxyCommand=x", 2, "invalid host"),
        ("setup --context third", 2, "has no hosts yet"),
        ("--host ssh://a setup", 2, "as arguments"),
        ("setup a --subnet 10.0.0", 2, "invalid subnet"),
    ],
)
def test_invalid_arguments_are_refused_before_any_login(home, typed, exit_code, reason):
    result = gary(typed)
    assert (result.exit_code, reason in result.stderr, (home / "ssh.log").exists()) == (exit_code, True, False)


@pytest.mark.parametrize("command", ["uninstall --yes", "setup --upgrade --yes", "setup c --yes"])
@pytest.mark.parametrize(
    ("variable", "value"), [("GARY_HOST", "ssh://a,ssh://staging"), ("GARY_SOCKET", "/s"), ("GARY_STATE_DIR", "/d")]
)
def test_the_hosts_of_a_context_are_not_changed_while_a_variable_chooses_another_agent(home, command, variable, value):
    result = gary(command, **{variable: value})
    assert (result.exit_code, (home / "ssh.log").exists()) == (2, False)
    assert variable in result.stderr
    assert "--context first" in result.stderr


@pytest.mark.parametrize(
    ("typed", "variables"),
    [
        ("uninstall --context first", {"GARY_HOST": "ssh://staging"}),
        ("--context first uninstall", {"GARY_HOST": "ssh://staging"}),
        ("uninstall", {"GARY_HOST": "ssh://ci@a"}),
        ("setup a", {"GARY_HOST": "ssh://staging", "GARY_CONTEXT": "new"}),
    ],
)
def test_setup_and_uninstall_log_in_if_it_is_clear_which_cluster_is_meant(home, typed, variables):
    assert gary(typed, **variables).exit_code == 3
    assert (home / "ssh.log").exists()


@pytest.mark.parametrize(
    "content", ["", "[", "[]", '{"current": "a", "contexts": {"a": [1]}}', pytest.param("[" * 100_000, id="deep")]
)
def test_a_damaged_file_is_reported_and_not_overwritten(home, content):
    (file := home / "gary/contexts.json").write_text(content)
    result = gary("context create third c")
    assert (result.exit_code, str(file) in result.stderr, file.read_text()) == (2, True, content)


@pytest.mark.skipif(SSH is None, reason="needs ssh")
@pytest.mark.parametrize(("settings", "interval_s"), [("BatchMode yes", 10), ("ServerAliveInterval 300", 300)])
def test_a_dead_host_is_noticed_soon_in_batch_mode_unless_the_user_has_set_an_interval(home, settings, interval_s):
    (home / "config").write_text(settings)
    real = f'{SSH} -F {home}/config -G "$@"'
    (home / "ssh").write_text(f'#!/bin/sh\n[ "$1" = -G ] && exec {real}\n{real} > {home}/used; exit 255\n')
    gary("--context second ps")
    assert f"serveraliveinterval {interval_s}\n" in (home / "used").read_text()
