"""Check that ``gary move`` loses no write, and never lets the source and the target both run a slot."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from gary.core.io.data_requests import OfferData
from gary.core.io.effects import Effect
from gary.core.io.io_requests import RequestIo
from gary.model.identity import Claim, DeploymentId, Slot, service_of
from gary.runtime.base import StartRequest
from simulations.checkers.base import Checker
from simulations.checkers.documents import finished_moves
from simulations.checkers.membership import active_hosts
from simulations.cluster import Cluster
from simulations.content.host_data import TORN, written_keys
from simulations.host import Host
from simulations.operator_commands import CommandLog, IssuedCommand

UNANSWERED_S: Final = 120.0
"""How long a command without a final answer can still take effect."""


@dataclass(slots=True)
class _FinalCopy:
    """A move whose source has offered its data for the final copy, with the source's promises at that time."""

    source: Host
    deployment: DeploymentId
    application: str
    claims: dict[Slot, Claim]
    at_s: float
    losses: int
    has_source_run: bool = False
    has_target_run: bool = False


class MovedData(Checker):
    """Checks every container start on data that a move has copied.

    The target must start on a consistent copy with all of the source's writes. After the final copy has begun, either
    the source continues under its old promise, or the target takes over, but never both.

    This is excused if an operator has forced its cancellation or removed the application, or if the source's disk has
    lost its records. After recovery, no staging area may be left.
    """

    name = "moves"
    about = "a moved service starts with all its data, and on at most one of the two hosts"
    watches = (RequestIo,)

    def __init__(self, cluster: Cluster, orders: CommandLog) -> None:
        super().__init__()
        self._cluster = cluster
        self._orders = orders
        self._copies: dict[str, _FinalCopy] = {}
        cluster.driver.watch_starts(self.started)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, RequestIo)
        offer = effect.question
        if isinstance(offer, OfferData) and offer.is_final and offer.copy not in self._copies:
            assert host.agent is not None
            id = offer.owner.deployment
            promises = host.agent.deployments[id].state.promises_of(host.node)
            claims = {promise.slot: promise.claim for promise in promises if promise.slot in offer.owner.services}
            losses = host.storage.losses_count(id)
            self._copies[offer.copy] = _FinalCopy(host, id, offer.owner.application, claims, cluster.clock.now, losses)

    def started(self, host: Host, request: StartRequest) -> None:
        id, slot = request.labels.deployment, request.labels.slot
        deployment = (
            None if host.agent is None or not (self._copies or host.data.received) else host.agent.deployments.get(id)
        )
        if deployment is None:
            return
        promise = deployment.state.promise(host.node, slot)
        taken = finished_moves(deployment.state, host.node)
        for key in written_keys(request):
            contents, copy_id = host.data.contents_for(request, key).get(key, ()), host.data.received.get(key, "")
            if TORN in contents:
                self.found(self._cluster, f"{host.name} started {slot} on an inconsistent copy of {key}")
            if copy_id in taken and copy_id in self._copies:
                self._check_one_runs(self._copies[copy_id], slot, is_source=False)
        for copy in self._copies.values():
            if (copy.source, copy.deployment) == (host, id) and promise and copy.claims.get(slot) == promise.claim:
                self._check_one_runs(copy, slot, is_source=True)

    def _check_one_runs(self, copy: _FinalCopy, slot: Slot, *, is_source: bool) -> None:
        had_both_run = copy.has_source_run and copy.has_target_run
        copy.has_source_run |= is_source
        copy.has_target_run |= not is_source
        if copy.has_source_run and copy.has_target_run and not had_both_run and not self._is_excused(copy):
            self.found(self._cluster, f"{slot} ran on both hosts after its final copy from {copy.source.name} began")

    def _is_excused(self, copy: _FinalCopy) -> bool:
        is_overruled = any(_overrules(order, copy) for order in self._orders.of(copy.application))
        return is_overruled or copy.source.storage.losses_count(copy.deployment) != copy.losses

    def judge(self, cluster: Cluster) -> Iterator[str]:
        for host in active_hosts(cluster):
            if host.data.staged:
                yield f"{host.name} still has the staging area of a move"


def _overrules(order: IssuedCommand, copy: _FinalCopy) -> bool:
    """Whether ``order`` has removed the application during this move, or has cancelled this move by force."""
    until_s = (order.answered_s or order.at_s) + (1.0 if order.is_over else UNANSWERED_S)
    if order.is_rejected or until_s < copy.at_s:
        return False
    if order.operation == "cancel_move" and order.arguments.get("force"):
        named = {order.arguments["slot"], *order.reply.get("slots", ())}
        return not named.isdisjoint({*copy.claims, *map(service_of, copy.claims)})
    return order.operation == "remove"
