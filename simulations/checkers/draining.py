"""Check that a drained node gets no new slot, and that its stateful slots do not move."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.io.effects import Effect, Notify, Persist
from gary.model.identity import Claim, DeploymentId, Slot, service_of
from gary.runtime.base import ContainerState
from gary.spec import Mode, MountType, Partition
from gary.storage.base import Table, Write
from simulations.checkers.base import Checker
from simulations.checkers.documents import active_promises, moves_of
from simulations.checkers.membership import active_hosts
from simulations.cluster import Cluster
from simulations.faults.maintenance import COMMAND_WAIT_S
from simulations.host import Host
from simulations.operator_commands import CommandLog

_COMMAND_S_MAX = COMMAND_WAIT_S + 25.0
"""The longest time for which a drain or a rebalance can still move replicas."""

_Key = tuple[DeploymentId, Slot, Claim]


@dataclass(slots=True)
class _Drain:
    """The promises that a node had when its drain began, and those of them that ran alone with data on the host."""

    promised: set[_Key]
    stateful: set[_Key]


class DrainedNodes(Checker):
    """Checks the promises of each node from when its agent knows that it is drained or that its host shuts down.

    A new promise is allowed only for a container that already runs on the host, or for replicated data of which it
    has a copy. A stateful slot may be handed over only after an operator has released it.

    A promise from before the drain is not new if an outdated peer sends it back after the node has dropped it.
    """

    name = "drain"
    about = "a drained node gets no new slot, and no stateful slot moves from it"
    watches = (Persist, Notify)

    def __init__(self) -> None:
        super().__init__()
        self._lives: dict[str, int] = {}
        self._drains: dict[str, _Drain] = {}
        self._earlier: set[_Key] = set()

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        is_announced = isinstance(effect, Notify) and effect.event.kind == "drain"
        if self._lives.get(host.name) != host.life or is_announced:
            self._lives[host.name] = host.life
            self._drains.pop(host.name, None)
            if _must_drain(host):
                own = list(_own_promises(host))
                stateful = {key for key, state, promise in own if _runs_alone_with_data(state, promise)}
                self._earlier.update(key for key, _, _ in own)
                self._drains[host.name] = _Drain(set(self._earlier), stateful)
        elif isinstance(effect, Persist) and host.name in self._drains:
            self._check(cluster, host, self._drains[host.name])
        elif isinstance(effect, Persist) and host.agent is not None:
            self._earlier.update(key for key, _, _ in _own_promises(host))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        if host.name in self._drains and not _must_drain(host):
            del self._drains[host.name]

    def _check(self, cluster: Cluster, host: Host, drain: _Drain) -> None:
        for key, state, promise in _own_promises(host):
            if key not in drain.promised:
                drain.promised.add(key)
                if (
                    promise.state is not PromiseState.WITHDRAWN
                    and not _is_recovered(host, key, promise)
                    and not _runs_on(cluster, host, key)
                    and not _has_copy(host, state, key)
                ):
                    self.found(cluster, f"{host.name} took {promise.slot} although it is drained")
            if key in drain.stateful and _was_handed_over(state, promise):
                drain.stateful.remove(key)
                self.found(cluster, f"{promise.slot} moved from {host.name} without its data")


class MaintenanceEnded(Checker):
    """Checks that the cluster can leave maintenance. The other recovery checks need that first."""

    name = "maintenance"
    about = "every drain and rebalance ends, and every drained node can be undrained"

    def __init__(self, orders: CommandLog) -> None:
        super().__init__()
        self._orders = orders

    def judge(self, cluster: Cluster) -> Iterator[str]:
        yield from (f"{host.name} is still drained" for host in drained_hosts(cluster))
        for order in self._orders.given:
            is_recent = cluster.clock.now < order.at_s + _COMMAND_S_MAX
            if order.operation in ("drain", "rebalance") and not order.is_over and is_recent:
                yield f"{order.operation} on {order.host} has not ended"


def drained_hosts(cluster: Cluster) -> list[Host]:
    """Return the hosts in the cluster whose disk says that they are drained."""
    return [host for host in active_hosts(cluster) if _is_drained(host)]


def _is_drained(host: Host) -> bool:
    return bool(host.storage.record(Table.NODE, "drained"))


def _must_drain(host: Host) -> bool:
    return host.agent is not None and (_is_drained(host) or host.agent.here.advertising.is_shutting_down)


def _own_promises(host: Host) -> Iterator[tuple[_Key, State, Promise]]:
    assert host.agent is not None
    for id, deployment in host.agent.deployments.items():
        state = deployment.state
        yield from (((id, p.slot, p.claim), state, p) for p in state.promises if p.node == host.node)


def _is_recovered(host: Host, key: _Key, promise: Promise) -> bool:
    """Whether peers have sent back a promise that the disk had lost. A restored disk can repeat a boot epoch."""
    assert host.agent is not None
    is_old = promise.boot_epoch != host.agent.here.boot_epoch or promise.once_healthy
    return is_old and bool(host.storage.losses_count(key[0]))


def _runs_on(cluster: Cluster, host: Host, key: _Key) -> bool:
    """Whether the host has a running container for the slot, or its agent last saw one."""
    assert host.agent is not None
    containers = (*host.engine.present(cluster.clock.now), *host.agent.here.engines.containers())
    return any(
        c.state is ContainerState.RUNNING and (c.labels.deployment, c.labels.slot) == key[:2] for c in containers
    )


def _has_copy(host: Host, state: State, key: _Key) -> bool:
    groups = {entry.group for entry in state.groups if key[1] in entry.slots}
    return any(store.group in groups and (found.snapshots or found.live) for store, found in host.data.stores.items())


def _runs_alone_with_data(state: State, promise: Promise) -> bool:
    spec = state.specs.get(promise.generation)
    service = None if spec is None else spec.service(service_of(promise.slot))
    if service is None or service.mode is Mode.GLOBAL or promise.state is not PromiseState.HEALTHY:
        return False
    volumes = [mount for mount in service.mounts if mount.type is MountType.VOLUME and not mount.read_only]
    is_cache = service.partition is not Partition.HOLD and any(mount.source for mount in volumes)
    return bool(volumes) and not is_cache and len(active_promises(state, promise.slot)) == 1


def _was_handed_over(state: State, promise: Promise) -> bool:
    is_released = (promise.node, promise.slot) in state.releases or moves_of(state, promise.slot)
    is_replaced = any(promise.node in other.instead_of for other in active_promises(state, promise.slot))
    return promise.state is PromiseState.WITHDRAWN and is_replaced and not is_released
