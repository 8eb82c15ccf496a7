"""What differs in a deploy to an isolated instance, whose data has the passwords of its time. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from gary.core.commands.command import Command
from gary.core.commands.deploy.plan import DeployPlan
from gary.core.commands.isolation_guard import isolated_change
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import stored_data
from gary.model.errors import CommandError, ErrorCode
from gary.spec import File, FileKind, Service, Spec
from gary.spec.external import SecretChoice
from gary.text.shell_commands import shell_command


def prepare(state: State, command: Command, plan: DeployPlan) -> DeployPlan:
    """Return what to deploy to the instance with ``state``. Raises ``CommandError``."""
    warnings = _check_secrets(state, plan.spec, command.arguments.get("secrets") or {})
    if not state.drill:
        return plan.telling((), warnings)
    isolated = isolated_change(state, command, plan.spec)
    notes = [f"{state.name} is a drill, and stays isolated", *isolated.notes]
    return replace(plan, spec=isolated.spec).telling(notes, [*map(str, isolated.left_out), *warnings])


def _check_secrets(state: State, spec: Spec, choices: Mapping[str, str]) -> list[str]:
    """Return warnings about the secrets to which ``spec`` gives another value than the isolated ``state`` has.

    Raises ``CommandError`` for an external one without a choice, because it changes without an edit of the file.
    """
    assert state.spec is not None
    if not (stored_data(state) or (state.spec.restore and state.spec.restore.parts)):
        return []
    warnings, refused = list[str](), dict[str, str]()
    for service, old, new in _counterparts(state.spec, spec):
        if old.payload is None or (new.payload is not None and new.payload.digest == old.payload.digest):
            continue
        name, read = (
            new.external or new.name,
            shell_command("gary exec {}/{} -- cat {}", spec.name, service.name, old.target),
        )
        if new.payload is None:
            warnings.append(f"this dry run has not compared the secret {name} with its value in {spec.name}")
        elif new.external and choices.get(name) != SecretChoice.PRESENT:
            refused.setdefault(name, read)
        elif new.external or new.kind is FileKind.SECRET:
            warnings.append(f"{_differs(spec, name)}; if it is a database's password, set it in the database too")
    if refused:
        raise _refusal(spec, refused)
    return list(dict.fromkeys(warnings))


def _counterparts(old: Spec, new: Spec) -> Iterator[tuple[Service, File, File]]:
    """Yield each old service with one of its files, and a new file with that name, or at that path in the service."""
    named = {(file.kind, file.name): (each, file) for each in old.services for file in each.files}
    placed = {(each.name, file.target): (each, file) for each in old.services for file in each.files}
    for service, file in ((each, file) for each in new.services for file in each.files):
        if found := placed.get((service.name, file.target)) or named.get((file.kind, file.name)):
            yield *found, file


def _differs(spec: Spec, name: str) -> str:
    return f"the secret {name} differs from the value with which the data of {spec.name} was saved"


def _refusal(spec: Spec, read_commands: Mapping[str, str]) -> CommandError:
    names = sorted(read_commands)
    options = " ".join(shell_command("--use-secret {}=present", name) for name in names)
    copy = f"{read_commands[names[0]]} | {shell_command('gary secret set {}', f'{spec.name}-{names[0]}')}"
    hint = (
        f"that data may accept only the old value. To keep it, run '{copy}', and use that secret in the file. "
        f"Or add '{options}', and then set the new password in the data"
    )
    causes = "; ".join(_differs(spec, name) for name in names)
    return CommandError(ErrorCode.REFUSED, f"cannot deploy {spec.name}: {causes}", hint)
