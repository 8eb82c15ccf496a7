"""The commands about external secrets and configs."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer

from gary.cli.exits import BadInput, reports_errors
from gary.cli.options import AsJson, client, example
from gary.cli.terminal import print_json, say, show, working
from gary.errors import CommandError, ErrorCode

Name = Annotated[str, typer.Argument(metavar="SECRET", help="The secret's name.")]
_SET = "gary secret set db_password < password.txt"


def add_to(app: typer.Typer) -> None:
    secret = typer.Typer(
        help="Set, list and remove secrets and configs that applications share.",
        no_args_is_help=True,
        suggest_commands=False,
        rich_markup_mode=None,
        epilog=example(_SET, "gary secret ls"),
    )
    # Otherwise the error about a further argument would repeat it, and that may be the value.
    lenient = {"allow_extra_args": True}
    secret.command("set", epilog=example(_SET), context_settings=lenient)(set_value)
    secret.command(epilog=example("gary secret ls"))(ls)
    secret.command(epilog=example("gary secret rm db_password"))(rm)
    app.add_typer(secret, name="secret")


@reports_errors
def set_value(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Make or change a secret; its value is the standard input.

    A Compose file uses it under 'secrets' or 'configs' with 'external: true'. A changed value replaces the containers
    that use it, one after the other. 'gary grant secret.NAME KEY' lets another operator use and change it.
    """
    from gary.spec import external, to_json

    _document(name)
    hint = f"gary secret set {name} < FILE"
    if context.args not in ([], ["-"]) or sys.stdin is None or sys.stdin.isatty():
        raise BadInput("the value comes from a file or a pipe, so that nobody sees it", hint=hint)
    value = sys.stdin.buffer.read(external.VALUE_BYTES_MAX + 1)
    if not value:
        raise BadInput("the standard input is empty; nothing was changed", hint=hint)
    if len(value) > external.VALUE_BYTES_MAX:
        message = f"the value has more than {external.VALUE_BYTES_MAX} bytes"
        raise BadInput(message, hint="give a larger one as 'file:' in the Compose file")
    with working(f"setting {name}"):
        answer = client(context).call("deploy", spec=to_json(external.secret(name, value)))
    is_new, is_changed = bool(answer.get("created")), bool(answer.get("durable_on"))
    if as_json:
        print_json({"name": name, "version": answer.get("generation"), "created": is_new, "changed": is_changed})
    elif is_new:
        print(f"made the secret {name}")
    elif is_changed:
        print(f"changed the secret {name}; containers that use it are replaced one after the other")
    else:
        print(f"the secret {name} has that value already")


@reports_errors
def ls(context: typer.Context, as_json: AsJson = False) -> None:
    """List the secrets that you may use, without their values."""
    answer = client(context).call("ps")
    secrets, unanswered = _secrets(answer.get("deployments", ())), answer.get("unanswered", [])
    if as_json:
        print_json({"secrets": secrets, "unanswered": unanswered})
        return
    from gary.cli.output.tables import TextTable

    table = TextTable("NAME", "VERSION", "USED BY", "HELD BY", prose=("USED BY", "HELD BY"), spare=("HELD BY",))
    for one in secrets:
        users = sorted(
            f"{user['name'] or user['id'][:8]}{'' if user['current'] else ' (older value)'}" for user in one["users"]
        )
        table.add(one["name"], str(one["version"]), ", ".join(users) or "-", ", ".join(one["members"]))
    show(table)
    if unanswered:
        say("there may be more: some nodes did not answer in time")


@reports_errors
def rm(context: typer.Context, name: Name, as_json: AsJson = False) -> None:
    """Remove a secret that no application uses."""
    document = _document(name)
    try:
        with working(f"removing {name}"):
            client(context).call("remove", app=document)
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        raise CommandError(error.code, f"there is no secret {name!r}", "'gary secret ls' lists them") from error
    if as_json:
        print_json({"removed": name})
    else:
        print(f"removed the secret {name}")


def _document(name: str) -> str:
    """The name of its document. The error does not repeat a bad name, which may be ``NAME=VALUE``."""
    from gary.spec import external

    if not external.NAME.fullmatch(name):
        raise BadInput(f"the name of a secret has {external.NAME_RULE}", hint=_SET)
    return external.PREFIX + name


def _secrets(summaries: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """A user has no name if this operator may not see that application."""
    names = {one.get("id"): one.get("name") for one in summaries}
    return [
        {
            "name": one["secret"]["name"],
            "version": one["generation"],
            "users": [{**user, "name": names.get(user["id"])} for user in one["secret"]["users"]],
            "members": one["members"],
        }
        for one in summaries
        if one.get("secret")
    ]
