"""``gary secret set``, ``ls`` and ``rm``: manage the external secrets and configs that applications share."""

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, TypedDict

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client
from gary.cli.subcommands import Group, subcommand
from gary.cli.terminal import print_json, print_result, print_stderr, print_stdout, progress_message, show
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.status import SummaryReply

Name = Annotated[str, typer.Argument(metavar="SECRET", help="Name of the secret.")]
_SET_EXAMPLE = "gary secret set db_password < password.txt"
_NOT_CHECKED = "its applications may still have the old value: 'gary secret ls' marks those, and 'gary status' says why"


class _User(TypedDict):
    """An application that uses a secret. ``name`` is None if this operator has no access to it."""

    id: str
    current: bool
    name: str | None


class _Secret(TypedDict):
    name: str
    version: int
    users: list[_User]
    members: list[str]


# Typer's error for an extra argument would echo it, and that argument may be the secret value.
@subcommand(_SET_EXAMPLE, name="set", context_settings={"allow_extra_args": True})
def set_value(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Create or update a secret from standard input.

    To use it, list it under 'secrets' or 'configs' in a Compose file with 'external: true'. After a change, Gary
    replaces the containers that use it, unless it would refuse that deploy; 'gary status APP' then says why. This
    command does not wait for that.

    Run 'gary grant secret.NAME KEY' to let another user read and change it.
    """
    from gary.spec import external, to_json

    _document_name(name)
    hint = shell_command("gary secret set {} < FILE", name)
    if context.args not in ([], ["-"]) or sys.stdin is None or sys.stdin.isatty():
        raise BadInput(
            (
                "the secret's value must come from a file or a pipe, so that it is not visible on the command line "
                "or screen"
            ),
            hint=hint,
        )
    value = sys.stdin.buffer.read(external.VALUE_BYTES_MAX + 1)
    if not value:
        raise BadInput("standard input is empty; the secret was not changed", hint=hint)
    if len(value) > external.VALUE_BYTES_MAX:
        message = f"the secret's value is larger than {external.VALUE_BYTES_MAX} bytes"
        raise BadInput(message, hint="for a larger secret, use 'file:' in the Compose file")
    with progress_message(f"setting secret {name}"):
        answer = client(context).call(ops.DEPLOY, spec=to_json(external.secret(name, value)))
    is_new, is_changed = answer["created"], bool(answer["durable_on"])
    if as_json:
        print_json({"name": name, "version": answer["generation"], "created": is_new, "changed": is_changed})
    elif is_new:
        print_stdout(f"created secret {name}")
    elif is_changed:
        print_stdout(f"updated secret {name}", _NOT_CHECKED)
    else:
        print_stdout(f"secret {name} already has this value")


@subcommand("gary secret ls")
def ls(context: typer.Context, as_json: AsJson = False) -> None:
    """List the secrets that you have access to, without values.

    HELD BY lists the nodes that store the secret.
    """
    answer = client(context).call(ops.PS)
    secrets, unanswered = _secrets(answer["deployments"]), answer["unanswered"]
    if as_json:
        print_json({"secrets": secrets, "unanswered": unanswered})
        return
    from gary.cli.output.tables import TextTable

    table = TextTable("NAME", "VERSION", "USED BY", "HELD BY", prose=("USED BY", "HELD BY"), spare=("HELD BY",))
    for secret in secrets:
        users = sorted(
            f"{user['name'] or user['id'][:8]}{'' if user['current'] else ' (older value)'}" for user in secret["users"]
        )
        table.add(secret["name"], str(secret["version"]), ", ".join(users) or "-", ", ".join(secret["members"]))
    show(table)
    if unanswered:
        print_stderr("the list may be incomplete: some nodes did not respond in time")


@subcommand("gary secret rm db_password")
def rm(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Remove a secret that no application uses."""
    document = _document_name(name)
    try:
        with progress_message(f"removing secret {name}"):
            client(context).call(ops.REMOVE, app=document)
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        raise CommandError(
            error.code, f"no such secret: {name!r}", "run 'gary secret ls' to list the secrets"
        ) from error
    print_result({"removed": name}, f"removed secret {name}", as_json=as_json)


def _document_name(name: str) -> str:
    """Validate a secret's name, and return the name under which the cluster stores it (``secret.NAME``).

    The error does not echo an invalid name, because the user may have typed ``NAME=VALUE``.
    """
    from gary.spec import external

    if not external.NAME.fullmatch(name):
        raise BadInput(f"invalid secret name: a valid name has {external.NAME_RULE}", hint=_SET_EXAMPLE)
    return external.PREFIX + name


def _secrets(summaries: Sequence["SummaryReply"]) -> list[_Secret]:
    """Extract the secrets from the rows of a ``ps`` response, each with the applications that use it."""
    names = {summary["id"]: summary["name"] for summary in summaries}
    return [
        {
            "name": secret["name"],
            "version": summary["generation"],
            "users": [{**user, "name": names.get(user["id"])} for user in secret["users"]],
            "members": summary["members"],
        }
        for summary in summaries
        if (secret := summary.get("secret"))
    ]


GROUP = Group(
    "secret",
    help="Manage secrets and configs that applications share.",
    examples=(_SET_EXAMPLE, "gary secret ls"),
    subcommands=(set_value, ls, rm),
)
