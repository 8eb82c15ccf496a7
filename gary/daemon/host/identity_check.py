"""Runs the ``StartCheck`` before the agent starts, and stands in for the agent on a clone."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from typing import Final

from gary import __version__
from gary.api.server import Api
from gary.config import AgentConfig
from gary.core.access.trust.state import TrustState
from gary.core.boot import Boot, boot
from gary.core.nodes.clones.location import (
    AgentLocation,
    LocationRecord,
    first_record,
    needs_check,
    put_location,
    read_location,
)
from gary.core.nodes.clones.start_check import REBOOT_S, ROUND_S, StartCheck, new_node_writes
from gary.core.nodes.node_profile import PROTOCOL
from gary.daemon.host.host_location import is_on_host, missing_address
from gary.model.errors import CommandError, ConfigError, ConfigProblem, ErrorCode, StorageFailed
from gary.model.host_faults import HostFault
from gary.network.base import NetworkFailed, NetworkSettings, Wanted, load_network
from gary.runtime.base import ContainerRuntime, ContainerState, NetworkRuntime
from gary.runtime.errors import RuntimeFailure
from gary.storage.base import Storage, Stored, Table
from gary.text.shell_commands import shell_command
from gossip import Lane, Peer, Send, TransportConfig, TransportFactory

_log = logging.getLogger("gary")

EXPLAIN_AFTER_S: Final = 6.0
"""A check that takes longer opens the API, so that commands say what the agent waits for."""
STOP_GRACE_S: Final = 10.0
STOP_RETRY_S: Final = 5.0


class IdentityCheck:
    """The check of one start at ``here``. ``runtimes`` creates the runtimes, which only a clone needs."""

    def __init__(
        self,
        config: AgentConfig,
        storage: Storage,
        stored: Stored,
        transport: TransportFactory,
        runtimes: Callable[[], Mapping[str, ContainerRuntime]],
        here: AgentLocation,
    ) -> None:
        self._config, self._storage, self._make_transport, self._runtimes = config, storage, transport, runtimes
        self._stored, self._here = stored, here
        self._identity: Boot = boot(self._stored, os.urandom)[0]
        self._saved = read_location(self._stored)
        self._progressed = asyncio.Event()
        self._stopping = asyncio.Lock()
        self._has_left = False

    async def run(self, cancelled: asyncio.Event) -> tuple[Stored, LocationRecord] | None:
        """Return the disk's state once the agent may start, or None if ``cancelled`` is set first."""
        record = first_record(self._here)
        if is_on_host(self._config.bind, or_can_bind=True) is False:
            reason = f"{missing_address(self._config, record)}; {HostFault.ADDRESS_GONE.fix}"
            raise ConfigError([ConfigProblem("--bind", reason)])
        if self._saved is not None and self._identity.is_founded:
            if not needs_check(self._saved, self._here):
                return self._stored, self._saved
            self._begin(self._saved)
            await self._wait(cancelled)
            if cancelled.is_set():
                return None
            record = record if self._has_left else self._check.record
        self._save(record)
        return self._stored, record

    def _begin(self, last: LocationRecord) -> None:
        self._check = StartCheck(self._identity.node, self._identity.peers, last, self._here, time.monotonic())

    def _save(self, record: LocationRecord) -> None:
        if record != self._saved:
            self._saved = record
            try:
                self._storage.write([put_location(record)])
            except StorageFailed as error:
                _log.warning("cannot save this host's address, so the next start checks it again: %s", error)

    async def _wait(self, cancelled: asyncio.Event) -> None:
        identity, began_at = self._identity, time.monotonic()
        trust = TrustState(identity.key, identity.cluster, self._stored.records[Table.TRUST])
        # With the advertised address, a clone's connections would replace those of the original at the peers.
        self._transport = self._make_transport(
            TransportConfig(
                identity.node, self._config.bind, self._here.local, credentials=trust.credentials(time.time())
            )
        )
        for node in trust.ledger.expulsions:
            self._transport.expel(node)
        await self._transport.start(self)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._transport.close)
            ask_at, explained, stopping = began_at, "", None
            while not (self._check.may_start(now := time.monotonic()) or self._has_left or cancelled.is_set()):
                self._progressed.clear()
                if now >= ask_at:
                    ask_at = now + ROUND_S
                    self._send(self._check.ask(now))
                if self._check.original:
                    self._save(self._check.record)
                    if stopping is None:
                        stopping = asyncio.create_task(self._stop_serving_with_retries())
                        stack.push_async_callback(asyncio.wait, [stopping])
                        stack.callback(stopping.cancel)
                is_held = self._check.original or (self._check.elsewhere and now > began_at + EXPLAIN_AFTER_S)
                if is_held and explained != (explanation := "; ".join(self._explanation())):
                    if not explained:
                        api = Api(self, self._config.control)
                        stack.push_async_callback(api.close)
                        await api.start()
                    _log.warning("%s", explained := explanation)
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._progressed.wait(), ask_at - now)

    def _explanation(self) -> tuple[str, str]:
        """Return why the agent does not start, and what to do."""
        if not self._check.original:
            return (
                f"this disk last ran on other hardware, at {self._check.elsewhere[0]}, so this host may be a clone",
                f"wait: the agent starts once that node has been down for {REBOOT_S:g} s",
            )
        peer = next((peer.address for peer in self._identity.peers), self._check.original)
        return (
            f"this host is a clone of the node at {self._check.original}, so it runs no containers",
            "to make it a new node, give it its own host name, run 'gary leave', which keeps its volumes, and join "
            "with an invitation. If the original is lost for good, continue with this host's older data: "
            + shell_command("gary join {}", peer),
        )

    # Transport callbacks (``gossip.Receiver``)

    def received(self, sender: str, lane: Lane, frame: bytes) -> None:
        self._send(self._check.received(sender, frame, time.monotonic()))
        self._progressed.set()

    def unreachable(self, peer: Peer, reason: str) -> None:
        self._check.unreachable(peer)
        self._progressed.set()

    def _send(self, sends: Sequence[Send]) -> None:
        for send in sends:
            self._transport.send(send.peer, send.lane, send.frame)

    # API commands (``gary.api.server.Commands``)

    async def call(self, op: str, args: Mapping[str, object]) -> Mapping[str, object]:
        message, hint = self._explanation()
        if op == "version":
            node = {"node": self._identity.node, "name": self._config.name, "cluster": self._identity.cluster.hex()}
            return {"version": __version__, "protocol": PROTOCOL, **node}
        if op == "doctor":
            from gary.core.commands.doctor.findings import Finding, Severity

            why = "two hosts that run as one node would answer with different data"
            return {"findings": [Finding("identity", Severity.PROBLEM, message, why, hint).to_json()]}
        if op == "leave" and self._check.original:
            return await self._leave()
        if op == "join" and self._check.original and not args.get("token"):
            return await self._take_over()
        raise CommandError(ErrorCode.REFUSED, message, hint)

    async def stream(self, op: str, args: Mapping[str, object]) -> AsyncGenerator[Mapping[str, object], None]:
        yield await self.call(op, args)

    def metrics(self) -> bytes:
        return b""

    async def _leave(self) -> Mapping[str, object]:
        if self._here.advertised in self._check.elsewhere:
            message = f"cannot become a new node: advertise is still the original's address {self._here.advertised}"
            raise CommandError(ErrorCode.REFUSED, message, HostFault.ADDRESS_GONE.fix)
        try:
            await self._stop_serving(is_leaving=True)
            self._storage.write(new_node_writes(self._storage.load()))
            self._stored = self._storage.load()
        except (NetworkFailed, RuntimeFailure, StorageFailed) as error:
            raise CommandError(ErrorCode.UNAVAILABLE, f"cannot become a new node: {error}", "try again") from error
        self._has_left = True
        self._progressed.set()
        return {"left": True, "message": "left the cluster"}

    async def _take_over(self) -> Mapping[str, object]:
        """Check again, as on a disk that was moved from the original's address."""
        record = self._check.record
        self._begin(replace(record, original="", former=(record.original,), is_recent=True))
        give_up_at = time.monotonic() + EXPLAIN_AFTER_S
        while not self._check.may_start(time.monotonic() + ROUND_S):  # The API closes when the agent starts.
            if self._check.original or time.monotonic() > give_up_at:
                self._begin(record)
                message = f"cannot continue as this node: it has run at {record.original} in the last {REBOOT_S:g} s"
                raise CommandError(ErrorCode.REFUSED, message, "to make this host a new node, run 'gary leave'")
            await asyncio.sleep(ROUND_S / 5)
        return {"joined": True, "nodes": len(self._identity.peers) + 1}

    # What a clone has inherited

    async def _stop_serving_with_retries(self) -> None:
        while True:
            try:
                return await self._stop_serving(is_leaving=False)
            except (NetworkFailed, RuntimeFailure) as error:
                _log.warning("cannot stop what this clone has inherited: %s; retrying", error)
            await asyncio.sleep(STOP_RETRY_S)

    async def _stop_serving(self, *, is_leaving: bool) -> None:
        """Remove the tunnel, which has the original's key, and the running containers, or all. Volumes stay."""
        if is_on_host(self._check.original):
            return  # Only the state directory was copied. The containers are those of the original.
        async with self._stopping, AsyncExitStack() as stack:
            if port := self._config.network_port:
                settings = NetworkSettings(self._identity.key.wireguard, port, namespace=f"gary-{port}")
                network = load_network(self._config.network)(settings)
                stack.push_async_callback(network.close)
                if not await network.obstacles():
                    await network.apply(Wanted())
            for runtime in self._runtimes().values():
                stack.push_async_callback(runtime.close)
                for node in (self._identity.node, *self._identity.former) if self._is_installed(runtime) else ():
                    found = await runtime.containers(node)
                    ids = [each.id for each in found if is_leaving or each.state is ContainerState.RUNNING]
                    await asyncio.gather(*(runtime.stop(id, STOP_GRACE_S) for id in ids))
                    if isinstance(runtime, NetworkRuntime):
                        await runtime.keep_networks(())

    def _is_installed(self, runtime: ContainerRuntime) -> bool:
        scheme, _, path = self._config.docker_host.partition("://")
        return runtime.name != "docker" or bool(self._config.runtimes) or scheme != "unix" or os.path.lexists(path)
