"""``gary upgrade``: show, try or finish the cluster's upgrade to a new version of Gary."""

from pathlib import Path
from typing import Annotated

import typer

from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, print_stdout, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary upgrade", "gary upgrade --finish", "gary upgrade --try /var/lib/gary")
def upgrade(
    context: typer.Context,
    finish: Annotated[
        bool,
        typer.Option("--finish", help="Delete the state from before the upgrade on all nodes, and so the way back."),
    ] = False,
    state_dir: Annotated[
        Path | None,
        typer.Option(
            "--try",
            metavar="STATE_DIR",
            help="Migrate a copy of this state directory on this machine, and change nothing. The agent may run.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show or finish the cluster's upgrade to a new Gary version.

    'gary setup --upgrade' upgrades the nodes. If the data format changes, each node keeps its old state for a week, as
    a way back. That state has the secrets of the time, also those that you replace later. --finish deletes it now, and
    fails while a node runs an older version.
    """
    if state_dir is not None:
        if finish:
            raise BadInput("--try cannot be used with --finish")
        _try(state_dir, as_json=as_json)
        return
    with progress_message("finishing the upgrade" if finish else "asking the nodes"):
        answer = client(context).call(ops.FINISH if finish else ops.UPGRADE)
    if as_json:
        print_json(answer)
        return
    from gary.cli.nodes.upgrade_output import upgrade_step, upgrade_table

    show(upgrade_table(answer))
    print_stderr(upgrade_step(answer))


def _try(state_dir: Path, *, as_json: bool) -> None:
    from gary.migration.state_directory import try_migration
    from gary.model.formats import READS

    with progress_message("migrating a copy"):
        try_migration(state_dir)
    if as_json:
        print_json({"state_dir": str(state_dir), "format": READS})
    else:
        print_stdout(f"the state in {state_dir} can be migrated to format {READS}; nothing was changed")
