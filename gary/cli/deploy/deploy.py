"""``gary deploy``: deploy or update an application from its Compose files."""

import contextlib
from pathlib import Path
from typing import Annotated

import typer

from gary.cli.deploy.deploy_steps import (
    WAIT_TIMEOUT_S,
    Message,
    Timeout,
)
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, Verbose, Yes, client
from gary.cli.subcommands import subcommand
from gary.model.identity import normalized_name
from gary.text.shell_commands import shell_command

RETRY_ADVICE = "gary.retry_advice"
"""A command that deploys a temporary file puts its own advice under this key of ``context.meta``.

Such a file is Gary's own, so its containers do not get the proxies of Docker's client.
"""


@subcommand(
    "gary deploy",
    "gary deploy app.yaml --dry-run",
    "gary deploy -m 'Fix the checkout'",
    "gary deploy --service db",
    "gary deploy --no-build",
    "gary deploy --take-over",
    "gary deploy --keep-image db",
    "gary deploy app.yaml --name shop-test",
    "gary deploy -f compose.yaml -f production.yaml --profile metrics",
)
def deploy(
    context: typer.Context,
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="[FILE]",
            help="Compose file, or - for standard input. Default: the files that docker compose would use.",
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
    services: Annotated[
        list[str] | None,
        typer.Option("--service", metavar="SERVICE", help="Deploy only this service and its dependencies; repeatable."),
    ] = None,
    no_deps: Annotated[bool, typer.Option("--no-deps", help="With --service, skip the dependencies.")] = False,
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
        ),
    ] = None,
    keep_images: Annotated[
        list[str] | None,
        typer.Option(
            "--keep-image",
            metavar="SERVICE",
            help="Keep the deployed image of this service, even if its tag has moved; repeatable.",
        ),
    ] = None,
    name: Annotated[str | None, typer.Option(help="Application name. Overrides the name in the Compose file.")] = None,
    env_files: Annotated[
        list[Path] | None,
        typer.Option(
            "--env-file",
            metavar="FILE",
            help="File with variables for interpolation, which is read instead of .env; repeatable.",
        ),
    ] = None,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    replace: Annotated[
        bool,
        typer.Option(
            "--replace", help="Update the deployment with this name even if it was deployed from a different file."
        ),
    ] = False,
    take_over: Annotated[
        bool,
        typer.Option(
            "--take-over",
            help=(
                "Replace the containers that Docker Compose runs for this project on one of the hosts, and keep their "
                "data and images. Shows the plan and asks first."
            ),
        ),
    ] = False,
    use_data: Annotated[
        list[str] | None,
        typer.Option(
            "--use-data",
            metavar="HOST[:APP]",
            help=(
                "Start on this data if the deploy could mean several sets. The error lists the choices, and the other "
                "data is kept; repeatable."
            ),
        ),
    ] = None,
    new_data: Annotated[
        bool,
        typer.Option(
            "--new-data",
            help=(
                "Create volumes and directories even if another host has that data, or is down and may have it. "
                "Replace containers even if they have a database outside their mounts."
            ),
        ),
    ] = False,
    allow_pending: Annotated[
        bool,
        typer.Option("--allow-pending", help="Deploy even if some replicas fit on no host yet, and let them wait."),
    ] = False,
    use_secret: Annotated[
        list[str] | None,
        typer.Option(
            "--use-secret",
            metavar="NAME=present",
            help="Give a duplicate or drill this external secret, although its data has another value; repeatable.",
        ),
    ] = None,
    message: Message = None,
    yes: Yes = False,
    as_json: AsJson = False,
    verbose: Verbose = False,
) -> None:
    """Deploy or update an application from a Compose file.

    Builds images if necessary, starts the containers on the cluster's nodes, and waits until they are healthy. Secrets,
    configs and bind mounts with a relative path are uploaded to the nodes. GARY_FILES_MAX sets the upload size limit
    for each path (default: 1g). If you edit a writable path that the service has written too, the deploy is refused
    until the service's x-gary lists the path under 'code' or 'include_data'.

    If a tag has moved, so that a service with data would get another image, the deploy asks first. Without a terminal,
    it refuses. --keep-image keeps the old image, and --yes takes the new one. To choose for good, set the service's
    pull_policy to 'missing' or 'always'.

    A note or warning appears only when its cause is new, and the build log only if the build fails. --verbose shows the
    log, every state of every replica, where the deployment is saved, and what the loss of a node does to each service.

    On success the state is 'whole': all replicas are healthy and up to date. See 'gary status --help' for the other
    states.
    """
    from gary.cli.images.early_connection import connect_early

    connection = connect_early(context.with_resource(contextlib.ExitStack()))
    from gary.cli.deploy.compose_files import ComposeSelection
    from gary.cli.deploy.deploy_run import DeployOptions, DeployRun
    from gary.cli.deploy.release_origin import author
    from gary.spec.limits import NAME

    if services and take_over:
        raise BadInput("--take-over cannot be combined with --service", hint="take over the whole project first")
    if file and NAME.fullmatch(str(file)) and not file.exists():
        hint = f"to deploy one service, run: {shell_command('gary deploy --service {}', str(file))}"
        raise BadInput(f"cannot read the Compose file {file}: no such file", hint=hint)
    paths, named = ([file] if file else []) + (files or []), list(map(normalized_name, services or ()))
    is_users_file = RETRY_ADVICE not in context.meta
    choice = ComposeSelection(paths, env_files or (), profiles or (), name, named, uses_proxies=is_users_file)
    request: dict[str, object] = {"dry_run": dry_run, "replace": replace, "take_over": take_over, "new_data": new_data}
    request |= {"use_data": use_data} if use_data else {}
    request |= {"secrets": _secret_choices(use_secret)} if use_secret else {}
    flags = {"--replace": replace, "--build": build, "--no-build": build is False}
    flags |= {"--take-over": take_over, "--no-deps": no_deps, "--allow-pending": allow_pending}
    options = DeployOptions(
        choice,
        request,
        author(message),
        context.meta.get(RETRY_ADVICE, f"To retry, fix the file and run: {choice.deploy_command(flags)}"),
        with_deps=not no_deps,
        build=build,
        keep_images=keep_images or (),
        must_fit=not allow_pending,
        yes=yes,
        detach=detach,
        timeout_s=timeout_s,
        as_json=as_json,
        is_verbose=verbose,
    )
    DeployRun(client(context), options).run(connection)


def _secret_choices(options: list[str]) -> dict[str, str]:
    """The error omits the option, which may have a value."""
    choices = {name: choice for name, _, choice in (option.partition("=") for option in options)}
    if any(choice != "present" for choice in choices.values()):
        hint = "to keep the backup's value, store it in a secret of its own; without this option, the deploy says how"
        raise BadInput("invalid --use-secret: expected NAME=present", hint=hint)
    return choices
