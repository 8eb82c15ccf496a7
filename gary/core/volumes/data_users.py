"""The question which other applications use some volumes and paths, and a node's answer to it. No IO.

The question has only salted hashes, and the answer names applications by their opaque IDs (rule 2).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.placement import unmet_constraint
from gary.core.deployments.volumes.borrowed_data import (
    lending_deployment,
    loan_of,
    named_data,
    nodes_of_other_data,
    places_of,
)
from gary.core.deployments.volumes.data_places import all_copies
from gary.core.host.resources import AvailableResources
from gary.core.volumes.path_search import salted_hash, trail
from gary.model.identity import DeploymentId, NodeId
from gary.protocol.reading import read_or_none

SALT_SIZE_BYTES = 16
ANSWER_WAIT_S = 2.0
USES_MAX = 256


@dataclass(frozen=True, slots=True)
class DataUse:
    """The replicas with ``index`` of ``deployment`` use the data at position ``item`` of the question, on ``node``.

    - ``node``: empty after a release. ``since`` and ``turn`` tell which of two answers is newer.
    - ``former``: the nodes on which the application has written that data before.
    - ``covers``: its mount has all of that data. ``is_inside``: that data has all of its mount.
    - ``lender``: the deployment that it follows, if any.
    - ``has_other_data``: that keeps it from following. ``barred``: the nodes that its constraints rule out.
    """

    item: int
    deployment: DeploymentId
    index: str
    node: NodeId
    since: int
    turn: int
    former: list[NodeId]
    covers: bool
    is_inside: bool
    writes: bool
    is_lasting: bool
    is_replicated: bool
    lender: DeploymentId
    has_other_data: bool
    barred: list[NodeId]


@dataclass(frozen=True, slots=True)
class UsersQuestion:
    """The part ``users`` of a survey. ``targets``: the nodes to which the data may move."""

    sought: list[list[str]]
    targets: list[NodeId]


@dataclass(frozen=True, slots=True)
class UsersReport:
    uses: list[DataUse]


def users_question(salt: str, names: Iterable[str], targets: Iterable[NodeId] = ()) -> UsersQuestion:
    return UsersQuestion([list(_hashes(salt, name)) for name in names], list(targets))


def _hashes(salt: str, name: str) -> tuple[str, ...]:
    return trail(salt, name) if name.startswith("/") else (salted_hash(salt, name),)


def uses_in(
    id: DeploymentId,
    state: State,
    view: ClusterView,
    salt: str,
    sought: Sequence[Sequence[str]],
    targets: Sequence[AvailableResources],
) -> Iterator[DataUse]:
    """Yield what one deployment contributes to the answer."""
    for data in named_data(state.spec).values():
        own = _hashes(salt, data.name)
        for item, asked in enumerate(sought):
            covers, is_inside = bool(own) and own[-1] in asked, bool(asked) and asked[-1] in own
            if not (covers or is_inside):
                continue
            copies = (each for each in all_copies(state) if data.key in state.data.locations.names(each.sources))
            former = {each.node for each in copies}
            constraints = [constraint for service in data.services for constraint in service.constraints]
            for place in places_of(state, view, data):
                yield DataUse(
                    *(item, id, place.index, place.node, place.since, place.turn),
                    former=sorted(former - {place.node}),
                    covers=covers,
                    is_inside=is_inside,
                    writes=bool(data.writers),
                    is_lasting=data.is_lasting,
                    is_replicated=data.is_replicated,
                    lender=lending_deployment(loan_of(state, data)),
                    has_other_data=bool(nodes_of_other_data(state, data)),
                    barred=[room.node for room in targets if unmet_constraint(constraints, room)],
                )


def read_uses(replies: Iterable[object], names: Sequence[str]) -> dict[str, list[DataUse]]:
    """Return the newest answer about each user of each of ``names``. Errors and invalid replies say nothing."""
    uses = sorted((use for reply in replies for use in _uses_of(reply)), key=lambda use: (use.since, use.turn))
    newest = {(use.item, use.deployment, use.index, use.covers, use.is_inside): use for use in uses}
    return {name: [newest[key] for key in sorted(newest) if key[0] == item] for item, name in enumerate(names)}


def _uses_of(reply: object) -> Sequence[DataUse]:
    report = read_or_none(UsersReport, reply.get("users")) if isinstance(reply, Mapping) else None
    return () if report is None else report.uses[:USES_MAX]
