"""Resets the TCP connections whose other end is gone for good. See "Open connections" in docs/internals/networks.md.

After a change, the watch pings the addresses that the change concerns and that have connections. Once a verdict has
held for some rounds, it probes the opposite ends. The router tracks most connections. The host tracks those to the
ports that the engine publishes.

A listing walks the kernel's whole hash table, which takes about 10 ms on a large host even without connections.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Final

from gary.network.base import PATH_MTU_MIN, NetworkFailed, Wanted
from gary.network.connections.connection_ends import Ends, Verdict
from gary.network.connections.conntrack import Connection, mark_ended, open_connections
from gary.network.connections.tcp_probes import Probe, send_probes
from gary.network.floating.host_addresses import Ip
from gary.network.namespace import Namespace
from gary.network.tunnel.mtu_probe import Pinger

_log = logging.getLogger(__name__)

ROUND_S: Final = 0.8
"""Longer than the 0.5 s in which a Linux socket answers only one probe."""
PROBING_ROUNDS: Final = (3, 4, 6, 10)
"""The rounds of one verdict after which probes are sent. Until the first, requests to a replaced server can finish."""
AWAITED_ROUNDS_MAX: Final = 750
ALL_AGAIN_S: Final = 3600.0
"""How often all connections are probed without a cause. The kernel would forget their NAT after five idle days."""


@dataclass(slots=True)
class _Doubt:
    """An address whose ``verdict`` has held for ``rounds``.

    ``published``: the host's connections to it. Docker deletes their conntrack entries when the container stops.
    """

    verdict: Verdict | None = None
    rounds: int = 0
    published: set[Connection] = field(default_factory=set)

    def note(self, verdict: Verdict) -> None:
        self.verdict, self.rounds = verdict, self.rounds + 1 if verdict is self.verdict else 1

    @property
    def is_due(self) -> bool:
        return self.verdict is not Verdict.AWAITED and self.rounds in PROBING_ROUNDS

    @property
    def is_over(self) -> bool:
        return self.rounds >= (AWAITED_ROUNDS_MAX if self.verdict is Verdict.AWAITED else PROBING_ROUNDS[-1])


class ConnectionWatch:
    """Watches the connections of one router. It runs only after a change, and a new one begins by checking all."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._ends = Ends(Wanted(), ())
        self._changed: set[Ip] = set()
        self._all_due_at = -math.inf
        self._doubts: dict[Ip, _Doubt] = {}
        self._task: asyncio.Task[None] | None = None

    def follow(self, wanted: Wanted, silent: Collection[str]) -> None:
        """Take note of the state that has just been applied. See ``Ends`` for the arguments."""
        before, self._ends = self._ends, Ends(wanted, silent)
        if not wanted.networks:  # No connection can exist, so the first network needs no check of all.
            self._all_due_at = time.monotonic() + ALL_AGAIN_S
        elif (changed := self._ends.changes_since(before)) is None:
            self._all_due_at = -math.inf
        else:
            self._changed |= changed
        if wanted.networks and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._run())

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None

    @property
    def _has_news(self) -> bool:
        return bool(self._changed) or time.monotonic() >= self._all_due_at

    async def _run(self) -> None:
        try:
            while self._has_news or self._doubts:
                if self._has_news:
                    await self._add_doubts()
                await self._round()
        except (NetworkFailed, OSError) as error:
            self._all_due_at = -math.inf  # The next change or repair retries.
            _log.warning("cannot check the open connections, so some clients may wait for a former server: %s", error)

    async def _add_doubts(self) -> None:
        among: set[Ip] | None
        ends, among, self._changed = self._ends, self._changed, set()
        if time.monotonic() >= self._all_due_at:
            among, self._all_due_at = None, time.monotonic() + ALL_AGAIN_S
        routed = await self._namespace.inside(partial(open_connections, among))
        published = await asyncio.to_thread(_published, ends, among)
        for address in {end for each in routed for end in (each.client, each.server)} | published.keys():
            if (among is None or address in among) and ends.router_for(address):
                doubt = self._doubts.setdefault(address, _Doubt())
                doubt.published = published.get(address, doubt.published)
                if doubt.rounds >= PROBING_ROUNDS[0]:
                    doubt.rounds = 0

    async def _round(self) -> None:
        by_router: dict[str, list[str]] = {}
        for address in self._doubts:
            if router := self._ends.router_for(address):
                by_router.setdefault(router, []).append(str(address))
        pings = (self._ping(router, addresses) for router, addresses in by_router.items())
        answering = set[str]().union(*await asyncio.gather(asyncio.sleep(ROUND_S, set[str]()), *pings))
        for address, doubt in self._doubts.items():
            doubt.note(self._ends.verdict(address, answers=str(address) in answering))
        if due := {address: doubt for address, doubt in self._doubts.items() if doubt.is_due}:
            await self._namespace.inside(partial(_probe_routed, self._ends, due))
            await asyncio.to_thread(_probe_published, self._ends, due)
        self._doubts = {address: doubt for address, doubt in self._doubts.items() if not doubt.is_over}

    async def _ping(self, router: str, addresses: Iterable[str]) -> set[str]:
        with closing(await self._namespace.inside(lambda: Pinger(router, PATH_MTU_MIN))) as pinger:
            return await pinger.answering(addresses, ROUND_S)


def _probe_routed(ends: Ends, due: Mapping[Ip, _Doubt]) -> None:
    probes, is_remote = [], cache(ends.is_remote)
    for each in open_connections(due):
        server = None if is_remote(each.client) else due.get(each.server)
        client = None if is_remote(each.server) else due.get(each.client)
        # A NAT that saw only the server's identical answers would forget the connection within minutes.
        if server or (client and client.verdict is Verdict.PRESENT):
            probes.append(Probe(each.original, is_client=True))
        if server and server.verdict is not Verdict.PRESENT:
            mark_ended(each, for_client=True)
        if client:
            probes.append(Probe(each.reply, is_client=False))
        if client and client.verdict is Verdict.GONE:
            mark_ended(each, for_client=False)
    send_probes(probes)


def _probe_published(ends: Ends, due: Mapping[Ip, _Doubt]) -> None:
    current = _published(ends, due)
    for address, doubt in due.items():
        tracked = current.get(address, set())
        for each in tracked if doubt.verdict is not Verdict.PRESENT else ():
            mark_ended(each, for_client=True)
        # The probe of a tracked connection must pass the host's NAT, which would otherwise see only the answers.
        send_probes(Probe(each.reply.reverse, is_client=True) for each in tracked)
        send_probes(Probe(each.original, is_client=True) for each in doubt.published - tracked)


def _published(ends: Ends, among: Collection[Ip] | None) -> dict[Ip, set[Connection]]:
    """Return the connections that reach this host's containers without passing the router, by container."""
    is_own = cache(lambda address: ends.is_container(address) and not ends.is_remote(address))
    is_routed = cache(lambda address: ends.is_container(address) or ends.is_router(address))
    found: dict[Ip, set[Connection]] = {}
    for each in open_connections(None if among is None else list(filter(is_own, among))):
        if is_own(each.server) and (each.original.target != each.server or not is_routed(each.client)):
            found.setdefault(each.server, set()).add(each)
    return found
