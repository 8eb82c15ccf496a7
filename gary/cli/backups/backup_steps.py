"""The steps of ``gary backup``, ``gary backups`` and ``gary restore``."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from gary.cli.backups.restored_secrets import create_missing
from gary.cli.connection.client import Client
from gary.cli.deploy.deploy_steps import INTERRUPTED_CHANGE, explain_ctrl_c, wait_and_report
from gary.cli.deploy.deploy_wait import status_or_error, status_unavailable_error
from gary.cli.deploy.progress_views import ProgressLog
from gary.cli.exit_codes import BadInput, NotConverged
from gary.cli.status.replica_table import problem_lines
from gary.cli.terminal import print_warnings, progress_steps
from gary.model.errors import CommandError, ErrorCode, GaryError
from gary.protocol import operations as ops
from gary.spec import from_stored_json, to_json
from gary.spec.isolation import is_isolated
from gary.spec.limits import INLINE_BYTES_MAX
from gary.spec.repositories import repository
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.backups import BackupReply, BackupsReply, JobStep, ReadBackupReply, RestoreStatus
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.deploy import ChangeRow, DeployReply
    from gary.protocol.replies.drills import DrillReply
    from gary.protocol.replies.status import StatusReply

    StreamItem = JobStep | Gap | BackupReply | BackupsReply | ReadBackupReply | DeployReply | DrillReply

Result = TypeVar("Result")
Item = TypeVar("Item", bound="StreamItem")
POLL_S = 0.5
STUCK_S = 60.0
"""How long the status may be unavailable, or show a problem with a replica that waits for its data."""


def repository_arguments(address: str | None, secret_file: Path | None) -> dict[str, str]:
    """Return the API arguments for ``--repository`` and ``--secret-file``. Raises ``BadInput``."""
    if address is None and secret_file is None:
        return {}
    if address is None or secret_file is None:
        raise BadInput("--repository and --secret-file must be given together")
    try:
        with secret_file.open("rb") as file:
            secret = file.read(INLINE_BYTES_MAX + 1)
        repository(address, secret)
    except OSError as error:
        raise BadInput(f"cannot read {secret_file}: {error.strerror}") from error
    except ValueError as error:
        raise BadInput(str(error)) from error
    return {"repository": address, "secret": secret.decode()}


def result_of(items: Iterable[Item], as_result: Callable[[Item], Result | None], *, is_quiet: bool) -> Result:
    """Show the progress in a streamed response, and return its last item, which ``as_result`` must accept."""
    result = None
    with progress_steps() as report:
        for item in items:
            result = as_result(item)
            if (step := _step_in(item)) is not None and not is_quiet:
                report(step)
    if result is None:
        raise CommandError(ErrorCode.UNAVAILABLE, "the response was cut off", "'gary status' shows the result")
    return result


def _step_in(item: StreamItem) -> str | None:
    return item.get("progress")


def as_duplicate(
    agent: Client, found: ReadBackupReply, name: str, *, new_data: bool
) -> tuple[ReadBackupReply, list[str]]:
    """Return ``found`` as a backup of the application ``name``, and notes. Raises ``CommandError``."""
    from gary.core.commands.backups.duplicates import duplicate

    cannot, status = f"cannot restore {found['name']} as {name}", None
    try:
        status = agent.call(ops.STATUS, app=name)
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
    if status is not None and "backup" in status:
        message = f"{cannot}: that application has backups of its own, which would end"
        hint = "choose another name; to refresh a duplicate, first deploy it without x-gary.backup"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    (spec, notes), exists = duplicate(from_stored_json(found["spec"]), name), status is not None
    trial = {"spec": to_json(spec), "content": found["content"] or None, "replace": True, "dry_run": True}
    # The agent refuses a name that is in other use.
    list(agent.use_backups(ops.RESTORE, name, {**trial, "new_data": new_data}))
    return {**found, "name": name, "exists": exists, "pauses_schedule": False, "spec": to_json(spec)}, notes


def planned_changes(
    agent: Client, found: ReadBackupReply, secrets: Mapping[str, str], *, replaces: bool, new_data: bool
) -> list[ChangeRow]:
    """Return how a restore would change the deployed services, or raise the agent's refusal. Nothing is changed."""
    trial = {"spec": found["spec"], "content": found["content"] or None, "secrets": secrets, "replace": replaces}
    try:
        items = agent.use_backups(ops.RESTORE, found["name"], {**trial, "new_data": new_data, "dry_run": True})
        return result_of(items, lambda item: item if "generation" in item else None, is_quiet=True)["changes"]
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:  # The restore first creates a missing secret, and is checked then.
            raise
        return []


