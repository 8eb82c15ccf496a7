"""Download one image or file to this host from a registry or a peer, with retries and backoff.

Each attempt first checks whether the content is already here. A public image is pulled from its registry, and peers are
also tried if the pull fails or is slow. Everything else comes from peers, and from a registry only if that fails.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.node_interface import MissingContent
from gary.core.images.artifacts import key_of
from gary.core.images.io_requests import Fetch, Find, Presence, Pull
from gary.core.images.node_interface import ContentNode
from gary.core.images.peer_requests import Holding, PeerRequests
from gary.core.images.source_search import NO_SOURCE, Search
from gary.model.identity import NodeId
from gary.model.image_pins import Origin
from gary.model.reasons import waiting_for
from gary.transfer.base import Content, Image, Source
from gossip.backoff import Backoff

FRESH_S = 1.0
"""How long the result of a check counts as current. A user may delete an image or file at any time."""
HEAD_START_S = 1.0
"""How long a registry pull runs before peers are tried as well."""
BACKOFF = Backoff(0.25, 30.0)
FAILING_AFTER_ATTEMPTS = 2
FAILING_AFTER_S = 5.0
"""How long attempts must fail without progress before this host lets another node take over."""
QUEUE_S = 10.0
"""A peer that requests the content this long after the previous peer starts a new download chain."""


@dataclass(frozen=True, slots=True)
class Want:
    """How an image or file is needed. ``loads``: it must be in the engine. ``may_pull``: pulling is allowed.

    ``stores``: all of it must also be in the blob store.
    """

    loads: bool = False
    may_pull: bool = False
    stores: bool = False


@dataclass(slots=True)
class _RetryState:
    """The failures and backoff of a download. ``best_bytes`` is the most that has been downloaded so far."""

    tried: list[NodeId] = field(default_factory=list)
    pause_s: float = BACKOFF.first_s
    retry_at_s: float = 0.0
    failures: int = 0
    failing_since_s: float = math.inf
    is_failing: bool = False
    best_bytes: int = 0
    reason: str = ""
    registry_reason: str = ""


def _do_nothing() -> None:
    pass


class Download:
    """The state of one image or file on this host, and the attempts to download it.

    ``presence`` is the result of the check at ``seen_at_s``, or None before the first check.
    """

    def __init__(self, here: ContentNode, deployment: Deployment, content: Content, display_name: str) -> None:
        self.content = content
        self.display_name = display_name
        self.presence: Presence | None = None
        self.seen_at_s = -math.inf
        self._node = here
        self._deployment = deployment
        self._want: Want | None = None
        self._retry = _RetryState()
        self._is_trying = False
        self._is_pulling = False
        self._inspect_error = ""
        """The error of the last presence check, if any. The previous result stays valid meanwhile."""
        self._after_check: list[Callable[[], None]] = []
        self._after_search: list[Callable[[], None]] | None = None
        """Callbacks that wait for the search for a source to end, or None if no search is running."""
        self._queue: list[NodeId] = []
        """The peers that were given download tickets, in order."""
        self._queued_at_s = 0.0

    # Status

    @property
    def is_held(self) -> bool:
        return self.presence is not None and (self.presence.is_loaded or self.presence.is_stored)

    @property
    def is_usable(self) -> bool:
        """Whether the image or file is ready, so that a container that needs it can be created."""
        is_loaded = self.presence is not None and self.presence.is_loaded
        return is_loaded if isinstance(self.content, Image) else self.is_held

    @property
    def _is_missing(self) -> bool:
        want = self._want
        return want is not None and (self._is_unstored or not (self.is_usable if want.loads else self.is_held))

    @property
    def _is_unstored(self) -> bool:
        return self._want is not None and self._want.stores and not (self.presence and self.presence.is_stored)

    @property
    def is_ready(self) -> bool:
        """Whether it is usable, and stored if that is wanted. A failure to store it must not block a takeover."""
        return self.is_usable and (not self._is_unstored or self._retry.is_failing)

    @property
    def holding(self) -> Holding:
        if self.is_held:
            return Holding.HELD
        if not self._is_missing:
            return Holding.ABSENT
        return Holding.FAILING if self._retry.is_failing else Holding.COMING

    @property
    def trouble(self) -> str:
        """The reason why the download keeps failing, or an empty string if it does not count as failing yet."""
        retry = self._retry
        return "; ".join(filter(None, (retry.registry_reason, retry.reason))) if retry.is_failing else ""

    def lack(self) -> MissingContent | None:
        """Describe why the image or file is not ready. Return None if it is ready or has not been checked yet."""
        if self.presence is None or self.is_ready:
            return None
        if not self.trouble:
            return MissingContent(waiting_for(self.display_name))
        is_local = self._retry.reason != NO_SOURCE
        return MissingContent(f"cannot get {self.display_name}: {self.trouble}", is_failing=True, is_local=is_local)

    def look(self, then: Callable[[], None] | None = None) -> None:
        """Check whether the image or file is on this host, then call ``then``, or else reconcile the deployment."""
        if not self._after_check:
            request = Find(self._deployment.id, self.content)
            self._node.questions.ask(
                request, self._on_presence, lambda reason: self._on_presence(self.presence or Presence(), reason)
            )
        if (then or self._changed) not in self._after_check:
            self._after_check.append(then or self._changed)

    def refresh(self, then: Callable[[], None]) -> None:
        """Like ``look``, unless the last result is fresh, or a download is running, which ends with a check."""
        if self.presence is not None and (self._is_trying or self._node.clock.now <= self.seen_at_s + FRESH_S):
            then()
        else:
            self.look(then)

    def verify(self) -> None:
        """Like ``look``, but reconcile the deployment only if the result differs from the last one."""
        self.look(_do_nothing)

    def _on_presence(self, presence: Presence, error: str = "") -> None:
        if presence != self.presence:
            self._changed()
        self.presence, self.seen_at_s, self._inspect_error = presence, self._node.clock.now, error
        retry = self._retry
        if presence.stored_bytes > retry.best_bytes:
            retry.best_bytes, retry.failures, retry.pause_s = presence.stored_bytes, 0, BACKOFF.first_s
        waiting, self._after_check = self._after_check, []
        for then in waiting:
            then()

    def _changed(self) -> None:
        self._node.evaluate(self._deployment.id)

    # Downloading

    def want(self, want: Want | None) -> None:
        """Set how the image or file is needed (None: not needed), and start a download attempt if one is due."""
        self._want = want
        if not self._is_missing:
            self._retry = _RetryState()
        elif not self._is_trying and not self._retry.retry_at_s:
            self._is_trying = True
            self.look(self._try)

    def reset_backoff(self) -> None:
        """Allow the next download attempt at once, because a source may have become available."""
        self._retry.retry_at_s, self._retry.pause_s = 0.0, BACKOFF.first_s

    def reset_failures(self) -> None:
        """Reset the failure count and backoff, so that a new deploy retries a failed download."""
        self._retry = _RetryState(tried=self._retry.tried)

    def _try(self) -> None:
        is_public = isinstance(self.content, Image) and self.content.pin.origin is Origin.PUBLIC
        if not self._is_missing or self._inspect_error:
            self._finish_attempt(self._inspect_error)
        elif self.is_held:
            self._fetch(())
        elif is_public and not self._retry.registry_reason and self._pull():
            self._is_trying = False
            self._pause(HEAD_START_S)
        else:
            self._after_search = []
            peers = PeerRequests(self._node, self._deployment)
            Search(peers, key_of(self.content), self._retry.tried, self._fetch, self._finish_attempt).begin()

    def _fetch(self, sources: tuple[Source, ...]) -> None:
        if self._want is None or not self._is_missing:
            self._finish_attempt("")
            return
        loads = self._want.loads and not self.is_usable

        def check() -> None:
            has_arrived = self.is_usable if loads else self.is_held and not self._is_unstored
            self._finish_attempt(
                "" if has_arrived else self._inspect_error or "it was deleted right after the download"
            )

        request = Fetch(self._deployment.id, self.content, sources, loads)
        self._node.questions.ask(request, lambda _: self._check_again(check), self._finish_attempt)
        self._end_search()

    def _check_again(self, then: Callable[[], None]) -> None:
        """Run a fresh presence check, then call ``then``. A check already in progress may miss the new content."""
        self.look((lambda: self.look(then)) if self._after_check else then)

    def _pull(self) -> bool:
        """Start pulling the image from its registry, if that is possible and allowed. Return whether a pull started."""
        image, may_pull = self.content, self._want is not None and self._want.may_pull and not self.is_usable
        if self._is_pulling or not may_pull or not isinstance(image, Image) or not image.pin.digest:
            return False
        self._is_pulling = True
        self._node.questions.ask(
            Pull(self._deployment.id, image),
            lambda _: self._check_again(lambda: self._pulled("the registry returned a different image")),
            self._pulled,
        )
        return True

    def _pulled(self, reason_if_missing: str) -> None:
        self._is_pulling = False
        if self._is_missing:
            if not self._retry.registry_reason:
                self.reset_backoff()
            self._retry.registry_reason = reason_if_missing
            if not self._is_trying or self._after_search is not None:
                self._count_failure()
        self._changed()

    def _finish_attempt(self, reason: str) -> None:
        """Finish a download attempt, and schedule a retry if it failed. A pull in progress may still succeed."""
        retry, self._is_trying = self._retry, False
        self._end_search()
        self._changed()
        if not reason or not self._is_missing:
            return
        if reason not in (retry.reason, NO_SOURCE):
            message = f"cannot download {self.display_name}: {reason}; retrying"
            self._node.events.tell("image", message, deployment=self._deployment.name)
        retry.reason = reason
        if not self._is_pulling and not self._pull():
            self._count_failure()
        self._pause(retry.pause_s)
        retry.pause_s = BACKOFF.after(retry.pause_s)

    def _count_failure(self) -> None:
        retry, now = self._retry, self._node.clock.now
        retry.failing_since_s = retry.failing_since_s if retry.failures else now
        retry.failures += 1
        retry.is_failing |= retry.failures >= FAILING_AFTER_ATTEMPTS and now >= retry.failing_since_s + FAILING_AFTER_S

    def _pause(self, pause_s: float) -> None:
        at_s = self._retry.retry_at_s = self._node.clock.now + pause_s

        def over(now: float) -> None:
            if self._retry.retry_at_s == at_s:
                self._retry.retry_at_s = 0.0
                self._changed()

        self._node.clock.after(pause_s, over)

    # Serving peers

    @property
    def can_be_fetched(self) -> bool:
        return self.is_held or (self._is_trying and not self._retry.reason)

    def after_search(self, then: Callable[[], None]) -> None:
        """Call ``then`` once the search for a download source has ended.

        The transfer worker can forward content to a peer only after it has been told to fetch that content.
        """
        if self._after_search is None:
            then()
        else:
            self._after_search.append(then)

    def _end_search(self) -> None:
        waiting, self._after_search = self._after_search or [], None
        for then in waiting:
            then()

    def enqueue(self, peer: NodeId) -> NodeId:
        """Add a peer to the chain of nodes downloading this content from here. Return its predecessor, if any."""
        if self._node.clock.now > self._queued_at_s + QUEUE_S:
            self._queue.clear()
        self._queued_at_s = self._node.clock.now
        cluster, holders = self._node.cluster, self._deployment.state.holders
        present = (n for n in self._queue if n in holders and n in cluster.alive and not cluster.is_silent(n))
        self._queue = list(dict.fromkeys((*present, peer)))
        place = self._queue.index(peer)
        return self._queue[place - 1] if place else ""
