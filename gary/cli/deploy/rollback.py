"""``gary rollback``: deploy an earlier generation of an application again."""

from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.deploy.deploy_steps import (
    INTERRUPTED_CHANGE,
    WAIT_TIMEOUT_S,
    Detach,
    Message,
    Timeout,
    explain_ctrl_c,
    print_changes,
    wait_and_report,
    warn_before_change,
)
from gary.cli.deploy.release_origin import author
from gary.cli.options import App, AsJson, Yes, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, print_stderr, progress_message
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


@subcommand("gary rollback shop", "gary rollback shop 12 --dry-run")
def rollback(
    context: typer.Context,
    app: App,
    generation: Annotated[
        int | None,
        typer.Argument(
            metavar="[GENERATION]",
            min=1,
            max=999_999_999,
            help="A number from 'gary history'. Default: the last earlier release that has worked.",
        ),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the changes without making them.")] = False,
    message: Message = None,
    yes: Yes = False,
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Deploy an earlier generation again, with its images, files, secrets and replica counts.

    It needs no Compose file and no registry. Data in volumes is not rolled back, and jobs that had completed, such as
    migrations, do not run again. If the rollback would bring back an old value of a secret, the command says so first,
    and asks in a terminal.
    """
    agent, app, origin = client(context), app.lower(), author(message)
    with progress_message(f"planning the rollback of {app}"):
        plan = agent.call(ops.ROLLBACK, app=app, generation=generation, dry_run=True)
    target, merged = plan["to_generation"], ", ".join(map(str, plan.get("merged_with", ())))
    also = f", merged with the concurrent generation {merged}" if merged else ""
    print_stderr(f"{app}: {'would roll' if dry_run else 'rolling'} back to generation {target}{also}")
    _warn_of_old_secrets(plan["old_secrets"], asks=not (yes or as_json or dry_run))
    if dry_run:
        print_changes(plan, as_json, dry_run=True)
        _warn_of_left_edits(plan, as_json)
        return
    warned = warn_before_change(plan)
    with progress_message(f"rolling back {app}"), explain_ctrl_c(INTERRUPTED_CHANGE, app):
        answer = agent.call(
            ops.ROLLBACK, app=app, generation=None if merged else target, expected=plan["from_stamp"], **origin
        )
    print_changes(answer, as_json, dry_run=False, warned=warned)
    _warn_of_left_edits(answer, as_json)
    if not detach:
        advice = f"To choose another generation, see: {shell_command('gary history {}', app)}"
        wait_and_report(agent, answer, timeout_s, as_json, advice)


def _warn_of_left_edits(answer: "DeployReply", as_json: bool) -> None:
    if "left_edits" in answer and not as_json:
        from gary.cli.uploads.left_edits import rollback_warnings

        print_stderr(*rollback_warnings(answer["left_edits"]))


def _warn_of_old_secrets(names: list[str], *, asks: bool) -> None:
    if not names:
        return
    what = f"old values of the secrets {', '.join(names)}" if names[1:] else f"an old value of the secret {names[0]}"
    print_stderr(f"warning: this brings back {what}")
    if asks:
        confirm("Roll back anyway?")
