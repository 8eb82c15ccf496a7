"""``gary stats``: show the CPU and memory usage of replicas and hosts, live or once."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import hint_if_service_name, is_application
from gary.cli.connection.client import Client, brief_status
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client, split_source
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, show
from gary.core.commands.node_names import listed
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import ApplicationStats, StatsOutput

APPLICATIONS_AT_ONCE = 32
INTERVAL_S = 1.0
"""The minimum time between two requests. A measurement itself takes that long."""


@subcommand("gary stats", "gary stats shop/web", "gary stats shop --no-stream --json")
def stats(
    context: typer.Context,
    source: Annotated[
        str | None,
        typer.Argument(
            metavar="[APP[/SERVICE]]",
            help="Application or service to show, with its hosts. Default: all applications and all hosts.",
        ),
    ] = None,
    no_stream: Annotated[bool, typer.Option("--no-stream", help="Print one measurement and exit.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show the CPU and memory usage of replicas and hosts, until Ctrl-C.

    For a replica, 100% CPU is one full CPU, as in 'docker stats'. For a host, it is all of its CPUs. A host's figures
    include everything that runs there. If it has a cgroup limit, as in LXC, that is its total.

    A replica's memory is counted as in 'docker stats', or as PSS for a plain process and without a memory cgroup.
    """
    from gary.cli.output import live
    from gary.cli.status.stats_output import stats_page

    agent = client(context)
    measure = partial(_of_cluster, agent) if source is None else _of_source(agent, source.lower())
    if not no_stream:
        live.watch(live.polled(measure, INTERVAL_S), stats_page, as_json=as_json)
    elif as_json:
        print_json(measure())
    else:
        show(stats_page(measure()))


def _of_source(agent: Client, source: str) -> Callable[[], "StatsOutput"]:
    app, service, index = split_source(source)
    if index is not None:
        raise BadInput(f"invalid name {source!r}: expected APP or APP/SERVICE")
    with hint_if_service_name(agent, app, lambda found: shell_command("gary stats {}/{}", found, app)):
        services = [row["name"] for row in brief_status(agent, app)["services"]]
    if service is not None and service not in services:
        hint = f"the services of {app} are {listed(services)}"
        raise CommandError(ErrorCode.NOT_FOUND, f"no such service {service!r}", hint)

    def measure() -> "StatsOutput":
        answer = agent.call(ops.STATS, app=app)
        replicas = [row for row in answer["replicas"] if service in (None, row["service"])]
        hosts = [row for row in answer["hosts"] if any(row["node"] == one["node"] for one in replicas)]
        application: ApplicationStats = {"name": app, "replicas": replicas, "unavailable": None}
        return {"at": time.time(), "applications": [application], "hosts": hosts, "unanswered": [], "withheld": []}

    return measure


def _of_cluster(agent: Client) -> "StatsOutput":
    listing = agent.call(ops.PS)
    names = [row["name"] for row in listing["deployments"] if is_application(row)]
    with ThreadPoolExecutor(1 + APPLICATIONS_AT_ONCE) as pool:
        hosts = pool.submit(agent.call, ops.HOST_STATS)
        applications = list(pool.map(partial(_of_application, agent), names))
    return {
        "at": time.time(),
        "applications": applications,
        "hosts": hosts.result()["hosts"],
        "unanswered": listing["unanswered"],
        "withheld": listing.get("withheld", []),
    }


def _of_application(agent: Client, name: str) -> "ApplicationStats":
    try:
        return {"name": name, "replicas": agent.call(ops.STATS, app=name)["replicas"], "unavailable": None}
    except CommandError as error:
        return {"name": name, "replicas": [], "unavailable": error.message}
