"""Check for data loss: a service never starts on a host that lacks its data, unless an operator allows it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from gary.core.io.effects import Effect, StartContainer
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.runtime.base import StartRequest, volume_name
from gary.spec import Mode, Mount, MountType, Partition
from gary.storage.base import AppendChanges, PutSnapshot, Write
from simulations.checkers.base import Checker
from simulations.checkers.documents import confirmed_homes, moves_of
from simulations.checkers.expected import colocated_slots, is_expected
from simulations.checkers.membership import expelled
from simulations.cluster import Cluster
from simulations.content.host_data import TORN, Run
from simulations.host import Host
from simulations.operator_commands import CommandLog, IssuedCommand

_SYSTEM_DIRECTORIES: Final = tuple(
    f"/{name}/" for name in ("dev", "etc", "proc", "run", "sys", "tmp", "usr", "var/run")
)


class Place(NamedTuple):
    """A volume or directory on one host. ``machine`` distinguishes a host from the empty one that replaced it."""

    host: str
    machine: int
    volume: str


@dataclass(slots=True)
class Home:
    """The location where a slot last wrote its data, and the ID of the ``node`` there.

    - ``since_s``: when the data was first written there. ``started_s``: when the slot last started there.
    - ``former``: earlier locations that an operator has given up.
    - ``used``: the commands that gave up those locations. Even without an answer, they do not give up this one.
    - ``rivals``: locations where the slot started while their host could not know of this one.
    - ``heard``: the hosts whose disks have recorded this location, each with its count of disk losses at that time.
    """

    app: str
    place: Place
    node: NodeId
    since_s: float
    started_s: float
    former: frozenset[Place]
    used: frozenset[IssuedCommand]
    rivals: set[Place] = field(default_factory=set)
    heard: dict[str, int] = field(default_factory=dict)


class DataLoss(Checker):
    """Checks that a slot starts only on the host that has its data.

    The checker records which services could write to each volume and host directory. It never forgets a record,
    whatever happens to containers, engines, agents, disks or the deployment. A slot's data is therefore exactly where
    the slot last wrote (its home). A service that shares or reads another service's data must run at one of that
    service's homes.

    A start elsewhere is allowed in these cases:

    - ``gary move`` has copied the data, including what the slot's last run wrote.
    - While the data was at that home, an operator ran ``gary release`` (with or without ``--to``) for any slot at that
      home, or ``gary leave --abandon-data`` on that host. A host that has not learned of this may continue with its
      data.
    - The deployment was removed, so that only the home node knew of the data, and that node then left or was expelled.
    - ``gary promote --force`` has let the slot run there, and this is its first start since replication ended. The old
      home may have ended it too, on its side of a partition.
    - A reader starts where an operator has moved a writing slot, before the writer does.
    - The host could not know of the home: no reachable host has ever recorded it, or their disks have lost the record.
      Both sides of a partition may thus start a new slot, and one side continues afterwards. Only knowledge at the time
      of the start request counts, because starting takes time.

    Hosts that are down, expelled or replaced, and agents that lose their disks, excuse nothing else: only an operator
    may declare a host permanently gone.

    The check ignores anonymous volumes, caches (``partition: heal``), global services and expelled hosts. It
    leaves replicated data to ``CurrentData``.
    """

    name = "histories"
    about = "no service starts without its data, unless an operator allows it"
    watches = (StartContainer,)

    def __init__(self, cluster: Cluster, orders: CommandLog) -> None:
        super().__init__()
        self._cluster = cluster
        self._orders = orders
        self._homes: dict[tuple[DeploymentId, Slot, str], Home] = {}
        self._ids: set[DeploymentId] = set()
        self._forced: set[tuple[Slot, Place]] = set()
        self._writers: dict[Place, set[str]] = {}
        self._known_at_request: dict[tuple[str, str], set[tuple[Slot, Place]]] = {}
        """For each start request, by host and container name: the data locations that the host could know of then."""
        self._promised_at_request: dict[tuple[str, str], set[str]] = {}
        """Likewise, the services that the host had promised. It may lose a slot to a rival during the start."""
        cluster.driver.watch_starts(self.started)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        """Record which data locations the host can know of at the moment it requests a container start."""
        if isinstance(effect, StartContainer):
            id = effect.request.labels.deployment
            homes = [(slot, home) for (deployment_id, slot, _), home in self._homes.items() if deployment_id == id]
            known = {(slot, home.place) for slot, home in homes if self._can_know(host, id, slot, home)}
            self._known_at_request[host.name, effect.request.name] = known
            self._promised_at_request[host.name, effect.request.name] = _promised_services(host, effect.request)

    def started(self, host: Host, request: StartRequest) -> None:
        """Check that a container that has just started on ``host`` has the data that it mounts."""
        mounts = [mount for mount in request.service.mounts if _is_data(mount)]
        is_everywhere = request.service.mode is Mode.GLOBAL
        if not mounts or is_everywhere or request.labels.node in expelled(self._cluster):
            return
        for mount in mounts:
            name = volume_name(request.application, mount) if mount.type is MountType.VOLUME else mount.source
            place = Place(host.name, host.machine, name)
            if request.replicated is not None:
                self._homes.pop((request.labels.deployment, request.labels.slot, name), None)
                if any(_forces(order, host, request) for order in self._orders.given):
                    self._forced.add((request.labels.slot, place))
            elif mount.read_only:
                self._check_reader(host, request, place)
            elif request.service.partition is Partition.HOLD:
                self._check_writer(host, request, place)
                self._forced.discard((request.labels.slot, place))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        """Record which data locations the host's disk now knows of, since its peers can learn them from it."""
        for write in writes:
            if isinstance(write, AppendChanges | PutSnapshot) and write.deployment in self._ids:
                for (id, slot, _), home in self._homes.items():
                    if id == write.deployment and _mentions(host, id, slot, home.node):
                        home.heard[host.name] = host.storage.losses_count(id)

    def _check_writer(self, host: Host, request: StartRequest, place: Place) -> None:
        id, slot, node = request.labels.deployment, request.labels.slot, request.labels.node
        now = self._cluster.clock.now
        home, former = self._homes.get((id, slot, place.volume)), frozenset[Place]()
        used = frozenset[IssuedCommand]() if home is None else home.used
        if home is None:
            self._check_reader(host, request, place)
        elif home.place == place:
            home.node, home.started_s = node, now
            return
        elif _has_copy(host, slot, home) or self._is_given_up(host, id, home) or (slot, place) in self._forced:
            former = home.former | {home.place}
            used |= {o for o in self._giving_up(host, id, home) if o.arguments.get("to") in (None, host.name)}
        elif place in home.former and not _mentions(host, id, slot, home.node):
            return  # The old location may continue until it learns of the move.
        elif not self._could_know(host, request, slot, home):
            home.rivals.add(place)
            self._writers.setdefault(place, set()).add(service_of(slot))
            return
        elif place not in home.rivals:
            self._report_missing_data(host, request, slot, home)
        elif not _mentions(host, id, slot, home.node):
            return  # A restart does not choose between two copies of the data while the document knows only one.
        self._writers.setdefault(place, set()).add(service_of(slot))
        self._ids.add(id)
        home = self._homes[id, slot, place.volume] = Home(request.application, place, node, now, now, former, used)
        knowing = (other for other in self._cluster.live() if other is host or _mentions(other, id, slot, node))
        home.heard = {other.name: other.storage.losses_count(id) for other in knowing}

    def _check_reader(self, host: Host, request: StartRequest, place: Place) -> None:
        """Check the start of a slot that has not written to this volume itself.

        If another service has written to the volume, that service must have done so on this host or be about to start
        here.
        """
        id, service = request.labels.deployment, service_of(request.labels.slot)
        others = {
            slot: home
            for (deployment_id, slot, volume), home in self._homes.items()
            if (deployment_id, volume) == (id, place.volume) and service_of(slot) != service
        }
        deployment = None if host.agent is None else host.agent.deployments.get(id)
        promised = self._promised_at_request.get((host.name, request.name), set()) | _promised_services(host, request)
        local_services = promised | self._writers.get(place, set())
        if not local_services.isdisjoint(map(service_of, others)) or self._was_moved(host, others):
            return
        wanted = {slot for slot in others if deployment is not None and is_expected(deployment.state.spec, slot)}
        for slot, home in others.items():
            if slot not in wanted and service_of(slot) in map(service_of, wanted):
                continue  # The writer was scaled down, so readers belong with the remaining replicas.
            if not self._is_given_up(host, id, home) and self._could_know(host, request, slot, home):
                self._report_missing_data(host, request, slot, home)
                return

    def _report_missing_data(self, host: Host, request: StartRequest, writer: Slot, home: Home) -> None:
        slot, volume, where = request.labels.slot, home.place.volume, home.place.host
        writer_name = "it" if writer == slot else writer
        self.found(
            self._cluster,
            f"{host.name} started {slot} without the data that {writer_name} wrote to {volume} on {where}",
        )

    def _was_moved(self, host: Host, homes: Mapping[Slot, Home]) -> bool:
        """Whether an operator has moved one of these slots to ``host`` since its data was last placed."""
        return any(
            (order.operation, order.app, order.arguments.get("slot")) == ("release", home.app, slot)
            and order.arguments.get("to") == host.name
            and not _was_done_before(order, home.since_s)
            and order not in home.used
            for order in self._orders.given
            for slot, home in homes.items()
        )

    def _could_know(self, host: Host, request: StartRequest, slot: Slot, home: Home) -> bool:
        """Whether the host could know of the slot's data location when it requested the container start."""
        known = self._known_at_request.get((host.name, request.name))
        if known is None:
            return self._can_know(host, request.labels.deployment, slot, home)
        return (slot, home.place) in known

    def _can_know(self, host: Host, id: DeploymentId, slot: Slot, home: Home) -> bool:
        """Whether ``host`` or a peer that it can reach has recorded that ``slot`` has data at ``home``."""
        if host.agent is None:
            return True
        knowing = (
            other
            for other in self._cluster.live()
            if home.heard.get(other.name) == other.storage.losses_count(id) or _mentions(other, id, slot, home.node)
        )
        # Membership lags behind: a disconnected peer may look alive for some seconds.
        connect_error = self._cluster.network.connect_error
        return any(
            other is host or (other.node in host.agent.alive and not connect_error(host.address, other.address))
            for other in knowing
        )

    def _is_given_up(self, host: Host, id: DeploymentId, home: Home) -> bool:
        """Whether an operator has allowed one of the slots that share the data at ``home`` to start without it."""
        return bool(self._giving_up(host, id, home)) or self._is_forgotten(home)

    def _giving_up(self, host: Host, id: DeploymentId, home: Home) -> list[IssuedCommand]:
        """Return the commands that give up the data at ``home``.

        An unacknowledged ``gary release`` counts only if ``host`` has learned of the move.
        """
        sharing = {
            slot
            for (deployment_id, slot, _), other in self._homes.items()
            if deployment_id == id and other.place == home.place
        }
        sharing |= _replicas_beside(host, id, sharing)
        is_heard = _has_heard_of_moves(host, id, sharing)
        commands = [order for order in self._orders.given if not _was_done_before(order, home.since_s)]
        commands = [order for order in commands if order.operation != "release" or order.is_acknowledged or is_heard]
        return [order for order in commands if order not in home.used and _gives_up(order, home, sharing)]

    def _is_forgotten(self, home: Home) -> bool:
        """Whether the deployment was removed after it last ran at ``home``, and that node has left or was expelled."""
        commands = [order for order in self._orders.given if not _was_done_before(order, home.started_s)]
        has_left = any(o.operation == "leave" and o.host == home.place.host and o.error is None for o in commands)
        was_removed = any((order.operation, order.app) == ("remove", home.app) for order in commands)
        return was_removed and (has_left or home.node in expelled(self._cluster))


