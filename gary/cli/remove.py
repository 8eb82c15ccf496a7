"""``gary remove``: remove a deployment, and follow its containers as they stop."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.client import Client
from gary.cli.exits import reports_errors
from gary.cli.options import App, AsJson, client
from gary.cli.terminal import print_json, say, working
from gary.errors import CommandError, ErrorCode

if TYPE_CHECKING:
    from gary.cli.client import Answer

WAIT_TIMEOUT_S = 300.0
LOOK_AGAIN_S = 0.2
QUIET_S = 1.0
"""A removal that ends within this time shows no progress."""


@reports_errors
def remove(
    context: typer.Context,
    app: App,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Do not wait for the containers to exit.")] = False,
    timeout_s: Annotated[
        float, typer.Option("--timeout", metavar="SECONDS", help="Wait at most this long for the containers to exit.")
    ] = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Stop a deployment everywhere. Named volumes stay.

    A service is stopped after those that depend on it have exited.
    """
    agent = client(context)
    with working(f"removing {app}"):
        answer = agent.call("remove", app=app)
    if not detach:
        try:
            _follow(agent, app, timeout_s)
        except KeyboardInterrupt:
            say(f"{app} is removed, and its containers go on stopping")
            raise
    if as_json:
        print_json(answer)
    else:
        print(f"removed {answer.get('removed', app)}")


def _follow(agent: Client, app: str, timeout_s: float) -> None:
    began_s, said = time.monotonic(), ""
    while progress := _progress(_holders(agent, app)):
        waited_s = time.monotonic() - began_s
        if waited_s >= timeout_s:
            say(f"stopped waiting after {timeout_s:g} s; the removal goes on: {progress}")
            return
        if progress != said and waited_s >= QUIET_S:
            say(said := progress)
        time.sleep(LOOK_AGAIN_S)


def _holders(agent: Client, app: str) -> Answer:
    """Empty if only unreachable nodes hold the deployment: they stop its containers when they are back."""
    try:
        return agent.call("holders", app=app)
    except CommandError as error:
        if error.code is not ErrorCode.UNAVAILABLE:
            raise
        return {}


def _progress(holders: Answer) -> str:
    """Empty: nothing is left to wait for. Only a member knows the services; other nodes know who still stops some."""
    if "removal" not in holders:
        nodes = sorted(str(holder["name"]) for holder in holders.get("holders", ()))
        return f"stopping containers on {', '.join(nodes)}" if nodes else ""
    stopping = ", ".join(one["service"] for one in holders["removal"] if not one["waits_for"])
    waiting = ", ".join(one["service"] for one in holders["removal"] if one["waits_for"])
    return f"stopping {stopping or 'the last containers'}" + (f"; then {waiting}" if waiting else "")
