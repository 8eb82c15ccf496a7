"""``gary promote``: start a replicated service from a copy, after the host with its data is lost."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, ReplicatedService, Yes, client, split_service
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, print_result, print_stderr, print_stdout, progress_message
from gary.protocol import operations as ops


@subcommand("gary promote shop/db --dry-run", "gary promote shop/db --to node-3", "gary promote shop/db --force")
def promote(
    context: typer.Context,
    name: ReplicatedService,
    to: Annotated[
        str, typer.Option("--to", metavar="NODE", help="Start it on this node. By default, Gary chooses one.")
    ] = "",
    force: Annotated[
        bool, typer.Option("--force", help="Start it even though the old host may still be writing.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show the newest copy, and where it would start.")
    ] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Start a replicated service from its newest copy, after its host is lost.

    The service loses what it wrote to disk after that copy, and what it had only in memory. If the old host returns, it
    stops the service and keeps those writes as a snapshot. To move a service whose host is up, use 'gary move', which
    loses no writes.

    Unless Gary can prove that the old host is stopped or fenced, the command needs --force. Switch that host off first:
    otherwise both hosts may write until they reach each other.
    """
    from gary.cli.replication.replication_output import promotion_lines
    from gary.cli.replication.replication_steps import finish_operation
    from gary.cli.volumes.move_output import slots_of
    from gary.cli.volumes.move_steps import START_S_MAX

    (app, slot), agent = split_service(name), client(context)
    with progress_message(f"looking for copies of {app}/{slot}"):
        state = agent.call(ops.PROMOTE, app=app, slot=slot, to=to or None, force=force, dry_run=True)
    if not as_json:
        print_stdout(*promotion_lines(app, state))
    if warning := state.get("warning"):
        print_stderr(f"warning: {warning}")
    risk = state["risk"]
    if risk and (force or dry_run):
        print_stderr(f"warning: {risk}" + ("" if force else "; promoting needs --force"))
    if dry_run:
        print_result(state, as_json=as_json)
        return
    if (force or not risk) and not (yes or as_json):
        confirm(f"Start {app}/{slot} on {state['to']}?")
    begun = agent.call(ops.PROMOTE, app=app, slot=slot, to=to or None, force=force)
    hint = "if the old host is switched off, add --force" if begun["is_elected"] else "see 'gary status'"
    done = finish_operation(agent, app, begun, START_S_MAX, "promote", hint, is_quiet=as_json)
    print_result({**begun, **done}, f"{slots_of(done)} of {app} runs on {done['to']}", as_json=as_json)
