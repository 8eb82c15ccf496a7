"""Replicate the images and files that no public registry has to as many members as ``resilience`` requires.

The document does not record which node has what. A candidate node (see ``copy_candidates``) that lacks something counts
the copies when the candidates or the content change, and repeats until there are enough. So does a member that is about
to leave. In a steady state no requests are sent, so a candidate that fails to get its copy asks the others to count
again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from gary.core.deployments.deployment import Deployment
from gary.core.images.artifacts import Artifact, artifacts_of, copies_wanted, copy_candidates
from gary.core.images.node_interface import ContentNode
from gary.core.images.peer_requests import Holding, Holdings, PeerRequests
from gary.core.images.pull_and_fetch_retries import BACKOFF
from gary.model.identity import NodeId
from gossip.backoff import Backoff

LEAVING_BACKOFF = Backoff(BACKOFF.first_s, 2.0)


@dataclass(frozen=True, slots=True)
class Share:
    """One node's part in replicating an image or file: the keys to fetch, and whether to count the copies again."""

    keys: frozenset[str] = frozenset()
    is_open: bool = False


def share(
    keys: Sequence[str], node: NodeId, ranked: Sequence[NodeId], wanted: int, answers: Mapping[NodeId, Holdings]
) -> Share:
    """Decide whether ``node`` should fetch a copy of the image or file with these ``keys``.

    ``ranked`` lists the candidate nodes, ``wanted`` is the number of copies, and ``answers`` has the status on each
    queried node and on ``node``. Nodes that are already fetching are preferred, and failing ones are skipped. Content
    that no node has cannot be copied.
    """
    existing = [key for key in keys if any(holdings.get(key) is Holding.HELD for holdings in answers.values())]
    statuses = {candidate: {answers.get(candidate, {}).get(key) for key in existing} for candidate in ranked}
    lacking = [candidate for candidate in ranked if statuses[candidate] - {Holding.HELD}]
    short = wanted - (len(ranked) - len(lacking))
    if short <= 0 or not lacking:
        unavailable = (holdings.get(key) for holdings in answers.values() for key in keys if key not in existing)
        return Share(is_open=any(status in (None, Holding.COMING) for status in unavailable))
    able = [
        candidate for candidate in lacking if candidate == node or not statuses[candidate] & {None, Holding.FAILING}
    ]
    chosen = sorted(able, key=lambda candidate: Holding.ABSENT in statuses[candidate])[:short]
    return Share(frozenset(existing if node in chosen else ()), is_open=True)


@dataclass(frozen=True, slots=True)
class _CountInputs:
    """The inputs that determine a count of copies. ``artifacts`` has the keys of those relevant to this node."""

    artifacts: tuple[tuple[str, ...], ...]
    copy_candidates: tuple[NodeId, ...]
    wanted: int


class Copies:
    """The replication of one deployment's images and files. ``to_fetch``: the keys that this node should store."""

    def __init__(self, here: ContentNode, deployment: Deployment) -> None:
        self.to_fetch: frozenset[str] = frozenset()
        self._node = here
        self._deployment = deployment
        self._own: Holdings = {}
        self._inputs: _CountInputs | None = None
        self._is_settled = False

    def count_again(self) -> None:
        self._inputs = None

    def doubt(self) -> None:
        """Count the copies again, because a peer found too few. A count in progress will notice that itself."""
        if self._is_settled:
            self.count_again()

    def consider(self, artifacts: Sequence[Artifact], own: Holdings, *, is_leaving: bool) -> bool:
        """Count the copies on other nodes if anything has changed. Return whether this node has nothing left to do."""
        state, view = self._deployment.state, self._deployment.view()
        ranked = copy_candidates(state, view) if artifacts else ()
        self._own = own
        held = {key for key, holding in own.items() if holding is Holding.HELD}
        if is_leaving:
            concerning = [tuple(key for key in artifact.keys if key in held) for artifact in artifacts]
            ranked = tuple(node for node in ranked if node != view.node)
        else:
            concerning = [
                artifact.keys for artifact in artifacts if view.node in ranked and not held >= set(artifact.keys)
            ]
        inputs = _CountInputs(tuple(filter(None, concerning)), ranked, max(1, copies_wanted(state, view)))
        if inputs != self._inputs:
            self._inputs, self._is_settled = inputs, not inputs.artifacts
            if inputs.artifacts:
                self._count(inputs, BACKOFF.first_s)
            else:
                self.to_fetch = frozenset()
        return self._is_settled

    def _count(self, inputs: _CountInputs, pause_s: float) -> None:
        if inputs is self._inputs:
            keys = sorted({key for artifact in inputs.artifacts for key in artifact})
            # Never on the first count, or two failing nodes would make each other recount forever.
            recount = pause_s > BACKOFF.first_s and any(self._own.get(key) is Holding.FAILING for key in self.to_fetch)
            PeerRequests(self._node, self._deployment).survey(
                keys, partial(self._on_answers, inputs, pause_s), recount=recount
            )

    def _on_answers(
        self, inputs: _CountInputs, pause_s: float, answers: Mapping[NodeId, Holdings], is_last: bool
    ) -> None:
        if not is_last or inputs is not self._inputs:
            return
        here = self._node
        all_answers = {**answers, here.node: self._own}
        shares = [
            share(keys, here.node, inputs.copy_candidates, inputs.wanted, all_answers) for keys in inputs.artifacts
        ]
        self.to_fetch = frozenset(key for part in shares for key in part.keys)
        self._is_settled = not any(part.is_open for part in shares) and not self._misses_any(inputs, all_answers)
        if not self._is_settled:
            backoff = LEAVING_BACKOFF if here.advertising.is_leaving else BACKOFF
            here.clock.after(pause_s, lambda now: self._count(inputs, backoff.after(pause_s)))
        here.evaluate(self._deployment.id)

    def _misses_any(self, inputs: _CountInputs, answers: Mapping[NodeId, Holdings]) -> bool:
        """Whether an image or file of the current spec is on no node at all. A user may still load it on some host."""
        spec = self._deployment.state.spec
        held = {key for holdings in answers.values() for key in holdings if holdings[key] is Holding.HELD}
        present = () if spec is None else artifacts_of(spec)
        return any(artifact.keys in inputs.artifacts and held.isdisjoint(artifact.keys) for artifact in present)
