"""Arguments and options that several commands share, their parsers, and the creation of the agent client."""

from __future__ import annotations

from typing import Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.output.slot_labels import SlotLabels
from gary.cli.terminal import renaming_slots
from gary.model.identity import normalized_name
from gary.protocol import operations as ops

CHOICE = "gary.choice"
"""The key of the command's ``AgentChoice`` in ``Context.meta``."""
CLIENT = "gary.client"
"""The key of its ``Client``, if it has one."""

MoveData = Annotated[
    bool, typer.Option("--move-data", help="Also move the stateful replicas, with their data, as 'gary move' does.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
App = Annotated[str, typer.Argument(metavar="APP", help="Name of the deployed application.")]
OptionalApp = Annotated[
    str | None,
    typer.Argument(metavar="[APP]", help="Name of the deployed application. Optional if there is only one."),
]
Replica = Annotated[
    str, typer.Argument(metavar="APP/SERVICE[/INDEX]", help="Replica to use. Default INDEX: the first healthy one.")
]
ReplicatedService = Annotated[
    str, typer.Argument(metavar="APP/SERVICE[/INDEX]", help="Service or replica with replicated data, such as shop/db.")
]
Verbose = Annotated[bool, typer.Option("--verbose", "-v", help="Show all details.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not prompt for confirmation.")]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Keep printing new output until Ctrl-C.")]


def client(context: typer.Context) -> Client:
    """Return the command's client. From now on, the command's output shows global slots by node name.

    All calls return the same client, so a command logs in to another host only once.
    """
    if CLIENT not in context.meta:
        opened = context.meta[CLIENT] = context.meta[CHOICE].open(context.find_root().call_on_close)
        context.with_resource(renaming_slots(SlotLabels(lambda: opened.call(ops.NODES)).rename))
    agent: Client = context.meta[CLIENT]
    return agent


def split_slot(text: str) -> tuple[str, str]:
    """Split ``APP/SERVICE/INDEX`` into the application name and the slot, such as ``shop`` and ``web/1``."""
    app, slash, slot = text.partition("/")
    if not app or not slash or slot.count("/") != 1 or slot.startswith("/") or slot.endswith("/"):
        raise BadInput(f"invalid replica {text!r}: expected APP/SERVICE/INDEX, such as shop/web/1")
    return app, normalized_name(slot)


def split_source(text: str) -> tuple[str, str | None, str | None]:
    """Split ``APP``, ``APP/SERVICE`` or ``APP/SERVICE/INDEX`` into three parts. A missing part is None."""
    parts = text.split("/")
    if not 1 <= len(parts) <= 3 or not all(parts):
        raise BadInput(f"invalid name {text!r}: expected APP, APP/SERVICE or APP/SERVICE/INDEX")
    app, service, index = (*parts, None, None)[:3]
    assert app is not None
    return app, service and normalized_name(service), index


def split_service(text: str) -> tuple[str, str]:
    """Split ``APP/SERVICE`` or ``APP/SERVICE/INDEX`` into the application name and the rest."""
    app, service, index = split_source(text)
    if service is None:
        raise BadInput(f"invalid name {text!r}: expected APP/SERVICE or APP/SERVICE/INDEX, such as shop/db")
    return app, service if index is None else f"{service}/{index}"


def split_replicas(texts: list[str]) -> dict[str, int]:
    """Parse ``SERVICE=N`` arguments into a mapping from service name to replica count."""
    replicas: dict[str, int] = {}
    for text in texts:
        service, equals, count = text.partition("=")
        if not service or not equals or not (count.isascii() and count.isdigit() and len(count) < 7):
            raise BadInput(f"invalid replica count {text!r}: expected SERVICE=N, such as web=3")
        service = normalized_name(service)
        if service in replicas:
            raise BadInput(f"service {service!r} is specified more than once")
        replicas[service] = int(count)
    return replicas
