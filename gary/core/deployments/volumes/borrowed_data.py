"""Say how an application uses each named volume and host path, and how it follows another one's data. No IO.

On one host, two applications that mount the same name get the same data. In a cluster, the *lender* is the application
that writes the data and moves it. A *borrower* claims that data for the lender's host, so the rules for its own
data place it there. Its *loan* is the latest such claim, which also names the lender.

That name is an opaque ID, and nothing is written to the lender's document. So neither application learns the other's
name or secrets. While the data's host is up, it alone renews the loan, so an outdated member cannot send the borrower
back. ``gary.core.volumes.borrowers`` does that.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import assignment_of
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.claims import VolumeClaim, since_after
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.core.deployments.volumes.mount_places import place_of
from gary.model.identity import DeploymentId, NodeId, Slot, index_of, service_of
from gary.spec import Mode, Mount, Service, Spec, has_home, sources
from gary.spec.host_data import host_path_of, source_of


@dataclass(frozen=True, slots=True)
class NamedData:
    """A volume or path that ``services`` mount. ``name`` is the host's name for it, and ``key`` that of the records.

    ``is_explicit``: the file spells out the host's name. ``is_relative``: it is below the project's directory.
    """

    name: str
    key: str
    services: tuple[Service, ...]
    writers: tuple[Service, ...]
    is_explicit: bool
    is_relative: bool

    @property
    def is_path(self) -> bool:
        return self.name.startswith("/")

    @property
    def is_lasting(self) -> bool:
        return any(map(has_home, self.writers))

    @property
    def is_replicated(self) -> bool:
        return any(service.replicate for service in self.writers)

    @property
    def may_be_borrowed(self) -> bool:
        """Whether all replicas mean one copy, which is neither uploaded nor replicated."""
        has_own_copies = any(each.replicas > 1 and not each.share_data for each in self.writers)
        is_spread = any(each.replicas > each.replicas_per_node_max > 0 for each in self.services)
        return not (has_own_copies or is_spread or self.is_relative or self.is_replicated)

    @property
    def lacks_owner(self) -> bool:
        """Whether another application may become its lender: this one only reads it, or would give up its copy."""
        return self.may_be_borrowed and not self.is_lasting and (self.is_explicit or not self.writers)


def named_data(spec: Spec | None) -> dict[str, NamedData]:
    """Return the host-local data of the services that are not global, by its name on the host."""
    if spec is None:
        return {}
    uses: dict[str, list[tuple[Service, Mount, bool]]] = {}
    for service in (each for each in spec.services if each.mounts and each.mode is Mode.REPLICATED):
        written, read = sources(service), sources(service, read_only=True)
        for mount in service.mounts:
            is_local = host_path_of(mount) or not (mount.driver or mount.options)
            if is_local and source_of(mount) in (*written, *read):
                uses.setdefault(place_of(spec.name, mount)[1], []).append((service, mount, source_of(mount) in written))
    return {
        name: NamedData(
            name,
            source_of(found[0][1]).removeprefix(f"{spec.name}_"),
            tuple({service.name: service for service, _, _ in found}.values()),
            tuple({service.name: service for service, _, writes in found if writes}.values()),
            any(mount.external_name or host_path_of(mount) for _, mount, _ in found),
            any(mount.beside for _, mount, _ in found),
        )
        for name, found in sorted(uses.items())
    }


def places_of(state: State, view: ClusterView, data: NamedData) -> Iterator[VolumeClaim]:
    """Yield where each replica index uses ``data``: as recorded, or else where its container is."""
    services, locations = data.writers or data.services, state.data.locations
    has_records = data.is_lasting or not data.writers or loan_of(state, data)
    slots: dict[str, Slot] = {"1": f"{services[0].name}/1"}
    slots |= {index_of(slot): slot for slot in slots_using(state, services) if index_of(slot).isdecimal()}
    for index, slot in sorted(slots.items()):
        if has_records and (claim := locations.find(data.key, index if data.writers else "1")):
            yield VolumeClaim(data.key, index, claim.node, claim.since, claim.turn)
        elif promise := assignment_of(state, view, slot).holder or next(
            (each for each in state.by_slot.get(slot, ()) if each.old_run), None
        ):
            yield VolumeClaim(data.key, index, promise.node, 0, promise.claim.lamport)


def slots_using(state: State, services: Iterable[Service]) -> list[Slot]:
    """Return the slots of ``services`` that a node has ever promised."""
    names = {service.name for service in services}
    return [slot for slot in state.by_slot if service_of(slot) in names]


def nodes_of_other_data(state: State, data: NamedData) -> set[NodeId]:
    """Return the nodes to which other data binds the services that use ``data``, and those that run beside them."""
    slots = {f"{service.name}/1" for service in data.services}
    slots.update(*[slots_on_same_host(state, slot) for slot in slots])
    loan = loan_of(state, data)
    moving = {data.key, *(each.name for each in state.volume_claims if loan and each.lender == loan.lender)}
    claims = (claim for slot in slots for claim in state.data.locations.needed_by(slot))
    adopted = (home_of(state, slot) for slot in slots & state.data.adopted)
    return {*(claim.node for claim in claims if claim.name not in moving), *adopted} - {""}


# Loans


def lender_name(deployment: DeploymentId, index: str) -> str:
    """Return the ``VolumeClaim.lender`` for the data that the replicas with ``index`` write."""
    return f"{deployment}/{index}"


def lending_deployment(loan: VolumeClaim | None) -> DeploymentId:
    return "" if loan is None else loan.lender.partition("/")[0]


def loan_of(state: State, data: NamedData) -> VolumeClaim | None:
    loans = (each for each in state.volume_claims if each.lender and each.name == data.key and data.may_be_borrowed)
    return max(loans, key=lambda each: (each.rank, each.node, each.lender), default=None)


def loans_of(state: State, mounted: Iterable[NamedData]) -> list[tuple[NamedData, VolumeClaim]]:
    return [(data, loan) for data in mounted if (loan := loan_of(state, data))] if state.volume_claims else []


def node_of(state: State, data: NamedData) -> NodeId:
    """Return the node where the application expects ``data``. It is empty before the first use or after a release."""
    claim = state.data.locations.find(data.key, "1")
    return "" if claim is None else claim.node


def loan_records(state: State, data: NamedData, lender: str, node: NodeId, clock: int) -> list[VolumeClaim]:
    """Return the records that send all users of ``data`` to the lender's ``node``."""
    locations = state.data.locations
    indexes = {"1", *(claim.index for claim in locations.newest() if claim.name == data.key)}
    return [
        VolumeClaim(data.key, index, node, since_after(locations.claims_to((data.key,), index), clock, 1), 1, lender)
        for index in sorted(indexes)
    ]


def must_follow(state: State, view: ClusterView, data: NamedData, loan: VolumeClaim, lenders_node: NodeId) -> bool:
    """Whether the borrower must record that the data is on ``lenders_node``.

    An operator may have released it from the lender's host. It then stays away while that host is down, and for good if
    it has begun to write a copy of its own (rule 11).
    """
    own = node_of(state, data)
    if not lenders_node or (lenders_node == loan.node and (own == loan.node or loan.node not in view.alive)):
        return False
    return not data.is_lasting or own in ("", loan.node, lenders_node)
