"""``gary backup``, ``gary backups`` and ``gary restore``: make, list and restore an application's backups."""

from pathlib import Path
from typing import Annotated

import typer

from gary.cli.application_names import application
from gary.cli.deploy.deploy_steps import WAIT_TIMEOUT_S
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, OptionalApp, Yes, client, split_service
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, print_json, print_stderr, print_stdout, print_warnings, show
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

RepositoryAddress = Annotated[
    str | None,
    typer.Option(
        "--repository",
        metavar="ADDRESS",
        help="Restic repository, as in x-gary.backup. Default: that of the deployed application.",
    ),
]
SecretFile = Annotated[
    Path | None,
    typer.Option("--secret-file", metavar="FILE", help="File with the password and credentials for --repository."),
]


@subcommand("gary backup shop", "gary backup shop --json")
def backup(context: typer.Context, app: OptionalApp = None, as_json: AsJson = False) -> None:
    """Back up an application now, to the repository in its x-gary.backup.

    The backup has the application's data, spec, secrets, uploaded files and private images. Services that write data
    are stopped briefly, unless they are replicated, have a dump or allow live copies.

    The backup continues if this command is interrupted. If one is already running, the command waits for that one.
    """
    from gary.cli.backups.backup_output import backup_lines, left_out_lines
    from gary.cli.backups.backup_steps import result_of
    from gary.cli.deploy.deploy_steps import explain_ctrl_c

    name = application(client(context), app)
    with explain_ctrl_c("interrupted; the backup continues in the cluster", name):
        items = client(context).stream(ops.BACKUP, app=name)
        result = result_of(items, lambda item: item if "id" in item else None, is_quiet=as_json)
    if as_json:
        print_json(result)
        return
    print_stdout(*backup_lines(result))
    print_stderr(*left_out_lines(result), *(f"warning: {warning}" for warning in result["warnings"]))


@subcommand("gary backups shop", "gary backups shop --repository /mnt/backups/shop --secret-file backup.env")
def backups(
    context: typer.Context,
    app: OptionalApp = None,
    repository: RepositoryAddress = None,
    secret_file: SecretFile = None,
    as_json: AsJson = False,
) -> None:
    """List the complete backups of an application, newest first.

    With --repository and --secret-file, the application need not be deployed.
    """
    from gary.cli.backups.backup_output import backups_table
    from gary.cli.backups.backup_steps import repository_arguments, result_of

    hint = "to find a backup to restore, run: gary backups APP --repository ADDRESS --secret-file FILE"
    arguments, name = repository_arguments(repository, secret_file), application(client(context), app, hint)
    items = client(context).use_backups(ops.BACKUPS, name, arguments)
    found = result_of(items, lambda item: item if "backups" in item else None, is_quiet=True)
    if as_json:
        print_json(found)
    elif found["backups"]:
        show(backups_table(found))
    else:
        others = ", ".join(found["other_applications"])
        print_stderr(f"{found['repository']} has no backup of {name}" + (f", only of {others}" if others else ""))


