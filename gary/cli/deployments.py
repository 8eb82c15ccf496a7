"""The commands about deployments: deploy, show, change, remove."""

from __future__ import annotations

import contextlib
import itertools
import os
import shlex
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import application, owners, telling_services_apart
from gary.cli.client import Client, brief_status
from gary.cli.exits import AgentUnreachable, BadInput, NotConverged, reports_errors
from gary.cli.options import App, AppInView, AsJson, Follow, client, example, split_replicas, split_source
from gary.cli.release import release
from gary.cli.remove import remove
from gary.cli.terminal import print_json, say, show, working, wrapped
from gary.errors import CommandError, ErrorCode

if TYPE_CHECKING:
    from gary.cli.client import Answer
    from gary.cli.output.log_prefixes import Prefixes

WAIT_TIMEOUT_S = 300.0
MAY_BE_DONE = "it may have been done all the same"

Detach = Annotated[bool, typer.Option("--detach", "-d", help="Do not wait for health, and for jobs.")]
Timeout = Annotated[
    float, typer.Option("--timeout", metavar="SECONDS", help="Wait at most this long for health, and for jobs.")
]


def add_to(app: typer.Typer) -> None:
    app.command(
        epilog=example(
            "gary deploy",
            "gary deploy app.yaml --dry-run",
            "gary deploy --no-build",
            "gary deploy app.yaml --name shop-test",
            "gary deploy -f compose.yaml -f production.yaml --profile metrics",
        )
    )(deploy)
    app.command(epilog=example("gary ps"))(ps)
    app.command(epilog=example("gary status shop", "gary status --watch"))(status)
    app.command(epilog=example("gary promises shop"))(promises)
    app.command(epilog=example("gary endpoints shop"))(endpoints)
    app.command(epilog=example("gary scale shop web=5 worker=2"))(scale)
    app.command(epilog=example("gary restart shop", "gary restart shop/web"))(restart)
    app.command(epilog=example("gary release shop/db/1", "gary release shop/db/1 --to node-3"))(release)
    app.command(epilog=example("gary remove shop"))(remove)
    app.command(
        epilog=example("gary logs shop/web -f", "gary logs shop/web/1 --tail 100", "gary logs shop/web --previous")
    )(logs)


