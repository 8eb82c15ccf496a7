"""A spec becomes a generation only as a ``CheckedSpec``. ``Proposals`` gets one for a change that no command makes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from gary.core.clock import Clock
from gary.core.tasks import Future
from gary.model.errors import CommandError
from gary.model.identity import Generation
from gary.spec import Spec

RETRY_S: Final = 30.0
"""The least time before a refused spec is checked again. Its cause may have ended, such as a port in use."""


@dataclass(frozen=True, slots=True)
class CheckedSpec:
    """A spec that has passed the checks of a deploy, with what they have found. Only ``check_spec`` creates one."""

    spec: Spec
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Proposal:
    """A next spec. ``what`` completes "cannot ...". ``earlier``: the specs from which it takes services back.

    ``base``: in a merge, the head that stays if it is refused. ``earlier`` then has the specs of all heads.
    """

    what: str
    spec: Spec
    earlier: tuple[Spec, ...] = ()
    base: Generation | None = None


@dataclass(slots=True)
class _Check:
    proposal: Proposal
    result: Future[CheckedSpec]
    began_at_s: float
    refusal: str = ""


class Proposals:
    """The checks for one kind of automatic change. Most end at once; the others ask other nodes.

    ``check`` begins one. ``ended`` is called if it ends later. ``refused`` gets each new cause of a refusal once.
    """

    def __init__(
        self,
        clock: Clock,
        check: Callable[[Proposal], Future[CheckedSpec]],
        ended: Callable[[], None],
        refused: Callable[[Proposal, str], None],
    ) -> None:
        self._clock = clock
        self._check = check
        self._ended = ended
        self._refused = refused
        self._after: Generation | None = None
        self._checks: list[_Check] = []

    def first_allowed(self, after: Generation | None, proposals: Sequence[Proposal]) -> tuple[int, CheckedSpec] | None:
        """Return the first proposal that may follow the generation ``after``, with its index, once that is known."""
        self._checks = [each for each in self._checks if after == self._after and each.proposal in proposals]
        self._after = after
        for index, proposal in enumerate(proposals):
            check = self._current(proposal)
            if not check.result.is_done:
                return None
            if not isinstance(error := check.result.error, CommandError):
                self._checks = [each for each in self._checks if each is not check]
                return index, check.result.result()
            if error.message != check.refusal:
                check.refusal = error.message
                self._refused(proposal, error.message)
        return None

    def refusal(self, proposal: Proposal) -> str:
        """Return why ``proposal`` was last refused, or an empty string."""
        return next((each.refusal for each in self._checks if each.proposal == proposal), "")

    def _current(self, proposal: Proposal) -> _Check:
        check, now = next((each for each in self._checks if each.proposal == proposal), None), self._clock.now
        if check is not None and (not check.result.is_done or now < check.began_at_s + RETRY_S):
            return check
        result = self._check(proposal)
        if not result.is_done:
            result.listen(self._ended)
        if check is None:
            self._checks.append(check := _Check(proposal, result, now))
        check.result, check.began_at_s = result, now
        return check
