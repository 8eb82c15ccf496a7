"""Watch a lane's connections while they send, and replace the stalled ones. ``recovery`` explains when."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Protocol

from gossip.connections import recovery
from gossip.connections.pipes import Link, Pipe
from gossip.connections.tcp_sockets import TcpState
from gossip.transport import Lane


class Pool(Protocol):
    def is_dialling(self, address: str) -> bool: ...

    def start_dial(self, address: str, timeout_s: float) -> None: ...

    def cancel_redial(self, pipe: Pipe) -> None:
        """Abort the dial to the address of ``pipe``, unless queued frames need it."""

    def abandon(self, pipe: Pipe) -> None:
        """Close ``pipe``, and queue the frames that it may not have delivered again."""

    def give_up(self, pipe: Pipe) -> None:
        """Abandon ``pipe``, and report its peer as unreachable."""


class Stalls:
    def __init__(self, lane: Lane, link: Link, pool: Pool) -> None:
        self._lane = lane
        self._link = link
        self._pool = pool
        self._loop = asyncio.get_running_loop()
        self._watched: dict[int, Pipe] = {}
        self._check_handle: asyncio.Handle | None = None

    def close(self) -> None:
        if self._check_handle is not None:
            self._check_handle.cancel()

    def watch(self, pipe: Pipe) -> None:
        """Check ``pipe``, which is about to send, until its data is acknowledged.

        Probes are repeated, so their lane is watched only from when a frame finds an earlier one unacknowledged until
        a check finds none. An idle node therefore needs no timer.
        """
        state = None if pipe.id in self._watched else self._link.tcp_state(pipe.id)
        if state is None:
            return
        if self._has_delivered(pipe, state):
            pipe.unconfirmed.clear()
        if self._needs_watching(state):
            self._watched[pipe.id] = pipe
            self._check_soon()

    def forget(self, pipe: Pipe) -> None:
        self._watched.pop(pipe.id, None)

    def take_over(self, new: Pipe, pipes: Iterable[Pipe]) -> None:
        """Abandon those ``pipes`` to the peer or the address of ``new`` that are waiting to retransmit."""
        for old in pipes:
            is_same = old.peer == new.peer or (new.dial is not None and old.address == new.address)
            state = self._link.tcp_state(old.id) if is_same and old is not new else None
            if state is not None and state.timeouts:
                self._pool.abandon(old)

    def refused(self, address: str) -> None:
        """Abandon the stalled connections to ``address``, where nothing listens any more."""
        for pipe in tuple(self._watched.values()):
            if pipe.stalled_since is not None and pipe.address == address:
                self._pool.abandon(pipe)

    def was_abandoned_by_peer(self, pipe: Pipe) -> bool:
        """Whether the closed ``pipe`` was still sending to a peer that had replaced it, or given it up in a gap."""
        was_silent = self._loop.time() > pipe.heard + recovery.GIVE_UP_S
        return pipe.stalled_since is not None or (pipe.id in self._watched and was_silent)

    def _needs_watching(self, state: TcpState) -> bool:
        return state.is_sending or self._lane is Lane.BULK

    def _has_delivered(self, pipe: Pipe, state: TcpState) -> bool:
        return not state.is_sending and self._loop.time() > pipe.used + recovery.WRITTEN_AFTER_S

    def _check(self) -> None:
        """Dial the peers of stalled connections in turn, and stop watching the connections that have sent all."""
        now, self._check_handle = self._loop.time(), None
        for pipe in sorted(self._watched.values(), key=lambda pipe: pipe.redialled_at):
            state = self._link.tcp_state(pipe.id)
            if state is not None and state.timeouts >= recovery.TIMEOUTS_MAX:
                self._redial(pipe, state, now)
                continue
            if pipe.stalled_since is not None:
                pipe.stalled_since = None
                pipe.full_since = None if pipe.flow.open else now
                self._pool.cancel_redial(pipe)
            if state is None or self._has_delivered(pipe, state):
                pipe.unconfirmed.clear()
                self.forget(pipe)
            elif not self._needs_watching(state):
                self.forget(pipe)
        self._check_soon()

    def _check_soon(self) -> None:
        if self._watched and self._check_handle is None:
            self._check_handle = self._loop.call_later(recovery.CHECK_S, self._check)

    def _redial(self, pipe: Pipe, state: TcpState, now: float) -> None:
        if pipe.stalled_since is None:
            pipe.stalled_since = now
        if now >= pipe.stalled_since + recovery.GIVE_UP_S:
            self._pool.give_up(pipe)
            return
        is_dialling = self._pool.is_dialling
        running = sum(each.stalled_since is not None and is_dialling(each.address) for each in self._watched.values())
        if pipe.address and not is_dialling(pipe.address) and running < recovery.REPLACEMENTS_MAX:
            pipe.redialled_at = now
            self._pool.start_dial(pipe.address, recovery.patience_s(state.round_trip_s))
