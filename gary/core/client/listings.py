"""Completes the local agent's listings with what only the members of other deployments may tell."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from gary.core.client.signing import Signer
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops

SummaryOrError = dict[str, Any] | CommandError
MapSummaries = Callable[
    [Callable[[Mapping[str, Any]], SummaryOrError], Sequence[Mapping[str, Any]]], Iterable[SummaryOrError]
]
"""``map``, or an equivalent that uses several threads."""


class Listings:
    def __init__(self, signer: Signer, map_summaries: MapSummaries) -> None:
        self._signer = signer
        self._map_summaries = map_summaries

    def deployments(self, answer: Mapping[str, Any]) -> dict[str, Any]:
        """Complete the local agent's response to ``ps`` with summaries of the deployments on other nodes.

        ``withheld`` in the result lists the ids of deployments that this operator has no access to.
        """
        elsewhere = [place for place in answer.get("elsewhere", ()) if isinstance(place, Mapping)]
        found = [dict(summary) for summary in answer.get("deployments", ())]
        unanswered = [str(id) for id in answer.get("unanswered", ())]
        withheld: list[str] = []
        for place, summary in zip(elsewhere, self._map_summaries(self._summary, elsewhere), strict=True):
            if not isinstance(summary, CommandError):
                found.append(summary)
            elif summary.code is ErrorCode.REFUSED:
                withheld.append(str(place.get("deployment")))
            elif summary.code is not ErrorCode.NOT_FOUND:
                unanswered.append(str(place.get("deployment")))
        ordered = sorted(found, key=lambda summary: str(summary.get("name")))
        lost = {"lost": answer["lost"]} if answer.get("lost") else {}
        return {"deployments": ordered, "unanswered": sorted(unanswered), "withheld": sorted(withheld), **lost}

    def doctor(self, answer: Mapping[str, Any]) -> Mapping[str, Any]:
        return {**answer, "other_deployments": self.deployments(answer)["deployments"]}

    def drain(self, item: Mapping[str, Any]) -> Mapping[str, Any]:
        """Complete the result of a drain with the stateful slots that the local agent may not see.

        ``withheld`` in the result lists the ids of the deployments for which this operator cannot get them either.
        """
        if not item.get("withheld"):
            return item
        staying, withheld = list(item.get("staying", ())), []
        for place in item["withheld"]:
            id = str(place.get("deployment"))
            try:
                *_, answer = self._signer.send_to_any(place, ops.STAYING, id, "", {})
                staying += answer.get("staying", ())
            except CommandError:
                withheld.append(id)
        return {**item, "staying": staying, "withheld": withheld}

    def _summary(self, place: Mapping[str, Any]) -> SummaryOrError:
        try:
            *_, last = self._signer.send_to_any(place, ops.SUMMARY, str(place.get("deployment")), "", {})
        except CommandError as error:
            return error
        return dict(last)
