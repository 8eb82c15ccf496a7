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
    """

    node: NodeId
    slot: Slot
    generation: Generation
    fingerprint: str
    reason: str
    proof_s: int
    is_early: bool
    is_over: bool = False


def encode_crash_loop(loop: CrashLoop) -> list[object]:
    return [str(loop.generation), loop.fingerprint, loop.reason, loop.proof_s, loop.is_early, loop.is_over]


def decode_crash_loop(key: str, fields: object) -> CrashLoop:
    """Decode the result of ``encode_crash_loop`` under the key ``NODE/SLOT``. Raises ``ValueError``."""
    node, _, slot = key.partition("/")
    match fields:
        case [str(generation), str(fingerprint), str(reason), int(proof_s), bool(is_early), bool(is_over), *_]:
            if is_node_id(node) and 0 <= proof_s <= MEMORY_S:
                began = Generation.parse(generation)
                return CrashLoop(node, slot, began, fingerprint, reason, proof_s, is_early, is_over)
    raise ValueError("invalid record of a crash loop")
