"""One piece of content on this host: whether it is here, and the attempts to get it.

Each attempt begins with a look at this host. A public image is pulled, and the fellows are asked as well if that fails
or is slow. Everything else comes from the fellows, and from a registry only if that fails.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field

from gary.core.content.artifacts import key_of
from gary.core.content.io_requests import Fetch, Find, Presence, Pull
from gary.core.content.node import ContentNode
from gary.core.content.peer_requests import Holding, PeerRequests
from gary.core.content.source_search import NOBODY_HAS_IT, Search
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.node import MissingContent
from gary.identity import NodeId
from gary.reasons import waiting_for
from gary.spec.pins import Origin
from gary.transfer.base import Content, Image, Source

HEAD_START_S = 1.0
"""How long a registry has before the fellows are asked, too."""
PAUSE_S_MIN = 0.25
PAUSE_S_MAX = 30.0
FAILURES_TO_GIVE_WAY = 2
PATIENCE_S = 5.0
"""Attempts have to fail for so long, without getting any further, before this host gives way."""
QUEUE_S = 10.0
"""Who asks so much later than the one before it begins a new chain."""


@dataclass(frozen=True, slots=True)
class Want:
    """``loads``: it has to be in the engine."""

    loads: bool = False
    may_pull: bool = False


@dataclass(slots=True)
class _RetryState:
    """How the attempts have gone since it is missing. ``best_bytes``: the most of it that was here."""

    tried: list[NodeId] = field(default_factory=list)
    pause_s: float = PAUSE_S_MIN
    retry_at_s: float = 0.0
    failures: int = 0
    failing_since_s: float = math.inf
    is_failing: bool = False
    best_bytes: int = 0
    reason: str = ""
    registry_reason: str = ""


class Download:
    """``presence``: as it was at ``seen_at_s``; None: nobody has looked yet."""

    def __init__(self, here: ContentNode, deployment: Deployment, content: Content, in_words: str) -> None:
        self.content = content
        self.in_words = in_words
        self.presence: Presence | None = None
        self.seen_at_s = -math.inf
        self._node = here
        self._deployment = deployment
        self._want: Want | None = None
        self._effort = _RetryState()
        self._is_trying = False
        self._is_pulling = False
        self._inspect_error = ""
        """Why the last look has told nothing. What was seen before counts meanwhile."""
        self._after_look: list[Callable[[], None]] = []
        self._after_search: list[Callable[[], None]] | None = None
        """None while no source is looked for."""
        self._queue: list[NodeId] = []
        """The fellows that were given tickets, in that order."""
        self._queued_at_s = 0.0

    # How it stands

    @property
    def is_held(self) -> bool:
        return self.presence is not None and (self.presence.is_loaded or self.presence.is_stored)

    @property
    def is_usable(self) -> bool:
        """A container that needs it can be created."""
        is_loaded = self.presence is not None and self.presence.is_loaded
        return is_loaded if isinstance(self.content, Image) else self.is_held

    @property
    def _is_missing(self) -> bool:
        return self._want is not None and not (self.is_usable if self._want.loads else self.is_held)

    @property
    def holding(self) -> Holding:
        if self.is_held:
            return Holding.HELD
        if not self._is_missing:
            return Holding.ABSENT
        return Holding.FAILING if self._effort.is_failing else Holding.COMING

    @property
    def trouble(self) -> str:
        """Why it cannot be had; empty while there is hope."""
        effort = self._effort
        return "; ".join(filter(None, (effort.registry_reason, effort.reason))) if effort.is_failing else ""

    def lack(self) -> MissingContent | None:
        """None: it is usable, or nobody has looked yet."""
        if self.presence is None or self.is_usable:
            return None
        if not self.trouble:
            return MissingContent(waiting_for(self.in_words))
        is_local = self._effort.reason != NOBODY_HAS_IT
        return MissingContent(f"cannot get {self.in_words}: {self.trouble}", is_failing=True, is_local=is_local)

    def look(self, then: Callable[[], None] | None = None) -> None:
        """Find out whether it is here. Without ``then`` the deployment is evaluated."""
        if not self._after_look:
            question = Find(self._deployment.id, self.content)
            self._node.questions.ask(question, self._saw, lambda reason: self._saw(self.presence or Presence(), reason))
        if (then or self._changed) not in self._after_look:
            self._after_look.append(then or self._changed)

    def _saw(self, presence: Presence, blindness: str = "") -> None:
        if presence != self.presence:
            self._changed()
        self.presence, self.seen_at_s, self._inspect_error = presence, self._node.clock.now, blindness
        effort = self._effort
        if presence.stored_bytes > effort.best_bytes:
            effort.best_bytes, effort.failures, effort.pause_s = presence.stored_bytes, 0, PAUSE_S_MIN
        waiting, self._after_look = self._after_look, []
        for then in waiting:
            then()

    def _changed(self) -> None:
        self._node.evaluate(self._deployment.id)

    # Getting it

    def want(self, want: Want | None) -> None:
        """Begin an attempt if one is due. None: it need not be here."""
        self._want = want
        if not self._is_missing:
            self._effort = _RetryState()
        elif not self._is_trying and not self._effort.retry_at_s:
            self._is_trying = True
            self.look(self._try)

    def reset_backoff(self) -> None:
        """Somebody may have it now: the next attempt need not wait."""
        self._effort.retry_at_s, self._effort.pause_s = 0.0, PAUSE_S_MIN

    def start_afresh(self) -> None:
        """With each deploy, what has failed is tried again."""
        self._effort = _RetryState(tried=self._effort.tried)

    def _try(self) -> None:
        is_public = isinstance(self.content, Image) and self.content.pin.origin is Origin.PUBLIC
        if not self._is_missing or self._inspect_error:
            self._ended(self._inspect_error)
        elif self.is_held:
            self._fetch(())
        elif is_public and not self._effort.registry_reason and self._pull():
            self._is_trying = False
            self._pause(HEAD_START_S)
        else:
            self._after_search = []
            fellows = PeerRequests(self._node, self._deployment)
            Search(fellows, key_of(self.content), self._effort.tried, self._fetch, self._ended).begin()

    def _fetch(self, sources: tuple[Source, ...]) -> None:
        if self._want is None or not self._is_missing:
            self._ended("")
            return
        loads = self._want.loads

        def check() -> None:
            has_come = self.is_usable if loads else self.is_held
            self._ended("" if has_come else self._inspect_error or "it was gone as soon as it had come")

        question = Fetch(self._deployment.id, self.content, sources, loads)
        self._node.questions.ask(question, lambda _: self._look_again(check), self._ended)
        self._end_search()

    def _look_again(self, then: Callable[[], None]) -> None:
        """A look that is under way may have come too early."""
        self.look((lambda: self.look(then)) if self._after_look else then)

    def _pull(self) -> bool:
        """Whether a pull was begun."""
        image, may_pull = self.content, self._want is not None and self._want.may_pull
        if self._is_pulling or not may_pull or not isinstance(image, Image) or not image.pin.digest:
            return False
        self._is_pulling = True
        self._node.questions.ask(
            Pull(self._deployment.id, image),
            lambda _: self._look_again(lambda: self._pulled("its registry gave another image")),
            self._pulled,
        )
        return True

    def _pulled(self, reason_if_missing: str) -> None:
        self._is_pulling = False
        if self._is_missing:
            if not self._effort.registry_reason:
                self.reset_backoff()
            self._effort.registry_reason = reason_if_missing
            if not self._is_trying or self._after_search is not None:
                self._count_failure()
        self._changed()

    def _ended(self, reason: str) -> None:
        """The attempt is over. While a pull is under way, it is that which decides whether it has failed."""
        effort, self._is_trying = self._effort, False
        self._end_search()
        self._changed()
        if not reason or not self._is_missing:
            return
        if reason not in (effort.reason, NOBODY_HAS_IT):
            words = f"{self.in_words} did not come: {reason}; it will be tried again"
            self._node.events.tell("image", words, deployment=self._deployment.name)
        effort.reason = reason
        if not self._is_pulling and not self._pull():
            self._count_failure()
        self._pause(effort.pause_s)
        effort.pause_s = min(PAUSE_S_MAX, 2 * effort.pause_s)

    def _count_failure(self) -> None:
        effort, now = self._effort, self._node.clock.now
        effort.failing_since_s = effort.failing_since_s if effort.failures else now
        effort.failures += 1
        effort.is_failing |= effort.failures >= FAILURES_TO_GIVE_WAY and now >= effort.failing_since_s + PATIENCE_S

    def _pause(self, pause_s: float) -> None:
        at_s = self._effort.retry_at_s = self._node.clock.now + pause_s

        def over(now: float) -> None:
            if self._effort.retry_at_s == at_s:
                self._effort.retry_at_s = 0.0
                self._changed()

        self._node.clock.after(pause_s, over)

    # Passing it on

    @property
    def can_be_fetched(self) -> bool:
        return self.is_held or (self._is_trying and not self._effort.reason)

    def after_search(self, then: Callable[[], None]) -> None:
        """Call ``then`` once no source is looked for. A courier passes on only what it has been told to fetch."""
        if self._after_search is None:
            then()
        else:
            self._after_search.append(then)

    def _end_search(self) -> None:
        waiting, self._after_search = self._after_search or [], None
        for then in waiting:
            then()

    def enqueue(self, fellow: NodeId) -> NodeId:
        """``fellow`` is about to fetch it here. Returns who has asked just before it, or nobody."""
        if self._node.clock.now > self._queued_at_s + QUEUE_S:
            self._queue.clear()
        self._queued_at_s = self._node.clock.now
        cluster, holders = self._node.cluster, self._deployment.state.holders
        present = (n for n in self._queue if n in holders and n in cluster.alive and not cluster.is_silent(n))
        self._queue = list(dict.fromkeys((*present, fellow)))
        place = self._queue.index(fellow)
        return self._queue[place - 1] if place else ""
