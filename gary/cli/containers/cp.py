"""``gary cp``: copy files between a replica's container and this machine."""

import os
from typing import Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.options import client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_stderr

STREAM = "-"


@subcommand(
    "gary cp shop/web:/app/logs ./logs",
    "gary cp ./fixtures/. shop/web/2:/app/fixtures",
    "gary cp shop/db:/etc/postgresql - | tar t",
)
def cp(
    context: typer.Context,
    source: Annotated[
        str,
        typer.Argument(
            metavar="SOURCE",
            help="APP/SERVICE[/INDEX]:PATH, a local path, or - for a tar archive. DIR/. is the contents of DIR.",
        ),
    ],
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="A local path, - for a tar archive, or APP/SERVICE[/INDEX]:PATH.")
    ],
    archive: Annotated[bool, typer.Option("--archive", "-a", help="Keep the files' owners and groups.")] = False,
    follow_link: Annotated[
        bool, typer.Option("--follow-link", "-L", help="If SOURCE is a symbolic link, copy what it points to.")
    ] = False,
    _quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Accepted as in Docker. No progress is shown.")] = False,
) -> None:
    """Copy files and directories to or from a running container."""
    (from_replica, source), (to_replica, target) = _split(source), _split(target)
    if bool(from_replica) == bool(to_replica):
        raise BadInput(
            "invalid paths: expected one in a container, such as shop/web:/tmp, and one local",
            hint="begin a local path that has a colon with ./",
        )
    if from_replica:
        _copy_from(client(context), from_replica, source, target, keeps_owners=archive, follows_link=follow_link)
    else:
        _copy_to(client(context), to_replica, source, target, keeps_owners=archive, follows_link=follow_link)


def _split(text: str) -> tuple[str, str]:
    """Split an argument into the replica, which is empty for a local path, and the path."""
    replica, colon, path = text.partition(":")
    if not colon or not replica or text.startswith(("/", ".")):
        replica, path = "", text
    if not path:
        raise BadInput(f"invalid argument {text!r}: the path is empty")
    return replica, path


def _copy_from(
    agent: Client, replica: str, source: str, target: str, *, keeps_owners: bool, follows_link: bool
) -> None:
    from gary.cli.containers.container_streams import request_target, stream_errors
    from gary.cli.containers.process_streams import write_all
    from gary.transfer.base import StreamKind
    from gary.transfer.containers.channel import STDOUT
    from gary.transfer.containers.files import ContainerFiles, local_target

    if target == STREAM and os.isatty(STDOUT):
        raise BadInput("cannot write a tar archive to a terminal", hint="redirect the output, or give a path")
    local = None if target == STREAM else local_target(target)
    container = request_target(agent, replica, StreamKind.COPY)
    with stream_errors("copy from", container), container.connect() as channel:
        files = ContainerFiles(channel)
        found = files.source(source, follows_link=follows_link)
        if local is not None:
            files.download(found, local, keeps_owners=keeps_owners, warn=print_stderr)
        else:
            for data in files.read_archive(found):
                write_all(STDOUT, data)


def _copy_to(agent: Client, replica: str, source: str, target: str, *, keeps_owners: bool, follows_link: bool) -> None:
    from gary.cli.containers.container_streams import request_target, stream_errors
    from gary.cli.containers.process_streams import read_input
    from gary.transfer.base import StreamKind
    from gary.transfer.containers.files import ContainerFiles, local_source

    local = None if source == STREAM else local_source(source, follows_link=follows_link)
    container = request_target(agent, replica, StreamKind.COPY)
    with stream_errors("copy to", container), container.connect() as channel:
        files = ContainerFiles(channel)
        if local is not None:
            files.upload(local, files.target(target), keeps_owners=keeps_owners)
        else:
            files.write_archive(read_input(), files.target(target))
