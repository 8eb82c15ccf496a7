"""``gary dashboard``: serve a read-only web page about the cluster on this machine's loopback."""

import threading
from typing import Annotated

import typer

from gary.cli.options import CHOICE, AsJson
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, print_stdout


@subcommand("gary dashboard", "gary -H ssh://node-1,ssh://node-2 dashboard --port 8090")
def dashboard(
    context: typer.Context,
    port: Annotated[
        int,
        typer.Option("--port", min=0, max=65535, metavar="PORT", help="Default: any free one.", show_default=False),
    ] = 0,
    as_json: AsJson = False,
) -> None:
    """Show the cluster in a browser, until Ctrl-C.

    The page changes nothing, and shows what your operator key may see. Anyone on this machine who knows its address can
    read it. With several hosts in --host, it uses the next one when one stops responding.
    """
    from gary.cli.dashboard.feeds import RESPONSE_TIMEOUT_S, Agents
    from gary.cli.dashboard.server import serving

    clients, first = context.meta[CHOICE].open_each(context.find_root().call_on_close, RESPONSE_TIMEOUT_S)
    with serving(Agents(clients, first), port) as url:
        if as_json:
            print_json({"url": url})
        else:
            print_stdout(url)
            print_stderr("Open this address in a browser. Press Ctrl-C to stop.")
        threading.Event().wait()
