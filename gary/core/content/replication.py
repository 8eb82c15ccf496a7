"""That as many members as ``resilience`` says have all content that no public registry has.

Who has what is not in the document. A guardian that lacks something counts the copies when the guardians or the content
have changed, and again until there are enough. So does a member that is about to leave. At rest nobody asks anything.
So a guardian that fails to get its copy has the others count again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from gary.core.content.artifacts import Artifact, artifacts_of, guardians
from gary.core.content.download import PAUSE_S_MAX, PAUSE_S_MIN
from gary.core.content.node import ContentNode
from gary.core.content.peer_requests import Holding, Holdings, PeerRequests
from gary.core.deployments.assignment import resilience
from gary.core.deployments.deployment import Deployment
from gary.identity import NodeId

LEAVING_PAUSE_S_MAX = 2.0


@dataclass(frozen=True, slots=True)
class Share:
    """What one member has to do about a parcel: the keys to fetch, and whether to count again."""

    keys: frozenset[str] = frozenset()
    is_open: bool = False


def share(
    keys: Sequence[str], node: NodeId, ranked: Sequence[NodeId], wanted: int, answers: Mapping[NodeId, Holdings]
) -> Share:
    """``ranked``: the guardians. ``answers``: of all who were asked, and of ``node`` itself.

    Who is fetching it anyway comes first, and who fails to is passed over. What nobody has cannot be copied.
    """
    existing = [key for key in keys if any(said.get(key) is Holding.HELD for said in answers.values())]
    stands = {one: {answers.get(one, {}).get(key) for key in existing} for one in ranked}
    lacking = [one for one in ranked if stands[one] - {Holding.HELD}]
    short = wanted - (len(ranked) - len(lacking))
    if short <= 0 or not lacking:
        untold = (said.get(key) for said in answers.values() for key in keys if key not in existing)
        return Share(is_open=any(one in (None, Holding.COMING) for one in untold))
    able = [one for one in lacking if one == node or not stands[one] & {None, Holding.FAILING}]
    chosen = sorted(able, key=lambda one: Holding.ABSENT in stands[one])[:short]
    return Share(frozenset(existing if node in chosen else ()), is_open=True)


@dataclass(frozen=True, slots=True)
class _Occasion:
    """All on which a count depends. ``artifacts``: the keys of those that concern this member."""

    artifacts: tuple[tuple[str, ...], ...]
    guardians: tuple[NodeId, ...]
    wanted: int


class Copies:
    """``to_fetch``: the keys of which this member is to have copies."""

    def __init__(self, here: ContentNode, deployment: Deployment) -> None:
        self.to_fetch: frozenset[str] = frozenset()
        self._node = here
        self._deployment = deployment
        self._own: Holdings = {}
        self._occasion: _Occasion | None = None
        self._is_settled = False

    def count_again(self) -> None:
        self._occasion = None

    def doubt(self) -> None:
        """A fellow has found too few copies. A count that goes on here will find that by itself."""
        if self._is_settled:
            self.count_again()

    def consider(self, artifacts: Sequence[Artifact], own: Holdings, *, is_leaving: bool) -> bool:
        """Count if there is cause to. Returns whether nothing is left to do for this member."""
        state, view = self._deployment.state, self._deployment.view()
        ranked = guardians(state, view) if artifacts else ()
        self._own = own
        held = {key for key, holding in own.items() if holding is Holding.HELD}
        if is_leaving:
            concerning = [tuple(key for key in artifact.keys if key in held) for artifact in artifacts]
            ranked = tuple(node for node in ranked if node != view.node)
        else:
            concerning = [
                artifact.keys for artifact in artifacts if view.node in ranked and not held >= set(artifact.keys)
            ]
        occasion = _Occasion(tuple(filter(None, concerning)), ranked, max(1, resilience(state, view)))
        if occasion != self._occasion:
            self._occasion, self._is_settled = occasion, not occasion.artifacts
            if occasion.artifacts:
                self._count(occasion, PAUSE_S_MIN)
            else:
                self.to_fetch = frozenset()
        return self._is_settled

    def _count(self, occasion: _Occasion, pause_s: float) -> None:
        if occasion is self._occasion:
            keys = sorted({key for artifact in occasion.artifacts for key in artifact})
            # Never at the first count: two that fail would have each other count without end.
            recount = pause_s > PAUSE_S_MIN and any(self._own.get(key) is Holding.FAILING for key in self.to_fetch)
            PeerRequests(self._node, self._deployment).survey(
                keys, partial(self._heard, occasion, pause_s), recount=recount
            )

    def _heard(self, occasion: _Occasion, pause_s: float, answers: Mapping[NodeId, Holdings], is_last: bool) -> None:
        if not is_last or occasion is not self._occasion:
            return
        here = self._node
        everybody = {**answers, here.node: self._own}
        shares = [share(keys, here.node, occasion.guardians, occasion.wanted, everybody) for keys in occasion.artifacts]
        self.to_fetch = frozenset(key for one in shares for key in one.keys)
        self._is_settled = not any(one.is_open for one in shares) and not self._misses_any(occasion, everybody)
        if not self._is_settled:
            longest_s = LEAVING_PAUSE_S_MAX if here.advertising.is_draining else PAUSE_S_MAX
            here.clock.after(pause_s, lambda now: self._count(occasion, min(longest_s, 2 * pause_s)))
        here.evaluate(self._deployment.id)

    def _misses_any(self, occasion: _Occasion, answers: Mapping[NodeId, Holdings]) -> bool:
        """Whether nobody has anything of a parcel of the effective spec. A user may yet load it on some host."""
        spec = self._deployment.state.spec
        held = {key for said in answers.values() for key in said if said[key] is Holding.HELD}
        present = () if spec is None else artifacts_of(spec)
        return any(artifact.keys in occasion.artifacts and held.isdisjoint(artifact.keys) for artifact in present)
