"""``gary port-forward``: make TCP ports of a replica's container reachable on this machine's loopback."""

import re
from contextlib import ExitStack
from typing import Annotated

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.options import Replica, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_stderr, print_stdout


@subcommand("gary port-forward shop/db 5432", "gary port-forward shop/web/2 8080:80 :9090")
def port_forward(
    context: typer.Context,
    replica: Replica,
    ports: Annotated[
        list[str],
        typer.Argument(
            metavar="[LOCAL:]REMOTE...",
            help="The container's TCP port, which need not be published. :REMOTE picks a free local port.",
        ),
    ],
) -> None:
    """Forward local ports on loopback to a running container, until Ctrl-C."""
    from gary.cli.containers.container_streams import request_target, stream_errors
    from gary.transfer.base import StreamKind
    from gary.transfer.containers.ports import Forwarder, listen

    pairs = [_split_ports(text) for text in ports]
    with ExitStack() as stack:
        bound = [([stack.enter_context(one) for one in listen(local)], remote) for local, remote in pairs]
        target = request_target(client(context), replica, StreamKind.FORWARD)
        with stream_errors("forward ports to", target), target.connect() as channel:
            channel.receive()  # The worker is ready.
            forwarder = Forwarder(target, print_stderr)
            for listeners, remote in bound:
                for listener in listeners:
                    forwarder.start(listener, remote)
                print_stdout(f"forwarding 127.0.0.1:{listeners[0].getsockname()[1]} to port {remote} of {target.name}")
            while True:
                channel.receive()  # Only the error that ends the stream follows.


def _split_ports(text: str) -> tuple[int, int]:
    """Return the local port, which is 0 for any, and the container's port."""
    if matched := re.fullmatch(r"(?:([0-9]{0,5}):)?([0-9]{1,5})(?:/tcp)?", text):
        remote = int(matched[2])
        local = remote if matched[1] is None else int(matched[1] or 0)
        if remote and max(local, remote) <= 65535:
            return local, remote
    raise BadInput(f"invalid port {text!r}: expected REMOTE or LOCAL:REMOTE, with TCP ports between 1 and 65535")
