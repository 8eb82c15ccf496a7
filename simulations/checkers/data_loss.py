"""Data have a home: no service starts on less than it had, but by an operator's word."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from gary.core.effects import Effect, StartContainer
from gary.identity import DeploymentId, NodeId, Slot, service_of
from gary.runtime.base import StartRequest, volume_name
from gary.spec import Mode, Mount, MountType, Partition
from gary.storage.base import AppendChanges, PutSnapshot, Write
from simulations.checkers.base import Checker
from simulations.checkers.expected import is_expected
from simulations.checkers.membership import expelled
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.operator_commands import Order, Orders

_OF_THE_HOST: Final = tuple(f"/{name}/" for name in ("dev", "etc", "proc", "run", "sys", "tmp", "usr", "var/run"))


class Place(NamedTuple):
    """A volume of an engine, or a directory of a host. ``machine``: see ``Host``; another one has none of it."""

    host: str
    machine: int
    volume: str


@dataclass(slots=True)
class Home:
    """Where a slot wrote last, as ``node``; ``since_s`` then, and ``started_s``: when it last began to run there.

    ``former``: where it wrote before, until an operator ended that. ``rivals``: where it began while nobody there could
    know of this one. ``heard``: the hosts whose disks have had word of it, and how often each had lost something then.
    """

    app: str
    place: Place
    node: NodeId
    since_s: float
    started_s: float
    former: frozenset[Place]
    rivals: set[Place] = field(default_factory=set)
    heard: dict[str, int] = field(default_factory=dict)


class Histories(Checker):
    """Each volume, and each directory of a host, has a history: the services that could write there, in order. Nothing
    is ever taken out of it, whatever becomes of containers, engines, agents and their disks, or of the deployment,
    which may be removed and deployed again. So a slot of a deployment has all that it wrote where it wrote last, and
    nowhere else. Who shares what another service writes, or only reads it, belongs to one of that service's homes.

    An operator's word excuses a start elsewhere, if it was given while the data were at that home: ``gary release`` for
    the slot or for another one at the same home, with ``--to`` or without, and ``gary leave --abandon-data`` on that
    host. Who has not heard of it yet may go on with what it has. Where the deployment is removed, nothing but the host
    itself says that it has data of it: that it is expelled then, or leaves, is such a word as well.

    Who reads may also begin where an operator has moved a slot that writes, before that one does.

    Fate excuses who cannot know: if none of those that a host hears has ever heard that the slot keeps anything at its
    home, or their disks have lost that. So both sides of a broken network may start what is new, and one of the two
    goes on afterwards. What counts is what could be known when the agent asked its engine for the start: that takes a
    while, and what is heard meanwhile comes too late. Nothing else is excused, neither hosts that are away, expelled or
    replaced by empty ones, nor agents that lose their disks: that a host is gone for good is up to an operator to say.

    Not looked at: volumes without a name, which are gone with their container; caches (``partition: heal``); services
    that run everywhere, and take what is there; and hosts that are expelled, whose doings are nobody's business.
    """

    name = "histories"
    about = "no service starts on less data than it had, but by an operator's word"
    watches = (StartContainer,)

    def __init__(self, cluster: Cluster, orders: Orders) -> None:
        super().__init__()
        self._cluster = cluster
        self._orders = orders
        self._homes: dict[tuple[DeploymentId, Slot, str], Home] = {}
        self._ids: set[DeploymentId] = set()
        self._writers: dict[Place, set[str]] = {}
        self._asked: dict[tuple[str, str], set[tuple[Slot, Place]]] = {}
        """Of each start that was asked for, by host and name: the homes of which that host could know then."""
        cluster.driver.watch_starts(self.started)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        """What could be known counts from now on."""
        if isinstance(effect, StartContainer):
            id = effect.request.labels.deployment
            homes = [(slot, home) for (of, slot, _), home in self._homes.items() if of == id]
            known = {(slot, home.place) for slot, home in homes if self._can_know(host, id, slot, home)}
            self._asked[host.name, effect.request.name] = known

    def started(self, host: Host, request: StartRequest) -> None:
        """A container has just begun to run on ``host``, with what is there."""
        mounts = [mount for mount in request.service.mounts if _is_data(mount)]
        is_everywhere = request.service.mode is Mode.GLOBAL
        if not mounts or is_everywhere or request.labels.node in expelled(self._cluster):
            return
        for mount in mounts:
            name = volume_name(request.application, mount) if mount.type is MountType.VOLUME else mount.source
            place = Place(host.name, host.machine, name)
            if mount.read_only:
                self._reads(host, request, place)
            elif request.service.partition is Partition.HOLD:
                self._writes(host, request, place)

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        """Who has a home's word on the disk may be asked about it from now on."""
        for write in writes:
            if isinstance(write, AppendChanges | PutSnapshot) and write.deployment in self._ids:
                for (id, slot, _), home in self._homes.items():
                    if id == write.deployment and _mentions(host, id, slot, home.node):
                        home.heard[host.name] = host.storage.losses_count(id)

    def _writes(self, host: Host, request: StartRequest, place: Place) -> None:
        id, slot, node = request.labels.deployment, request.labels.slot, request.labels.node
        now = self._cluster.clock.now
        home, former = self._homes.get((id, slot, place.volume)), frozenset[Place]()
        if home is None:
            self._reads(host, request, place)
        elif home.place == place:
            home.node, home.started_s = node, now
            return
        elif self._is_given_up(host, id, home):
            former = home.former | {home.place}
        elif place in home.former and not _mentions(host, id, slot, home.node):
            return  # It goes on, until it hears of the move.
        elif not self._could_know(host, request, slot, home):
            home.rivals.add(place)
            return
        elif place not in home.rivals:
            self._lacks(host, request, slot, home)
        elif not _mentions(host, id, slot, home.node):
            return  # A restart decides nothing between two sets of data while its document knows of one only.
        self._writers.setdefault(place, set()).add(service_of(slot))
        self._ids.add(id)
        home = self._homes[id, slot, place.volume] = Home(request.application, place, node, now, now, former)
        knowing = (other for other in self._cluster.live() if other is host or _mentions(other, id, slot, node))
        home.heard = {other.name: other.storage.losses_count(id) for other in knowing}

    def _reads(self, host: Host, request: StartRequest, place: Place) -> None:
        """The slot has written nothing of its own there; another service may have, and then it did so there, too; or it
        is about to begin there.
        """
        id, service, node = request.labels.deployment, service_of(request.labels.slot), request.labels.node
        others = {
            slot: home
            for (of, slot, volume), home in self._homes.items()
            if (of, volume) == (id, place.volume) and service_of(slot) != service
        }
        deployment = None if host.agent is None else host.agent.deployments.get(id)
        kept = () if deployment is None else deployment.state.promises_of(node)
        beside = {service_of(promise.slot) for promise in kept} | self._writers.get(place, set())
        if not beside.isdisjoint(map(service_of, others)) or self._was_moved(host, others):
            return
        wanted = {slot for slot in others if deployment is not None and is_expected(deployment.state.spec, slot)}
        for slot, home in others.items():
            if slot not in wanted and service_of(slot) in map(service_of, wanted):
                continue  # Scaled away: readers belong with the replicas that are left.
            if not self._is_given_up(host, id, home) and self._could_know(host, request, slot, home):
                self._lacks(host, request, slot, home)
                return

    def _lacks(self, host: Host, request: StartRequest, writer: Slot, home: Home) -> None:
        slot, volume, where = request.labels.slot, home.place.volume, home.place.host
        who = "it" if writer == slot else writer
        self.found(self._cluster, f"{host.name} starts {slot} without what {who} wrote to {volume} on {where}")

    def _was_moved(self, host: Host, homes: Mapping[Slot, Home]) -> bool:
        """Whether an operator has moved one of these slots to ``host`` since its data are where they are."""
        return any(
            (order.operation, order.app, order.arguments.get("slot")) == ("release", home.app, slot)
            and order.arguments.get("to") == host.name
            and not _was_done_before(order, home.since_s)
            for order in self._orders.given
            for slot, home in homes.items()
        )

    def _could_know(self, host: Host, request: StartRequest, slot: Slot, home: Home) -> bool:
        """Whether ``_can_know`` held when the start was asked for."""
        known = self._asked.get((host.name, request.name))
        if known is None:
            return self._can_know(host, request.labels.deployment, slot, home)
        return (slot, home.place) in known

    def _can_know(self, host: Host, id: DeploymentId, slot: Slot, home: Home) -> bool:
        """Whether anybody whom ``host`` hears has heard that ``slot`` keeps something at ``home``."""
        if host.agent is None:
            return True
        knowing = (
            other
            for other in self._cluster.live()
            if home.heard.get(other.name) == other.storage.losses_count(id) or _mentions(other, id, slot, home.node)
        )
        # A view is late: what the network has cut off may look alive for some seconds.
        reaches = self._cluster.network.reaches
        return any(
            other is host or (other.node in host.agent.alive and not reaches(host.address, other.address))
            for other in knowing
        )

    def _is_given_up(self, host: Host, id: DeploymentId, home: Home) -> bool:
        """Whether an operator has said, since the data are there, that one of those who share them may do without.

        If nobody has answered, that counts where ``host`` has heard of it.
        """
        sharing = {slot for (of, slot, _), other in self._homes.items() if of == id and other.place == home.place}
        is_heard = _has_heard_of_moves(host, id, sharing)
        said = [order for order in self._orders.given if not _was_done_before(order, home.since_s)]
        said = [order for order in said if order.operation != "release" or order.is_acknowledged or is_heard]
        return any(_gives_up(order, home, sharing) for order in said) or self._is_forgotten(home)

    def _is_forgotten(self, home: Home) -> bool:
        """Whether the deployment was removed since it last ran there, and the host has gone for good or has left."""
        said = [order for order in self._orders.given if not _was_done_before(order, home.started_s)]
        has_left = any(o.operation == "leave" and o.host == home.place.host and o.error is None for o in said)
        was_removed = any((order.operation, order.app) == ("remove", home.app) for order in said)
        return was_removed and (has_left or home.node in expelled(self._cluster))


