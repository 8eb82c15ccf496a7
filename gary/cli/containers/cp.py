"""``gary cp``: copy files between a replica's container and this machine."""

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.backups.saved_data_options import OptionalBackupId, check_choice
from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.options import client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_stderr

if TYPE_CHECKING:
    from gary.transfer.containers.files import ContainerFiles

STREAM = "-"


@subcommand(
    "gary cp shop/web:/app/logs ./logs",
    "gary cp ./fixtures/. shop/web/2:/app/fixtures",
    "gary cp shop/db:/etc/postgresql - | tar t",
    "gary cp --snapshot 9c41e07b shop/web:/uploads/logo.png .",
    "gary cp --backup shop/db:/backup.dump shop.sql",
    cls=OptionalBackupId,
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
    snapshot: Annotated[
        str | None, typer.Option(metavar="ID", help="Read SOURCE from this snapshot, which 'gary snapshots' lists.")
    ] = None,
    backup: Annotated[
        str | None, typer.Option(metavar="[ID]", help="Read SOURCE from the newest backup, or from this one.")
    ] = None,
    _quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Accepted as in Docker. No progress is shown.")] = False,
) -> None:
    """Copy files and directories to or from a running container, or from a snapshot or a backup.

    A snapshot or a backup has only the service's data, at the paths where the container mounts it. The dump in a
    backup is at /backup.dump. The service need not run.
    """
    check_choice(snapshot, backup)
    (from_replica, source), (to_replica, target) = _split(source), _split(target)
    if bool(from_replica) == bool(to_replica):
        raise BadInput(
            "invalid paths: expected one in a container, such as shop/web:/tmp, and one local",
            hint="begin a local path that has a colon with ./",
        )
    if from_replica:
        opening = _opened(client(context), from_replica, snapshot, backup)
        _copy_from(opening, source, target, keeps_owners=archive, follows_link=follow_link)
    elif snapshot or backup:
        raise BadInput("cannot copy to a snapshot or a backup", hint="omit the option to copy to the running container")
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


@contextmanager
def _opened(agent: Client, replica: str, snapshot: str | None, backup: str | None) -> Iterator["ContainerFiles"]:
    from gary.cli.containers.container_streams import request_target, stream_errors
    from gary.transfer.base import StreamKind
    from gary.transfer.containers.files import ContainerFiles

    if snapshot or backup:
        from gary.cli.containers.saved_files import saved_files

        with saved_files(agent, replica, snapshot, backup) as files:
            yield files
    else:
        container = request_target(agent, replica, StreamKind.COPY)
        with stream_errors("copy from", container), container.connect() as channel:
            yield ContainerFiles(channel)


def _copy_from(
    opening: AbstractContextManager["ContainerFiles"],
    source: str,
    target: str,
    *,
    keeps_owners: bool,
    follows_link: bool,
) -> None:
    from gary.cli.containers.process_streams import write_all
    from gary.transfer.containers.channel import STDOUT
    from gary.transfer.containers.files import local_target

    if target == STREAM and os.isatty(STDOUT):
        raise BadInput("cannot write a tar archive to a terminal", hint="redirect the output, or give a path")
    local = None if target == STREAM else local_target(target)
    with opening as files:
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
