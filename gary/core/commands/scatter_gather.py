"""Scatter-gather: sends one request to several nodes and collects the replies that arrive before a timeout."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from gary.core.commands.command import Json
from gary.core.commands.node_interface import CommandedNode
from gary.identity import NodeId

ANSWERS_WAIT_S = 1.0

OnAnswers = Callable[[Mapping[NodeId, Json]], None]
"""Called with the reply of each node that responded in time."""


def gather(
    here: CommandedNode, nodes: Sequence[NodeId], operation: str, arguments: Mapping[str, Any], done: OnAnswers
) -> None:
    """Request ``operation`` from all ``nodes``. Call ``done`` when all have replied or failed, or after one second."""
    waiting = set(nodes)
    answers: dict[NodeId, Json] = {}
    is_done = False

    def finish(now: float) -> None:
        nonlocal is_done
        if not is_done:
            is_done = True
            here.clock.forget(deadline)
            done(answers)

    def ask(node: NodeId) -> None:
        def settle(answer: Mapping[str, Any] | None) -> None:
            waiting.discard(node)
            if answer is not None:
                answers[node] = dict(answer)
            if not waiting:
                finish(here.clock.now)

        here.requests.ask(
            node,
            operation,
            arguments,
            here.clock.now,
            timeout_s=ANSWERS_WAIT_S,
            heard=lambda item, last: settle(item),
            failed=lambda error: settle(None),
        )

    deadline = here.clock.after(ANSWERS_WAIT_S, finish)
    for node in nodes:
        ask(node)
    if not nodes:
        finish(here.clock.now)
