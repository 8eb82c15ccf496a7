"""Check that no acknowledged deploy, scale or remove command is silently lost."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.documents.state import State
from gary.model.identity import NodeId
from simulations.checkers.base import Checker
from simulations.checkers.convergence import states_by_deployment
from simulations.checkers.durable_copies import DurableCopies, matches_command
from simulations.checkers.membership import expelled
from simulations.cluster import Cluster
from simulations.operator_commands import CommandLog, IssuedCommand

CHANGING = ("deploy", "scale", "remove")


class Acknowledged(Checker):
    """Checks that each deployment finally matches a command that no later acknowledged command has superseded.

    - A command that was not answered in time may have taken effect, or may still do so.
    - Commands that overlap in time may take effect in either order.
    - A command that changed nothing on its node does not supersede a concurrent command on the other side of a
      partition. The exception is a relayed retry whose first attempt took effect, which ``copy_tracker`` detects.
    - A command may be lost if every disk that had it when it was acknowledged has lost it. ``copy_tracker`` tracks
      this. Without it, all commands count as durable and as applying to the same deployment instance.
    - A command must not be acknowledged before a disk has the state that it asks for. This needs ``copy_tracker``.
    - A service that rolled back automatically matches a deploy that set ``failure_action: rollback``.
    """

    name = "acknowledged"
    about = "every acknowledged command takes effect, unless a later command supersedes it"

    def __init__(self, orders: CommandLog, copy_tracker: DurableCopies | None = None) -> None:
        super().__init__()
        self._orders = orders
        self._copy_tracker = copy_tracker

    def judge(self, cluster: Cluster) -> Iterator[str]:
        states = {
            state.name: state
            for by_host in states_by_deployment(cluster).values()
            for state in by_host.values()
            if state.spec
        }
        for order in self._orders.given:
            if self._copy_tracker is not None and self._copy_tracker.was_ignored(order):
                yield f"{order.operation} of {order.app} was acknowledged, but no disk had stored it"
        out = expelled(cluster)
        for app in sorted({order.app for order in self._orders.given if order.app}):
            orders = [o for o in self._orders.of(app) if o.operation in CHANGING and not self._had_no_effect(o)]
            binding = [order for order in orders if order.is_acknowledged and self._is_still_stored(order, out)]
            in_effect = [order for order in orders if not any(self._supersedes(other, order) for other in binding)]
            if binding and not any(_is_done(order, states.get(app)) for order in in_effect):
                commands = ", ".join(f"{o.operation} {cluster.clock.now - o.at_s:.1f} s ago" for o in in_effect)
                yield f"{app} matches none of the commands that should be in effect: {commands}"

    def _is_still_stored(self, order: IssuedCommand, out: set[NodeId]) -> bool:
        return self._copy_tracker is None or self._copy_tracker.still_stored(order, out)

    def _had_no_effect(self, order: IssuedCommand) -> bool:
        return order.was_no_op and not (self._copy_tracker is not None and self._copy_tracker.saw_change(order))

    def _supersedes(self, later: IssuedCommand, order: IssuedCommand) -> bool:
        """Whether ``later`` was issued after ``order`` finished, and applied to the same instance of the deployment.

        A removal is final: a node that changes a removed deployment has only not learned of the removal yet.
        """
        if order.answered_s is None or not order.is_over or later is order:
            return False
        # Across a partition only the wall clocks order two commands, so allow for their skew.
        is_later = later.at_s >= order.answered_s + max(order.clock_skew_s, later.clock_skew_s)
        if self._copy_tracker is None or not is_later:
            return is_later
        is_final = (
            order.operation == "remove"
            and self._copy_tracker.saw_change(order)
            and self._copy_tracker.saw_change(later)
        )
        return not is_final and self._copy_tracker.share_instance(later, order)


def _is_done(order: IssuedCommand, state: State | None) -> bool:
    if order.operation == "remove" or state is None:
        return order.operation == "remove" and state is None
    return state.spec is not None and matches_command(order, state.spec, state.updates.rolled_back)
