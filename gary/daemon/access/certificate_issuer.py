"""Request TLS keys and certificates from the certificate issuer, a child process that is started on demand."""

from __future__ import annotations

import asyncio
from asyncio.subprocess import PIPE, Process

from gary.core.io.base import IoRequest, T
from gary.core.io.certificate_requests import LENGTH_SIZE_BYTES, MESSAGE_SIZE_BYTES_MAX, decode_answer, encode
from gary.model.errors import GaryError
from gary.system.child_processes import start_module

IDLE_S = 5.0
"""How long the idle child process waits for more requests. Nodes often join a cluster in quick succession."""
ANSWER_WAIT_S = 30.0


class IssuerFailed(GaryError):
    """The certificate issuer process failed or rejected the request. No state has changed."""


class CertificateIssuer:
    """A client for the child process that creates certificates. Concurrent requests are handled one at a time."""

    def __init__(self) -> None:
        self._child: Process | None = None
        self._lock = asyncio.Lock()
        self._idle: asyncio.TimerHandle | None = None

    async def ask(self, request: IoRequest[T]) -> T:
        """Send a request to the certificate issuer process and return its response. Raises ``IssuerFailed``."""
        async with self._lock:
            self._cancel_idle_timer()
            try:
                async with asyncio.timeout(ANSWER_WAIT_S):
                    answer = await self._exchange(encode(request))
            except (OSError, asyncio.IncompleteReadError, TimeoutError) as error:
                await self._kill_child()
                raise IssuerFailed(f"cannot create a certificate: {error or type(error).__name__}") from error
            self._idle = asyncio.get_running_loop().call_later(IDLE_S, self._stop_idle_child)
        try:
            return decode_answer(request, answer)
        except ValueError as error:
            raise IssuerFailed(f"cannot create a certificate: {error}") from error

    async def close(self) -> None:
        """Stop the certificate issuer process, if it is running."""
        async with self._lock:
            self._cancel_idle_timer()
            await self._kill_child()

    async def _exchange(self, request: bytes) -> bytes:
        if self._child is None or self._child.returncode is not None:
            self._child = await start_module("gary.daemon.access.certificates", stdin=PIPE, stdout=PIPE)
        assert self._child.stdin is not None
        assert self._child.stdout is not None
        self._child.stdin.write(request)
        await self._child.stdin.drain()
        size = int.from_bytes(await self._child.stdout.readexactly(LENGTH_SIZE_BYTES), "big")
        if size > MESSAGE_SIZE_BYTES_MAX:
            raise OSError("the certificate issuer process sent an oversized response")
        return await self._child.stdout.readexactly(size)

    def _stop_idle_child(self) -> None:
        """Close the idle child process's standard input, which makes it exit."""
        if self._child is not None and self._child.stdin is not None:
            self._child.stdin.close()
            self._child = None

    def _cancel_idle_timer(self) -> None:
        if self._idle is not None:
            self._idle.cancel()
            self._idle = None

    async def _kill_child(self) -> None:
        child, self._child = self._child, None
        if child is not None and child.returncode is None:
            child.kill()
            await child.wait()
