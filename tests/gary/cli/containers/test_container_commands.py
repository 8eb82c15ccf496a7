"""The command lines of ``gary exec``, ``gary cp`` and ``gary port-forward``."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from gary.cli.app import app
from gary.cli.containers.container_commands import environment


@pytest.mark.parametrize(
    ("line", "command", "flags"),
    [
        ("shop/web -it -- sh", "sh", {"interactive": True, "tty": True}),
        ("-it shop/web ls -d -h", "ls -d -h", {"interactive": True, "tty": True}),
        ("-itu app shop/web psql -u x", "psql -u x", {"interactive": True, "tty": True, "user": "app"}),
        ("--user app shop/web -w/tmp git log -- x", "git log -- x", {"user": "app", "workdir": "/tmp"}),
        ("--user=app -- shop/web -x", "-x", {"user": "app"}),
    ],
)
def test_options_after_the_commands_name_belong_to_the_command(line: str, command: str, flags: dict) -> None:
    given = get_command(app).commands["exec"].make_context("exec", line.split()).params
    assert list(given.pop("command")) == command.split()
    assert {name: value for name, value in given.items() if value} == {"replica": "shop/web", **flags}


def test_variables_come_from_files_then_flags_and_bare_names_from_here(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HERE", "local")
    monkeypatch.delenv("UNSET", raising=False)
    (tmp_path / "env").write_bytes(b"# comment\r\n\r\n  A=file\r\nB='as is' # too\r\nHERE\n")
    assert environment([tmp_path / "env"], ["A=a=b", "UNSET", "C="]) == ["A=a=b", "B='as is' # too", "HERE=local", "C="]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("exec --index 2 shop/web/1 sh", "already has an index"),
        ("exec -e =x shop/web sh", "invalid environment variable"),
        ("exec shop/web \udcff", "expected UTF-8"),
        ("cp one two", "expected one in a container"),
        ("cp ./a:b /c:d", "expected one in a container"),
        ("cp shop/web:/a shop/db:/b", "expected one in a container"),
        ("cp shop/web: here", "the path is empty"),
        ("port-forward shop/db 0", "invalid port '0'"),
        ("port-forward shop/db 70000:80", "invalid port"),
        ("port-forward shop/db 0.0.0.0:80:80", "invalid port"),
        ("port-forward shop/db 53/udp", "invalid port"),
    ],
)
def test_bad_input_is_refused_before_the_agent_is_asked(line: str, message: str, tmp_path: Path) -> None:
    result = CliRunner().invoke(app, ["--socket", str(tmp_path / "none"), *line.split()])
    assert (result.exit_code, message in result.stderr) == (2, True), result.stderr


def test_a_local_port_that_is_in_use_is_reported(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        result = CliRunner().invoke(app, ["--socket", str(tmp_path / "none"), "port-forward", "shop/db", str(port)])
    assert result.exit_code == 1
    assert f"cannot listen on local port {port}: it is in use" in result.stderr
