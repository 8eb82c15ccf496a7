"""The document entry about a replica that keeps crashing. See ``crash_counter``."""

from __future__ import annotations

from dataclasses import dataclass

from gary.model.identity import Generation, NodeId, Slot, is_node_id

MEMORY_S = 600
"""A run of this length makes up for all earlier crashes."""


@dataclass(frozen=True, slots=True)
class CrashLoop:
    """The container of ``slot`` with ``fingerprint`` began to crash repeatedly on ``node`` during ``generation``.

    ``proof_s``: how long a run must last to end the loop, for an agent that has not seen the crashes. ``is_early``: it
    began in the first minutes of its version.

    ``crashed_at_s``: the Unix time of a new version's first or second crash, or 0. Such a crash is no loop yet, so it
    is recorded as one that ``is_over``.
    """

    node: NodeId
    slot: Slot
    generation: Generation
    fingerprint: str
    reason: str
    proof_s: int
    is_early: bool
    is_over: bool = False
    crashed_at_s: int = 0


def encode_crash_loop(loop: CrashLoop) -> list[object]:
    fields = [str(loop.generation), loop.fingerprint, loop.reason, loop.proof_s, loop.is_early, loop.is_over]
    return [*fields, loop.crashed_at_s]


def decode_crash_loop(key: str, fields: object) -> CrashLoop:
    """Decode the result of ``encode_crash_loop`` under the key ``NODE/SLOT``. Raises ``ValueError``."""
    node, _, slot = key.partition("/")
    match fields:
        case [str(text), str(fingerprint), str(reason), int(proof_s), bool(is_early), bool(is_over), int(at_s), *_]:
            if is_node_id(node) and 0 <= proof_s <= MEMORY_S:
                began = Generation.parse(text)
                return CrashLoop(node, slot, began, fingerprint, reason, proof_s, is_early, is_over, at_s)
    raise ValueError("invalid record of a crash loop")
