"""Simulate the requests that copy services' data between hosts (``gary.core.io.data_requests``)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Generator, Iterable
from typing import Any, Final, TypeVar

from gary.core.io.data_requests import (
    CheckDataHost,
    CheckReplicationHost,
    CopyData,
    CountCopied,
    DataOwner,
    Feature,
    FindData,
    KeepCopies,
    KeepVolumeNames,
    OfferData,
    PrepareCopy,
    SwitchToCopy,
    TryFeatures,
)
from gary.runtime.base import Container, ContainerState
from gary.spec.host_data import EMPTY, is_within
from gary.transfer.base import Interruption, Ticket
from gary.volumes.base import DataKind, DataMount, FoundData
from simulations.clock import Clock
from simulations.content.host_data import TORN, Contents, Staged, key_of, written_keys
from simulations.content.images import ContentFailed
from simulations.host import Host
from simulations.network import Network

NO_BTRFS = "btrfs is not installed; install the package btrfs-progs"
PORT: Final = 7948
SIZE_BYTES: Final = 10**8
"""The size of every simulated volume."""
FREE_BYTES: Final = 10**11
COPY_S: Final = 3.0
FINAL_COPY_S: Final = 1.0
STEP_S: Final = 0.1

T = TypeVar("T")
Steps = Generator[float, None, T]


class DataCopies:
    """The handlers of all hosts. ``engine(host)`` waits for a response of the host's container engine.

    ``set_aside``: the data that each host's switches have replaced, by its new name.
    """

    def __init__(
        self, clock: Clock, network: Network, counters: defaultdict[str, int], engine: Callable[[Host], Steps[None]]
    ) -> None:
        self.set_aside: defaultdict[Host, dict[str, Contents]] = defaultdict(dict)
        self._clock = clock
        self._network = network
        self._counters = counters
        self._engine = engine
        self._issuers: dict[str, Host] = {}
        self.handlers: dict[type, Callable[[Host, Any], Steps[object]]] = {
            CheckDataHost: self._check,
            CheckReplicationHost: self._check_replication,
            TryFeatures: self._try_features,
            FindData: self._find,
            OfferData: self._offer,
            PrepareCopy: self._prepare,
            CopyData: self._copy,
            CountCopied: self._count,
            SwitchToCopy: self._switch,
            KeepCopies: self._keep,
            KeepVolumeNames: self._keep_names,
        }

    def _check(self, host: Host, request: CheckDataHost) -> Steps[int]:
        yield from self._engine(host)
        return FREE_BYTES if host.storage.failing is None else 0

    def _check_replication(self, host: Host, request: CheckReplicationHost) -> Steps[tuple[str, ...]]:
        yield 0.0
        return (NO_BTRFS,) if host.lacks_btrfs else ()

    def _try_features(self, host: Host, request: TryFeatures) -> Steps[tuple[tuple[Feature, str], ...]]:
        yield 0.0
        return ((Feature.REPLICATION, NO_BTRFS),) if host.lacks_btrfs else ()

    def _find(self, host: Host, request: FindData) -> Steps[tuple[FoundData, ...]]:
        yield from self._engine(host)
        owner, contents = request.owner, host.data.contents_in(request.snapshot)
        anonymous = [
            DataMount(DataKind.ANONYMOUS, key.removeprefix(prefix), slot)
            for slot in owner.services
            for key in contents
            if key.startswith(prefix := f"{owner.deployment}:{slot}:")
        ]
        data = tuple(FoundData(mount, size_bytes=SIZE_BYTES) for mount in sorted((*request.mounts, *anonymous)))
        for key in _keys(owner, data):
            if key not in contents:
                raise ContentFailed(f"{key} is missing on this host")
        for container in () if request.may_be_shared else self._source_users(host, owner, data):
            if container.labels.deployment != owner.deployment or container.labels.slot not in owner.services:
                raise ContentFailed(f"the container {container.name} uses its data too")
        return data

    def _offer(self, host: Host, request: OfferData) -> Steps[Ticket]:
        yield from self._engine(host)
        if request.is_final and self._source_users(host, request.owner, request.data):
            raise ContentFailed("a container still uses the data")
        self._counters["data_tickets"] += 1
        secret = f"data ticket {self._counters['data_tickets']}"
        self._issuers[secret], host.data.offers[secret] = host, (request, host.life)
        return Ticket(PORT, host.name, secret)

    def _prepare(self, host: Host, request: PrepareCopy) -> Steps[None]:
        """A real host that drops the copy meanwhile waits for this request, and then removes its staging area."""
        host.data.preparing.add(request.copy)
        yield from self._engine(host)
        self._check_destinations(host, request)
        if request.copy not in host.data.preparing:
            return
        staged = host.data.staged.setdefault(request.copy, Staged(request))
        staged.request = request
        for key in _placed(host, request):
            staged.contents[key] = host.data.contents.pop(key)
            del host.data.received[key]

    def _check_destinations(self, host: Host, request: PrepareCopy) -> None:
        _check_space(host)
        data, owner = host.data, request.owner
        if self._users(host, _keys(owner, request.data)):
            raise ContentFailed("a container uses the destination")
        for found in request.data:
            key = key_of(owner.deployment, found.mount)
            has_data = key in data.contents or host.files.own.get(key, EMPTY) != EMPTY
            if has_data and data.owners.get(key) != owner.deployment and found.mount not in request.former:
                raise ContentFailed(f"{found.mount} already has other data")

    def _copy(self, host: Host, request: CopyData) -> Steps[Interruption | None]:
        secret = request.source.ticket.secret
        source = self._issuers[secret]
        offer = self._check_transfer(host, source, request)
        keys = _keys(offer.owner, offer.data)
        before, was_in_use = _contents(source, keys), bool(self._users(source, keys))
        host.data.staged[request.copy].contents = dict.fromkeys(before, (TORN,))
        for step in range(round((FINAL_COPY_S if request.is_final else COPY_S) / STEP_S)):
            yield STEP_S
            if step and (reason := self._network.connect_error(host.address, source.address)):
                return Interruption(f"the transfer connection was lost ({reason})", step)
            self._check_transfer(host, source, request)
        is_torn = was_in_use or not request.is_final or _contents(source, keys) != before
        staged = host.data.staged[request.copy]
        staged.contents = {key: (*runs, TORN) if is_torn else runs for key, runs in before.items()}
        for key in before.keys() & source.files.own.keys():
            staged.imprints[key] = source.files.own[key]
        return None

    def _check_transfer(self, host: Host, source: Host, request: CopyData) -> OfferData:
        offer, life = source.data.offers.get(request.source.ticket.secret, (None, 0))
        if reason := self._network.connect_error(host.address, source.address):
            raise ContentFailed(f"the transfer connection was lost ({reason})")
        if offer is None or life != source.life or request.copy not in host.data.staged:
            raise ContentFailed("the transfer ticket is unknown or has expired")
        _check_space(host)
        return offer

    def _count(self, host: Host, request: CountCopied) -> Steps[int]:
        yield 0.0
        return 0

    def _switch(self, host: Host, request: SwitchToCopy) -> Steps[tuple[str, ...]]:
        yield from self._engine(host)
        data, set_aside = host.data, self.set_aside[host]
        if (staged := data.staged.get(request.copy)) is None:
            raise ContentFailed("the staging area is gone")
        self._check_destinations(host, staged.request)
        keys, suffix = _keys(staged.request.owner, staged.request.data), f".before-{request.copy}"
        if missing := set(keys).difference(staged.contents, _placed(host, staged.request)):
            raise ContentFailed(f"the staged copy of {min(missing)} is missing")
        for key in list(staged.contents):
            if key in data.contents:
                data.set_aside.append(data.contents[key])
                set_aside[key + suffix] = data.contents[key]
            data.contents[key], data.owners[key] = staged.contents.pop(key), staged.request.owner.deployment
            data.received[key] = request.copy
            data.replaced[key] += 1
            if key in staged.imprints:
                host.files.own[key] = staged.imprints[key]
            yield STEP_S  # The agent may die between two volumes.
        self._counters["data_switched"] += 1
        return tuple(name for name in set_aside if name.endswith(suffix))

    def _keep(self, host: Host, request: KeepCopies) -> Steps[None]:
        data = host.data
        data.staged = {copy: staged for copy, staged in data.staged.items() if copy in request.copies}
        data.offers = {secret: offer for secret, offer in data.offers.items() if offer[0].copy in request.copies}
        data.preparing &= request.copies
        data.held = request.held
        yield 0.0

    def _keep_names(self, host: Host, request: KeepVolumeNames) -> Steps[tuple[()]]:
        host.volume_names = request.groups
        yield 0.0
        return ()

    def _source_users(self, host: Host, owner: DataOwner, data: Iterable[FoundData]) -> list[Container]:
        """Return the containers that use ``data``, except the borrowers that only read it."""
        keys = _keys(owner, data)

        def writes(container: Container) -> bool:
            written = written_keys(host.data.requests[container.id])
            return any(is_within(used, key) for used in written for key in keys)

        users = self._users(host, keys)
        return [each for each in users if each.labels.deployment not in owner.borrowers or writes(each)]

    def _users(self, host: Host, keys: Collection[str]) -> list[Container]:
        return users_of(host, keys, self._clock.now)


def users_of(host: Host, keys: Collection[str], now: float) -> list[Container]:
    """Return the running containers that mount one of ``keys``, or a path inside one."""
    return [
        container
        for container in host.engine.present(now)
        if container.state is ContainerState.RUNNING
        and any(is_within(used, key) for used in host.data.users.get(container.name, ()) for key in keys)
    ]


def _keys(owner: DataOwner, data: Iterable[FoundData]) -> list[str]:
    return [key_of(owner.deployment, found.mount) for found in data]


def _placed(host: Host, request: PrepareCopy) -> list[str]:
    """Return the data that a switch to the same copy has put in place."""
    return [key for key, copy in host.data.received.items() if copy == request.copy and key in host.data.contents]


def _contents(host: Host, keys: Collection[str]) -> dict[str, Contents]:
    return {key: runs for key, runs in sorted(host.data.contents.items()) if any(is_within(key, k) for k in keys)}


def _check_space(host: Host) -> None:
    if host.storage.failing is not None:
        raise ContentFailed("no space left on device")
