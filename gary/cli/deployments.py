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
MAY_BE_DONE = "interrupted; the change may have been applied anyway"

Detach = Annotated[
    bool, typer.Option("--detach", "-d", help="Do not wait for containers to become healthy or for jobs to finish.")
]
Timeout = Annotated[
    float,
    typer.Option(
        "--timeout", metavar="SECONDS", help="Maximum time to wait for containers to become healthy and jobs to finish."
    ),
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
            help="Compose file, or - for standard input. Default: the files that docker compose would use.",
            show_default=False,
        ),
    ] = None,
    files: Annotated[
        list[Path] | None,
        typer.Option(
            "--file", "-f", metavar="FILE", help="Compose file that is merged over the previous ones; repeatable."
        ),
    ] = None,
    profiles: Annotated[
        list[str] | None,
        typer.Option("--profile", metavar="PROFILE", help="Also run the services of this Compose profile; repeatable."),
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would change without changing anything.")
    ] = False,
    detach: Annotated[
        bool,
        typer.Option(
            "--detach",
            "-d",
            help=(
                "Exit as soon as the deployment, its images and its files are stored on enough nodes, without "
                "waiting for healthy containers."
            ),
        ),
    ] = False,
    build: Annotated[
        bool | None,
        typer.Option(
            "--build/--no-build",
            help=(
                "Build the images of all services that have 'build', or of none. Default: build them unless "
                "pull_policy says otherwise."
            ),
            show_default=False,
        ),
    ] = None,
    name: Annotated[str | None, typer.Option(help="Application name. Overrides the name in the Compose file.")] = None,
    env_files: Annotated[
        list[Path] | None,
        typer.Option(
            "--env-file",
            metavar="FILE",
            help="File with variables for interpolation, which take precedence over .env; repeatable.",
        ),
    ] = None,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    replace: Annotated[
        bool,
        typer.Option(
            "--replace", help="Update the deployment with this name even if it was deployed from a different file."
        ),
    ] = False,
    no_way_back: Annotated[
        bool,
        typer.Option(
            "--no-way-back",
            help=(
                "Use features of the new Gary version before 'gary upgrade --finish'. The nodes that run this "
                "application can then no longer be downgraded."
            ),
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Deploy or update an application from a Compose file.

    Builds images if necessary, starts the containers on the cluster's nodes, and waits until they are healthy. Secrets,
    configs and bind mounts with a relative path are uploaded to the nodes. GARY_FILES_MAX sets the upload size limit
    for each path (default: 1g).

    On success the state is 'whole': all replicas are healthy and up to date. See 'gary status --help' for the other
    states.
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
        body["no_way_back"] = True  # Sent only if set, because older agents reject the field.
    outcome = "interrupted; the dry run changed nothing" if dry_run else MAY_BE_DONE
    with contextlib.ExitStack() as temporary_files:
        artifacts, app = PayloadSpool(temporary_files), found.spec.name
        bundle = gathered(found, client(context), body, artifacts)
        local_artifacts = prepared(found, client(context), artifacts, bundle.blobs, build=build, dry_run=dry_run)
        with working(f"deploying {app}"), _explaining_ctrl_c(outcome, app):
            answer = bundle.told(client(context).deploy({"spec": to_json(bundle.spec), **body}, local_artifacts))
    _tell_changes(answer, as_json, dry_run=dry_run or bool(answer.get("waits_for")))
    if answer.get("waits_for"):
        _wait_for_upgrade(answer, detach=detach)
    elif not dry_run and not detach:
        flags = {"--replace": replace, "--build": build, "--no-build": build is False}
        redeploy = shlex.join(["gary", "deploy", *choice.arguments(), *filter(flags.get, flags)])
        advice = (
            "To retry, fix the file and run"
            if answer.get("created")
            else "To roll back, restore the previous file and run"
        )
        _wait(client(context), answer, timeout_s, as_json, f"{advice}: {redeploy}")
    else:
        if not dry_run:
            _wait_for_copies(client(context), answer, timeout_s)
        _warn_of_networks(answer)


@reports_errors
def ps(
    context: typer.Context,
    app: Annotated[
        str | None,
        typer.Argument(
            metavar="[APP]", help="Show this application in detail, like 'gary status'.", show_default=False
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List the deployed applications.

    HEALTHY counts healthy and desired replicas. MEMBERS are the nodes that store the deployment. STATE is one of:

      \b
      whole       all replicas are healthy and up to date
      converging  replicas are starting, updating or stopping
      degraded    a replica is failing or has no node
    """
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
        say(f"{len(unanswered)} more not shown: their nodes did not respond in time")
    if withheld := answer.get("withheld"):
        say(
            f"{len(withheld)} more {'deployment is' if len(withheld) == 1 else 'deployments are'} not shown: your "
            "operator key has no access"
        )


@reports_errors
def status(
    context: typer.Context,
    app: AppInView = None,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Refresh the status whenever it changes, until Ctrl-C.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show an application's replicas, and why any are not healthy.

    The application's state is 'whole' if all replicas are healthy and up to date, 'degraded' if a replica is failing or
    has no node, and 'converging' otherwise. The generation is the version number of the deployment.

    A SLOT is one replica, such as web/1. CURRENT shows whether it runs the latest version. Its STATE is one of:

      \b
      starting   the container is not healthy yet
      healthy    the container is running and passes its health check, if any
      failing    the container exited, is unhealthy or cannot start
      paused     the container was paused with 'docker pause'
      unkept     no node is assigned to the replica
      held       the replica is reserved for a node that is down, usually
                 because its data is there; see 'gary release'
      withdrawn  the node has given up the replica

    Jobs show 'running', 'completed' or 'failed'. A MEMBER is a node that stores the deployment: a 'runner' also runs
    replicas, a 'witness' only stores a copy. HELD BY lists the nodes that have an image.
    """
    agent = client(context)
    name = application(agent, app)

    def fetch_status() -> Answer:
        with telling_services_apart(agent, name, "gary status APP"):
            return agent.call("status", app=name) if as_json else brief_status(agent, name)

    if watch:
        from gary.cli import watching

        watching.watch(watching.statuses(fetch_status), as_json=as_json)
        return
    answer = fetch_status()
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.status import status_page

    show(status_page(answer))
    _warn_of_networks(answer)
    if answer.get("upgrade_has_ended") is False:
        say("the cluster's upgrade to a new Gary version is not finished; see 'gary upgrade'")


@reports_errors
def promises(context: typer.Context, app: AppInView = None, as_json: AsJson = False) -> None:
    """Show which node runs each replica, as each node sees it.

    A promise is a node's commitment to run a replica (SLOT). If two nodes promise the same replica at the same version,
    the lower CLAIM wins. Each node that stores the deployment (a member) reports one of these for each promise:

      \b
      kept      the replica is healthy
      not kept  the replica is failing, or its node is unreachable
      unknown   the replica's health is not known yet, or the member did not respond
    """
    with working("querying the deployment's nodes"):
        answer = _ask_about(client(context), "promises", app)
    if as_json:
        print_json(answer)
        return
    from gary.cli.output.promises import promises_table

    show(promises_table(answer))


@reports_errors
def endpoints(context: typer.Context, app: AppInView = None, as_json: AsJson = False) -> None:
    """List an application's published ports and DNS names.

    Only the ports of healthy replicas are listed. A SLOT is one replica, such as web/1.
    """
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
    services: Annotated[
        list[str], typer.Argument(metavar="SERVICE=N…", help="Service name and its new number of replicas.")
    ],
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Set the number of replicas of one or more services."""
    replicas = split_replicas(services)
    with working(f"scaling {app}"), _explaining_ctrl_c(MAY_BE_DONE, app):
        answer = client(context).call("scale", app=app.lower(), services=replicas)
    _tell_changes(answer, as_json, dry_run=False)
    if not detach:
        before = [f"{name}={count}" for name, count in answer.get("replicas_before", {}).items() if name in replicas]
        rollback_plan = f"To undo this, run: gary scale {app} {' '.join(before)}" if before else ""
        _wait(client(context), answer, timeout_s, as_json, rollback_plan)


@reports_errors
def restart(
    context: typer.Context,
    target: Annotated[str, typer.Argument(metavar="APP[/SERVICE]", help="Application or single service to restart.")],
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Recreate containers, one replica of each service at a time.

    As in a rolling update, each replica waits until the previous one is healthy. Different services restart in
    parallel. A finished job runs again only if you name its service.
    """
    app, service, index = split_source(target)
    agent, app = client(context), app.lower()
    if index is not None:
        raise BadInput(
            "cannot restart a single replica",
            hint=f"to restart all replicas of the service, one at a time, run: gary restart {app}/{service}",
        )
    with (
        working(f"restarting {target}"),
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
            help="Application, service or replica whose logs to show. APP is optional if it is unambiguous.",
            show_default=False,
        ),
    ] = None,
    follow: Follow = False,
    tail: Annotated[
        int | None, typer.Option(min=0, metavar="N", help="Show only the last N lines of each container. Default: all.")
    ] = None,
    previous: Annotated[
        bool,
        typer.Option(
            "--previous",
            "-p",
            help="Show the last log lines of the most recently failed containers, even if they were removed.",
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show the logs of containers on all nodes."""
    from gary.cli.output.log_prefixes import Prefixes

    agent = client(context)
    prefixes = Prefixes(coloured=sys.stdout.isatty() and not os.environ.get("NO_COLOR"))
    if previous and follow:
        raise BadInput(
            "cannot use --follow with --previous: a failed container writes no more logs",
            hint="remove one of the two options",
        )
    if previous:
        _print_previous(agent, application(agent, source), tail, prefixes, as_json=as_json)
        return
    for item in _log_items(agent, application(agent, source), follow=follow, tail=tail):
        if as_json:
            print_json(item)
        elif "lost" in item:
            say(f"({item['lost']} log lines were dropped in transit)")
        else:
            print(f"{prefixes.of(str(item.get('slot', '')))}{item.get('line', '')}", flush=True)


def _print_previous(agent: Client, source: str, tail: int | None, prefixes: Prefixes, *, as_json: bool) -> None:
    """Print the logs of failed containers on stdout, and the time and reason of each failure on stderr."""
    from gary.cli import failures

    found = failures.previous(_log_items(agent, source, tail=tail, previous=True), source, say)
    for failure in found:
        say(failures.heading(failure))
        for line in failures.lines(failure):
            if as_json:
                print_json(line)
            else:
                print(prefixes.of(failures.printable(line["slot"])) + failures.text(line), flush=True)


def _log_items(agent: Client, source: str, **options: object) -> Iterator[Answer]:
    """Yield the log lines of ``source``, which is ``APP[/SERVICE[/INDEX]]``.

    APP may be omitted if exactly one application has a service with the given name.
    """
    app, service, index = split_source(source)
    items = agent.stream("logs", app=app, service=service, index=index, **options)
    with telling_services_apart(agent, app, f"gary logs APP/{app}"):
        try:
            yield from itertools.islice(items, 1)
        except CommandError as error:
            found = owners(agent, app) if error.code is ErrorCode.NOT_FOUND and index is None else []
            if len(found) != 1:
                raise
            items = agent.stream("logs", app=found[0], service=app, index=service, **options)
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
        say(f"saved on {', '.join(map(str, durable_on))}")


def _warn_of_networks(answer: Answer) -> None:
    from gary.cli.output.networks import network_warnings

    for line in network_warnings(answer):
        say(line)


@contextlib.contextmanager
def _explaining_ctrl_c(message: str, app: str) -> Iterator[None]:
    """Print ``message`` and a hint to check the status of ``app`` if Ctrl-C interrupts the ``with`` block."""
    try:
        yield
    except KeyboardInterrupt:
        say(f"{message}; check with: gary status {app}")
        raise


def _wait_for_upgrade(answer: Answer, *, detach: bool) -> None:
    """Report that a deploy is postponed until other nodes are upgraded. Raises ``NotConverged`` unless ``detach``."""
    nodes, needs = (", ".join(map(str, answer.get(key, ()))) for key in ("waits_for", "needs"))
    name = answer.get("name")
    message = f"{name}: the deploy is waiting for an upgrade of {nodes} to a Gary version that supports {needs}"
    if not detach:
        raise NotConverged(f"{message}.\nUntil then {name} keeps running unchanged; see: gary status {name}")
    say(message)


def _wait_for_copies(client: Client, answer: Answer, timeout_s: float) -> None:
    from gary.cli.images.replication_wait import wait_for_copies

    if answer.get("has_large_files") or any(image.get("origin") != "public" for image in answer.get("images", ())):
        with _explaining_ctrl_c("interrupted; the deploy continues in the cluster", str(answer.get("name"))):
            wait_for_copies(client, answer, timeout_s)


def _wait(client: Client, answer: Answer, timeout_s: float, as_json: bool, rollback_plan: str) -> None:
    from gary.cli.progress import wait_until_whole

    started, name = time.monotonic(), str(answer.get("name"))
    with _explaining_ctrl_c("interrupted; the deploy continues in the cluster", name):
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
        say(f"cannot list the published ports ({error.message}); try: gary endpoints {app}")
        return
    for line in address_lines(status, found):
        print(f"  {line}")
