"""Tests that the client commands use nothing that only Linux has, so that they also run on macOS."""

from __future__ import annotations

import ast
import functools
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from gary.cli.command_table import MODULES
from gary.system import shares

REPOSITORY = Path(__file__).parents[3]
OF_LINUX_COMMANDS = ("gary.cli.demo.cluster", "gary.cli.demo.engines", "gary.migration.state_directory")
"""The modules that only ``gary demo`` and ``gary upgrade --try`` load.

``gary agent`` and ``gary simulate`` do not import their code.
"""
LINUX_MODULES = ("gary.system.syscalls", "ctypes", "pynng", "automerge", "aiodocker", "aiohttp", "cryptography")
"""The modules that call Linux, and the agent's libraries."""
LINUX_ATTRIBUTES = re.compile(
    r"(os|socket|select|signal|fcntl|time|resource|mmap|termios)\.("
    r"O_(PATH|TMPFILE|DIRECT|NOATIME|LARGEFILE|RSYNC)|\w*xattr|memfd_create|pidfd_\w+|pipe2|splice|copy_file_range|"
    r"eventfd\w*|timerfd\w*|sched_\w*(affinity|scheduler|param)|posix_(fallocate|fadvise)|POSIX_FADV_\w+|fdatasync|"
    r"getrandom|[gs]etres[ug]id|setns|unshare|waitid|P_PIDFD|prlimit|epoll|EPOLL\w+|AF_(NETLINK|PACKET)|NETLINK_\w+|"
    r"SOCK_(NONBLOCK|CLOEXEC)|SO_(PEERCRED|PASSCRED|MARK)|MSG_MORE|TCP_(CORK|KEEPIDLE|USER_TIMEOUT|INFO|QUICKACK)|"
    r"SIGRT\w+|SIGPWR|sigtimedwait|sigwaitinfo|F_[GS]ETPIPE_SZ|CLOCK_BOOTTIME)"
)
"""The attributes of the standard library that Python on macOS lacks."""
ALLOWED = ("socket.TCP_CORK", "/proc/sys/kernel/random/boot_id", "/proc/self/mountinfo")
"""Code that the agent shares sets the first on TCP sockets, and the client has only Unix sockets. The second tells
whether the client runs on one of the hosts; where it is missing, it does not. Without the third, no share is probed."""


def _file(module: str) -> Path | None:
    path = REPOSITORY / module.replace(".", "/")
    return next((file for file in (path.with_suffix(".py"), path / "__init__.py") if file.is_file()), None)


def _executed(node: ast.AST) -> Iterator[ast.AST]:
    """Yield ``node`` and everything in it, except for the imports that only the type checker sees."""
    if not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from _executed(child)


@functools.cache
def _client_code() -> dict[str, list[ast.AST]]:
    """Return the code of all of our modules that any client command may import, also inside functions."""
    found: dict[str, list[ast.AST]] = {}
    pending = ["gary.__main__", *MODULES.values()]
    while pending:
        module = pending.pop()
        if module in found or module in OF_LINUX_COMMANDS or not module or (file := _file(module)) is None:
            continue
        found[module] = list(_executed(ast.parse(file.read_text())))
        pending += [module.rpartition(".")[0], *_imported(found[module])]
    return found


def _imported(nodes: list[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (str(node.module), *(f"{node.module}.{alias.name}" for alias in node.names))


def _linux_uses(nodes: list[ast.AST]) -> Iterator[str]:
    names = list(_imported(nodes))
    yield from (name for name in names if name in LINUX_MODULES)
    for node in nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            names.append(f"{node.value.id}.{node.attr}")
        elif isinstance(node, ast.Constant) and str(node.value).startswith(("/proc/", "/sys/")):
            yield str(node.value)
    yield from filter(LINUX_ATTRIBUTES.fullmatch, names)


@pytest.mark.long
def test_no_code_of_a_client_command_names_a_module_attribute_or_path_of_linux() -> None:
    code = _client_code()
    commands = set(MODULES.values()) - {"gary.cli.demo"}
    assert {
        *commands,
        "gary.cli.connection.ssh.tunnel",
        "gary.transfer.images.upload",
        "gary.core.access.trust.envelope",
    } <= code.keys()
    assert [(module, use) for module, nodes in code.items() for use in _linux_uses(nodes) if use not in ALLOWED] == []


def test_a_system_without_a_mount_table_has_no_shares(monkeypatch, tmp_path):
    monkeypatch.setattr(shares, "_MOUNTS", tmp_path / "missing")
    monkeypatch.setattr(shares, "_table", shares._MountTable())
    assert (shares.real_path(tmp_path), shares.silent_shares()) == (str(tmp_path.resolve()), [])


@pytest.mark.long
def test_all_modules_of_the_client_commands_load_without_the_modules_and_attributes_of_linux() -> None:
    program = f"""
import fcntl, importlib, os, re, select, signal, socket, sys, time
for module in (fcntl, os, select, signal, socket, time):
    for name in dir(module):
        if re.fullmatch({LINUX_ATTRIBUTES.pattern!r}, f"{{module.__name__}}.{{name}}"):
            delattr(module, name)
sys.modules.update(dict.fromkeys({LINUX_MODULES!r}))
for name in {sorted(_client_code())!r}:
    importlib.import_module(name)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=REPOSITORY, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr


def test_windows_is_told_to_use_wsl() -> None:
    program = "import os, gary.cli; os.name = 'nt'; gary.cli.main()"
    done = subprocess.run([sys.executable, "-c", program], cwd=REPOSITORY, capture_output=True, text=True, timeout=60)
    assert (done.returncode, "WSL" in done.stderr, "Traceback" in done.stderr) == (1, True, False)
