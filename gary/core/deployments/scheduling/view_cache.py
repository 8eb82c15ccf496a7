"""Cache results that depend on a deployment's state and on the view of the cluster.

An evaluation asks the same question for each local slot. If each answer scanned all slots, its cost would be quadratic.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import TypeVar, cast

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView

T = TypeVar("T")


def cached_per_view(function: Callable[[State, ClusterView, str], T]) -> Callable[[State, ClusterView, str], T]:
    """Compute ``function(state, view, name)`` once while it is called with the same state and view objects.

    The state holds the result for the last view, so both are freed together. Callers must not modify the result.
    """

    @wraps(function)
    def cached(state: State, view: ClusterView, name: str) -> T:
        last = state.view_results.get((function, name))
        if last is None or last[0] is not view:
            last = state.view_results[function, name] = view, function(state, view, name)
        return cast("T", last[1])

    return cached
