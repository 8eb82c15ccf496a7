"""``gary export-data``: put the replicated data of a removed application back into ordinary volumes and paths."""

from typing import Annotated

import typer

from gary.cli.connection.streamed_result import final_result
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_stderr, print_stdout, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary export-data shop", "gary export-data shop --from node-2")
def export_data(
    context: typer.Context,
    app: Annotated[str, typer.Argument(metavar="APP", help="Name of the removed application.")],
    hosts: Annotated[
        list[str] | None,
        typer.Option(
            "--from",
            metavar="NODE",
            help="Use this node's copy if the newest cannot be reached, although it may lack writes. Repeatable.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Put a removed application's data back where Docker Compose expects it.

    Replicated data is in Gary's own storage. This command copies it into ordinary volumes and paths, on the host that
    ran the services last. It then lists all data of the application, and says where to run 'docker compose up'.

    Data that is already in such a volume or path is renamed to NAME.before-DATE-ID. Nothing is written while a running
    container uses it. It is safe to run the command again, and a later 'gary deploy' continues with the exported data.
    """
    from gary.cli.replication.export_data_output import data_table, next_steps

    try:
        with progress_message(f"looking for the data of {app}"):
            items = client(context).stream(ops.EXPORT_DATA, application=app, **{"from": hosts})
            result = final_result(
                items, lambda item: item if "data" in item else None, "the data was exported", as_json=as_json
            )
    except KeyboardInterrupt:
        print_stderr("interrupted; the export may be incomplete, so run the command again before you use the data")
        raise
    if not as_json:
        show(data_table(result))
        print_stdout(*next_steps(app, result))
        for warning in result["warnings"]:
            print_stderr(f"warning: {warning}")
