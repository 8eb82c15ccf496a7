"""Tests that Gary uses only system calls that every Python build has, and that its own wrappers behave like ``os``."""

from __future__ import annotations

import ast
import importlib
import os
import re
import select
import signal
from pathlib import Path

import pytest

from gary.system.syscalls import memfd_create, pidfd_open, pidfd_send_signal, setns, spawn_session

REPOSITORY = Path(__file__).parents[3]
VARY_BY_BUILD = ("errno", "fcntl", "os", "resource", "select", "signal", "socket", "ssl", "time")
IMPORTS_ONE = re.compile(rf"(?:import|from) (?:{'|'.join(VARY_BY_BUILD)})\b")
WRITE = os.O_WRONLY | os.O_CREAT


def test_this_python_has_every_name_that_gary_uses_of_the_modules_that_vary_by_build() -> None:
    """``tests/installing/test_pythons.py`` runs this test on Python builds that lack some of the names."""
    used = {
        name
        for package in ("crdt", "gary", "gossip", "simulations")
        for file in (REPOSITORY / package).rglob("*.py")
        if IMPORTS_ONE.search(source := file.read_text())
        for name in _names_used(ast.parse(source))
    }
    assert ("os", "killpg") in used
    assert not {(module, name) for module, name in used if not hasattr(importlib.import_module(module), name)}


def _names_used(tree: ast.Module) -> set[tuple[str, str]]:
    nodes = list(ast.walk(tree))
    imported = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    used = set()
    for node in nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in imported:
            used.add((node.value.id, node.attr))
        elif isinstance(node, ast.ImportFrom) and node.module:
            used.update((node.module, alias.name) for alias in node.names)
    return {(module, name) for module, name in used if module in VARY_BY_BUILD}


def test_a_memory_file_is_on_no_disk_and_is_not_inherited() -> None:
    with os.fdopen(memfd_create("key"), "wb") as file:
        assert str(Path(f"/proc/self/fd/{file.fileno()}").readlink()).startswith("/memfd:key")
        assert not os.get_inheritable(file.fileno())


def test_a_pidfd_becomes_readable_when_the_process_exits() -> None:
    pid = spawn_session(["/bin/sleep", "60"], {}, {}, ())
    with os.fdopen(pidfd_open(pid), "rb") as process:
        readable_before = select.select([process], [], [], 0)[0]
        pidfd_send_signal(process.fileno(), signal.SIGKILL)
        assert (readable_before, select.select([process], [], [], 30)[0]) == ([], [process])
    os.waitpid(pid, 0)
    with pytest.raises(ProcessLookupError):
        pidfd_open(pid)


def test_setns_rejects_a_file_that_is_not_a_namespace() -> None:
    with Path(os.devnull).open("rb") as file, pytest.raises(OSError, match="Invalid argument"):
        setns(file.fileno(), 0)


def test_a_program_leads_a_session_with_default_signals_and_only_the_given_environment(tmp_path: Path) -> None:
    output = tmp_path / "output"
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    try:
        command = ["/bin/cat", "/proc/self/status", "/proc/self/environ"]
        pid = spawn_session(command, {"A": "é=\udcff"}, {1: (output, WRITE)}, ())
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    assert os.waitpid(pid, 0) == (pid, 0)
    *lines, environment = output.read_bytes().split(b"\n")
    status = {name: value.split() for name, _, value in (line.decode().partition(":") for line in lines)}
    assert status["NSsid"][-1] == str(pid)
    assert int(status["SigBlk"][0], 16) == 0
    assert not int(status["SigIgn"][0], 16) & 1 << signal.SIGPIPE - 1, "Python ignores SIGPIPE, but the child must not"
    assert environment == "A=é=".encode() + b"\xff\0"
    assert output.stat().st_mode & 0o777 == 0o600


def test_a_program_does_not_inherit_the_descriptors_listed_as_closed() -> None:
    with Path(os.devnull).open("rb") as file:
        os.set_inheritable(file.fileno(), True)
        command = ["/bin/sh", "-c", f"test -e /proc/self/fd/{file.fileno()}"]
        pids = [spawn_session(command, {}, {}, closed) for closed in ([], [file.fileno()])]
    assert [os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in pids] == [0, 1]


def test_a_missing_program_is_named() -> None:
    with pytest.raises(FileNotFoundError, match="/no/such/program"):
        spawn_session(["/no/such/program"], {}, {}, ())


@pytest.mark.parametrize(
    ("argument", "environment"), [("a\0b", {}), ("a", {"A": "a\0b"}), ("a", {"A=B": "c"}), ("a", {"": "c"})]
)
def test_strings_that_c_would_misread_are_rejected(argument: str, environment: dict[str, str]) -> None:
    with pytest.raises(ValueError, match=r"null byte|variable name"):
        spawn_session(["/bin/true", argument], environment, {}, ())
