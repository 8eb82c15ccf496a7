"""Collect the metrics of a simulation run: periodic samples, replica recovery times, and which host ran each slot."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.runtime.base import ContainerState
from gary.storage.base import Table
from simulations.checkers.expected import expected_slots
from simulations.checkers.membership import active_hosts
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.result import Promise, Recovery, Sample
from simulations.visibility import ViewChecker

RATE_S = 1.0
"""The minimum interval over which traffic is measured, because agents send most messages once per second."""


class Observer:
    """Samples a simulated cluster periodically. Recorded times are relative to ``began_s``."""

    def __init__(self, cluster: Cluster, began_s: float) -> None:
        self.samples: list[Sample] = []
        self.recoveries: list[Recovery] = []
        self._cluster = cluster
        self._began_s = began_s
        self._engines = _Engines(cluster)
        self._view_checker = ViewChecker()
        self._hosts: dict[NodeId, str] = {}
        self._promises = _Promises()
        self._wanted: dict[DeploymentId, Sequence[Slot]] = {}
        self._names: dict[DeploymentId, str] = {}
        self._kept: set[tuple[DeploymentId, Slot]] = set()
        self._lost: dict[tuple[DeploymentId, Slot], float] = {}
        self._measured_s = cluster.clock.now
        self._sent = cluster.network.sent_bytes
        self._rates: list[float] = []

    @property
    def now(self) -> float:
        return self._cluster.clock.now - self._began_s

    @property
    def lost(self) -> Mapping[tuple[str, Slot], float]:
        """Return when each wanted slot that is now down stopped running, keyed by deployment name and slot."""
        return {(self._names[id], slot): since for (id, slot), since in self._lost.items()}

    @property
    def promises(self) -> list[Promise]:
        """Return the periods for which each host promised to run a slot, sorted by deployment, slot and time."""
        return self._promises.spans()

    def update_outages(self) -> None:
        """Record the slots that have stopped or resumed running since the last call."""
        if self._engines.look():
            self._compare()

    def _compare(self) -> None:
        running = self._engines.running
        wanted = {(id, slot) for id, slots in self._wanted.items() for slot in slots}
        for key in [key for key in self._kept if key not in running and key in wanted]:
            self._lost.setdefault(key, self.now)
        for key in [key for key in self._lost if key in running or key not in wanted]:
            since = self._lost.pop(key)
            if key in wanted:
                self.recoveries.append(Recovery(self._names[key[0]], key[1], since, self.now - since))
        self._kept = {key for key in running if key in wanted}

    def sample(self, faults: int) -> Sample:
        """Record and return a full sample of the cluster's metrics. ``faults`` is the number of active faults."""
        members = active_hosts(self._cluster)
        states = self._states(members)
        live = self._cluster.live()
        self._hosts.update({host.node: host.name for host in live})
        for id, state in states.items():
            assert state.spec is not None
            self._wanted[id], self._names[id] = expected_slots(state.spec, members), state.name
            self._promises.see(state, self._hosts, self.now)
        for id in [id for id in self._wanted if id not in states and self._is_removed(id)]:
            del self._wanted[id]
        self._engines.look()
        self._compare()
        wanted = [(id, slot) for id, slots in self._wanted.items() for slot in slots]
        sizes = [
            deployment.document.replica.size_bytes
            for host in live
            if host.agent is not None
            for deployment in host.agent.deployments.values()
        ]
        self._measure(live)
        running = self._engines.running
        sample = Sample(
            at_s=self.now,
            up=len(live),
            converged=self._converged(members),
            wanted=len(wanted),
            kept=sum(key in running for key in wanted),
            doubled=sum(running.get(key, 0) > 1 for key in wanted),
            lost=len(self._lost),
            bytes_mean=sum(self._rates) / len(self._rates) if self._rates else 0.0,
            bytes_max=max(self._rates, default=0.0),
            documents=len(sizes),
            document_bytes_mean=sum(sizes) / len(sizes) if sizes else 0.0,
            document_bytes_max=max(sizes, default=0),
            faults=faults,
        )
        self.samples.append(sample)
        return sample

    def end(self) -> None:
        """Record the slots that are still down at the end of the run as never recovered."""
        self.recoveries += [Recovery(name, slot, since, None) for (name, slot), since in sorted(self.lost.items())]
        self._lost.clear()

    # Helpers

    def _states(self, members: Sequence[Host]) -> dict[DeploymentId, State]:
        """Return the state of each deployment, as seen by the first of ``members`` that has it."""
        found: dict[DeploymentId, State] = {}
        for host in members:
            assert host.agent is not None
            for id, deployment in host.agent.deployments.items():
                if id not in found and deployment.state.spec is not None:
                    found[id] = deployment.state
        return found

    def _is_removed(self, id: DeploymentId) -> bool:
        """Whether any disk records the deployment as removed. If not, its slots stay wanted without members."""
        return any(host.storage.record(Table.TOMBSTONE, id) is not None for host in self._cluster.hosts)

    def _converged(self, members: Sequence[Host]) -> float:
        """Return the share of ``members`` whose list of live nodes is correct. Expelled nodes are not among them."""
        return (len(members) - len(self._view_checker.with_wrong_view(members))) / len(members) if members else 1.0

    def _measure(self, live: Sequence[Host]) -> None:
        """Update each agent's send rate, if at least ``RATE_S`` has passed since the last measurement."""
        passed_s = self._cluster.clock.now - self._measured_s
        if passed_s < RATE_S - 1e-6:
            return
        sent = self._cluster.network.sent_bytes
        self._rates = [(sent.get(host.address, 0) - self._sent.get(host.address, 0)) / passed_s for host in live]
        self._measured_s, self._sent = self._cluster.clock.now, sent


