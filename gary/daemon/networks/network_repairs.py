"""Starts the repairs of the host's network that its driver and its runtimes support."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Protocol, runtime_checkable

from gary.daemon.networks.container_link_watch import ContainerLinks, keep_connected
from gary.daemon.networks.engine_network_watch import Engine, EngineWatch
from gary.model.host_faults import HostFault
from gary.network.base import HostNetwork
from gary.runtime.base import ContainerRuntime


@runtime_checkable
class _RepairingNetwork(Protocol):
    async def keep_repaired(self, report: Callable[[str], None]) -> None: ...


class _Checks(Engine, ContainerLinks, Protocol): ...


@runtime_checkable
class _BridgeRuntime(Protocol):
    def network_checks(self) -> _Checks: ...


def repairs(
    network: HostNetwork, runtimes: Iterable[ContainerRuntime], report: Callable[[HostFault, str], None]
) -> Iterator[Awaitable[None]]:
    """Yield the coroutines to run for as long as the agent does."""
    if isinstance(network, _RepairingNetwork):
        yield network.keep_repaired(partial(report, HostFault.NETWORK_NOT_CONFIGURED))
        for runtime in runtimes:
            if isinstance(runtime, _BridgeRuntime):
                yield EngineWatch(runtime.network_checks(), report).run()
                yield keep_connected(runtime.network_checks())
