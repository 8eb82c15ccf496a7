"""``gary grant --with-shared``: change a key's access to an application, its secrets and its networks together."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING

from gary.cli.access.grants import Terms
from gary.cli.application_names import is_application
from gary.cli.connection.client import Client, brief_status
from gary.cli.exit_codes import BadInput
from gary.cli.terminal import print_stderr, progress_message
from gary.core.access.trust.credentials import BadCredential, read_key
from gary.core.client.missing_access import MissingAccess, MissingGrant
from gary.core.client.shared_access import SharedCredential, read_shared_credential
from gary.core.commands.node_names import listed
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec.external import PREFIX
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.access import GrantReply
    from gary.protocol.replies.status import StatusReply, SummaryReply


class Outcome(StrEnum):
    GRANTED = "granted"
    REVOKED = "revoked"
    KEPT = "kept"
    UNCHANGED = "unchanged"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Shared:
    """A secret or network by its deployment ``name``, and what happened to the key's access.

    ``used_by`` lists the other applications that use it, with a short ID for those that this user may not see.
    ``kept_for`` lists those of them to which the key has access.
    """

    name: str
    kind: str
    used_by: tuple[str, ...]
    kept_for: tuple[str, ...] = ()
    outcome: Outcome = Outcome.UNCHANGED

    def __str__(self) -> str:
        return f"the {self.kind} {self.name.removeprefix(PREFIX)}"


@dataclass(frozen=True, slots=True)
class _Change:
    """A grant of ``credential``, or without one the revocation of ``key``."""

    key: str
    credential: SharedCredential | None
    terms: Terms

    def operator(self, shared: Shared) -> str:
        return str(self.credential.derived(shared.name)) if self.credential else self.key

    def command(self, shared: Shared) -> str:
        return shell_command("gary grant {} {} {}", shared.name, self.operator(shared), self.terms.options)


def change_access(agent: Client, app: str, operator: str, terms: Terms, *, as_json: bool) -> None:
    """Grant or revoke access, and print the outcome for each part. Running it again completes a partial change.

    Raises ``CommandError`` with the remaining commands if a secret or network could not be changed.
    """
    change, failures = _parse(operator, app, terms), list[tuple[Shared, CommandError]]()
    revoke = terms.revoke
    answer: GrantReply = {"name": app, "operator": change.key, "granted": not revoke}
    with progress_message(f"updating access to {app}"):
        status = brief_status(agent, app)
        parts = _shared_parts(agent, status, change)
        had_access = change.key in status["operators"]
        if change.credential or had_access:
            answer = terms.apply(agent, app, str(change.credential.application) if change.credential else change.key)
        for index, shared in enumerate(parts):
            try:
                parts[index] = replace(shared, outcome=_apply(agent, shared, change))
            except CommandError as error:
                parts[index] = replace(shared, outcome=Outcome.FAILED)
                failures.append((shared, error))
    if revoke and not had_access and all(shared.outcome is Outcome.UNCHANGED for shared in parts):
        message = f"cannot revoke the key {change.key}: it is not authorized for {app!r}, its secrets or its networks"
        raise CommandError(ErrorCode.NOT_FOUND, message, "'gary grant --list' lists the authorized keys")
    answer["shared"] = list(map(asdict, parts))
    terms.report(agent, change.key, app, answer, *(f"  {_describe(each, change)}" for each in parts), as_json=as_json)
    if failures:
        raise _incomplete(failures, change)


def _parse(operator: str, app: str, terms: Terms) -> _Change:
    revoke = terms.revoke
    try:
        return _Change(read_key(operator).hex(), None if revoke else read_shared_credential(operator), terms)
    except BadCredential as error:
        source = shell_command("gary key {} --with-shared", app)
        hint = (
            "'gary grant --list' lists the keys"
            if revoke
            else f"the key's owner gets it with '{source}' on their machine"
        )
        raise BadInput(str(error), hint=hint) from error


def _shared_parts(agent: Client, status: StatusReply, change: _Change) -> list[Shared]:
    """Return the secrets and networks of the application that has this ``status``."""
    kinds = _kinds(status)
    rows = agent.call(ops.PS)["deployments"] if kinds or change.terms.revoke else []
    if change.terms.revoke:
        kinds |= _granted_kinds(agent, [row for row in rows if row["name"] not in kinds], change.key)
    applications = (row["name"] for row in rows if is_application(row))
    others = dict(_statuses(agent, (name for name in applications if name != status["name"])))
    parts = []
    for name, kind in kinds.items():
        users = _running_users(name, rows) | {other for other in others if name in _kinds(others[other])}
        used_by = tuple(sorted(users - {status["name"]}))
        granted = (user for user in used_by if user in others and change.key in others[user]["operators"])
        parts.append(Shared(name, kind, used_by, () if change.credential else tuple(granted)))
    return parts


def _kinds(status: StatusReply) -> dict[str, str]:
    """Map the deployment name of each secret and network in an application's ``status`` to its kind."""
    kinds = dict.fromkeys((PREFIX + name for name in status["external_secrets"]), "secret")
    return kinds | dict.fromkeys((row["shared"] for row in status["networks"] if row["shared"]), "network")


