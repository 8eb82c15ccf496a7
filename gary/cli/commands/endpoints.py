"""``gary endpoints``: list an application's published ports and DNS names."""

from __future__ import annotations

import typer

from gary.cli.application_names import query_application
from gary.cli.exit_codes import reports_errors
from gary.cli.options import AsJson, OptionalApp, client, example
from gary.cli.terminal import print_json, show


def add_to(app: typer.Typer) -> None:
    app.command(epilog=example("gary endpoints shop"))(endpoints)


@reports_errors
def endpoints(context: typer.Context, app: OptionalApp = None, as_json: AsJson = False) -> None:
    """List an application's published ports and DNS names.

    Only the ports of healthy replicas are listed. A SLOT is one replica, such as web/1.
    """
    answer = query_application(client(context), "endpoints", app)
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.endpoints import endpoints_table

    show(endpoints_table(answer))
