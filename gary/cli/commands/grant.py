"""``gary grant``: grant or revoke another user's access to an application, or grant access to the cluster."""

from typing import Annotated

import typer

from gary import operations as ops
from gary.cli.exit_codes import BadInput, reports_errors
from gary.cli.options import AsJson, client, example
from gary.cli.terminal import print_json, print_stdout, progress_message


def add_to(app: typer.Typer) -> None:
    app.command(
        epilog=example(
            "gary grant shop 5f1c…:9a04…",
            "gary grant shop 5f1c…:9a04…:77e2… --with-shared",
            "gary grant shop 5f1c… --revoke",
            "gary grant --cluster 5f1c…",
        )
    )(grant)


@reports_errors
def grant(
    context: typer.Context,
    app: Annotated[
        str | None, typer.Argument(metavar="[APP]", help="Name of the deployed application.", show_default=False)
    ] = None,
    operator: Annotated[
        str | None,
        typer.Argument(
            metavar="[KEY]", help="Credential that the other user gets from 'gary key APP'.", show_default=False
        ),
    ] = None,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="Revoke access instead. The key without its watchword is enough.")
    ] = False,
    with_shared: Annotated[
        bool,
        typer.Option(
            "--with-shared",
            help=(
                "Include the external secrets and shared networks that the application uses now. With --revoke, the "
                "key keeps those that another of its applications uses."
            ),
        ),
    ] = False,
    cluster: Annotated[
        str | None,
        typer.Option(
            metavar="KEY",
            help=(
                "Allow this key, as printed by 'gary key', to run 'gary drain', 'gary expel' and 'gary rotate' through "
                "any node. This cannot be revoked."
            ),
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Give another user access to an application or the cluster.

    Run it on a node that stores the application, or anywhere with a key that has access. A user who lacks access gets
    the complete command in the error message.

    To deploy an application, a user also needs access to its external secrets and shared networks. That includes the
    right to read and change them, also where other applications use them.
    """
    from gary.cli.shared_grants import change_access
    from gary.core.client.shared_access import without_seed

    if cluster is not None:
        if app or operator or revoke:
            raise BadInput("--cluster cannot be combined with APP, KEY or --revoke; cluster access cannot be revoked")
        if with_shared:
            raise BadInput("--cluster cannot be combined with --with-shared, which applies to an application")
        with progress_message("granting access to the cluster"):
            answer = client(context).call(ops.ADMIT, key=cluster)
        subject = "the cluster"
    elif app and operator and with_shared:
        change_access(client(context), app, operator, revoke=revoke, as_json=as_json)
        return
    elif app and operator:
        with progress_message(f"updating access to {app}"):
            answer = client(context).call(ops.GRANT, app=app, operator=without_seed(operator), revoke=revoke)
        subject = app
    else:
        raise BadInput("an application and a key are required: gary grant APP KEY")
    if as_json:
        print_json(answer)
    elif answer.get("granted", True):
        print_stdout(f"{answer.get('operator') or answer.get('admitted')} now has access to {subject}")
    else:
        print_stdout(f"{answer.get('operator')} no longer has access to {subject}")
