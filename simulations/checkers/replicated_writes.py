"""Record when the containers of replicated services were reachable, and which writes each one started with."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial

from gary.model.identity import DeploymentId, NodeId, Slot
from gary.runtime.base import ContainerState, StartRequest
from gary.volumes.replication.snapshots import Store
from simulations.cluster import Cluster
from simulations.content.host_data import Contents, Run, Tree, written_keys
from simulations.host import Host

Writes = dict[Run, float]
"""For each whole run, the time up to which some data contains its writes."""


@dataclass(eq=False)
class Writer:
    """One run of a container that writes data.

    - ``store``: the store whose live data it uses, if any. The times are recorded only for such a run.
    - ``had``: what the slot had written to the data that it uses, including this run.
    - ``state_losses``: how often the host had lost its record of the deployment when the run began.
    - ``reachable``: the periods in which no fence dropped its traffic. The last one may end in the future.
    """

    host: Host
    node: NodeId
    container: str
    request: StartRequest
    run: Run
    store: Store | None
    had: Writes
    state_losses: int
    reachable: list[tuple[float, float]] = field(default_factory=list)
    ended_s: float = math.inf

    @property
    def slot(self) -> tuple[DeploymentId, Slot]:
        return self.request.labels.deployment, self.run.slot

    def is_reachable(self, now: float) -> bool:
        return bool(self.reachable) and now < self.reachable[-1][1]

    def reachable_s(self, from_s: float, until_s: float) -> float:
        return sum(max(0.0, min(end, until_s) - max(begin, from_s)) for begin, end in self.reachable)


class ReplicatedWrites:
    """Follows every run that writes data. ``writers`` has those that have used a store."""

    def __init__(self, cluster: Cluster) -> None:
        self.writers: dict[Run, Writer] = {}
        self._cluster = cluster
        self._running: dict[Host, list[Writer]] = {}
        self._watching: list[Callable[[Writer], None]] = []
        cluster.driver.watch_starts(self._started)
        cluster.transfer_service.fences.watch(self._update)

    def watch(self, see: Callable[[Writer], None]) -> None:
        """Call ``see`` each time a writer becomes reachable: at its start, or when its fence opens."""
        self._watching.append(see)

    def reachable(self) -> Iterator[Writer]:
        """Yield the writers of replicated data that are reachable now."""
        now = self._cluster.clock.now
        for host, writers in self._running.items():
            self._note_ends(host)
            yield from (writer for writer in writers if writer.is_reachable(now) and now < _fenced_from_s(writer))

    def lost_s(self, had: Writes, has: Writes) -> float:
        """Return the seconds of reachable writes that ``has`` lacks. They are infinite for unreplicated writes."""
        now = self._cluster.clock.now
        return sum(
            self.writers[run].reachable_s(has.get(run, 0.0), min(now, until_s)) if run in self.writers else math.inf
            for run, until_s in had.items()
            if has.get(run, 0.0) < until_s
        )

    def _started(self, host: Host, request: StartRequest) -> None:
        if not written_keys(request):
            return
        container = next(c for c in host.engine.present(self._cluster.clock.now) if c.name == request.name)
        created, run = host.data.requests[container.id], host.data.runs[container.id]
        written = writes_in(host.data.contents_for(created, key)[key] for key in written_keys(created))
        had = {each: until_s for each, until_s in written.items() if each.slot == run.slot}
        store = None if created.replicated is None else created.replicated.store
        losses = host.storage.losses_count(request.labels.deployment)
        writer = Writer(host, request.labels.node, container.id, request, run, store, had, losses)
        if store is None:
            self._tell(writer)
            return
        if host not in self._running:
            host.engine.listen(partial(self._note_ends, host))
        self.writers[run] = writer
        self._running.setdefault(host, []).append(writer)
        self._update(host)
        self._cluster.clock.after(0.0, self._note_ends, host)  # A lying engine drops a new container without an event.

    def _note_ends(self, host: Host) -> None:
        writers, now = self._running.get(host, []), self._cluster.clock.now
        running = {(c.id, c.started_at_s) for c in host.engine.present(now) if c.state is ContainerState.RUNNING}
        for writer in [writer for writer in writers if (writer.container, writer.run.started_s) not in running]:
            writers.remove(writer)
            writer.ended_s = now
            if writer.is_reachable(now):
                writer.reachable[-1] = writer.reachable[-1][0], now

    def _update(self, host: Host) -> None:
        self._note_ends(host)
        now = self._cluster.clock.now
        for writer in list(self._running.get(host, ())):
            until_s = max(now, _fenced_from_s(writer))
            if writer.is_reachable(now):
                writer.reachable[-1] = writer.reachable[-1][0], until_s
            elif until_s > now:
                writer.reachable.append((now, until_s))
                self._tell(writer)

    def _tell(self, writer: Writer) -> None:
        for see in self._watching:
            see(writer)


def writes_in(volumes: Iterable[Contents]) -> Writes:
    """Return the writes that at least one of ``volumes`` contains."""
    found: Writes = {}
    for contents in volumes:
        for run in contents:
            whole = Run(run.host, run.slot, run.started_s)
            found[whole] = max(found.get(whole, 0.0), run.until_s)
    return found


def snapshots_of(host: Host, store: Store) -> dict[str, Tree]:
    found = host.data.stores.get(store)
    return {} if found is None else {name: tree for name, (_, tree) in found.snapshots.items()}


def _fenced_from_s(writer: Writer) -> float:
    return writer.host.fenced_from_s(writer.container)