def _promised_services(host: Host, request: StartRequest) -> set[str]:
    deployment = None if host.agent is None else host.agent.deployments.get(request.labels.deployment)
    promises = () if deployment is None else deployment.state.promises_of(request.labels.node)
    return {service_of(promise.slot) for promise in promises}


def _replicas_beside(host: Host, id: DeploymentId, slots: set[Slot]) -> set[Slot]:
    """Return the replicas of the same services that share the volumes of ``slots``, even if they have never started."""
    deployment = None if host.agent is None else host.agent.deployments.get(id)
    specs = () if deployment is None else deployment.state.specs.values()
    pairs = ((spec, slot) for spec in specs for slot in slots if spec is not None and is_expected(spec, slot))
    beside = ((slot, other) for spec, slot in pairs for other in colocated_slots(spec, slot))
    return {other for slot, other in beside if service_of(other) == service_of(slot)}


def _has_copy(host: Host, slot: Slot, home: Home) -> bool:
    """Whether a move has brought all that ``slot`` wrote at ``home`` to ``host``."""
    contents = host.data.contents.get(home.place.volume, ())
    return Run(home.place.host, slot, home.started_s) in contents and TORN not in contents


def _is_data(mount: Mount) -> bool:
    """Whether a mount holds data that another host would lack. System directories and sockets do not count."""
    if mount.type is MountType.VOLUME:
        return bool(mount.source or mount.external_name)
    is_own = f"{mount.source}/".startswith(_SYSTEM_DIRECTORIES) or mount.source.endswith(".sock")
    return mount.type is MountType.BIND and not is_own


