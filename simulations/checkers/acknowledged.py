"""Check that no acknowledged deploy, scale or remove command is silently lost."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.state import State
from simulations.checkers.base import Checker
from simulations.checkers.convergence import held
from simulations.checkers.durable_copies import DurableCopies, says
from simulations.cluster import Cluster
from simulations.operator_commands import Order, Orders

CHANGING = ("deploy", "scale", "remove")


class Acknowledged(Checker):
    """Checks that each deployment finally matches a command that no later acknowledged command has superseded.

    - A command that was not answered in time may have taken effect, or may still do so.
    - Commands that overlap in time may take effect in either order.
    - A command that changed nothing on its node does not supersede a concurrent command on the other side of a
      partition. The exception is a relayed retry whose first attempt took effect, which ``bearers`` detects.
    - A command may be lost if every disk that had it when it was acknowledged has lost it. ``bearers`` tracks this.
      Without it, all commands count as durable and as applying to the same deployment instance.
    - A service that rolled back automatically matches a deploy that set ``failure_action: rollback``.
    """

    name = "acknowledged"
    about = "every acknowledged command takes effect, unless a later command supersedes it"

    def __init__(self, orders: Orders, bearers: DurableCopies | None = None) -> None:
        super().__init__()
        self._orders = orders
        self._bearers = bearers

    def judge(self, cluster: Cluster) -> Iterator[str]:
        states = {state.name: state for by_host in held(cluster).values() for state in by_host.values() if state.spec}
        for app in sorted({order.app for order in self._orders.given if order.app}):
            orders = [o for o in self._orders.of(app) if o.operation in CHANGING and not self._had_no_effect(o)]
            binding = [order for order in orders if order.is_acknowledged and self._is_still_stored(order)]
            in_effect = [order for order in orders if not any(self._supersedes(other, order) for other in binding)]
            if binding and not any(_is_done(order, states.get(app)) for order in in_effect):
                commands = ", ".join(f"{o.operation} {cluster.clock.now - o.at_s:.1f} s ago" for o in in_effect)
                yield f"{app} matches none of the commands that should be in effect: {commands}"

    def _is_still_stored(self, order: Order) -> bool:
        return self._bearers is None or self._bearers.still_bear(order)

    def _had_no_effect(self, order: Order) -> bool:
        return order.was_needless and not (self._bearers is not None and self._bearers.saw_it_done(order))

    def _supersedes(self, later: Order, order: Order) -> bool:
        """Whether ``later`` was issued after ``order`` finished, and applied to the same instance of the deployment.

        A removal is final: a node that changes a removed deployment has only not learned of the removal yet.
        """
        if order.told_s is None or not order.is_over or later is order:
            return False
        # Across a partition only the wall clocks order two commands, so allow for their skew.
        is_later = later.at_s >= order.told_s + max(order.clocks_s, later.clocks_s)
        if self._bearers is None or not is_later:
            return is_later
        is_final = order.operation == "remove" and self._bearers.saw_it_done(order) and self._bearers.saw_it_done(later)
        return not is_final and self._bearers.are_about_the_same(later, order)


def _is_done(order: Order, state: State | None) -> bool:
    if order.operation == "remove" or state is None:
        return order.operation == "remove" and state is None
    return state.spec is not None and says(order, state.spec, state.gone_back)
