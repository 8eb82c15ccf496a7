"""Present the agent's verdict on an application. Commands and the dashboard judge nothing themselves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.text import Text

from gary.cli.output.styles import PENDING, styled_state

if TYPE_CHECKING:
    from gary.protocol.replies.status import Verdict


def verdict_word(answer: Verdict) -> str:
    return answer.get("verdict", answer["state"])


def has_caveat(answer: Verdict) -> bool:
    """Whether the application has problems that the word of its verdict does not tell."""
    return answer.get("needs_attention", bool(answer["other_problems"])) and answer["state"] != "degraded"


def styled_verdict(answer: Verdict, caveat: str = " (!)") -> Text:
    word = verdict_word(answer)
    return Text(word + caveat, PENDING) if has_caveat(answer) else styled_state(word)
