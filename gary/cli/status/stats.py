"""``gary stats``: show the CPU and memory usage of replicas and hosts, live, once or in the past."""

import time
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
from gary.cli.times import parse_window
from gary.core.commands.node_names import listed
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import ApplicationStats, StatsOutput

APPLICATIONS_AT_ONCE = 32
INTERVAL_S = 1.0
"""The minimum time between two requests. A measurement itself takes that long."""


@subcommand("gary stats", "gary stats shop/web", "gary stats shop --since 12h", "gary stats shop --no-stream --json")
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
    since: Annotated[
        str | None, typer.Option(metavar="TIME", help="Show the usage from this time on, at most a week ago, and exit.")
    ] = None,
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="Show the usage up to this time. Without --since, for an hour.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show the CPU and memory usage of replicas and hosts, until Ctrl-C.

    For a replica, 100% CPU is one full CPU, as in 'docker stats'. For a host, it is all of its CPUs. A host's figures
    include everything that runs there. If it has a cgroup limit, as in LXC, that is its total.

    A replica's memory is counted as in 'docker stats', or as PSS for a plain process and without a memory cgroup.

    For --since, each host keeps a sample of each minute: the mean CPU usage, and the memory and the disk at the
    minute's end. So a shorter peak of memory may not show. TIME is as in 'gary logs'. PEAK AT is local time, and exact
    to the minute for a period of up to six hours. A full bar is 100%, or for a replica's memory its peak.
    """
    from gary.cli.output import live
    from gary.cli.status.stats_output import stats_page

    window, agent = parse_window(since, until), client(context)
    selected = None if source is None else _selected(agent, source.lower())
    if window:
        _show_past(agent, selected, window, as_json=as_json)
        return
    measure = partial(_of_cluster, agent) if selected is None else partial(_of_source, agent, *selected)
    if not no_stream:
        live.watch(live.polled(measure, INTERVAL_S), stats_page, as_json=as_json)
    elif as_json:
        print_json(measure())
    else:
        show(stats_page(measure()))


def _show_past(
    agent: Client, selected: tuple[str, str | None] | None, window: dict[str, float], *, as_json: bool
) -> None:
    from gary.cli.status import past_usage
    from gary.cli.status.past_usage_output import past_usage_page

    answer = past_usage.of_application(agent, *selected, window) if selected else past_usage.of_cluster(agent, window)
    if as_json:
        print_json(answer)
    else:
        show(past_usage_page(answer))


def _selected(agent: Client, source: str) -> tuple[str, str | None]:
    """Return the application and the service that ``source`` names."""
    app, service, index = split_source(source)
    if index is not None:
        raise BadInput(f"invalid name {source!r}: expected APP or APP/SERVICE")
    with hint_if_service_name(agent, app, lambda found: shell_command("gary stats {}/{}", found, app)):
        services = [row["name"] for row in brief_status(agent, app)["services"]]
    if service is not None and service not in services:
        hint = f"the services of {app} are {listed(services)}"
        raise CommandError(ErrorCode.NOT_FOUND, f"no such service {service!r}", hint)
    return app, service


def _of_source(agent: Client, app: str, service: str | None) -> "StatsOutput":
    answer = agent.call(ops.STATS, app=app)
    replicas = [row for row in answer["replicas"] if service in (None, row["service"])]
    hosts = [row for row in answer["hosts"] if any(row["node"] == one["node"] for one in replicas)]
    application: ApplicationStats = {"name": app, "replicas": replicas, "unavailable": None}
    return {"at": time.time(), "applications": [application], "hosts": hosts, "unanswered": [], "withheld": []}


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