def _was_done_before(order: IssuedCommand, at_s: float) -> bool:
    """Whether an operator command had finished before ``at_s``, or was rejected and so had no effect."""
    if order.answered_s is None or not order.is_over:
        return False
    return order.answered_s < at_s or order.is_rejected


def _has_heard_of_moves(host: Host, id: DeploymentId, slots: set[Slot]) -> bool:
    """Whether the host's document records that an operator has moved or released one of ``slots``."""
    deployment = None if host.agent is None else host.agent.deployments.get(id)
    return deployment is not None and any(turn for slot in slots for turn, _ in moves_of(deployment.state, slot))


def _gives_up(order: IssuedCommand, home: Home, sharing: set[Slot]) -> bool:
    """Whether the operator command ``order`` lets one of the ``sharing`` slots start without the data at ``home``."""
    if order.operation == "release":
        return order.app == home.app and order.arguments["slot"] in sharing
    # This holds even if leaving failed, because the node gives up its data first.
    return order.operation == "leave" and order.host == home.place.host and bool(order.arguments.get("abandon_data"))


def _forces(order: IssuedCommand, host: Host, request: StartRequest) -> bool:
    is_forced = (order.operation, order.app, order.arguments.get("force")) == ("promote", request.application, True)
    return is_forced and order.reply.get("to") == host.name and request.labels.slot in order.reply["slots"]


def _mentions(host: Host, id: DeploymentId, slot: Slot, node: NodeId) -> bool:
    """Whether the host's document records that ``node`` runs the slot or has its data."""
    deployment = None if host.agent is None else host.agent.deployments.get(id)
    if deployment is None:
        return False
    state = deployment.state
    return state.promise(node, slot) is not None or (node, slot) in confirmed_homes(state)
