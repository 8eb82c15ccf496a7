"""``gary snapshots``: list the snapshots of a replicated service, or remove a kept one."""

from typing import Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.options import AsJson, ReplicatedService, Yes, client, split_service
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, print_json, print_result, print_stderr, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary snapshots shop/db", "gary snapshots shop/db --remove 9c41e07b")
def snapshots(
    context: typer.Context,
    name: ReplicatedService,
    remove: Annotated[
        str | None, typer.Option(metavar="ID", help="Delete this kept snapshot, and the writes that only it has.")
    ] = None,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """List the snapshots of a replicated service, newest first.

    NOTE marks the last snapshot from before an update, a recent job or 'gary run', and a failover or move. With
    --snapshot ID, 'gary cp' reads files from a snapshot, 'gary drill' starts a second instance from it, and
    'gary restore' goes back to it.

    Gary deletes old snapshots of the history by itself. A kept snapshot has writes that the service no longer has, for
    example after a failover, and stays until you remove it. One from before an update stays for at least a day, if the
    disk has room. An abandoned snapshot has some of the writes of a kept one, and is deleted like the history. SIZE is
    the approximate size of a snapshot's files, most of which it shares with the others.
    """
    (app, slot), agent = split_service(name), client(context)
    if remove is not None:
        _remove(agent, app, slot, remove, asks=not (yes or as_json), as_json=as_json)
        return
    with progress_message("listing snapshots"):
        answer = agent.call(ops.SNAPSHOTS, app=app, slot=slot)
    if as_json:
        print_json(answer)
        return
    from gary.cli.replication.replication_output import snapshots_table

    show(snapshots_table(answer))
    if unreachable := ", ".join(answer["unreachable"]):
        print_stderr(f"not shown: the snapshots on {unreachable}, which cannot be reached")


def _remove(agent: Client, app: str, slot: str, id: str, *, asks: bool, as_json: bool) -> None:
    from gary.cli.replication.replication_output import snapshot_phrase

    found = agent.call(ops.REMOVE_SNAPSHOT, app=app, slot=slot, id=id, dry_run=True)
    hosts = found["remaining"]
    if asks:
        confirm(f"Delete {snapshot_phrase(found)} for good? It has {found['kept_for']}.")
    with progress_message("removing the snapshot"):
        for _ in hosts:
            found = agent.call(ops.REMOVE_SNAPSHOT, app=app, slot=slot, id=id)
    print_result({**found, "hosts": hosts}, f"removed snapshot {id} from {', '.join(hosts)}", as_json=as_json)