class _Engines:
    """Counts the running containers of each slot, updating the counts when a container engine reports a change."""

    def __init__(self, cluster: Cluster) -> None:
        self.running: dict[tuple[DeploymentId, Slot], int] = {}
        self._cluster = cluster
        self._slots_by_host: dict[str, list[tuple[DeploymentId, Slot]]] = {}
        self._changed: dict[str, Host] = {}
        self._due: dict[str, tuple[Host, float]] = {}
        self._watched = 0

    def look(self) -> bool:
        """Update the counts of running containers, and return whether any may have changed."""
        now = self._cluster.clock.now
        for host in self._cluster.hosts[self._watched :]:
            host.engine.listen(self._change_listener(host))
            self._changed[host.name] = host
        self._watched = len(self._cluster.hosts)
        for host, at in list(self._due.values()):
            if at <= now:
                self._changed[host.name] = host
        changed, self._changed = self._changed, {}
        for name, host in changed.items():
            for key in self._slots_by_host.pop(name, ()):
                self.running[key] -= 1
                if not self.running[key]:
                    del self.running[key]
            self._slots_by_host[name] = [
                (container.labels.deployment, container.labels.slot)
                for container in host.engine.present(now)
                if container.state is ContainerState.RUNNING
            ]
            for key in self._slots_by_host[name]:
                self.running[key] = self.running.get(key, 0) + 1
            due = host.engine.next_change_s(now)
            self._due.pop(name, None)
            if due is not None:
                self._due[name] = host, due
        return bool(changed)

    def _change_listener(self, host: Host) -> Callable[[], None]:
        def note() -> None:
            self._changed[host.name] = host

        return note


class _Promises:
    """Records the periods during which each host promised to run each slot."""

    def __init__(self) -> None:
        self._over: list[Promise] = []
        self._open: dict[tuple[str, Slot, NodeId], Promise] = {}
        self._seen: dict[str, State] = {}

    def see(self, state: State, names: Mapping[NodeId, str], now: float) -> None:
        if self._seen.get(state.name) is state:
            return
        self._seen[state.name] = state
        current = {
            (state.name, promise.slot, promise.node): promise
            for promise in state.promises
            if promise.state is not PromiseState.WITHDRAWN
        }
        for key in [key for key in self._open if key[0] == state.name]:
            if key not in current or current[key].state.value != self._open[key].state:
                self._over.append(replace(self._open.pop(key), until_s=now))
        for key, promise in current.items():
            if key not in self._open:
                host = names.get(promise.node, promise.node[:6])
                self._open[key] = Promise(host, state.name, promise.slot, promise.state.value, now, None)

    def spans(self) -> list[Promise]:
        spans = [*self._over, *self._open.values()]
        return sorted(spans, key=lambda p: (p.deployment, p.slot, p.from_s, p.host, p.state))
