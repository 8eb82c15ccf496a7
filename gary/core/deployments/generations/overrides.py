"""Tell users which commands have lost against concurrent ones. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.register_records import Key, Override, Setting
from gary.core.deployments.generations.register_values import data_of
from gary.model.identity import Generation
from gary.spec import Spec
from gary.spec.external import PREFIX
from gary.spec.stops import as_started
from gary.text.shell_commands import shell_command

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
    """Return a sentence that names the loser of ``overrides``, the winners, and what it has lost for which cause."""
    winners = " and ".join(_command(state, each) for each in dict.fromkeys(each.winner for each in overrides))
    text = f"{_command(state, overrides[0].loser)} was overridden by the concurrent {winners}"
    for fault in sorted({each.fault for each in overrides}):
        what = _listed(each.key for each in overrides if each.fault == fault) if state.value is None else "the value"
        if fault:
            text += f"; its change to {what} was dropped, because the result would be invalid: {fault}"
        else:
            text += f", which decides {what}"
    unused = _unused_data(state, overrides[0].loser)
    return text + "".join(f"; its data in {name} is kept, but not used" for name in unused)


def fix_for(state: State, overrides: list[Override]) -> str:
    """Return how to state the lost settings again, which also ends the problem if the winner was right."""
    if state.value is not None:
        return f"set the value that you want: {shell_command('gary secret set {}', state.name.removeprefix(PREFIX))}"
    if any(each.fault for each in overrides):
        return "deploy a Compose file in which both changes fit together"
    settings, names = {each.key.setting for each in overrides}, sorted({each.key.service for each in overrides})
    if not state.services.keys() >= set(names) or Setting.DEFINITION in settings:
        return "deploy the version that you want"
    if Setting.REPLICAS in settings:
        counts = [f"{name}={as_started(state.services[name]).replicas}" for name in names]
        return f"set the count that you want, as in: {shell_command('gary scale {} {}', state.name, counts)}"
    services = [f"{state.name}/{name}" for name in names]
    start, stop = shell_command("gary start {}", services), shell_command("gary stop {}", services)
    return f"choose between '{start}' and '{stop}'"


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
