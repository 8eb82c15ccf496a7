"""The steps that ``gary deploy``, ``scale`` and ``restart`` share: print changes, wait, and report the result."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Collection, Iterator
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.application_names import hint_if_service_name
from gary.cli.connection.client import Client
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.terminal import print_json, print_stderr, print_stdout, progress_message
from gary.model.errors import CommandError
from gary.model.reasons import ReasonCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.status import StatusReply, WithoutNetwork

WAIT_TIMEOUT_S = 300.0
INTERRUPTED_CHANGE = "interrupted; the change may have been applied anyway"
Message = Annotated[
    str | None, typer.Option("--message", "-m", metavar="TEXT", help="A line about this release, for 'gary history'.")
]
Detach = Annotated[
    bool, typer.Option("--detach", "-d", help="Do not wait for containers to become healthy or for jobs to finish.")
]
Timeout = Annotated[
    float,
    typer.Option(
        "--timeout", metavar="SECONDS", help="Maximum time to wait for containers to become healthy and jobs to finish."
    ),
]


def change_services(
    agent: Client, operation: Operation[DeployReply], app: str, activity: str, as_json: bool, **arguments: object
) -> DeployReply:
    """Run an operation whose command takes ``APP[/SERVICE]``, print the changes, and return the response."""
    with (
        progress_message(activity),
        explain_ctrl_c(INTERRUPTED_CHANGE, app),
        hint_if_service_name(agent, app, lambda found: shell_command("gary {} {}/{}", operation.name, found, app)),
    ):
        answer: DeployReply = agent.call(operation, app=app, **arguments)
    print_changes(answer, as_json, dry_run=False)
    return answer


def warn_before_change(plan: DeployReply) -> list[str]:
    """Say which failovers the planned change ends. Return the lines that were printed."""
    from gary.cli.deploy.plan_output import failover_warnings

    lines = [f"warning: {warning}" for warning in failover_warnings(plan)]
    print_stderr(*lines)
    return lines


def print_changes(
    answer: DeployReply, as_json: bool, *, dry_run: bool, warned: Collection[str] = (), with_members: bool = False
) -> None:
    """``warned``: the lines of ``warn_before_change``, which are not repeated."""
    from gary.cli.deploy.plan_output import build_lines, change_lines, failover_warnings, tie_lines, warning_lines

    if as_json:
        lowered = failover_warnings(answer)
        print_json({**answer, "warnings": [*lowered, *answer["warnings"]]} if lowered else answer)
        return
    certain = change_lines(answer["changes"])
    lines = [*certain, *build_lines(answer)]
    verb = "" if not dry_run else "would be " if certain else "may be "
    outcome = f"{verb}{'created' if answer['created'] else 'changed'}"
    print_stdout(f"{answer['name']}: {outcome if lines else 'nothing to change'}")
    for line in lines:
        print_stdout(f"  {line}")
    for line in tie_lines(answer) if dry_run else ():
        print_stdout(line)
    for note in answer["notes"]:
        print_stderr(f"note: {note}")
    if not lines and not any(row["outcome"] == "waits" for row in answer.get("host_loss", ())):
        return
    for warning in (line for line in warning_lines(answer) if line not in warned):
        print_stderr(warning)
    if with_members and not dry_run and answer["durable_on"]:
        print_stderr(f"saved on {', '.join(answer['durable_on'])}")


def print_host_loss(answer: DeployReply, agent: Client | None = None, *, is_verbose: bool = False) -> None:
    """Print what a loss does according to a deploy's plan. With ``agent``, check that against the running services."""
    from gary.cli.status.host_loss_output import host_loss_lines, without_known_outcomes

    if agent is not None and any(row["outcome"] == "fails_over" for row in answer.get("host_loss", ())):
        from gary.cli.status.protection import with_present_outcomes

        answer = with_present_outcomes(agent.call, answer)
    for line in host_loss_lines(answer if is_verbose else without_known_outcomes(answer)):
        print_stderr(line)


def warn_about_networks(answer: WithoutNetwork) -> None:
    from gary.cli.networks.network_output import network_warnings

    for line in network_warnings(answer):
        print_stderr(line)


