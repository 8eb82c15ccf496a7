"""Tell users which commands have lost against concurrent ones. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.register_records import Key, Override, Setting
from gary.core.deployments.generations.register_values import data_of
from gary.model.identity import Generation
from gary.spec import Spec

_SHOWN_MAX = 5
_WORDS = {
    Setting.DEFINITION: "the definition of {}",
    Setting.REPLICAS: "the replica count of {}",
    Setting.STOPPED: "whether {} is stopped",
    Setting.BACKUP: "the backup settings",
    Setting.RESTORE: "the restore",
    Setting.SETTINGS: "the settings",
}


def overrides_of(state: State, loser: Generation) -> list[Override]:
    return [each for each in state.overrides if each.loser == loser]


def unnoticed(state: State) -> Iterator[list[Override]]:
    """Yield the open overrides of each command that has reported success."""
    still_open = [each for each, is_open in state.overrides.items() if is_open]
    for loser in dict.fromkeys(each.loser for each in still_open):
        if loser not in state.history or not state.history[loser].has_failed:
            yield [each for each in still_open if each.loser == loser]


def describe(state: State, overrides: list[Override]) -> str:
    """Return a sentence that names the loser of ``overrides``, the winners, and what they have decided."""
    winners = " and ".join(_command(state, each) for each in dict.fromkeys(each.winner for each in overrides))
    what = _listed(each.key for each in overrides) if state.value is None else "the value"
    return (
        f"{_command(state, overrides[0].loser)} was overridden by the concurrent {winners}, which decides {what}"
        + "".join(f"; its data in {name} is kept, but not used" for name in _unused_data(state, overrides[0].loser))
    )


def _unused_data(state: State, loser: Generation) -> list[str]:
    """Return the volumes and paths that only ``loser`` has given to its services."""
    record = state.history.get(loser)
    others = (state.spec, state.specs.get(record.replaces) if record and record.replaces else None)
    return sorted(_data_in(state.specs.get(loser)).difference(*map(_data_in, others)))


def _data_in(spec: Spec | None) -> set[str]:
    return {name for service in (spec.services if spec else ()) for name, _ in data_of(service)}


def _command(state: State, generation: Generation) -> str:
    number = f"generation {state.number(generation)}"
    record = state.history.get(generation)
    return number if record is None else f"'{record.cause.action}' on {record.cause.host} ({number})"


def _listed(keys: Iterable[Key]) -> str:
    words = [_WORDS.get(key.setting, "{}").format(key.service) for key in keys]
    return ", ".join(words[:_SHOWN_MAX]) + (f" and {len(words) - _SHOWN_MAX} more" if words[_SHOWN_MAX:] else "")
