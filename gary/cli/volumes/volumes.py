"""``gary volumes``: list or remove the volumes on this host."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_result, print_stderr, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary volumes --sizes", "gary volumes --remove shop_data")
def volumes(
    context: typer.Context,
    sizes: Annotated[
        bool, typer.Option("--sizes", help="Show the size of each volume, which may take a while.")
    ] = False,
    remove: Annotated[
        str | None,
        typer.Option(metavar="VOLUME", help="Delete this volume and its data. Refused if a service still needs it."),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List or remove the volumes of services on this host.

    OF names the replicas that need the volume, or else the one that created it. STATE is one of:

      \b
      in use      a container uses the volume
      kept        no container uses it now, but a deployed service still needs it
      replicated  replicated data whose service runs on this host
      copy        snapshots of replicated data
      newest      the newest data of a removed application, with which its next deploy continues
      left        no service needs it; delete it with --remove
      damaged     a disk image of replicated data that Gary has set aside; delete it with --remove

    The name of replicated data has the form APP@ID. Removing it also deletes its snapshots on this host.
    """
    if remove is not None:
        print_result(client(context).call(ops.REMOVE_VOLUME, volume=remove), f"removed {remove}", as_json=as_json)
        return
    with progress_message("listing volumes"):
        answer = client(context).call(ops.VOLUMES, sizes=sizes)
    if as_json:
        print_json(answer)
        return
    from gary.cli.volumes.volumes_output import volumes_table

    show(volumes_table(answer))
    for runtime, reason in answer["failures"].items():
        print_stderr(f"cannot list the volumes of the {runtime} engine: {reason}")
    if failure := answer.get("stores_failure"):
        print_stderr(f"cannot list the replicated data: {failure}")