@contextlib.contextmanager
def explain_ctrl_c(message: str, app: str) -> Iterator[None]:
    """Print ``message`` and a hint to check the status of ``app`` if Ctrl-C interrupts the ``with`` block."""
    try:
        yield
    except KeyboardInterrupt:
        print_stderr(f"{message}; check with: {shell_command('gary status {}', app)}")
        raise


def wait_for_replication(client: Client, answer: DeployReply, timeout_s: float, *, is_running: bool = False) -> None:
    """``is_running``: the replicas run, so the members can pin the images that the deploy could not resolve."""
    from gary.cli.images.copies_wait import wait_for_copies

    awaits_pin = is_running and bool(answer.get("has_unresolved_images"))
    is_private = any(image["origin"] != "public" for image in answer.get("images", ()))
    if awaits_pin or is_private or answer.get("has_large_files"):
        with explain_ctrl_c("interrupted; the deploy continues in the cluster", answer["name"]):
            wait_for_copies(client, answer, timeout_s, awaits_pin=awaits_pin)


def wait_and_report(
    client: Client,
    answer: DeployReply,
    timeout_s: float,
    as_json: bool,
    rollback_plan: str,
    waited_s: float = 0.0,
    *,
    is_verbose: bool = False,
) -> None:
    from gary.cli.deploy.deploy_wait import wait_until_converged
    from gary.cli.replication.first_copies import copy_warnings
    from gary.cli.status.problems_output import replica_warnings
    from gary.cli.status.verdict_output import verdict_word

    started, name = time.monotonic(), answer["name"]
    subject, stamp = name, answer.get("stamp")
    wait = partial(wait_until_converged, stamp=stamp, rollback_plan=rollback_plan, is_verbose=is_verbose)
    if "services" in answer:
        from gary.cli.deploy.selected_services import narrowed

        subject = ", ".join(f"{name}/{service}" for service in answer["services"])
        wait = partial(wait, narrowed=partial(narrowed, client, answer))
    with explain_ctrl_c("interrupted; the deploy continues in the cluster", name):
        status = wait(client, name, answer["generation"], timeout_s)
    wait_for_replication(client, answer, timeout_s - (time.monotonic() - started), is_running=True)
    warn_about_networks(status)
    for line in (*replica_warnings(status), *copy_warnings(client, name, status)):
        print_stderr(line)
    if "host_loss" in answer:  # The plan cannot know the volumes of an image that has not run yet.
        from gary.core.client.image_volumes import anonymous_data_warning, database_warning

        planned = {row["service"] for row in answer["host_loss"]}
        warnings = {each: anonymous_data_warning(each) for each in status.get("bound_by_anonymous_volumes", ())}
        warnings |= {each: database_warning(each) for each in status.get("bound_by_databases", ())}
        print_stderr(*(f"warning: {warning}" for service, warning in warnings.items() if service not in planned))
    healthy = sum(service["healthy"] for service in status["services"])
    completed = sum(slot.get("job") == "completed" for slot in status["slots"])
    scheduled = sum(slot["reason_code"] == ReasonCode.SCHEDULED for slot in status["slots"])
    counts = f"{healthy - completed - scheduled} healthy" + (f", {completed} completed" if completed else "")
    counts += f", {scheduled} scheduled" if scheduled else ""
    stopped = sum(service["stopped"] for service in status["services"])
    counts += f", {stopped} service{'s' * (stopped > 1)} stopped" if stopped else ""
    if verdict_word(status) == "stopped" and not as_json:
        print_stdout(f"{name}: stopped; to start it, run: {shell_command('gary start {}', name)}")
    elif not as_json:
        outcome = "whole" if status["state"] == "whole" else "deployed"
        print_stdout(f"{subject}: {outcome}, {counts} after {waited_s + time.monotonic() - started:.1f} s")
        print_stdout(*(f"  {line}" for line in published_lines(client, name, status)))


def published_lines(client: Client, app: str, status: StatusReply) -> list[str]:
    """Return where clients reach the published ports."""
    from gary.cli.deploy.progress_output import address_lines

    has_ports = any(slot["ports"] for slot in status["slots"])
    try:
        found = client.call(ops.ENDPOINTS, app=app) if has_ports else None
    except (CommandError, AgentUnreachable) as error:
        command = shell_command("gary endpoints {}", app)
        print_stderr(f"cannot list the published ports ({error.message}); try: {command}")
        return []
    return address_lines(status, found)
