"""Start the agent's Python processes, and supervise those that serve containers and outlive the agent.

Agents and servers of different versions meet, so two parts of their protocol must not change:

- The server greets an agent that connects. The greeting contains its build id, and passes its file descriptors.
- The agent sends frames with a four-byte length prefix. An empty frame makes the server exit, and leave its sockets to
  a successor.

Any other frame has what the server must serve, and is confirmed with one byte. Only an agent of the same build sends
one. The agent holds the listening sockets too. Clients wait in them while one server replaces another, so none is lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
import re
import signal
import socket
import sys
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from subprocess import DEVNULL
from typing import Any, ClassVar, Final

from gary.system.memory_protection import unprotected
from gary.system.pinned_code import BOOTSTRAP, PinnedCode
from gary.system.python_subprocess import SMALL_CODE
from gary.system.syscalls import memfd_create

_log = logging.getLogger(__name__)

_PYTHON: Final = str(Path(sys.executable).resolve())
"""The interpreter itself. An installer may remove the virtual environment's link to it, or point it at another one."""
_LENGTH_SIZE_BYTES: Final = 4
_COUNTERS_SIZE_BYTES: Final = 4096
_TIMEOUT_S: Final = 10.0
_RESTART_INTERVAL_S: Final = 1.0
_DELETED_CODE: Final = re.compile(rb"^\S+ r-xp .* /(?!memfd:).* \(deleted\)$", re.MULTILINE)


async def start_module(
    module: str,
    *arguments: object,
    wrapper: Sequence[str] = (),
    pass_fds: Sequence[int] = (),
    is_protected: bool = False,
    **options: Any,
) -> asyncio.subprocess.Process:
    """Run ``module`` as ``python -m`` would, from the same code as this process, even if that has been replaced.

    ``wrapper`` is a command that runs Python. ``is_protected``: the process keeps the agent's OOM score.
    The other options are those of ``Popen``. Raises ``OSError``.
    """
    with os.fdopen(memfd_create("code"), "wb") as code:
        code.write(await asyncio.to_thread(lambda: PinnedCode.current().serialize()))
        code.seek(0)
        wrapper = wrapper if is_protected else (*unprotected(), *wrapper)
        python = _PYTHON, *SMALL_CODE, "-P", "-S"
        command = [*wrapper, *python, "-c", BOOTSTRAP, str(code.fileno()), module, *map(str, arguments)]
        return await asyncio.create_subprocess_exec(*command, pass_fds=[code.fileno(), *pass_fds], **options)