def begin_restore(
    agent: Client, found: ReadBackupReply, secrets: Mapping[str, str], *, replaces: bool, new_data: bool, is_quiet: bool
) -> DeployReply:
    """Create the external secrets that the cluster lacks, and deploy the spec of a backup. Return the response."""
    name = found["name"]
    create_missing(agent, from_stored_json(found["spec"]))
    arguments = {"spec": found["spec"], "content": found["content"] or None, "secrets": secrets, "replace": replaces}
    with explain_ctrl_c(INTERRUPTED_CHANGE, name):
        items = agent.use_backups(ops.RESTORE, name, {**arguments, "new_data": new_data})
        answer = result_of(items, lambda item: item if "generation" in item else None, is_quiet=is_quiet)
    print_warnings(answer["warnings"])
    return answer


def finish_restore(
    agent: Client, found: ReadBackupReply, answer: DeployReply, timeout_s: float, *, as_json: bool
) -> RestoreStatus:
    """Wait until all data is back, however long that takes, and then as for a deploy. Return the last state."""
    app, started, spec = answer["name"], time.monotonic(), from_stored_json(found["spec"])
    original = spec.copy_of if is_isolated(spec) else ""
    again = shell_command("gary restore {} {}", original or app, {"--name": app} if original else {})
    with explain_ctrl_c("interrupted; the restore continues in the cluster", app):
        restore = _wait_for_data(
            agent, app, found["spec"]["restore"]["id"], answer["generation"], again, is_quiet=as_json
        )
    wait_and_report(agent, answer, timeout_s, as_json, "", waited_s=time.monotonic() - started)
    return restore


def _wait_for_data(agent: Client, app: str, id: str, generation: int, again: str, *, is_quiet: bool) -> RestoreStatus:
    view, fine_at = ProgressLog(), time.monotonic()
    while True:
        status, is_stuck = status_or_error(agent, app), time.monotonic() > fine_at + STUCK_S
        if isinstance(status, GaryError):
            if is_stuck:
                raise status_unavailable_error(app, status, STUCK_S)
        elif (restore := status.get("restore")) is None or restore["id"] != id:
            if is_stuck or status["generation"] > generation:
                raise NotConverged(f"{app}: a later change has replaced this restore.")
        elif not restore["waiting"]:
            return restore
        elif restore["failures"] or is_stuck:
            raise _failed(app, status, restore, again)
        else:
            if not is_quiet:
                view.update(status)
            placed = set(restore["waiting"]) - set(restore["needs_host"])
            if any(slot["slot"] in placed and slot["state"] == "starting" for slot in status["slots"]):
                fine_at = time.monotonic()
        time.sleep(POLL_S)


def _failed(app: str, status: StatusReply, restore: RestoreStatus, again: str) -> NotConverged:
    failures = restore["failures"]
    causes = [f"{row['slot']} on {row['node_name']}: {row['reason']}" for row in failures]
    causes += [f"{slot} needs a host of its own; add one" for slot in restore["needs_host"]]
    advice = f"The agents keep trying. To follow them: {shell_command('gary status {} --watch', app)}"
    if not all(row["is_retried"] for row in failures):
        advice = f"Gary has given up the load. Remove the cause, then run: {again}"
    remove = shell_command("gary remove {}", app)
    way_back = f"To give up, run '{remove}' and deploy again; the services start with the data that is then in place."
    waiting = ", ".join(restore["waiting"])
    lines = (f"  {line}" for line in causes or problem_lines(status))
    return NotConverged(f"{app}: the data of {waiting} is not restored.", *lines, advice, way_back)
