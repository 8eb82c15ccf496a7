"""Simulate the requests for the data of drills (``gary.core.io.drill_requests``)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from gary.core.io.drill_requests import CopyFromSnapshots, DeleteDrillData, DrillDisk, InspectDrillDisk
from gary.spec.host_data import TREE, is_within
from gary.spec.isolation import owns
from simulations.clock import Clock
from simulations.content.data_copies import COPY_S, STEP_S, Steps, users_of
from simulations.content.host_data import key_of
from simulations.content.images import ContentFailed
from simulations.host import Host


class DrillData:
    """The handlers of all hosts. ``engine(host)`` waits for a response of the host's container engine."""

    def __init__(self, clock: Clock, engine: Callable[[Host], Steps[None]]) -> None:
        self.copy_s = COPY_S
        self.free_bytes = 10**11
        self._clock = clock
        self._engine = engine
        self.handlers: dict[type, Callable[[Host, Any], Steps[object]]] = {
            InspectDrillDisk: self._inspect,
            CopyFromSnapshots: self._copy,
            DeleteDrillData: self._delete,
        }

    def _inspect(self, host: Host, request: InspectDrillDisk) -> Steps[DrillDisk]:
        yield from self._engine(host)
        return DrillDisk(self.free_bytes, _volumes(host, request.deployment))

    def _copy(self, host: Host, request: CopyFromSnapshots) -> Steps[None]:
        yield self.copy_s
        if (staged := host.data.staged.get(request.job)) is None:
            raise ContentFailed("this host has no staging area for the copy")
        for own, (snapshot, mount) in request.sources.items():
            source, target = key_of(snapshot.store.deployment, mount), key_of(staged.request.owner.deployment, own)
            if source not in (contents := host.data.contents_in(snapshot)):
                raise ContentFailed(f"cannot find {mount} in the replicated data")
            inside = (key for key in contents if is_within(key, source))
            staged.contents |= {target + key.removeprefix(source): contents[key] for key in inside}
            if target.startswith("/"):
                staged.imprints[target] = TREE + snapshot.name

    def _delete(self, host: Host, request: DeleteDrillData) -> Steps[None]:
        yield from self._engine(host)
        data = host.data
        if any(staged.request.owner.deployment == request.deployment for staged in data.staged.values()):
            raise ContentFailed("its unfinished copy has not been removed")
        keys = {
            *_volumes(host, request.deployment),
            *filter(partial(owns, request.drill), (*data.contents, *host.files.own)),
        }
        if users_of(host, keys, self._clock.now):
            raise ContentFailed("a container uses a volume")
        for key in sorted(keys):
            for records in (data.contents, data.owners, data.received, host.files.own):
                records.pop(key, None)
            yield STEP_S  # The agent may die between two volumes.


def _volumes(host: Host, deployment: str) -> tuple[str, ...]:
    return tuple(key for key in host.data.contents if host.data.owners.get(key) == deployment and key[0] != "/")