class ServerSupervisor(ABC):
    """Starts or adopts one server process, sends it frames, and restarts it if it dies, until ``stop`` or ``close``.

    The server is ``MODULE``. It gets ``_arguments()``, its build id, and the descriptors of the connection to the
    agent, of its ``SOCKET_COUNT`` sockets, of a file with eight bytes for each of ``COUNTERS``, and of stderr.
    """

    TITLE: ClassVar[str]
    MODULE: ClassVar[str]
    SOCKET_COUNT: ClassVar[int]
    COUNTERS: ClassVar[Sequence[str]]
    IS_PROTECTED: ClassVar[bool] = False

    def __init__(self) -> None:
        self._frame: bytes | None = None
        self._files: list[int] = []
        """The file descriptors that successive servers share."""
        self._connection: socket.socket | None = None
        self._pid = 0
        self._is_foreign = False
        """Whether a server of another build is left running, because there is no frame for a successor yet."""
        self._counted: Counter[str] = Counter()
        """An offset for the shared counters: the counts in earlier files, minus those of earlier agents."""
        self._lock = asyncio.Lock()
        self._restart: asyncio.Task[None] | None = None
        self._restart_at = 0.0

    @abstractmethod
    async def _connect(self) -> socket.socket | None:
        """Connect to the server of an earlier agent with ``connect_to``. Return None if none is running."""

    @abstractmethod
    async def _listen(self) -> list[int]:
        """Create the server's sockets, and return their descriptors."""

    @abstractmethod
    def _arguments(self) -> Sequence[object]: ...

    @property
    def counts(self) -> Counter[str]:
        """The server's counters since this object was created."""
        return self._counted + self._shared_counts()

    async def send(self, frame: bytes | None) -> None:
        """Have a server running, and wait until it uses ``frame``. None repeats the last one. Raises ``OSError``."""
        async with self._lock:
            self._frame = frame or self._frame
            try:
                await self._update()
            except OSError as error:
                _log.warning("%s; retrying", error)
                await self._update()

    async def stop(self) -> None:
        """Kill the server. One that this agent never connected to exits when it finds that it is not needed."""
        async with self._lock:
            await self._kill()
            self._release()

    async def close(self) -> None:
        """Disconnect from the server and leave it running."""
        async with self._lock:
            self._disconnect()
            self._release()

    async def _update(self) -> None:
        """Send the last frame, starting a server if needed. A server that fails is killed. Raises ``OSError``."""
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                if self._connection is not None and not _is_open(self._connection):
                    self._disconnect()
                if not self._files or self._is_foreign:
                    await self._adopt()
                if self._is_foreign:
                    return
                if self._connection is None:
                    await self._start()
                if self._frame is not None and not await self._request(self._frame):
                    raise ConnectionResetError("it exited")
        except OSError as error:
            await self._kill()
            timeout_hint = f"no response within {_TIMEOUT_S:g} s; if this repeats, kill its process"
            raise OSError(f"cannot update {self.TITLE}: {self._last_error() or str(error) or timeout_hint}") from error
        assert self._connection is not None
        asyncio.get_running_loop().add_reader(self._connection, self._exited)

    async def _adopt(self) -> None:
        """Take over the files of an earlier agent's server, or create them. Shut down an outdated server."""
        self._connection, self._is_foreign = await self._connect(), False
        if self._connection is not None:
            greeting, files = await self._read_greeting()
            self._hold(files)
            if _build().encode() not in greeting or _has_outdated_library(self._pid):
                self._is_foreign = self._frame is None
                if not self._is_foreign:
                    await self._request(b"")
                self._disconnect()
        elif not self._files:
            self._hold(await self._listen())

    async def _start(self) -> None:
        """Start the server in a new session, so that signals for the agent do not reach it."""
        self._connection, theirs = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._connection.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        with theirs:
            files = [theirs.fileno(), *self._files]
            arguments = (*self._arguments(), _build(), *files)
            options: dict[str, Any] = {"stdin": DEVNULL, "stdout": DEVNULL, "stderr": files[-1], "pass_fds": files}
            starter = await start_module(
                self.MODULE,
                *arguments,
                wrapper=("setsid", "--fork"),
                is_protected=self.IS_PROTECTED,
                cwd="/",
                **options,
            )
        await starter.wait()
        _, copies = await self._read_greeting()
        for descriptor in copies:
            os.close(descriptor)

    async def _read_greeting(self) -> tuple[bytes, list[int]]:
        """Receive the server's first message and its descriptors. The kernel adds its pid. Raises ``OSError``."""
        assert self._connection is not None
        readable, loop = asyncio.Event(), asyncio.get_running_loop()
        loop.add_reader(self._connection, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(self._connection)
        greeting, ancillary, _, _ = self._connection.recvmsg(4096, 1024, socket.MSG_CMSG_CLOEXEC)
        passed = {kind: memoryview(data).cast("i").tolist() for _, kind, data in ancillary}
        if socket.SCM_RIGHTS not in passed:
            raise ConnectionResetError("it exited")
        self._pid = passed[socket.SCM_CREDENTIALS][0]
        return greeting, passed[socket.SCM_RIGHTS]

    async def _request(self, frame: bytes) -> bytes:
        """Send a frame. Return the server's reply, or no bytes if it closed the connection. Raises ``OSError``."""
        assert self._connection is not None
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._connection)
        await loop.sock_sendall(self._connection, len(frame).to_bytes(_LENGTH_SIZE_BYTES) + frame)
        return await loop.sock_recv(self._connection, 1)

    def _exited(self) -> None:
        _log.warning("restarting %s, which exited: %s", self.TITLE, self._last_error() or "it was killed")
        self._disconnect()
        if self._restart is None:
            self._restart = asyncio.create_task(self._restart_soon())

    async def _restart_soon(self) -> None:
        """Restart the server, at most once per second. If that fails, the next ``send`` retries."""
        await asyncio.sleep(self._restart_at - time.monotonic())
        async with self._lock:
            self._restart, self._restart_at = None, time.monotonic() + _RESTART_INTERVAL_S
            try:
                await self._update()
            except OSError as error:
                _log.warning("%s", error)

    def _send_kill(self) -> None:
        """Kill the server if its connection is still open, which proves that its pid has not been reused."""
        with contextlib.suppress(OSError):  # The server has already exited.
            if self._connection is not None and self._pid and _is_open(self._connection):
                os.kill(self._pid, signal.SIGKILL)

    async def _kill(self) -> None:
        if self._connection is not None and self._pid:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._connection)
            self._send_kill()
            with contextlib.suppress(OSError):  # The server has already exited, or is stuck in the kernel.
                async with asyncio.timeout(_TIMEOUT_S):
                    await loop.sock_recv(self._connection, 1)
        self._disconnect()

    def _disconnect(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().remove_reader(self._connection)
            self._connection.close()
        self._connection, self._pid = None, 0

    def _release(self) -> None:
        if self._restart is not None:
            self._restart.cancel()
        self._hold([])
        self._frame, self._restart = None, None

    def _hold(self, files: list[int]) -> None:
        """Replace the shared files. Sockets alone get new files for the counters and stderr."""
        self._counted = self.counts
        for descriptor in self._files:
            os.close(descriptor)
        self._files = files
        if len(files) == self.SOCKET_COUNT:
            files += memfd_create("counters"), memfd_create("stderr")
            os.ftruncate(files[-2], _COUNTERS_SIZE_BYTES)
        self._counted.subtract(self._shared_counts())

    def _shared_counts(self) -> Counter[str]:
        values = bytearray(_COUNTERS_SIZE_BYTES)
        if self._files:
            os.preadv(self._files[-2], [values], 0)
        return Counter(dict(zip(self.COUNTERS, memoryview(values).cast("Q"), strict=False)))

    def _last_error(self) -> str:
        """Return the last line that servers have written to stderr, and clear their output."""
        if not self._files:
            return ""
        stderr = self._files[-1]
        written = os.pread(stderr, os.fstat(stderr).st_size, 0)
        os.ftruncate(stderr, 0)
        os.lseek(stderr, 0, os.SEEK_SET)
        return written.decode(errors="replace").strip().rpartition("\n")[2]


def connect_to(address: str) -> socket.socket | None:
    """Connect to a server's control socket. Return None if no server is running."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    if connection.connect_ex(address) == 0:
        return connection
    connection.close()
    return None


@cache
def _build() -> str:
    """Return the build id of servers. It changes with the Python version, and whenever Gary is installed again."""
    return hashlib.sha256(repr((sys.version, PinnedCode.current().stamps())).encode()).hexdigest()[:16]


def _has_outdated_library(pid: int) -> bool:
    """Whether the process runs code that an update has replaced. needrestart restarts Gary's unit until none does."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # It is gone, or not visible.
        return bool(_DELETED_CODE.search(Path(f"/proc/{pid}/maps").read_bytes()))
    return False


def _is_open(connection: socket.socket) -> bool:
    try:
        return bool(connection.recv(1, socket.MSG_PEEK))
    except BlockingIOError:
        return True
    except ConnectionError:
        return False
