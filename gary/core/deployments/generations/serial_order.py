"""Read the history as if concurrent commands had run one after another, in the order of their numbers. No IO.

A generation's own spec lacks the earlier generations that its node had not received. A rollback to it would undo those.
"""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.heads import heads, includes
from gary.core.deployments.generations.register_records import Key, Setting, Write
from gary.core.deployments.generations.registers import Head, assumed, merges
from gary.model.identity import Generation
from gary.spec import Spec


def head_of(state: State, generation: Generation) -> Head:
    spec = state.specs[generation]
    return Head(generation, spec, state.registers.get(generation) or assumed(generation, spec))


def missed_by(state: State, generation: Generation) -> list[Generation]:
    """Return the last kept generation of each other side that came before ``generation``, and that it has not seen."""
    earlier = (each for each in state.specs if each.order < generation.order and each.instance not in state.removed)
    return heads((each for each in earlier if not includes(generation, each, state.registers)), state.registers)


def spec_at(state: State, generation: Generation) -> Spec:
    """Return the merge of ``generation`` and those that it has missed."""
    if not (missed := missed_by(state, generation)):
        return state.specs[generation]
    _, ((spec, _), *_) = merges([head_of(state, each) for each in (generation, *missed)])
    return spec


def last_defining(state: State, service: str, generations: Iterable[Generation]) -> Generation:
    """Return the one of ``generations`` whose definition of ``service`` a merge would take. All need their specs."""
    key = Key(service, Setting.DEFINITION)
    return max(generations, key=lambda each: head_of(state, each).registers.writes.get(key, Write()).original)
