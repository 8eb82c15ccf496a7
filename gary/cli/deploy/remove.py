"""``gary remove``: remove a deployment, and show progress while its containers stop."""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.options import App, AsJson, Yes, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, print_stdout, progress_message
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import RemoveReply

WAIT_TIMEOUT_S = 300.0
POLL_INTERVAL_S = 0.2
QUIET_S = 1.0
"""No progress is printed for a removal that finishes within this time."""


@subcommand("gary remove shop", "gary remove shop-pr-12 --volumes --yes")
def remove(
    context: typer.Context,
    app: App,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Do not wait for the containers to exit.")] = False,
    timeout_s: Annotated[
        float, typer.Option("--timeout", metavar="SECONDS", help="Maximum time to wait for the containers to exit.")
    ] = WAIT_TIMEOUT_S,
    volumes: Annotated[
        bool, typer.Option("--volumes", "-v", help="Also delete its data on all hosts. Lists it, and asks first.")
    ] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Stop and remove an application on all nodes.

    Each service is stopped after the services that depend on it have exited.

    Named volumes, bind mounts and replicated data are kept, and a later deploy continues with them. Replicated data
    stays in Gary's own storage, where Docker Compose does not find it until you run 'gary export-data APP'. As with
    'docker compose down', the files outside the mounts are deleted, even those of a database.

    With --volumes, every host deletes the application's volumes, replicated data, snapshots and images, and a host that
    is down does so when it returns. That also works for an application that was removed earlier. Backups and bind
    mounts stay, as do volumes that are external, have a name or driver in the Compose file, or have other users.

    An instance that 'gary drill --keep' has left is removed with its data.
    """
    agent = client(context)
    if volumes:
        from gary.cli.deploy.remove_volumes import remove_with_volumes

        remove_with_volumes(agent, app, 0.0 if detach else timeout_s, yes=yes, as_json=as_json)
        return
    with progress_message(f"removing {app}"):
        answer = _begin(agent, app)
    if not detach:
        try:
            _follow(agent, app, timeout_s)
        except KeyboardInterrupt:
            print_stderr(f"interrupted; {app} is removed, and its containers continue to stop")
            raise
    if as_json:
        print_json(answer or {"removed": app})
    else:
        print_stdout(f"removed {answer['removed'] if answer else app}")
        for line in _notes(app, answer) if answer else ():
            print_stderr(line)


def _begin(agent: Client, app: str) -> "RemoveReply | None":
    """Return None if an earlier command has begun the removal, and it is not complete yet."""
    try:
        return agent.call(ops.REMOVE, app=app)
    except CommandError as error:
        if error.code is ErrorCode.NOT_FOUND and _progress(agent, app):
            return None
        raise


def _notes(app: str, answer: "RemoveReply") -> Iterator[str]:
    """Say where the data is, and how to reach what Docker Compose would not find."""
    for row in answer["kept_data"]:
        yield f"data kept on {row['node_name']}: {', '.join(row['names'])}"
    for name in answer.get("deleted_data", ()):
        yield f"data deleted with its container: {name}"
    export, hosts = shell_command("gary export-data {}", app), answer["data_hosts"]
    if answer["has_replicated_data"]:
        yield f"its replicated data is kept; before you use it with Docker Compose, run: {export}"
    if answer["has_replicated_data"] and len(hosts) > 1:
        yield (f"its data is on {', '.join(hosts)}, and Compose needs it on one host; that command says how")


def _follow(agent: Client, app: str, timeout_s: float) -> None:
    began_s, printed = time.monotonic(), ""
    while progress := _progress(agent, app):
        waited_s = time.monotonic() - began_s
        if waited_s >= timeout_s:
            print_stderr(f"stopped waiting after {timeout_s:g} s; the removal continues: {progress}")
            return
        if progress != printed and waited_s >= QUIET_S:
            print_stderr(printed := progress)
        time.sleep(POLL_INTERVAL_S)


def _progress(agent: Client, app: str) -> str:
    """Return a line that shows which containers are still stopping, or "" when the removal is complete.

    It names services if the local node has the deployment. Otherwise it can only name nodes.
    """
    try:
        holders = agent.call(ops.HOLDERS, app=app)
    except CommandError as error:
        if error.code is not ErrorCode.UNAVAILABLE:
            raise
        return ""  # All of its nodes are unreachable. They stop its containers when they come back.
    if "removal" not in holders:
        nodes = sorted(holder["name"] for holder in holders["holders"])
        return f"stopping containers on {', '.join(nodes)}" if nodes else ""
    stopping = ", ".join(entry["service"] for entry in holders["removal"] if not entry["waits_for"])
    waiting = ", ".join(entry["service"] for entry in holders["removal"] if entry["waits_for"])
    return f"stopping {stopping or 'the last containers'}" + (f"; then {waiting}" if waiting else "")