@subcommand(
    "gary restore shop --dry-run",
    "gary restore shop --backup 3fa9c2d1",
    "gary restore shop --use-secret db_password=backup",
    "gary restore shop --name shop-staging",
    "gary restore shop/db --snapshot 9c41e07b",
    "gary restore shop --repository s3:s3.example.com/backups/shop --secret-file backup.env",
)
def restore(
    context: typer.Context,
    app: Annotated[
        str, typer.Argument(metavar="APP", help="Name of the application. With --snapshot: APP/SERVICE[/INDEX].")
    ],
    id: Annotated[
        str | None,
        typer.Option("--backup", metavar="ID", help="Backup to restore. Default: the newest."),
    ] = None,
    snapshot: Annotated[
        str | None,
        typer.Option(
            "--snapshot", metavar="ID", help="Take a replicated service back to this snapshot, from 'gary snapshots'."
        ),
    ] = None,
    new_name: Annotated[
        str | None,
        typer.Option(
            "--name",
            metavar="NAME",
            help=(
                "Restore into this application, and leave APP alone. It gets APP's data and secrets, but no ports, "
                "domains, schedules or backups, and cannot connect out until you deploy to it."
            ),
        ),
    ] = None,
    use_secret: Annotated[
        list[str] | None,
        typer.Option(
            "--use-secret",
            metavar="NAME=backup|present",
            help=(
                "Value for an external secret that has changed since the backup. 'backup' sets it back, for all "
                "applications that use it. Can be repeated."
            ),
        ),
    ] = None,
    repository: RepositoryAddress = None,
    secret_file: SecretFile = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be restored.")] = False,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Return once the restore has begun.")] = False,
    replace: Annotated[
        bool, typer.Option("--replace", help="Restore even if the deployed application has entirely other services.")
    ] = False,
    new_data: Annotated[
        bool, typer.Option("--new-data", help="Replace containers even if they have a database outside their mounts.")
    ] = False,
    timeout_s: Annotated[
        float,
        typer.Option(
            "--timeout", metavar="SECONDS", help="Maximum time to wait for healthy containers once the data is back."
        ),
    ] = WAIT_TIMEOUT_S,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Bring an application back from a backup, with its data, spec, secrets, files and images.

    On a new cluster, give --repository and --secret-file. If the application is deployed, its services with data are
    stopped, and their present data is set aside. No service starts before its data is back.

    If several clusters have backups of the application in the repository, the first restore needs --backup. A restore
    from another cluster ends with a list of what is still missing, such as the proxy and DNS records.

    With --snapshot, only the data of one replicated service goes back. Its present state is kept as a snapshot.

    The restore continues if this command is interrupted.
    """
    from gary.cli.backups import restored_secrets
    from gary.cli.backups.after_restore import missing_steps
    from gary.cli.backups.backup_output import changes_of_restore_lines, plan_lines, restored_lines
    from gary.cli.backups.backup_steps import (
        as_duplicate,
        begin_restore,
        finish_restore,
        planned_changes,
        repository_arguments,
        result_of,
    )
    from gary.spec import from_stored_json
    from gary.spec.external import SecretChoice
    from gary.spec.limits import NAME, NAME_RULE

    choices = restored_secrets.parse_choices(use_secret or ())
    if snapshot is not None:
        from gary.cli.replication.replication_steps import restore_snapshot

        if id or repository or secret_file or replace or new_name is not None:
            raise BadInput("--snapshot cannot be used with --backup, --name, --repository, --secret-file or --replace")
        if "backup" in choices.values():
            raise BadInput("--snapshot cannot set a secret back", hint="first set the old value with 'gary secret set'")
        wait_s = None if detach else timeout_s
        restore_snapshot(
            client(context),
            *split_service(app),
            snapshot,
            wait_s,
            choices,
            new_data=new_data,
            is_dry_run=dry_run,
            asks=not yes,
            as_json=as_json,
        )
        return
    if "/" in app:
        message = f"invalid name {app!r}: expected an application, because a backup is restored as a whole"
        listing = shell_command("gary snapshots {}", app)
        raise BadInput(message, hint=f"to take one replicated service back, add --snapshot ID; see '{listing}'")
    agent, name = client(context), app.lower()
    if new_name is not None and (new_name == name or not NAME.fullmatch(new_name)):
        raise BadInput(f"invalid --name {new_name!r}: expected {NAME_RULE}, other than {name}")
    if new_name and choices:
        raise BadInput("--use-secret cannot be used with --name: a duplicate gets the backup's values")
    arguments = {**repository_arguments(repository, secret_file), "id": id}
    items = agent.use_backups(ops.READ_BACKUP, name, arguments)
    found = result_of(items, lambda item: item if "spec" in item else None, is_quiet=as_json)
    if new_name:
        found["released"], found["databases"] = [], []
    lines, notes, spec = plan_lines(found), list[str](), from_stored_json(found["spec"])
    changed = [] if new_name else restored_secrets.changed_secrets(agent, spec, choices)
    if new_name:
        (found, notes), name = as_duplicate(agent, found, new_name, new_data=new_data), new_name
        notes += restored_secrets.duplicate_notes(agent, spec, new_name)
        found["left_out"] += notes
    shown = {key: value for key, value in found.items() if key not in ("spec", "content")}
    shown["changed_secrets"] = changed
    if not dry_run:
        restored_secrets.check_chosen(name, changed)
    if found["exists"] and not new_name:
        assumed = {secret["name"]: secret["use"] or SecretChoice.PRESENT for secret in changed}
        shown["changes"] = changes = planned_changes(agent, found, assumed, replaces=replace, new_data=new_data)
        lines += changes_of_restore_lines(changes)
    if not as_json:
        print_stdout(*lines, *notes, *restored_secrets.secret_lines(changed))
    if not dry_run:
        if found["exists"] and not (yes or as_json):
            confirm(f"Stop {name}, set its data aside, and go back to this backup?")
        answer = begin_restore(agent, found, choices, replaces=replace, new_data=new_data, is_quiet=as_json)
        shown["generation"] = answer["generation"]
        try:
            finished = None if detach else finish_restore(agent, found, answer, timeout_s, as_json=as_json)
            restored_secrets.set_back(agent, spec, changed)
        except BaseException:
            print_warnings(restored_secrets.not_set_back_warnings(spec, changed))
            raise
        if finished is not None:
            shown |= {"set_aside": finished["set_aside"], "snapshots": finished["snapshots"]}
        shown["missing"] = missing = missing_steps(agent, found, secret_file)
        if not as_json:
            print_stdout(*restored_lines(found, finished, missing))
    if as_json:
        print_json(shown)
