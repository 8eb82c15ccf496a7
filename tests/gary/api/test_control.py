"""Tests of the permissions of the agent's control socket, from the moment of its creation."""

from __future__ import annotations

import errno
import os
import socket
import stat
import sys
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path

import pytest

from gary.api.unix_socket import listen
from gary.config import ControlSocket
from gary.model.errors import SocketUnusable
from tests.gary.agent_double import AgentDouble, PreparedCommands

NOBODY = 65534
OTHER_GROUP, SOCKET_GROUP = 54321, 54322
"""Group IDs that do not need an entry in ``/etc/group``."""
REQUEST = b"GET /v1/version HTTP/1.1\r\nHost: gary\r\n\r\n"

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")


@pytest.fixture
def socket_dir() -> Iterator[Path]:
    """A directory that all users can enter, unlike pytest's temporary directories."""
    with tempfile.TemporaryDirectory(prefix="g-") as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)


def _request_as(user: int, groups: list[int], path: Path) -> tuple[int, bytes]:
    """Send a request to ``path`` as ``user``. Return the errno (0 on success) and the start of the response."""
    reader, writer = os.pipe()
    with warnings.catch_warnings():
        # The forked child does not need the parent's other threads.
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if child == 0:
        error, answer = 0, b""
        try:
            os.setgroups(groups)
            os.setgid(OTHER_GROUP)
            os.setuid(user)
            with socket.socket(socket.AF_UNIX) as client:
                client.settimeout(10)
                client.connect(str(path))
                client.sendall(REQUEST)
                answer = client.recv(15)
        except OSError as failure:
            error = failure.errno or -1
        finally:
            os.write(writer, error.to_bytes(2, "big", signed=True) + answer)
            os._exit(0)
    os.close(writer)
    os.waitpid(child, 0)
    with os.fdopen(reader, "rb") as pipe:
        result = pipe.read()
    return int.from_bytes(result[:2], "big", signed=True), result[2:]


@as_root
def test_only_the_owner_and_the_group_can_connect_to_the_socket(socket_dir: Path) -> None:
    path = socket_dir / "agent.sock"
    with AgentDouble(path, PreparedCommands({"version": {"version": "1"}}), group=SOCKET_GROUP) as agent:
        assert _request_as(NOBODY, [], path) == (errno.EACCES, b"")
        assert _request_as(NOBODY, [SOCKET_GROUP], path) == (0, b"HTTP/1.1 200 OK")
        assert _request_as(0, [], path) == (0, b"HTTP/1.1 200 OK")
        assert agent.commands.asked == [("version", {})] * 2


@as_root
def test_the_socket_has_the_configured_owner_and_group(socket_dir: Path) -> None:
    path = socket_dir / "agent.sock"
    with AgentDouble(path, PreparedCommands(), owner=NOBODY, group=SOCKET_GROUP):
        found = path.stat()
        assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (NOBODY, SOCKET_GROUP, 0o660)
        assert _request_as(NOBODY, [], path) == (0, b"HTTP/1.1 200 OK")


@as_root
def test_the_socket_does_not_inherit_the_group_of_a_setgid_directory(socket_dir: Path) -> None:
    os.chown(socket_dir, 0, SOCKET_GROUP)
    socket_dir.chmod(0o2755)
    with listen(ControlSocket(socket_dir / "agent.sock")):
        assert (socket_dir / "agent.sock").stat().st_gid == os.getegid()


def test_the_socket_never_exceeds_its_final_mode(socket_dir: Path) -> None:
    path, seen, is_watching = socket_dir / "agent.sock", [], True

    def watch(event: str, arguments: tuple[object, ...]) -> None:
        if is_watching and event in ("os.chown", "os.chmod") and str(arguments[0]) == str(path):
            seen.append((event, stat.S_IMODE(path.stat().st_mode), path.stat().st_gid == os.getegid()))

    sys.addaudithook(watch)
    before = os.umask(0)
    try:
        with listen(ControlSocket(path)):
            assert stat.S_IMODE(path.stat().st_mode) == 0o660
    finally:
        os.umask(before)
        is_watching = False
    assert seen == [("os.chown", 0, True), ("os.chmod", 0, True)]


def test_the_socket_directory_is_created_with_mode_755_under_any_umask(socket_dir: Path) -> None:
    before = os.umask(0o077)
    try:
        with listen(ControlSocket(socket_dir / "run" / "agent.sock")):
            assert stat.S_IMODE((socket_dir / "run").stat().st_mode) == 0o755
    finally:
        os.umask(before)


def test_a_directory_in_which_any_user_could_replace_the_socket_is_refused(socket_dir: Path) -> None:
    socket_dir.chmod(0o777)
    with pytest.raises(SocketUnusable, match="chmod o-w"):
        listen(ControlSocket(socket_dir / "agent.sock"))
    socket_dir.chmod(0o1777)
    listen(ControlSocket(socket_dir / "agent.sock")).close()


def test_a_directory_that_cannot_be_created_is_named_in_the_error(socket_dir: Path) -> None:
    (socket_dir / "file").write_text("")
    with pytest.raises(SocketUnusable, match="file/run for the agent's socket"):
        listen(ControlSocket(socket_dir / "file" / "run" / "agent.sock"))


@as_root
def test_a_failed_chown_names_the_owner_and_leaves_no_socket(socket_dir: Path) -> None:
    path = socket_dir / "agent.sock"
    socket_dir.chmod(0o1777)
    os.setegid(NOBODY)
    os.seteuid(NOBODY)
    try:
        with pytest.raises(
            SocketUnusable, match=f"change the owner .* to user {NOBODY} and group {SOCKET_GROUP}: .*only root"
        ):
            listen(ControlSocket(path, group=SOCKET_GROUP))
    finally:
        os.seteuid(0)
        os.setegid(0)
    assert not path.exists()