@reports_errors
def deploy(
    context: typer.Context,
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="[FILE]",
            help="A Compose file; - is standard input. Default: those that docker compose would take here.",
            show_default=False,
        ),
    ] = None,
    files: Annotated[
        list[Path] | None,
        typer.Option("--file", "-f", metavar="FILE", help="A Compose file, laid over those before it; repeatable."),
    ] = None,
    profiles: Annotated[
        list[str] | None,
        typer.Option("--profile", metavar="PROFILE", help="Run the services of this profile, too; repeatable."),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Say what would change, and change nothing.")] = False,
    detach: Annotated[
        bool,
        typer.Option("--detach", "-d", help="End as soon as the deployment, its images and files are on enough nodes."),
    ] = False,
    build: Annotated[
        bool | None,
        typer.Option(
            "--build/--no-build",
            help="Build all that has 'build', or nothing. Default: all, unless its pull_policy says otherwise.",
            show_default=False,
        ),
    ] = None,
    name: Annotated[str | None, typer.Option(help="The deployment's name, instead of the file's.")] = None,
    env_files: Annotated[
        list[Path] | None,
        typer.Option("--env-file", metavar="FILE", help="Variables for the file, before those in .env; repeatable."),
    ] = None,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    replace: Annotated[
        bool, typer.Option("--replace", help="Update a deployment of this name even if it came from another file.")
    ] = False,
    no_way_back: Annotated[
        bool,
        typer.Option(
            "--no-way-back",
            help="Use what an older Gary does not know although the cluster's upgrade has not ended: "
            "the nodes that run this cannot go back.",
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Run a Compose file on the cluster, or update what runs.

    Secrets, configs and what is mounted from beside the file go along. GARY_FILES_MAX is the limit for one path
    (default: 1g).
    """
    from gary.cli.compose_files import Choice, chosen
    from gary.cli.images.local_artifacts import prepared
    from gary.cli.mounts.deploy_bundle import gathered
    from gary.cli.mounts.payload_spool import PayloadSpool
    from gary.spec import to_json

    choice = Choice(([file] if file else []) + (files or []), env_files or (), profiles or (), name)
    found = chosen(choice, client(context))
    body = {"dry_run": dry_run, "replace": replace}
    if no_way_back:
        body["no_way_back"] = True  # Left out otherwise: an agent that is not upgraded yet would refuse it.
    outcome = "nothing was to be changed" if dry_run else MAY_BE_DONE
    with contextlib.ExitStack() as temporary_files:
        artifacts, app = PayloadSpool(temporary_files), found.spec.name
        bundle = gathered(found, client(context), body, artifacts)
        cargo = prepared(found, client(context), artifacts, bundle.blobs, build=build, dry_run=dry_run)
        with working(f"asking the cluster to take on {app}"), _explaining_ctrl_c(outcome, app):
            answer = bundle.told(client(context).deploy({"spec": to_json(bundle.spec), **body}, cargo))
    _tell_changes(answer, as_json, dry_run=dry_run or bool(answer.get("waits_for")))
    if answer.get("waits_for"):
        _wait_for_upgrade(answer, detach=detach)
    elif not dry_run and not detach:
        flags = {"--replace": replace, "--build": build, "--no-build": build is False}
        again = shlex.join(["gary", "deploy", *choice.words(), *filter(flags.get, flags)])
        way = "To change it, mend the file" if answer.get("created") else "To go back, deploy the file as it was before"
        _wait(client(context), answer, timeout_s, as_json, f"{way}: {again}")
    else:
        if not dry_run:
            _wait_for_copies(client(context), answer, timeout_s)
        _warn_of_networks(answer)


@reports_errors
def ps(
    context: typer.Context,
    app: Annotated[
        str | None, typer.Argument(metavar="[APP]", help="Show this one, as 'gary status' does.", show_default=False)
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List the deployments of the cluster."""
    if app is not None:
        status(context, app, as_json=as_json)
        return
    answer = client(context).call("ps")
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.ps import ps_table

    show(ps_table(answer))
    if unanswered := answer.get("unanswered"):
        say(f"{len(unanswered)} more: no node that holds them answered in time")
    if withheld := answer.get("withheld"):
        say(f"{len(withheld)} more {'deployment is' if len(withheld) == 1 else 'deployments are'} not yours to see")


@reports_errors
def status(
    context: typer.Context,
    app: AppInView = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Show it anew when it changes, until Ctrl-C.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show a deployment's slots, and what is missing and why."""
    agent = client(context)
    name = application(agent, app)

    def ask() -> Answer:
        with telling_services_apart(agent, name, "gary status APP"):
            return agent.call("status", app=name) if as_json else brief_status(agent, name)

    if watch:
        from gary.cli import watching

        watching.watch(watching.statuses(ask), as_json=as_json)
        return
    answer = ask()
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.status import status_page

    show(status_page(answer))
    _warn_of_networks(answer)
    if answer.get("upgrade_has_ended") is False:
        say("the cluster's upgrade has not ended: gary upgrade")


@reports_errors
def promises(context: typer.Context, app: AppInView = None, as_json: AsJson = False) -> None:
    """Show who promises what, and what others say about it."""
    with working("asking the members"):
        answer = _ask_about(client(context), "promises", app)
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.promises import promises_table

    show(promises_table(answer))


@reports_errors
def endpoints(context: typer.Context, app: AppInView = None, as_json: AsJson = False) -> None:
    """List where a deployment's ports can be reached now, and what its names stand for."""
    answer = _ask_about(client(context), "endpoints", app)
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.endpoints import endpoints_table

    show(endpoints_table(answer))


@reports_errors
def scale(
    context: typer.Context,
    app: App,
    services: Annotated[list[str], typer.Argument(metavar="SERVICE=N…", help="How many replicas each service has.")],
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Change how many replicas services have."""
    replicas = split_replicas(services)
    with working(f"scaling {app}"), _explaining_ctrl_c(MAY_BE_DONE, app):
        answer = client(context).call("scale", app=app.lower(), services=replicas)
    _tell_changes(answer, as_json, dry_run=False)
    if not detach:
        before = [f"{name}={count}" for name, count in answer.get("replicas_before", {}).items() if name in replicas]
        rollback_plan = f"To go back: gary scale {app} {' '.join(before)}" if before else ""
        _wait(client(context), answer, timeout_s, as_json, rollback_plan)


@reports_errors
def restart(
    context: typer.Context,
    what: Annotated[str, typer.Argument(metavar="APP[/SERVICE]", help="An application, or one of its services.")],
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Replace containers by new ones, one replica of each service at a time.

    As in an update, a replica waits until the one before it is healthy. Different services restart at the same time. A
    job that has finished runs again only if it is named.
    """
    app, service, index = split_source(what)
    agent, app = client(context), app.lower()
    if index is not None:
        raise BadInput(
            "a single replica cannot be restarted", hint=f"all of them, in turn: gary restart {app}/{service}"
        )
    with (
        working(f"restarting {what}"),
        _explaining_ctrl_c(MAY_BE_DONE, app),
        telling_services_apart(agent, app, f"gary restart APP/{app}"),
    ):
        answer = agent.call("restart", app=app, service=service)
    _tell_changes(answer, as_json, dry_run=False)
    if not detach:
        _wait(agent, answer, timeout_s, as_json, "")


@reports_errors
def logs(
    context: typer.Context,
    source: Annotated[
        str | None,
        typer.Argument(
            metavar="[APP[/SERVICE[/INDEX]]]",
            help="Whose output. APP may be left out if only one can be meant.",
            show_default=False,
        ),
    ] = None,
    follow: Follow = False,
    tail: Annotated[
        int | None, typer.Option(min=0, metavar="N", help="Only the last N lines of each container. Default: all.")
    ] = None,
    previous: Annotated[
        bool,
        typer.Option("--previous", "-p", help="The last lines of the containers that failed last, even if removed."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Print what the containers wrote, wherever they run."""
    from gary.cli.output.log_prefixes import Prefixes

    agent = client(context)
    prefixes = Prefixes(coloured=sys.stdout.isatty() and not os.environ.get("NO_COLOR"))
    if previous and follow:
        raise BadInput("cannot follow previous output: it is complete", hint="leave out --follow or --previous")
    if previous:
        _print_previous(agent, application(agent, source), tail, prefixes, as_json=as_json)
        return
    for item in _log_items(agent, application(agent, source), follow=follow, tail=tail):
        if as_json:
            print_json(item)
        elif "lost" in item:
            say(f"({item['lost']} lines were lost on the way)")
        else:
            print(f"{prefixes.of(str(item.get('slot', '')))}{item.get('line', '')}", flush=True)


def _print_previous(agent: Client, source: str, tail: int | None, prefixes: Prefixes, *, as_json: bool) -> None:
    """The lines go to stdout. What failed when and why goes to stderr."""
    from gary.cli import failures

    found = failures.previous(_log_items(agent, source, tail=tail, previous=True), source, say)
    for failure in found:
        say(failures.heading(failure))
        for line in failures.lines(failure):
            if as_json:
                print_json(line)
            else:
                print(prefixes.of(failures.printable(line["slot"])) + failures.text(line), flush=True)


def _log_items(agent: Client, source: str, **how: object) -> Iterator[Answer]:
    """If ``source`` begins with no application but with a service that only one has, that one is meant."""
    app, service, index = split_source(source)
    items = agent.stream("logs", app=app, service=service, index=index, **how)
    with telling_services_apart(agent, app, f"gary logs APP/{app}"):
        try:
            yield from itertools.islice(items, 1)
        except CommandError as error:
            found = owners(agent, app) if error.code is ErrorCode.NOT_FOUND and index is None else []
            if len(found) != 1:
                raise
            items = agent.stream("logs", app=found[0], service=app, index=service, **how)
    yield from items


def _ask_about(agent: Client, operation: str, app: str | None) -> Answer:
    name = application(agent, app)
    with telling_services_apart(agent, name, f"gary {operation} APP"):
        return agent.call(operation, app=name)


def _tell_changes(answer: Answer, as_json: bool, *, dry_run: bool) -> None:
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.deploy_plan import change_lines, warning_lines

    lines = change_lines(answer)
    name = answer.get("name")
    verb = "would be " if dry_run else ""
    outcome = f"{verb}{'created' if answer.get('created') else 'changed'}"
    print(f"{name}: {outcome if lines else 'nothing to change'}")
    for line in lines:
        print(f"  {line}")
    for note in answer.get("notes", ()):
        say(wrapped(f"note: {note}"))
    if not lines:
        return
    for warning in warning_lines(answer):
        say(wrapped(warning))
    if not dry_run and (durable_on := answer.get("durable_on")):
        say(f"durable on {', '.join(map(str, durable_on))}")


def _warn_of_networks(answer: Answer) -> None:
    from gary.cli.output.networks import network_warnings

    for line in network_warnings(answer):
        say(line)


@contextlib.contextmanager
def _explaining_ctrl_c(what: str, app: str) -> Iterator[None]:
    """If Ctrl-C ends the body, say ``what`` becomes of ``app``."""
    try:
        yield
    except KeyboardInterrupt:
        say(f"{what}: gary status {app}")
        raise


def _wait_for_upgrade(answer: Answer, *, detach: bool) -> None:
    """The spec waits until other nodes are upgraded. Say so, and raise ``NotConverged`` unless ``detach``."""
    nodes, needs = (", ".join(map(str, answer.get(key, ()))) for key in ("waits_for", "needs"))
    name = answer.get("name")
    message = f"{name}: this waits for the upgrade of {nodes}: no Gary there can read {needs} yet"
    if not detach:
        raise NotConverged(f"{message}.\nUntil then {name} runs on as it is: gary status {name}")
    say(message)


def _wait_for_copies(client: Client, answer: Answer, timeout_s: float) -> None:
    from gary.cli.images.replication_wait import wait_for_copies

    if answer.get("has_large_files") or any(image.get("origin") != "public" for image in answer.get("images", ())):
        with _explaining_ctrl_c("the deployment goes on", str(answer.get("name"))):
            wait_for_copies(client, answer, timeout_s)


def _wait(client: Client, answer: Answer, timeout_s: float, as_json: bool, rollback_plan: str) -> None:
    from gary.cli.progress import wait_until_whole

    started, name = time.monotonic(), str(answer.get("name"))
    with _explaining_ctrl_c("the deployment goes on", name):
        status = wait_until_whole(
            client, name, answer.get("generation"), timeout_s, stamp=answer.get("stamp"), rollback_plan=rollback_plan
        )
    _wait_for_copies(client, answer, timeout_s - (time.monotonic() - started))
    _warn_of_networks(status)
    healthy = sum(int(service.get("healthy", 0)) for service in status.get("services", ()))
    completed = sum(slot.get("job") == "completed" for slot in status.get("slots", ()))
    counts = f"{healthy - completed} healthy" + (f", {completed} completed" if completed else "")
    if not as_json:
        print(f"{name}: whole, {counts} after {time.monotonic() - started:.1f} s")
        _tell_addresses(client, name, status)


def _tell_addresses(client: Client, app: str, status: Answer) -> None:
    from gary.cli.output.deploy_progress import address_lines

    has_ports = any(slot.get("ports") for slot in status.get("slots", ()))
    try:
        found = client.call("endpoints", app=app) if has_ports else {}
    except (CommandError, AgentUnreachable) as error:
        say(f"its addresses are not known ({error.message}): gary endpoints {app}")
        return
    for line in address_lines(status, found):
        print(f"  {line}")