def _granted_kinds(agent: Client, rows: Sequence[SummaryReply], key: str) -> dict[str, str]:
    """Return the secrets and networks in ``rows`` that the application may have used: the key has a grant."""
    kinds = {row["name"]: "secret" if "secret" in row else "network" for row in rows if not is_application(row)}
    return {name: kinds[name] for name, status in _statuses(agent, kinds) if key in status["operators"]}


def _statuses(agent: Client, names: Iterable[str]) -> Iterator[tuple[str, StatusReply]]:
    """Yield the name and status of each deployment. A failure must not block a revocation."""
    for name in names:
        try:
            yield name, brief_status(agent, name)
        except CommandError as error:
            print_stderr(f"warning: cannot check whether {name} uses the same secrets or networks: {error.message}")


def _running_users(name: str, rows: Sequence[SummaryReply]) -> set[str]:
    """Return the applications that the secret or network ``name`` lists, also those that this user may not see."""
    names = {row["id"]: row["name"] for row in rows}
    own = [row for row in rows if row["name"] == name]
    ids = (user["id"] for row in own if "secret" in row for user in row["secret"]["users"])
    attached = (each["application"] for row in own if "network" in row for each in row["network"]["containers"])
    return {*(names.get(id, id[:8]) for id in ids), *filter(None, attached)}


def _apply(agent: Client, shared: Shared, change: _Change) -> Outcome:
    if shared.kept_for:
        return Outcome.KEPT
    try:
        change.terms.apply(agent, shared.name, change.operator(shared))
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:  # It was removed, or the key to revoke has no access.
            raise
        return Outcome.UNCHANGED
    return Outcome.GRANTED if change.credential else Outcome.REVOKED


def _describe(shared: Shared, change: _Change) -> str:
    if shared.outcome is Outcome.KEPT:
        reason = f"because the key has access to {listed(shared.kept_for)}"
        return f"kept: {shared}, {reason}; to revoke it too, run: {change.command(shared)}"
    if shared.outcome is Outcome.UNCHANGED:
        return f"unchanged: {shared}, {'which no longer exists' if change.credential else 'to which it had no access'}"
    return f"{shared.outcome}: {shared}" + (f", also used by {listed(shared.used_by)}" if shared.used_by else "")


def _incomplete(failures: Sequence[tuple[Shared, CommandError]], change: _Change) -> CommandError:
    """Return the error for the parts that failed. If this user lacks access to them, it says who can finish."""
    names, (_, first) = ", ".join(str(shared) for shared, _ in failures), failures[0]
    message = f"cannot change access to {names}: {first.message}"
    remaining = [
        str(MissingGrant(shared.name, change.command(shared), error.grants[0].nodes))
        for shared, error in failures
        if isinstance(error, MissingAccess)
    ]
    if len(remaining) < len(failures):
        return CommandError(first.code, message, "run the command again")
    return CommandError(ErrorCode.REFUSED, message, f"to finish, run {', and '.join(remaining)}")
