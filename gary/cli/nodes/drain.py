"""``gary drain`` and ``gary undrain``: take a node out of service for maintenance, and put it back."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.connection.streamed_result import final_result
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, MoveData, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_result, print_stderr, print_stdout, print_warnings
from gary.protocol import operations as ops
from gary.protocol.operations import DRAIN_TIMEOUT_S
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.nodes import DrainItem, DrainReply

OptionalNode = Annotated[
    str | None,
    typer.Argument(metavar="[NODE]", help="Name or ID prefix of the node. Default: this node."),
]


@subcommand(
    "gary drain", "gary drain node-2 --dry-run", "gary drain node-2 --timeout 300", "gary drain node-2 --move-data"
)
def drain(
    context: typer.Context,
    node: OptionalNode = None,
    timeout_s: Annotated[
        float,
        typer.Option(
            "--timeout",
            metavar="SECONDS",
            help="Maximum time to wait for the stateless replicas to move. After a timeout the node stays drained.",
        ),
    ] = DRAIN_TIMEOUT_S,
    move_data: MoveData = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would move and stay without --move-data, and change nothing.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Move a node's stateless replicas away, and give it no new ones.

    Each replacement is healthy before the old container stops. Replicas of global services stop, and running jobs
    finish first. Replicas with data on the node, including anonymous volumes, keep running there and are listed,
    unless you add --move-data. So do replicas with only loopback ports or with host-gateway, and those that need an
    address, a device or a path that no other host has.

    The node stays drained, also after a reboot, until you run 'gary undrain'.
    """
    if dry_run and move_data:
        raise BadInput("--dry-run cannot be combined with --move-data", hint="use 'gary move --dry-run' for the data")
    if dry_run:
        _show_plan(client(context), node, as_json=as_json)
        return
    warnings = warn_about_protection(client(context), node, as_json=as_json)
    try:
        result = drain_node(client(context), node, timeout_s, moves_data=move_data, as_json=as_json, warnings=warnings)
    except KeyboardInterrupt:
        undo = shell_command("gary undrain {}", [node] if node else [])
        print_stderr(f"interrupted; the node stays drained, and its replicas still move; to undo that, run: {undo}")
        raise
    if not as_json:
        print_stdout(f"drained {result['name']}")
        _print_staying(result)


def _show_plan(agent: Client, node: str | None, *, as_json: bool) -> None:
    from gary.cli.status.protection import stuck_replicas, warnings_without
    from gary.cli.status.what_if_facts import cluster_facts

    if not node:
        agent.require_one_host()
    plans = list(filter(None, map(_as_result, agent.stream(ops.DRAIN, node=node, dry_run=True))))
    facts = cluster_facts(agent.call)
    warnings = warnings_without(facts, node)
    checked: list[DrainReply] = [{**plan, "stuck": stuck_replicas(facts, plan)} for plan in plans]
    result = final_result(checked, _as_result, "it had answered", as_json=as_json, warnings=warnings)
    if as_json:
        return
    print_warnings(warnings)
    stuck = {f"  {row['application']}/{row['slot']}": row["reason"] for row in result.get("stuck", ())}
    names = (f"  {row['application']}/{row['slot']}" for row in result.get("leaving", ()))
    leaving = [name for name in names if name not in stuck]
    print_stdout(f"would drain {result['name']}{', and move or stop:' if leaving else ''}", *leaving)
    if stuck:
        lines = (f"{name}: {reason}" for name, reason in stuck.items())
        print_stdout("no other host can take these replicas, so the drain would not finish:", *lines)
    _print_staying(result)


def _as_result(item: "DrainReply | DrainItem | Gap") -> "DrainReply | None":
    return item if "drained" in item else None


def _print_staying(result: "DrainReply") -> None:
    rows = {f"  {row['application']}/{row['slot']}": row.get("fails_over") for row in result.get("staying", ())}
    if replicated := [name for name, fails_over in rows.items() if fails_over]:
        title = "these replicas stay there, and fail over when the host goes down; --move-data moves them now:"
        print_stdout(title, *replicated)
    staying = [name for name, fails_over in rows.items() if not fails_over]
    staying += [f"  those of deployment {id!s:.8}, to which you have no access" for id in result.get("withheld", ())]
    if staying:
        print_stdout("these stateful replicas stay there, and are down while the host is down:", *staying)
    if anchored := [f"  {row['application']}/{row['slot']}: {row['reason']}" for row in result.get("anchored", ())]:
        print_stdout("these replicas need that host, and stay there:", *anchored)
    print_warnings(result.get("warnings", ()))


def warn_about_protection(agent: Client, node: str | None, *, as_json: bool) -> Sequence[str]:
    """Return which services have less protection without ``node``. Print that too, unless the output is JSON."""
    if not node:
        agent.require_one_host()
    from gary.cli.status.protection import removal_warnings

    warnings = removal_warnings(agent.call, node)
    if not as_json:
        print_warnings(warnings)
    return warnings


def drain_node(
    agent: Client, node: str | None, timeout_s: float, *, moves_data: bool, as_json: bool, warnings: Sequence[str] = ()
) -> "DrainReply":
    """Drain ``node``, or this node, while showing the progress. Return the result."""
    items = agent.stream(ops.DRAIN, node=node, timeout_s=timeout_s)
    awaited = "the node was drained; check with 'gary nodes'"
    result = final_result(items, _as_result, awaited, as_json=as_json, warnings=warnings)
    if not moves_data or not (result.get("staying") or result.get("withheld")):
        return result
    from gary.cli.volumes.move_steps import move_staying

    move_staying(agent, result, as_json=as_json)
    return drain_node(agent, node, timeout_s, moves_data=False, as_json=as_json)


@subcommand("gary undrain node-2")
def undrain(context: typer.Context, node: OptionalNode = None, as_json: AsJson = False) -> None:
    """Let a drained node take replicas again.

    Global services start there at once. Other replicas do not move back until you run 'gary rebalance'.
    """
    answer = client(context).call(ops.UNDRAIN, node=node)
    outcome = f"{answer['name']} takes replicas again; to move some there now, run: gary rebalance"
    print_result(answer, outcome, as_json=as_json)
