"""Completes the local agent's listings with what only the members of other deployments may tell."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, TypeVar

from gary.core.client.local_agent import reply_in
from gary.core.client.signing import Signer
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.diagnostics import DoctorReply
    from gary.protocol.replies.nodes import DrainItem, DrainReply
    from gary.protocol.replies.routing import Location
    from gary.protocol.replies.status import PsReply, SummaryReply

PLACES_KEPT_S = 10.0

R = TypeVar("R")
MapSummaries = Callable[
    [Callable[["Location"], "SummaryReply | CommandError"], Sequence["Location"]],
    Iterable["SummaryReply | CommandError"],
]
"""``map``, or an equivalent that uses several threads."""


class Listings:
    def __init__(self, signer: Signer, map_summaries: MapSummaries, wall_s: Callable[[], float]) -> None:
        self._signer = signer
        self._map_summaries = map_summaries
        self._wall_s = wall_s
        self._places: dict[str, Location] = {}
        self._listed_at_s = 0.0

    def take_place(self, name: str) -> Location | None:
        """Return once where a listing has just found a deployment. The place is empty for the local agent."""
        return self._places.pop(name, None) if self._wall_s() - self._listed_at_s < PLACES_KEPT_S else None

    def deployments(self, answer: PsReply) -> PsReply:
        """Complete the local agent's response to ``ps`` with summaries of the deployments on other nodes."""
        self._places = {each["name"]: {"deployment": "", "holders": []} for each in answer["deployments"]}
        self._listed_at_s = self._wall_s()
        found, unanswered, withheld = self._summaries(answer.get("elsewhere", ()))
        listing: PsReply = {
            "deployments": _by_name([*answer["deployments"], *found]),
            "unanswered": sorted([*answer["unanswered"], *unanswered]),
            "withheld": sorted(withheld),
        }
        return {**listing, "lost": lost} if (lost := answer.get("lost")) else listing

    def doctor(self, answer: DoctorReply) -> DoctorReply:
        found, _, _ = self._summaries(answer["elsewhere"])
        return {**answer, "other_deployments": _by_name(found)}

    def drain(self, item: DrainReply | DrainItem | Gap) -> DrainReply | DrainItem | Gap:
        """Complete the result of a drain with the stateful slots that the local agent may not see."""
        if "drained" not in item or not item.get("withheld"):
            return item
        staying = [*item.get("staying", ())]
        withheld: list[Location | str] = []
        for place in (each for each in item["withheld"] if not isinstance(each, str)):
            try:
                staying += self._call(place, ops.STAYING)["staying"]
            except CommandError:
                withheld.append(place["deployment"])
        return {**item, "staying": staying, "withheld": withheld}

    def _summaries(self, places: Sequence[Location]) -> tuple[list[SummaryReply], list[str], list[str]]:
        """Return the summaries, the IDs of the deployments that did not answer, and those of the ones that refused."""
        found, unanswered, withheld = [], [], []
        for place, summary in zip(places, self._map_summaries(self._summary, places), strict=True):
            if not isinstance(summary, CommandError):
                found.append(summary)
                self._places[summary["name"]] = place
            elif summary.code is ErrorCode.REFUSED:
                withheld.append(place["deployment"])
            elif summary.code is not ErrorCode.NOT_FOUND:
                unanswered.append(place["deployment"])
        return found, unanswered, withheld

    def _summary(self, place: Location) -> SummaryReply | CommandError:
        try:
            return self._call(place, ops.SUMMARY)
        except CommandError as error:
            return error

    def _call(self, place: Location, operation: ops.Operation[R]) -> R:
        return reply_in(operation, self._signer.send_to_any(place, operation, place["deployment"], "", {}))


def _by_name(summaries: Iterable[SummaryReply]) -> list[SummaryReply]:
    return sorted(summaries, key=lambda summary: summary["name"])
