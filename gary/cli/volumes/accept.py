"""``gary accept``: let a replica continue with the data that it has now, or with too little memory."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, client, split_slot
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stdout, progress_message
from gary.protocol import operations as ops


@subcommand("gary accept shop/cache/1", "gary accept shop/db/1 --empty", "gary accept shop/web/1 --low-memory")
def accept(
    context: typer.Context,
    slot: Annotated[str, typer.Argument(metavar="APP/SERVICE/INDEX", help="Replica, such as shop/db/1.")],
    empty: Annotated[
        bool, typer.Option("--empty", help="Also let the replica start WITHOUT the data that is missing.")
    ] = False,
    low_memory: Annotated[
        bool, typer.Option("--low-memory", help="Instead, let it move once to a host with too little free memory.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Accept that a replica's data has changed or is gone.

    This ends the problem that 'gary status' reports when a replica's directory was replaced, or when it has started on
    another host without its anonymous volumes. Nothing is deleted. It also lets a replica with only loopback ports or
    with host-gateway stay on the host to which it has failed over.

    A replica whose data is missing waits, and starts by itself when the data is back. If the data is lost for good,
    use 'gary restore', or add --empty. The replica keeps its other volumes.

    A replica also waits if the memory that it was using would exhaust every other host. With --low-memory it starts
    anyway, and the kernel may kill it or other containers there.
    """
    app, name = split_slot(slot)
    with progress_message("recording the decision" if low_memory else "looking at the data"):
        answer = client(context).call(ops.ACCEPT, app=app, slot=name, empty=empty, low_memory=low_memory)
    if as_json:
        print_json(answer)
        return
    for each in answer["accepted"]:
        print_stdout(f"accepted on {answer['node_name']}: {each['cause']}")
    if not answer["accepted"]:
        print_stdout(f"{app}/{answer['slot']} has no problem with its data on {answer['node_name']}")
