"""What an operator's key may do now, according to the trust ledger and a deployment's document."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from gary.core.access.trust.ledger_entries import ClusterGrant, OperatorAdmission, PatternGrant
from gary.model.roles import Role, has_expired, matches
from gary.spec.domains import PROXY_NETWORK
from gary.spec.drills import SUFFIX, Drill, digest, drill_name

if TYPE_CHECKING:
    from gary.core.access.trust.state import TrustState
    from gary.core.clock import Clock
    from gary.core.deployments.documents.members import Grant
    from gary.core.deployments.documents.state import State

    AnyGrant = Grant | ClusterGrant | PatternGrant

RECHECK_S_MAX = 3600.0
"""The host's clock may be corrected while a timer runs."""


class KeyAccess:
    """The one place that judges grants. It calls ``expired`` when a grant that it has returned may have expired.

    ``state_of`` returns the state of this node's deployment with a name.
    """

    def __init__(
        self, standing: TrustState, clock: Clock, expired: Callable[[], None], state_of: Callable[[str], State | None]
    ) -> None:
        self._state_of = state_of
        self._standing = standing
        self._clock = clock
        self._expired = expired
        self._timer, self._due_at = 0, math.inf

    def grant(self, key: bytes, state: State | None = None, *, with_patterns: bool = True) -> AnyGrant | None:
        """Return the key's best valid grant for the deployment ``state``, or without one for the cluster.

        That is the one with the highest role, and then with the latest expiry. A grant for the cluster covers all
        deployments.
        """
        grants = (each for each in self.all_grants(key, state) if with_patterns or not isinstance(each, PatternGrant))
        valid = filter(self._is_valid, grants)
        return max(valid, key=lambda grant: (grant.role, grant.expires_s or math.inf), default=None)

    def name_of(self, key: bytes, state: State | None) -> str:
        """Return the name that an admin has given the key, for the deployment ``state`` or else for the cluster."""
        named = (each for each in (*self.all_grants(key, state), *self._patterns(key)) if each.name)
        return next((each.name for each in named), "")

    def patterns(self, key: bytes, name: str | None = None) -> list[PatternGrant]:
        """Return the key's valid grants for patterns: all, or those with which it may create or manage ``name``."""
        state = None if name is None else self._state_of(name)
        if state is not None and state.spec is not None and state.creator != key:
            return []
        return [each for each in self._patterns(key) if (name is None or _covers(each, name)) and self._is_valid(each)]

    def _patterns(self, key: bytes) -> Iterable[PatternGrant]:
        return (each for each in self._standing.ledger.operators.get(key, ()) if isinstance(each, PatternGrant))

    def _is_valid(self, grant: AnyGrant) -> bool:
        now_s = self._standing.expiries.time_for(grant.expires_s, self._clock.wall_s())
        if grant.expires_s > now_s:
            self._watch(min(grant.expires_s - now_s, RECHECK_S_MAX))
        return not has_expired(grant.expires_s, now_s)

    def all_grants(self, key: bytes, state: State | None) -> Iterable[AnyGrant]:
        """Yield the key's grants that are not revoked. They may have expired.

        A drill has the admins of its original. It may have data and secrets from a backup, which no other key can read.
        """
        if state is not None and state.drill is not None:
            grants = self.all_grants(key, self._original_of(state.drill))
            yield from (grant for grant in grants if grant.role is Role.ADMIN)
            return
        if state is not None and key in state.operators and key not in self._standing.ledger.banned:
            yield state.operators[key]
        yield from (each for each in self._standing.ledger.operators.get(key, ()) if isinstance(each, ClusterGrant))
        if state is not None and state.is_network:  # Its previews need that network for their domains.
            yield from (each for each in self._patterns(key) if each.domains and state.name == PROXY_NETWORK)
        elif state is not None and state.creator == key:
            yield from (each for each in self._patterns(key) if _covers(each, state.name))

    def _original_of(self, drill: Drill) -> State | None:
        state = self._state_of(drill.original)
        return state if state is not None and drill.instance in map(digest, state.instances) else None

    def is_needed_by_drill(self, state: State) -> bool:
        """Whether a drill on this node takes its grants from the deployment."""
        instance = self._state_of(drill_name(state.name))
        return instance is not None and instance.drill is not None

    def banned_in(self, state: State) -> list[bytes]:
        """Return the keys that are revoked everywhere, but that the deployment still lists."""
        return [key for key in sorted(self._standing.ledger.banned) if key in state.operators]

    def has_role(self, key: bytes, role: Role, state: State | None = None) -> bool:
        return (grant := self.grant(key, state)) is not None and grant.role >= role

    def may_deploy(self, key: bytes, state: State) -> bool:
        return self.has_role(key, Role.DEPLOY, state)

    def all_cluster_deployers(self) -> set[bytes]:
        """Return the keys that were ever granted at least the role ``deploy`` for the cluster."""
        statements = (signed.statement for signed in self._standing.ledger.statements)
        return {each.operator for each in statements if isinstance(each, ClusterGrant) and each.role >= Role.DEPLOY}

    def manages_nodes(self, key: bytes) -> bool:
        """Whether the key was granted for the cluster without a role."""
        return any(isinstance(each, OperatorAdmission) for each in self._standing.ledger.operators.get(key, ()))

    def _watch(self, delay_s: float) -> None:
        delay_s += 0.01  # Rounding must not make the timer early.
        if self._clock.now + delay_s < self._due_at - 0.01:
            self._clock.forget(self._timer)
            self._timer, self._due_at = self._clock.after(delay_s, self._fire), self._clock.now + delay_s

    def _fire(self, now: float) -> None:
        self._due_at = math.inf
        self._expired()


def _covers(grant: PatternGrant, name: str) -> bool:
    """A preview with the name of another application's drill would prevent that drill."""
    return matches(grant.pattern, name) and not name.endswith(SUFFIX)
