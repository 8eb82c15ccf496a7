"""Remember which hosts have the addresses, devices, paths and volumes that this node's deployments need.

Hosts gain and lose these at any time, so nothing is stored. A decision asks the hosts again when their answers are old.
They get only salted hashes (rule 2). A host that does not answer is not known to lack anything (rule 5).

A host lacks the files of a path only if another one has some. The promises remember that for a host that is down.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from gary.core.clock import Clock
from gary.core.host.host_policy import Policy, normalised
from gary.core.io.io_requests import AddressRequest
from gary.core.tasks import Future, Tasks
from gary.core.volumes.path_search import salted_hash, trail
from gary.model.errors import CommandError
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.spec.host_needs import NEEDS_MAX, Need, NeedKind

ANSWER_WAIT_S: Final = 3.0
FRESH_S: Final = 2.0
"""A placement or a command uses no older answer."""
STALE_S: Final = 60.0
"""Any other decision uses an older answer too, but has it renewed."""
FORGET_S: Final = 3600.0
ASKED_AT_ONCE_MAX: Final = 64
_SALT_SIZE_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class FindOnHost(AddressRequest[tuple[bool | None, ...]]):
    """Request for whether this host has each of ``needs``, or None if that is unknown. Volumes always are.

    A need is a ``NeedKind``, followed by the salted hash of an address or the ``trail`` of a path.
    """

    salt: str
    needs: tuple[tuple[str, ...], ...]
    policy: Policy


class _Answer(NamedTuple):
    is_there: bool | None
    at: float


class Inventory:
    """``alive()`` returns the live nodes, and ``promised_files(path)`` those whose promises list a filled path."""

    def __init__(
        self,
        clock: Clock,
        tasks: Tasks,
        random_hex: Callable[[int], str],
        alive: Callable[[], Iterable[NodeId]],
        promised_files: Callable[[str], Collection[NodeId]],
    ) -> None:
        self._alive = alive
        self._promised_files = promised_files
        self._clock = clock
        self._tasks = tasks
        self._random_hex = random_hex
        self._answers: dict[tuple[NodeId, Need], _Answer] = {}
        self._requests: dict[tuple[NodeId, Need], Future[None]] = {}
        self._forget_at = 0.0

    def has(self, node: NodeId, need: Need) -> bool | None:
        """Whether ``node`` meets ``need``, or None if that is unknown."""
        is_there = self.answer(node, need)
        return is_there or (True if need.kind is NeedKind.PATH_FILES and not self.hosts_with(need) else is_there)

    def hosts_with(self, need: Need) -> list[NodeId]:
        """Return the nodes, up or down, that are known to have files in the path of ``need``."""
        alive, promised = set(self._alive()), self._promised_files(need.name)
        silent = (node for node in promised if node not in alive or self.answer(node, need) is None)
        return sorted({*silent, *(node for node in alive if self.answer(node, need))})

    def answer(self, node: NodeId, need: Need) -> bool | None:
        """Return the last answer of ``node``, or None if it has given none."""
        return answer.is_there if (answer := self._answers.get((node, need))) else None

    def lack(self, node: NodeId, needs: Iterable[Need]) -> Need | None:
        """Return the first of ``needs`` that ``node`` is known to lack."""
        return next((need for need in needs if self.has(node, need) is False), None)

    def is_unasked(self, node: NodeId, needs: Iterable[Need]) -> bool:
        """Whether the first request about one of ``needs`` has not ended yet."""
        return any((node, need) not in self._answers for need in needs)

    def is_asking(self, node: NodeId, needs: Iterable[Need]) -> bool:
        return any((node, need) in self._requests for need in needs)

    def renew(
        self, node: NodeId, needs: Sequence[Need], age_s: float = STALE_S, then: Callable[[], object] | None = None
    ) -> None:
        """Ask ``node`` about the ``needs`` whose answers are as old as ``age_s``, and call ``then`` on a reply."""
        for request in self._ask(node, needs, age_s) if needs else ():
            if then is not None:
                request.listen(then)

    async def check(self, nodes: Collection[NodeId], needs: Sequence[Need], wait_s: float = ANSWER_WAIT_S) -> None:
        """Wait until ``nodes`` have given fresh answers, at most ``wait_s`` for each ``ASKED_AT_ONCE_MAX`` of them."""
        ordered, tasks = sorted(nodes) if needs else [], self._tasks
        for first in range(0, len(ordered), ASKED_AT_ONCE_MAX):
            asked = (self._ask(node, needs, FRESH_S) for node in ordered[first : first + ASKED_AT_ONCE_MAX])
            replies = tasks.all_of(dict(enumerate(tasks.shield(each) for requests in asked for each in requests)))
            with suppress(CommandError):  # A silent node keeps its last answer.
                await tasks.timeout(replies, wait_s)

    def _ask(self, node: NodeId, needs: Sequence[Need], age_s: float) -> list[Future[None]]:
        """Return the unfinished requests about ``needs``, after sending those that are due."""
        now, unasked = self._clock.now, (need for need in needs if (node, need) not in self._requests)
        due = [need for need in unasked if not (known := self._answers.get((node, need))) or now >= known.at + age_s]
        for first in range(0, len(due), NEEDS_MAX):
            part, request = due[first : first + NEEDS_MAX], Future[None]()
            self._requests.update(dict.fromkeys(((node, need) for need in part), request))
            request.follow(self._tasks.start(self._request(node, part)))
        return list(dict.fromkeys(self._requests[node, need] for need in needs if (node, need) in self._requests))

    async def _request(self, node: NodeId, needs: Sequence[Need]) -> None:
        salt, tasks, asked_at = self._random_hex(_SALT_SIZE_BYTES), self._tasks, self._clock.now
        question = {"salt": salt, "needs": [[need.kind.value, *_hashes(salt, need)] for need in needs]}
        found: object = None
        with suppress(CommandError):
            reply = await tasks.timeout(tasks.call(node, ops.CHECK_NEEDS, question, ANSWER_WAIT_S), ANSWER_WAIT_S)
            found = reply.get("found")
        answers = found if isinstance(found, list | tuple) and len(found) == len(needs) else [None] * len(needs)
        if asked_at >= self._forget_at:
            self._answers = {key: each for key, each in self._answers.items() if asked_at < each.at + FORGET_S}
            self._forget_at = asked_at + FORGET_S
        for need, is_there in zip(needs, answers, strict=True):
            self._requests.pop((node, need), None)
            known = is_there if isinstance(is_there, bool) else self.answer(node, need)
            self._answers[node, need] = _Answer(known, self._clock.now)


def _hashes(salt: str, need: Need) -> tuple[str, ...]:
    if need.kind in (NeedKind.ADDRESS, NeedKind.VOLUME):
        return (salted_hash(salt, need.name),)
    return trail(salt, normalised(f"{need.name}/config" if need.kind is NeedKind.BACKUPS else need.name))
