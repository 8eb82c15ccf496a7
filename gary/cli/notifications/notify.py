"""``gary notify add``, ``list``, ``remove`` and ``test``: manage the receivers of notifications."""

import re
import sys
from typing import Annotated

import typer

from gary.cli.exit_codes import FAILED, BadInput
from gary.cli.options import AsJson, client
from gary.cli.subcommands import Group, subcommand
from gary.cli.terminal import print_json, print_result, print_stdout, print_warnings, progress_message, show
from gary.model.identity import RECEIVER_NAME
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

_INPUT_BYTES_MAX = 4096
_ADD_EXAMPLES = (
    "gary notify add ntfys://ntfy.sh/a-long-random-topic",
    "gary notify add --name ops < slack-url.txt",
    "gary notify add --heartbeat https://hc-ping.com/5f1c…",
)


# Typer's error for an extra argument would echo it, and that argument may be a URL.
@subcommand(*_ADD_EXAMPLES, context_settings={"allow_extra_args": True})
def add(
    context: typer.Context,
    url: Annotated[
        str | None,
        typer.Argument(
            metavar="[URL]",
            help="Where to send. Without it, it is read from standard input, which other users cannot see.",
        ),
    ] = None,
    name: Annotated[
        str | None, typer.Option("--name", metavar="NAME", help="Name of the receiver. Default: the URL's scheme.")
    ] = None,
    heartbeat: Annotated[
        bool,
        typer.Option("--heartbeat", help="Request the URL every minute instead, for a service that notices silence."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Send the problems of all hosts and applications to a URL.

    The URL is a webhook (https://…), or names a service as in Apprise: ntfys://ntfy.sh/TOPIC, slack://TOKEN,
    mailtos://USER:PASSWORD@HOST?to=ADDRESS and others. It is a secret, which no command shows again.

    The other schemes are pagerduty, discord, tgram, pover, gotify, matrix, mmost, rocket, zulip, gchat, workflow
    (Teams), signal, json and form. The options that use files on the host or hide a failure are refused: template,
    pgp…, wkd and optional. A cluster can have eight receivers.
    """
    if context.args:
        raise BadInput("expected one URL", hint="put it in single quotes")
    url = _read_url() if url in (None, "-") else url
    if not url or not url.isprintable():
        raise BadInput("invalid URL: expected one line of text", hint=_ADD_EXAMPLES[0])
    with progress_message("adding the receiver"):
        answer = client(context).call(ops.ADD_RECEIVER, url=url, name=_valid(name), heartbeat=heartbeat)
    if as_json:
        print_json(answer)
    elif answer["added"] is True:
        check = shell_command("gary notify test {}", answer["name"])
        print_stdout(f"added the receiver {answer['name']}; to try it, run: {check}")
        print_warnings(answer["warnings"])
    else:
        print_stdout(f"the receiver {answer['name']} already has this URL")


@subcommand("gary notify list", name="list")
def list_receivers(context: typer.Context, as_json: AsJson = False) -> None:
    """List the receivers, without their URLs.

    LAST ERROR is that of the last attempt by the node that answers.
    """
    answer = client(context).call(ops.RECEIVERS)
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.cells import local_time
    from gary.cli.output.tables import TextTable

    table = TextTable("NAME", "URL", "GETS", "ADDED", "LAST ERROR", prose=("LAST ERROR",))
    for row in answer["receivers"]:
        gets, added = "heartbeats" if row["heartbeat"] else "messages", local_time(row["added_at"])
        table.add(row["name"], f"{row['scheme']}://***", gets, added, row["failure"] or "-")
    show(table)


@subcommand("gary notify remove ops")
def remove(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="RECEIVER", help="Name of the receiver.")],
    as_json: AsJson = False,
) -> None:
    """Stop sending to a receiver.

    Each node erases the URL when it learns of this. If the URL has leaked, revoke it at the service too.
    """
    with progress_message("removing the receiver"):
        answer = client(context).call(ops.REMOVE_RECEIVER, name=_valid(name))
    print_result(answer, f"removed the receiver {name}", as_json=as_json)


@subcommand("gary notify test", name="test")
def send_test(
    context: typer.Context,
    name: Annotated[
        str | None, typer.Argument(metavar="[RECEIVER]", help="Name of one receiver. Default: all.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Send a test message, and show each receiver's result.

    The node that answers sends it. Exits with 1 if a receiver did not accept it.
    """
    with progress_message("sending a test message"):
        answer = client(context).call(ops.TEST_RECEIVERS, name=_valid(name))
    results, host = answer["results"], answer["node_name"]
    if as_json:
        print_json(answer)
    else:
        for result in results:
            outcome = f"cannot send from {host}: {result['failure']}" if result["failure"] else f"sent from {host}"
            print_stdout(f"{result['name']}: {outcome}")
    if any(result["failure"] for result in results):
        raise typer.Exit(FAILED)


def _read_url() -> str:
    if sys.stdin is None or sys.stdin.isatty():
        raise BadInput("expected a URL, as an argument or from a file or a pipe", hint="gary notify add < FILE")
    return sys.stdin.buffer.read(_INPUT_BYTES_MAX).decode(errors="surrogateescape").strip()


def _valid(name: str | None) -> str | None:
    """The error does not echo the name, because the user may have typed a URL."""
    if name is not None and not re.fullmatch(RECEIVER_NAME, name):
        message = "invalid name: expected up to 32 lowercase letters, digits and dashes"
        raise BadInput(message, hint="'gary notify list' shows the receivers")
    return name


GROUP = Group(
    "notify",
    help="Get a message when the cluster needs attention.",
    examples=(_ADD_EXAMPLES[0], "gary notify test"),
    subcommands=(add, list_receivers, remove, send_test),
)
