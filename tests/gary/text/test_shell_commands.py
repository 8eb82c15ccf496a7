"""Tests that a shell passes exactly the intended words to a suggested command."""

from __future__ import annotations

import os
import random
import shlex
import subprocess
from pathlib import Path

import pytest

from gary.text.shell_commands import shell_command, with_invocation

INVOCATION = shell_command("gary --socket {}", Path("/a b"))

PIECES = (*"'\"\\ ;$`*~#!=(){}<|&é\n\r\t\x1b\x7f\x9b\u202e\udcff", "a", "7", "{}", "$(echo ran)", ": gary ps ")


def test_bash_and_shlex_read_back_the_words_that_were_given(tmp_path: Path) -> None:
    chance = random.Random(1)
    words = ["".join(chance.choices(PIECES, k=chance.randrange(6))) for _ in range(500)]
    command = with_invocation(shell_command("set -- {}", ["first", *words]), INVOCATION)
    assert command.isprintable()
    script = f"{command}; printf '%s\\0' \"$@\""
    printed = subprocess.run(["bash", "-c", script], capture_output=True, check=True, cwd=tmp_path).stdout
    assert list(map(os.fsdecode, printed.split(b"\0")))[1:-1] == words
    plain = list(filter(str.isprintable, words))
    assert shlex.split(shell_command("echo {}", plain))[1:] == plain


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (shell_command("gary deploy {}", Path("./-fprod.yaml")), "gary deploy ./-fprod.yaml"),
        (shell_command("gary deploy {}", Path("-")), "gary deploy -"),
        (shell_command("gary status {} --watch", "-f"), "gary status --watch -- -f"),
        (shell_command("gary scale {} {}", "-d", ["a=1"]), "gary scale -- -d a=1"),
        (shell_command("gary release {}/1 --to HOST", "-y"), "gary release --to HOST -- -y/1"),
        (shell_command("gary deploy {}", {"--name": "-x", "--replace": False}), "gary deploy --name=-x"),
        (shell_command("gary simulate {}", {"--seed": 0, "--nodes": None}), "gary simulate --seed 0"),
        (shell_command("gary status {}", "=ls"), "gary status '=ls'"),
        (shell_command("gary remove {}", "shop\0x"), "gary remove '<invalid>'"),
    ],
)
def test_a_value_never_becomes_an_option_or_another_value(command: str, expected: str) -> None:
    assert command == expected


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("see: gary ps, or 'gary nodes'", "see: gary --socket '/a b' ps, or 'gary --socket '/a b' nodes'"),
        ("run 'gary doctor' on another node", None),
        ("run 'gary doctor' there", None),
        ("gary exec a/b -- cat | gary secret set c", f"{INVOCATION} exec a/b -- cat | {INVOCATION} secret set c"),
        ("  | gary was here", None),
        ("start one with: gary agent", None),
        ("gary 1.0.0", None),
    ],
)
def test_only_commands_for_this_hosts_agent_get_its_socket(message: str, expected: str | None) -> None:
    assert with_invocation(with_invocation(message, INVOCATION), INVOCATION) == (expected or message)