def _is_data(mount: Mount) -> bool:
    """Whether what is there would be missed on another host: not what every host has of its own, nor sockets."""
    if mount.type is MountType.VOLUME:
        return bool(mount.source or mount.external_name)
    is_own = f"{mount.source}/".startswith(_OF_THE_HOST) or mount.source.endswith(".sock")
    return mount.type is MountType.BIND and not is_own


def _was_done_before(order: Order, at_s: float) -> bool:
    """Whether all that may come of ``order`` had come of it by then; or nothing has, since it was refused."""
    if order.told_s is None or not order.is_over:
        return False
    return order.told_s < at_s or (order.error is not None and order.operation != "leave")


def _has_heard_of_moves(host: Host, id: DeploymentId, slots: set[Slot]) -> bool:
    """Whether the document there has an operator's word on the home of one of ``slots``."""
    deployment = None if host.agent is None else host.agent.deployments.get(id)
    return deployment is not None and any(m.slot in slots and m.turn > 0 for m in deployment.state.moves)


def _gives_up(order: Order, home: Home, sharing: set[Slot]) -> bool:
    """Whether ``order`` lets one of the slots that are ``sharing`` a home start without what is there."""
    if order.operation == "release":
        return order.app == home.app and order.arguments["slot"] in sharing
    # Also if the node could not leave after all: its data were given up first.
    return order.operation == "leave" and order.host == home.place.host and bool(order.arguments.get("abandon_data"))


def _mentions(host: Host, id: DeploymentId, slot: Slot, node: NodeId) -> bool:
    """Whether the document there says that ``node`` keeps the slot, or its data."""
    deployment = None if host.agent is None else host.agent.deployments.get(id)
    if deployment is None:
        return False
    state = deployment.state
    return state.promise(node, slot) is not None or any((one.slot, one.node) == (slot, node) for one in state.homes)
