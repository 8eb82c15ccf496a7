"""``gary stop`` and ``gary start``: stop services and start them again with the same replica counts."""

import time
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.connection.client import Client, brief_status
from gary.cli.deploy.deploy_steps import (
    WAIT_TIMEOUT_S,
    Detach,
    Timeout,
    change_services,
    explain_ctrl_c,
    wait_and_report,
)
from gary.cli.exit_codes import BadInput, NotConverged
from gary.cli.options import AsJson, client, split_source
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_result, print_stderr, print_stdout, progress_message
from gary.model.identity import is_one_off_name
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.status import StatusReply

POLL_INTERVAL_S = 0.2
Targets = Annotated[
    list[str], typer.Argument(metavar="APP[/SERVICE]…", help="An application, or some services of one application.")
]


@subcommand("gary stop shop", "gary stop shop/web shop/worker")
def stop(
    context: typer.Context,
    targets: Targets,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Do not wait for the containers to stop.")] = False,
    timeout_s: Annotated[
        float, typer.Option("--timeout", metavar="SECONDS", help="Maximum time to wait for the containers to stop.")
    ] = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Stop services. Their containers, volumes and replica counts are kept.

    The services stop in reverse depends_on order, and stay stopped until 'gary start', 'gary scale' or 'gary deploy'.
    The name that 'gary run --detach' has printed stops that container.
    """
    agent = client(context)
    if _stop_one_off(agent, targets, 0.0 if detach else timeout_s, as_json):
        return
    app, services, answer = _change(agent, ops.STOP, targets, as_json)
    if detach:
        return
    with progress_message("waiting for the containers to stop"), explain_ctrl_c("interrupted; they still stop", app):
        status = _wait_until_stopped(agent, app, services, answer["generation"], timeout_s)
    if down := sorted({row["name"] for row in status["members"] if row["status"] == "down"}):
        print_stderr(f"warning: cannot reach {', '.join(down)}; containers there stop when the node returns")
    if not as_json:
        print_stdout(f"stopped {', '.join(f'{app}/{service}' for service in services) or app}")


@subcommand("gary start shop", "gary start shop/web", "gary start shop --resume")
def start(
    context: typer.Context,
    targets: Targets,
    resume: Annotated[
        bool,
        typer.Option(
            "--resume",
            help="Also resume the application's schedules and floating addresses, which a restore has paused.",
        ),
    ] = False,
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Start stopped services, and those that they depend on, with the replica counts that they had.

    A service whose program has finished runs again, unless you pass --resume.
    """
    agent = client(context)
    _, _, answer = _change(agent, ops.START, targets, as_json, resume=resume)
    if not detach:
        wait_and_report(agent, answer, timeout_s, as_json, "")


def _stop_one_off(agent: Client, targets: list[str], timeout_s: float, as_json: bool) -> bool:
    """Stop the container of ``gary run --detach`` that is the only target. Return False if the target is none."""
    app, name, index = split_source(targets[0])
    if targets[1:] or index or not name or not is_one_off_name(name):
        return False
    app = app.lower()
    if any(row["name"] == name for row in brief_status(agent, app)["services"]):
        return False
    answer, deadline = agent.call(ops.END_RUN, app=app, name=name), time.monotonic() + timeout_s
    with progress_message("waiting for the container to stop"):
        while timeout_s and any(row["name"] == name for row in brief_status(agent, app)["one_offs"]):
            if time.monotonic() >= deadline:
                raise NotConverged(f"{app}: {name} did not stop within {timeout_s:g} s.", "See: gary status")
            time.sleep(POLL_INTERVAL_S)
    print_result(answer, f"{'stopped' if timeout_s else 'stopping'} {app}/{name}", as_json=as_json)
    return True


def _change(
    agent: Client, operation: "Operation[DeployReply]", targets: list[str], as_json: bool, **more: bool
) -> tuple[str, list[str], "DeployReply"]:
    parts = [split_source(target) for target in targets]
    app = parts[0][0].lower()
    if any(index is not None for _, _, index in parts):
        raise BadInput(f"cannot {operation.name} a single replica", hint="name its service, or use 'gary scale'")
    if any(other.lower() != app for other, _, _ in parts):
        raise BadInput(
            f"cannot {operation.name} several applications at once", hint="write each service as APP/SERVICE"
        )
    services = sorted({service for _, service, _ in parts if service}) if all(part[1] for part in parts) else []
    answer = change_services(agent, operation, app, f"changing {app}", as_json, services=services or None, **more)
    return app, services, answer


def _wait_until_stopped(
    agent: Client, app: str, services: list[str], generation: int, timeout_s: float
) -> "StatusReply":
    """Return the status once no reachable node has a container of ``services``; of any service, if that is empty."""
    deadline, hint = time.monotonic() + timeout_s, f"See: {shell_command('gary status {}', app)}"
    while True:
        status = brief_status(agent, app)
        rows = [row for row in status["services"] if not services or row["name"] in services]
        if status["generation"] >= generation and not all(row["stopped"] for row in rows):
            raise NotConverged(f"{app}: a later change has started the services again.", hint)
        left = [row["name"] for row in rows if row["containers"] or not row["stopped"]]
        if not left:
            return status
        if time.monotonic() >= deadline:
            raise NotConverged(f"{app}: {', '.join(left)} did not stop within {timeout_s:g} s.", hint)
        time.sleep(POLL_INTERVAL_S)
