"""The external secrets of a restore. Restored data may accept only the passwords that it had when it was saved."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypedDict

from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.terminal import print_stderr
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import Spec, external, to_json
from gary.spec.external import SecretChoice
from gary.text.shell_commands import shell_command


class ChangedSecret(TypedDict):
    """``used_by``: the other applications that use it, by ID if this user has no access. ``use``: the user's choice."""

    name: str
    used_by: list[str]
    use: str | None


def parse_choices(options: Sequence[str]) -> dict[str, str]:
    """Return the choice for each secret in the ``--use-secret`` options. The error omits what may be a value."""
    choices: dict[str, str] = {}
    for name, _, choice in (option.partition("=") for option in options):
        if choice not in list(SecretChoice) or choices.setdefault(name, choice) != choice:
            raise BadInput("invalid --use-secret: expected either NAME=backup or NAME=present for each secret")
    return choices


def changed_secrets(agent: Client, spec: Spec, choices: Mapping[str, str]) -> list[ChangedSecret]:
    """Return the secrets of a backup's ``spec`` that have another value in the cluster."""
    if unknown := sorted(choices.keys() - {file.external for file in external.external_files(spec)}):
        raise BadInput(f"invalid --use-secret: the backup has no external secret {unknown[0]!r}")
    saved = external.restored_values(spec)
    changed = [name for name, payloads in saved.items() if any(_differs(agent, name, each.data) for each in payloads)]
    rows = agent.call(ops.PS)["deployments"] if changed else []
    names = {row["id"]: row["name"] for row in rows}
    users = {secret["name"]: secret["users"] for row in rows if (secret := row.get("secret"))}

    def others(name: str) -> list[str]:
        return sorted({names.get(user["id"]) or user["id"][:8] for user in users.get(name, ())} - {spec.name})

    return [{"name": name, "used_by": others(name), "use": choices.get(name)} for name in changed]


def _differs(agent: Client, name: str, value: bytes | None) -> bool:
    """No reply has a secret's value or digest, so this asks whether setting ``value`` would be a change."""
    trial = agent.call(ops.DEPLOY, spec=to_json(external.secret(name, value or b"")), dry_run=True)
    return not trial["created"] and trial["generation"] > agent.call(ops.STATUS, app=trial["name"])["generation"]


def secret_lines(changed: Sequence[ChangedSecret]) -> list[str]:
    outcomes: dict[str | None, str] = {
        SecretChoice.BACKUP: "it goes back to the backup's value",
        SecretChoice.PRESENT: "it keeps its present value, so set that password again in the restored data",
        None: "choose its value with --use-secret",
    }
    return [f"{_described(secret)}; {outcomes[secret['use']]}" for secret in changed]


def _described(secret: ChangedSecret) -> str:
    users = f"also used by {', '.join(secret['used_by'])}" if secret["used_by"] else "used by no other application"
    return f"the secret {secret['name']} has changed since the backup, and is {users}"


def check_chosen(app: str, changed: Sequence[ChangedSecret]) -> None:
    """Raise ``CommandError`` unless the user has chosen the value of each secret."""
    if undecided := [secret for secret in changed if secret["use"] is None]:
        option = shell_command("--use-secret {}", undecided[0]["name"])
        hint = (
            f"restored data may accept only the old value. Add '{option}=backup' to set the secret back for all "
            f"applications that use it, or '{option}=present' to keep it"
        )
        message = f"cannot restore {app}: {'; '.join(map(_described, undecided))}"
        raise CommandError(ErrorCode.REFUSED, message, hint)


def duplicate_notes(agent: Client, spec: Spec, duplicate: str) -> list[str]:
    """Return what the user must know about the secrets of a ``duplicate`` of the backup's ``spec``."""
    try:
        names, verb = [secret["name"] for secret in changed_secrets(agent, spec, {})], "has"
    except CommandError:  # A duplicate needs no access to the cluster's secrets.
        names, verb = list(external.restored_values(spec)), "may have"
    return [
        f"the secret {name} {verb} changed since the backup; {duplicate} gets the backup's value, but a deploy to it "
        "that uses the external secret needs --use-secret, and brings the present one"
        for name in names
    ]


def create_missing(agent: Client, spec: Spec) -> None:
    """Create the external secrets of a backup's ``spec`` that the cluster lacks."""
    values = {file.external: file.payload.data for file in external.external_files(spec) if file.payload}
    for name, value in sorted(values.items()):
        if value is not None and not _exists(agent, name):
            agent.call(ops.DEPLOY, spec=to_json(external.secret(name, value)))
            print_stderr(f"created the external secret {name}")


def _exists(agent: Client, name: str) -> bool:
    try:
        agent.call(ops.SECRET, app=external.PREFIX + name)
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return False
    return True


def set_back(agent: Client, spec: Spec, changed: Sequence[ChangedSecret]) -> None:
    """Give the chosen values of the backup to the other applications. The restored one has them already."""
    for name in _going_back(changed):
        values = (payload.data for payload in external.restored_values(spec)[name])
        if value := next((each for each in values if _differs(agent, name, each)), None):
            agent.call(ops.DEPLOY, spec=to_json(external.secret(name, value)))
        print_stderr(f"set the external secret {name} back to the backup's value")


def not_set_back_warnings(spec: Spec, changed: Sequence[ChangedSecret]) -> list[str]:
    """Return how to do what ``set_back`` does, for a command that ends before it."""
    places = {file.external: (each.name, file.target) for each in spec.services for file in each.files}
    return [
        f"only {spec.name} has the backup's value of the secret {name}, until its next deploy. Once it runs, set the "
        f"secret back with: {shell_command('gary exec {}/{} -- cat {}', spec.name, *places[name])} | "
        f"{shell_command('gary secret set {}', name)}"
        for name in _going_back(changed)
    ]


def _going_back(changed: Sequence[ChangedSecret]) -> list[str]:
    return [secret["name"] for secret in changed if secret["use"] == SecretChoice.BACKUP]
